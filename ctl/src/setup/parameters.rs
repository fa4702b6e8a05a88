//! Lets the PostgreSQL of this host check the parameters of the file, before anything is stopped for them.

use super::cluster_file::ClusterOptions;
use super::preflight::draft;
use super::psql;
use postgres::config::quote;
use postgres::datadir::DataDir;
use postgres::programs::{PostgresProgram, ProgramDirectory};
use shared::pgsettings::SettingCatalogue;
use std::process::Command;

const CATALOGUE: &str = "\
    SELECT json_build_object('version', current_setting('server_version'), 'settings', json_object_agg(name, s)) \
      FROM (SELECT name, vartype, unit, min_val, max_val, coalesce(enumvals, '{}') AS enumvals, context FROM pg_settings) s";

/// Judges values as the server of a node does, and as the monitors will.
#[derive(Debug)]
pub struct ParameterJudge {
    pub programs: Option<ProgramDirectory>,
    /// `None` unless the server runs.
    pub catalogue: Option<SettingCatalogue>,
}

impl ParameterJudge {
    pub fn of(options: &ClusterOptions, node: &str) -> Self {
        let dir = DataDir::new(options.pgdata_of(node));
        let answer = psql::query(options, node, CATALOGUE).ok();
        Self {
            programs: ProgramDirectory::find_for(&dir, options.bin_dir_of(node).as_deref()).ok(),
            catalogue: answer.and_then(|text| serde_json::from_str(&text).ok()),
        }
    }

    /// Checks all parameters that the file has for a node.
    pub fn check_all(&self, options: &ClusterOptions, node: &str) -> Result<(), String> {
        let own = options.node(node).into_iter().flat_map(|table| &table.parameters);
        let mut lines = String::new();
        for (name, value) in options.parameters.iter().chain(own) {
            let spelling = self.spelling(name, value)?;
            if spelling != *value {
                return Err(format!("{name}: write '{spelling}' in place of '{value}'"));
            }
            lines += &format!("{name} = {}\n", quote(value));
        }
        self.ask("port", &lines).map(drop)
    }

    /// The value as the monitors accept it. PostgreSQL has older spellings that it does not list.
    pub fn spelling(&self, name: &str, value: &str) -> Result<String, String> {
        let Some(catalogue) = &self.catalogue else { return Ok(value.to_owned()) };
        let name = fsm::pgsettings::check_name(catalogue, name).map_err(|refusal| refusal.text)?;
        let check = |value: &str| fsm::pgsettings::check(catalogue, &name, value);
        let Err(refusal) = check(value) else { return Ok(value.to_owned()) };
        let listed = self.ask(&name, &format!("{name} = {}\n", quote(value))).ok().flatten();
        listed.filter(|listed| check(listed).is_ok()).ok_or(refusal.text)
    }

    /// The value that a server with these lines would have; `None` on a host without PostgreSQL.
    fn ask(&self, name: &str, lines: &str) -> Result<Option<String>, String> {
        let Some(programs) = &self.programs else { return Ok(None) };
        let file = draft(lines)?;
        let mut server = Command::new(programs.path(PostgresProgram::Postgres));
        server.args(["-C", name, "-D", "/", &format!("--config_file={}", file.path().display())]);
        let output = server.env("LC_ALL", "C").output().map_err(|error| error.to_string())?;
        if output.status.success() {
            return Ok(Some(String::from_utf8_lossy(&output.stdout).trim().to_owned()));
        }
        let said = String::from_utf8_lossy(&output.stderr);
        let first = said.lines().next().unwrap_or_default();
        let why = first.split_once(":  ").map_or(first, |(_, why)| why);
        Err(why.split(" in file ").next().unwrap_or(why).to_owned())
    }
}
