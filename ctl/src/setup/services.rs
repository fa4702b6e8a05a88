//! The units of systemd.

use super::plan::facts::{JoinMark, UnitState};
use super::{output_of, unusable};
use crate::failure::CommandFailure;
use postgres::owner::SystemUser;
use std::path::{Path, PathBuf};
use std::process::Command;

const UNITS: &str = "/etc/systemd/system";
/// The additions to a unit. They end with a reboot.
const FIRST_START: &str = "pgtandem-first-start.conf";
const ALONE: &str = "pgtandem-alone.conf";

pub fn check_host() -> Result<(), CommandFailure> {
    if SystemUser::current().uid != 0 || !Path::new("/run/systemd/system").is_dir() {
        return Err(unusable(
            "this needs root on a host with systemd; --root DIR only writes the files",
        ));
    }
    Ok(())
}

pub fn systemctl(arguments: &[&str]) -> Result<String, CommandFailure> {
    output_of(Command::new("systemctl").arg("--quiet").args(arguments))
        .map_err(|why| unusable(format!("`systemctl {}` failed: {why}", arguments.join(" "))))
}

pub fn state(unit: &str) -> UnitState {
    match property(unit, "ActiveState").as_str() {
        "active" | "reloading" => UnitState::Active,
        "activating" | "deactivating" => UnitState::Changing,
        "failed" => UnitState::Failed(last_words(unit)),
        _ => UnitState::Inactive,
    }
}

/// Empty unless a unit has just ended with an error.
pub fn last_error(unit: &str) -> String {
    if property(unit, "Result") == "exit-code" { last_words(unit) } else { String::new() }
}

/// Empty if systemd does not answer.
pub fn property(unit: &str, name: &str) -> String {
    systemctl(&["show", "--value", "--property", name, unit]).unwrap_or_default()
}

pub fn is_enabled(unit: &str) -> bool {
    systemctl(&["is-enabled", unit]).is_ok()
}

/// It does not wait: monitors and keepers wait for the other hosts.
pub fn start(unit: &str) -> Result<(), CommandFailure> {
    systemctl(&["start", "--no-block", unit])?;
    systemctl(&["enable", "--no-reload", unit]).map(drop)
}

/// Marks a program without data. `token` is one that only its first start needs.
pub fn begin_joining(
    unit: &str,
    mark: JoinMark,
    token: Option<&str>,
) -> Result<(), CommandFailure> {
    let mut lines = format!("Environment=PGTANDEM_REPLACE={}", mark == JoinMark::Replacing);
    if let Some(token) = token {
        let path = token_file(unit);
        crate::user_file::replace(
            &path,
            format!("PGTANDEM_JOIN_TOKEN={token}\n").as_bytes(),
            0o600,
        )
        .map_err(|error| unusable(format!("cannot write {}: {error}", path.display())))?;
        lines += &format!("\nEnvironmentFile=-{}", path.display());
    }
    add_to(unit, FIRST_START, Some(&lines))
}

/// The token of [`begin_joining`].
pub fn joining_token(unit: &str) -> Option<net::token::TokenText> {
    std::fs::read_to_string(token_file(unit)).ok()?.split_once('=')?.1.parse().ok()
}

pub fn end_joining(unit: &str) -> Result<(), CommandFailure> {
    drop(std::fs::remove_file(token_file(unit)));
    add_to(unit, FIRST_START, None)
}

pub fn join_mark(unit: &str) -> Option<JoinMark> {
    let lines = std::fs::read_to_string(drop_ins(unit).join(FIRST_START)).ok()?;
    Some(if lines.contains("=true") { JoinMark::Replacing } else { JoinMark::Adding })
}

/// Whether a program has not joined yet, although it may have a directory.
pub fn is_joining(unit: &str) -> bool {
    join_mark(unit).is_some() && state(unit) != UnitState::Active
}

fn token_file(unit: &str) -> PathBuf {
    format!("/run/{unit}.token").into()
}

/// Ends a manager of PostgreSQL for good, by a signal after which it does not stop the server. Load balancers get no
/// answer until `successor` has started another one, so all slow steps come before or after.
pub fn stop_alone(
    unit: &str,
    signal: &str,
    successor: impl FnOnce() -> Result<(), CommandFailure>,
) -> Result<(), CommandFailure> {
    let lines = format!(
        "KillMode=process\nKillSignal={signal}\nSuccessExitStatus={signal}\nExecStop=\nExecStopPost="
    );
    systemctl(&["disable", "--no-reload", unit])?;
    add_to(unit, ALONE, Some(&lines))?;
    let replaced = systemctl(&["stop", unit]).and_then(|_| successor());
    end_alone(unit).and(replaced)
}

/// Keeps a former manager from starting while the keeper is enabled, whether by hand or by an old playbook. systemd reads
/// this at its next reload.
pub fn exclude_beside(unit: &str, keeper: &str) -> Result<(), CommandFailure> {
    let path = exclusion(unit);
    let text = format!(
        "# {keeper} manages this PostgreSQL until `pgtandem setup undo`.\n[Unit]\nAssertPathExists=!{UNITS}/multi-user.target.wants/{keeper}.service\n"
    );
    std::fs::create_dir_all(postgres::durable::parent(&path))
        .and_then(|()| crate::user_file::replace(&path, text.as_bytes(), 0o644))
        .map_err(|error| unusable(format!("cannot write {}: {error}", path.display())))
}

/// Ends [`exclude_beside`], from the next reload on.
pub fn end_exclusion(unit: &str) -> Result<(), CommandFailure> {
    let path = exclusion(unit);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(unusable(format!("cannot remove {}: {error}", path.display())))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

fn exclusion(unit: &str) -> PathBuf {
    format!("{UNITS}/{}.service.d/pgtandem.conf", unit.trim_end_matches(".service")).into()
}

/// The last step of [`stop_alone`], which may have been interrupted.
pub fn end_alone(unit: &str) -> Result<(), CommandFailure> {
    add_to(unit, ALONE, None)
}

/// The newest line in the journal of a unit's program.
fn last_words(unit: &str) -> String {
    let mut journal = Command::new("journalctl");
    journal.args(["--quiet", "--output=cat", "--lines=1", "--identifier", unit]);
    output_of(&mut journal).unwrap_or_default()
}

/// Writes or removes a drop-in.
fn add_to(unit: &str, name: &str, lines: Option<&str>) -> Result<(), CommandFailure> {
    let dir = drop_ins(unit);
    let path = dir.join(name);
    let changed = match lines {
        Some(lines) => std::fs::create_dir_all(&dir)
            .and_then(|()| std::fs::write(&path, format!("[Service]\n{lines}\n"))),
        None if path.exists() => std::fs::remove_file(&path),
        None => return Ok(()),
    };
    changed.map_err(|error| unusable(format!("cannot change {}: {error}", path.display())))?;
    systemctl(&["daemon-reload"]).map(drop)
}

fn drop_ins(unit: &str) -> PathBuf {
    format!("/run/systemd/system/{}.service.d", unit.trim_end_matches(".service")).into()
}
