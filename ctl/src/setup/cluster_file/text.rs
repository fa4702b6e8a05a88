//! Writes the files of a new cluster.

use super::{ALL_HOSTS, ClusterOptions, OptionTable, PGDATA};
use crate::failure::CommandFailure;
use crate::setup::host_files::line;
use crate::setup::{preflight, refused, unusable};
use fsm::pgsettings::secrecy::{is_secret, is_secret_rule};
use net::secrets::NewSecrets;
use std::path::Path;

const SECRETS_HEADING: &str = "# These give access to all data.\n";
/// The options of pgBackRest whose names end so are secrets.
const SECRET_ENDINGS: [&str; 6] = ["-key", "-secret", "-pass", "-passphrase", "-token", "-account"];

/// The parts of a file that may have secrets.
struct PrivateParts<'a> {
    rules: &'a [String],
    parameters: Vec<(&'a str, &'a str)>,
    pgbackrest: Vec<(&'a str, &'a str)>,
}

impl PrivateParts<'_> {
    /// Those with secrets, and the others. The rules stay together, since their order matters.
    fn split(self) -> (Self, Self) {
        let has_password = self.rules.iter().any(|rule| is_secret_rule(rule));
        let rules = self.rules.split_at(if has_password { self.rules.len() } else { 0 });
        let parameters = self.parameters.into_iter().partition(|(name, it)| is_secret(name, it));
        let is_key = |(key, _): &(&str, &str)| SECRET_ENDINGS.iter().any(|end| key.ends_with(end));
        let pgbackrest = self.pgbackrest.into_iter().partition(is_key);
        (
            Self { rules: rules.0, parameters: parameters.0, pgbackrest: pgbackrest.0 },
            Self { rules: rules.1, parameters: parameters.1, pgbackrest: pgbackrest.1 },
        )
    }
}

