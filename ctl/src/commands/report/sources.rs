//! The parts of a report. All are read at once, each by a process of its own, so that a hanging disk or monitor costs only its part.

use super::redaction::PartFormat;
use super::{PART_BYTES, server_log};
use crate::config::CommandFile;
use crate::context::CommandContext;
use crate::setup::host_files::{KEEPER, MONITOR};
use futures::future::join_all;
use postgres::postmaster::collected;
use program::file;
use shared::api::ApiError;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

const LIMIT: Duration = Duration::from_secs(8);
/// More than a part has, since much is left out.
const READ_BYTES: usize = 4 * PART_BYTES;
const QUESTIONS: [&str; 10] = [
    "status",
    "explain",
    "check",
    "events --count 500",
    "settings",
    "config show",
    "hba show",
    "sync",
    "timelines",
    "monitors",
];

/// Its name, its format, and its text or why there is none.
type ReportPart = (String, PartFormat, Result<String, String>);

pub(super) async fn read(context: &CommandContext) -> Vec<ReportPart> {
    let own = std::env::current_exe().unwrap_or_else(|_| "pgtandem".into());
    let mut all = Vec::new();
    let mut add = |name: &str, format, command| all.push((name.to_owned(), format, command));
    for question in QUESTIONS {
        let mut command = command(&own, &format!("--json {question}"));
        command
            .args(context.monitor_arguments())
            .env("PGTANDEM_FORMATION", context.formation.as_str());
        add(
            &format!("{}.json", question.split(' ').next().unwrap_or(question)),
            PartFormat::Json,
            command,
        );
    }
    let mut versions = command("sh".as_ref(), "-c");
    versions.arg(r#"for p in "$0" "$0-keeper" "$0-monitor"; do "$p" --version; done; uname -a; uptime; head -n 1 /etc/os-release"#).arg(&own);
    add("versions.txt", PartFormat::Text, versions);
    for unit in [KEEPER, MONITOR] {
        // The unit also has what PostgreSQL and hooks send to syslog.
        let own_lines = format!("-o cat -n 5000 -u {unit} -t {unit} -t systemd");
        add(
            &format!("{unit}.log"),
            PartFormat::Journal,
            command("journalctl".as_ref(), &own_lines),
        );
    }
    let of_host = ["keeper.toml", "monitor.toml"].into_iter().filter_map(file::of_host);
    let options: Vec<_> =
        context.given_file.clone().map_or_else(|| of_host.collect(), |given| vec![given]);
    let places = CommandFile::places(&options);
    if let Some(pgdata) = &places.pgdata {
        let mut status = command(&own.with_file_name(KEEPER), "status --json");
        status.args(options.first().into_iter().flat_map(|file| [Path::new("--config"), file]));
        add("keeper-status.json", PartFormat::Json, status);
        for name in ["postgresql.conf", "postgresql.auto.conf", "pgtandem.conf"] {
            add(name, PartFormat::Settings, tail(&pgdata.join(name)));
        }
        add("pg_hba.conf", PartFormat::AccessRules, tail(&pgdata.join("pg_hba.conf")));
    }
    if let Some(dir) = &places.state_dir {
        add("keeper.json", PartFormat::Json, tail(&dir.join("keeper.json")));
        add("postgres.log", PartFormat::ServerLog, logs(&dir.join("postgres.log"), ""));
    }
    if let Some(dir) = &places.of_monitor {
        add("monitor-postgres.log", PartFormat::ServerLog, logs(&dir.join("postgres.log"), ""));
    }
    for path in &options {
        add(&path.file_name().unwrap_or_default().to_string_lossy(), PartFormat::Toml, tail(path));
    }
    for (name, format) in [
        ("pgbackrest.conf", PartFormat::Settings),
        ("keeper.variables", PartFormat::Variables),
        ("monitor.variables", PartFormat::Variables),
    ] {
        if let Some(path) = file::of_host(name) {
            add(name, format, tail(&path));
        }
    }
    let has_service = places.pgdata.is_some() || places.of_monitor.is_some();
    let reads =
        all.into_iter().map(async |(name, format, command)| (name, format, run(command).await));
    let (mut parts, collected) = tokio::join!(join_all(reads), collected_log(places.pgdata));
    parts.extend(collected);
    if !has_service {
        let why = "no file of options names pgdata or data-dir: give one with --config";
        parts.push(("the files of this host".to_owned(), PartFormat::Text, Err(why.to_owned())));
    }
    parts
}

/// `None` without `logging_collector`.
async fn collected_log(pgdata: Option<PathBuf>) -> Option<ReportPart> {
    let pgdata = pgdata?;
    let current = run(tail(&pgdata.join("current_logfiles"))).await.ok()?;
    let (name, plain) = collected::files(&current).next()?;
    // Any other end may be a part of the date.
    let extension = [".log", ".csv", ".json"].into_iter().find(|it| name.ends_with(it));
    let text =
        run(logs(&pgdata.join(name).with_file_name(""), extension.unwrap_or_default())).await;
    let text = text.map(|text| text.lines().filter_map(plain).collect::<Vec<_>>().join("\n"));
    Some(("postgres-collected.log".to_owned(), PartFormat::ServerLog, text))
}

fn command(program: &Path, arguments: &str) -> Command {
    let mut command = Command::new(program);
    command.args(arguments.split(' '));
    command
}

/// The lines that may stay of the newest logs whose paths begin and end so. A crash or a rotation begins a new file, and a
/// busy server fills one with statements.
fn logs(start: &Path, end: &str) -> Command {
    let script = r#"ls -tdr -- "$0"*"$1" | tail -n 4 | xargs -rd '\n' tail -qc 32M -- | grep -aF -e "$2" | tail -c 32M"#;
    let mut command = command("sh".as_ref(), "-c");
    command.arg(script).arg(start).arg(end).arg(server_log::wanted().join("\n"));
    command
}

fn tail(path: &Path) -> Command {
    let mut command = command("tail".as_ref(), &format!("-c {READ_BYTES} --"));
    command.arg(path);
    command
}

/// A failed check has a result too.
async fn run(mut command: Command) -> Result<String, String> {
    let output =
        tokio::time::timeout(LIMIT, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = output
        .map_err(|_| format!("no answer within {LIMIT:?}"))?
        .map_err(|error| error.to_string())?;
    if let Ok(error) = serde_json::from_slice::<ApiError>(&output.stdout) {
        return Err(error.message);
    }
    if output.stdout.is_empty() && !output.stderr.is_empty() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
