//! The output of the programs of an upgrade: their present step, and the cause of a failure.

use super::{ShowStep, UpgradeError};
use crate::owner::SystemUser;
use crate::programs::PostgresProgram;
use crate::run::{ProgramError, last_lines};
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

/// So many lines of a report name the objects in question.
const MOST_LINES: usize = 4;

const STOPPED: &str = "due to administrator command";

/// Runs a program without a limit, and shows the line that it is writing. Dropping the future kills it.
pub async fn run_shown(
    mut command: Command,
    program: PostgresProgram,
    show: ShowStep<'_>,
) -> Result<(), UpgradeError> {
    let failed = |source| ProgramError::Spawn { program, source };
    let mut child =
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(failed)?;
    let mut stdout = child.stdout.take();
    let mut text = String::new();
    let follow = async {
        let mut buffer = vec![0; 4096];
        while let Some(pipe) = &mut stdout
            && let Ok(count @ 1..) = pipe.read(&mut buffer).await
        {
            text += &String::from_utf8_lossy(buffer.get(..count).unwrap_or_default());
            let line = text.trim_end().lines().next_back().unwrap_or_default();
            let step =
                line.split("  ").next().unwrap_or_default().trim_start_matches(program.name());
            let step = step.trim_start_matches([':', ' ']);
            // The sentences of a notice are no steps.
            if step.starts_with(char::is_alphabetic) && !step.ends_with('.') {
                show(&format!("{program}: {step}"));
            }
        }
    };
    let ((), output) = tokio::join!(follow, child.wait_with_output());
    let output = output.map_err(failed)?;
    if output.status.success() {
        return Ok(());
    }
    let errors = last_lines(&String::from_utf8_lossy(&output.stderr), MOST_LINES);
    // pg_upgrade explains on its standard output; the other one may have only a warning of the shell or a library.
    let explains = errors.is_empty() || program == PostgresProgram::PgUpgrade;
    let killed = output.status.code().is_none().then(|| output.status.to_string());
    let parts = [explains.then(|| failure_in(&text)), Some(errors), killed];
    let cause =
        parts.into_iter().flatten().filter(|it| !it.is_empty()).collect::<Vec<_>>().join("; ");
    let text = format!("{program} failed: {cause}");
    Err(UpgradeError::Obstacle(text.trim_end_matches([':', ' ']).to_owned()))
}

/// The step of pg_upgrade that has failed, and the first sentence of its explanation.
fn failure_in(output: &str) -> String {
    let lines: Vec<_> = output.lines().map(str::trim).filter(|it| !it.is_empty()).collect();
    let passed = lines.iter().rposition(|line| line.ends_with(" ok")).map_or(0, |last| last + 1);
    let rest = lines
        .iter()
        .skip(passed)
        .filter(|line| !line.starts_with(['-', '*']) && !line.starts_with("Performing"));
    let words: Vec<_> = rest
        .take_while(|line| !line.starts_with("Consult"))
        .flat_map(|it| it.split_whitespace())
        .collect();
    let text = words.join(" ").replace(" fatal ", ": ").replace(" *failure*", "");
    // PostgreSQL 17 has two headings before the explanation.
    let text = text.find("Your installation").and_then(|at| text.get(at..)).unwrap_or(&text);
    text.split(". ").next().unwrap_or_default().trim_end_matches(" Failure, exiting").to_owned()
}

/// Joins the logs and reports of pg_upgrade in one file, and returns the lines that name the cause. Blocks on the disk.
pub(super) fn cause_in_logs(dir: &Path, kept: &Path, owner: &SystemUser) -> Option<String> {
    let mut options = fs::File::options();
    let mut all = options.create(true).write(true).truncate(true).mode(0o600).open(kept).ok()?;
    drop(owner.chown(kept));
    let (mut reports, mut errors) = (Vec::new(), Vec::new());
    for path in files_in(dir) {
        let causes = match path.extension().and_then(|it| it.to_str()) {
            Some("txt") => &mut reports,
            Some("log") => &mut errors,
            Some(_) | None => continue,
        };
        let text = String::from_utf8_lossy(&fs::read(&path).ok()?).into_owned();
        writeln!(all, "==> {} <==\n{text}", path.file_name()?.display()).ok()?;
        // After a failure, pg_upgrade stops the server under the other databases.
        if text.contains("pg_restore") && text.contains(STOPPED) && !text.contains("LOG:") {
            continue;
        }
        let is_report = path.extension().is_some_and(|it| it == "txt");
        causes.extend(
            text.lines()
                .filter_map(|line| if is_report { Some(line.trim()) } else { error_in(line) })
                .map(str::to_owned),
        );
    }
    let mut lines = if reports.is_empty() { errors } else { reports };
    let mut seen = std::collections::BTreeSet::new();
    lines.retain(|line| seen.insert(line.clone()));
    lines.truncate(MOST_LINES);
    (!lines.is_empty()).then(|| lines.join("; "))
}

fn error_in(line: &str) -> Option<&str> {
    if let Some((_, object)) = line.split_once("from TOC entry") {
        // `N; CATALOG OID KIND NAME OWNER`
        return object.trim().splitn(4, ' ').nth(3).and_then(|it| Some(it.rsplit_once(' ')?.0));
    }
    let signs = [
        "unrecognized configuration parameter",
        "terminated by signal",
        "You might need to increase",
    ];
    if let Some(at) = signs.iter().find_map(|sign| line.find(sign)) {
        return line.get(at..);
    }
    let (_, cause) = ["ERROR:", "FATAL:", "PANIC:", ": error:"]
        .iter()
        .find_map(|level| line.split_once(level))?;
    cause.trim().split(" at character ").next().filter(|it| {
        !it.contains("Command was")
            && !it.contains("the database system is")
            && !it.contains(STOPPED)
    })
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> =
        fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path()).collect();
    paths.sort();
    paths
        .into_iter()
        .flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failed_step_is_named() {
        let check = "Checking cluster versions      ok\nChecking for presence of required libraries     fatal\n\n\
                     Your installation references loadable libraries that are missing from the\nnew installation.  You can add\nFailure, exiting\n";
        assert_eq!(
            failure_in(check),
            "Your installation references loadable libraries that are missing from the new installation"
        );
        let restore = "Restoring global objects   ok\nRestoring database schemas in the new cluster    \n*failure*\n\nConsult the last few lines\n";
        assert_eq!(failure_in(restore), "Restoring database schemas in the new cluster");
        assert_eq!(
            error_in("pg_restore: from TOC entry 214; 1259 16384 VIEW old_view postgres"),
            Some("VIEW old_view")
        );
    }

    #[test]
    fn causes_outside_sql_are_named() {
        for (line, cause) in [
            (
                "pg_dump: error: could not write to output file: No space left",
                "could not write to output file: No space left",
            ),
            (
                "[7] LOG:  server process (PID 8) was terminated by signal 9: Killed",
                "terminated by signal 9: Killed",
            ),
            (
                "HINT:  You might need to increase max_locks_per_transaction.",
                "You might need to increase max_locks_per_transaction.",
            ),
            ("[7] PANIC:  could not write to file", "could not write to file"),
        ] {
            assert_eq!(error_in(line), Some(cause));
        }
    }

    proptest::proptest! {
        #[test]
        fn damaged_output_gives_one_line(text in damage::near(&["a  ok\nb  fatal\n\nc.  d\n", "x: from TOC entry 2; 1 3 VIEW v o"])) {
            proptest::prop_assert!(!failure_in(&text).contains('\n'));
            proptest::prop_assert!(error_in(&text).is_none_or(|cause| text.contains(cause)));
        }
    }
}