impl ClusterOptions {
    /// Writes a new file with `more` lines, and perhaps a second one for its secrets.
    pub fn create(
        &self,
        path: &Path,
        secrets_path: Option<&Path>,
        more: &str,
    ) -> Result<(), CommandFailure> {
        self.check().map_err(CommandFailure::bad_value)?;
        self.check_parameter_names().map_err(CommandFailure::bad_value)?;
        preflight::check_pgbackrest(&self.pgbackrest).map_err(CommandFailure::bad_value)?;
        if let Some(path) =
            [path].into_iter().chain(secrets_path).find(|path| path.symlink_metadata().is_ok())
        {
            let message = format!(
                "{} exists, and a cluster may depend on its secrets: edit it, or choose another file",
                path.display()
            );
            return Err(refused("exists", message));
        }
        let new = NewSecrets::create().map_err(|error| unusable(error.to_string()))?;
        let secrets = [
            SECRETS_HEADING.to_owned(),
            line("follow", self.follow.as_ref()),
            line("join-token", Some(new.join_token)),
            line("admin-token", Some(new.admin_token)),
            line("monitor-secrets", Some(serde_json::to_string(&new.monitors)?)),
        ]
        .concat();
        let pgbackrest = self.pgbackrest.iter().map(|(key, value)| (&**key, &**value)).collect();
        let parameters = self.parameters.iter().map(|(name, value)| (&**name, &**value)).collect();
        let all = PrivateParts { rules: &self.access_rules, parameters, pgbackrest };
        // Variables often have keys.
        let variables = self.entries(OptionTable::Environment);
        let variables = if variables.is_empty() {
            String::new()
        } else {
            format!("\n{}", table("environment", &variables, ""))
        };
        let Some(secrets_path) = secrets_path else {
            return write(path, &(self.text(more, &secrets, &all) + &variables), 0o600);
        };
        let (hidden, open) = all.split();
        let whole = std::path::absolute(secrets_path)?;
        let name =
            whole.strip_prefix(std::path::absolute(path)?.with_file_name("")).unwrap_or(&whole);
        let reference = format!("# Keep this one out of git.\n{}", line("secrets", Some(name)));
        let rules = line("access-rules", list(hidden.rules));
        let parameters = table("parameters", &hidden.parameters, r#""app.jwt_secret" = "...""#);
        let keys = table("pgbackrest", &hidden.pgbackrest, r#"repo1-cipher-pass = "...""#);
        write(secrets_path, &format!("{secrets}{rules}\n{parameters}\n{keys}{variables}"), 0o600)?;
        write(path, &self.text(more, &reference, &open), 0o644)
            .inspect_err(|_| drop(std::fs::remove_file(secrets_path)))
    }

    fn text(&self, more: &str, secrets: &str, parts: &PrivateParts<'_>) -> String {
        let settings: Vec<_> =
            self.settings.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        format!(
            include_str!("cluster.txt"),
            hosts = line("hosts", list(&self.hosts)),
            monitors = or_example("monitors", list(&self.monitors), ["a", "b", "c"]),
            balancer = or_example(
                "balancer",
                self.balancer.as_ref().map(ToString::to_string),
                "db.example.org:5000"
            ),
            virtual_ip =
                or_example("virtual-ip", self.virtual_ip.map(|ip| ip.to_string()), "10.0.0.100"),
            keeper = table(
                "keeper",
                &self.entries(OptionTable::Keeper),
                r#"watchdog = "/dev/watchdog""#
            ),
            directories = [
                or_example("pgdata", self.pgdata.as_ref(), PGDATA),
                or_example("waldir", self.waldir.as_ref(), "/mnt/wal/tandem"),
                or_example("adopt", self.adopt.then_some(true), true),
                line("former-slots", list(&self.former_slots)),
                line("bin-dir", self.bin_dir.as_ref()),
                line("port", self.port),
                line("rest-port", self.rest_port),
                line("superuser", self.superuser.as_ref()),
            ]
            .concat(),
            language = or_example("locale", self.locale.as_ref(), "C.UTF-8")
                + &or_example("encoding", self.encoding.as_ref(), "UTF8"),
            rules = or_example(
                "access-rules",
                list(parts.rules),
                ["hostssl all all 10.0.0.0/24 scram-sha-256"]
            ),
            more = more.to_owned() + &line("waive", list(&self.waive)),
            secrets = secrets,
            settings = table("settings", &settings, r#"node-timeout = "5s""#),
            parameters = table("parameters", &parts.parameters, "max_connections = 300"),
            nodes = self.node_tables(),
            pgbackrest = table("pgbackrest", &parts.pgbackrest, r#"repo1-path = "/mnt/backups""#),
        )
    }

    fn entries(&self, table: OptionTable) -> Vec<(&str, &str)> {
        let options = self.table(table).get(ALL_HOSTS).into_iter().flatten();
        options
            .flat_map(|(key, all)| all.iter().map(|value| (key.as_str(), value.as_str())))
            .collect()
    }

    fn node_tables(&self) -> String {
        if self.nodes.is_empty() {
            return table("nodes.node3", &[], "candidate-priority = 0");
        }
        let mut nodes = std::collections::BTreeMap::<_, toml::Table>::new();
        for (name, node) in &self.nodes {
            let settings = node.settings.iter().map(|(key, value)| (key.as_str(), value.clone()));
            let all = settings.chain(node.of_keeper());
            nodes.insert(
                name.as_str(),
                all.map(|(key, value)| (key.to_owned(), typed(&value))).collect(),
            );
        }
        toml::Table::from_iter([("nodes".to_owned(), nodes.into())]).to_string()
    }
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), CommandFailure> {
    crate::user_file::create(path, text.as_bytes(), mode)
        .map_err(|error| unusable(format!("cannot write {}: {}", path.display(), error.kind())))
}

fn list(all: &[impl ToString]) -> Option<Vec<String>> {
    (!all.is_empty()).then(|| all.iter().map(ToString::to_string).collect())
}

fn or_example(
    key: &str,
    value: Option<impl serde::Serialize>,
    example: impl serde::Serialize,
) -> String {
    if value.is_some() { line(key, value) } else { format!("#{}", line(key, Some(example))) }
}

/// A key that is given several times gets a list.
fn table(name: &str, entries: &[(&str, &str)], example: &str) -> String {
    if entries.is_empty() {
        return format!("#[{name}]\n#{example}\n");
    }
    let mut all = toml::Table::new();
    for (key, value) in entries {
        let values: Vec<_> =
            entries.iter().filter(|(other, _)| other == key).map(|(_, value)| *value).collect();
        all.insert((*key).to_owned(), if values.len() > 1 { values.into() } else { typed(value) });
    }
    format!("[{name}]\n{all}")
}

/// Numbers and booleans need no quotes, if they are read back as the same text.
fn typed(text: &str) -> toml::Value {
    let number = text.parse().ok().filter(|number: &i64| number.to_string() == text);
    number
        .map(toml::Value::from)
        .or(text.parse::<bool>().ok().map(toml::Value::from))
        .unwrap_or_else(|| text.into())
}
