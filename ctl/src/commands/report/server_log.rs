//! What a report keeps of PostgreSQL's log. Any message can quote a user's data, so only known ones stay. Of the other errors,
//! the time and the severity stay.

use super::redaction::MARK;
use std::collections::BTreeMap;

/// The beginnings of messages about starts, stops, crashes, WAL and replication, separated by `|`.
const KNOWN: &str = "starting PostgreSQL|listening on |database system |the database system |shutting down|abnormal database system|\
    received fast |received smart |received immediate |received SIGHUP|received promote |aborting any active|\
    checkpoint starting|checkpoint complete|checkpoints are occurring|restartpoint |recovery restart point|recovery stopping|\
    redo starts|redo done|redo in progress|redo is not|entering standby mode|consistent recovery state|archive recovery complete|\
    selected new timeline|new target timeline|new timeline |\
    highest timeline|fetching timeline|started streaming WAL|restarted WAL streaming|replication terminated|waiting for WAL to|\
    invalid record length|invalid magic number|invalid resource manager|unexpected pageaddr|record with incorrect|\
    restored log file|archive command failed|standby \"|invalidating |\
    could not connect to the primary|could not receive data from WAL|could not start WAL|could not locate a valid|could not bind |\
    could not fork |could not map anonymous|could not access file|configuration file \"|\
    server process (PID|client backend (PID|startup process (PID|terminating wal|terminating any other|\
    recovery aborted because|recovery ended before|could not restore file|data directory \"|database files are incompatible|\
    lock file \"|could not write lock file|could not load |password authentication failed|no pg_hba.conf entry|\
    could not create |private key file \"|number of requested standby|\
    background writer process (PID|background worker \"|WAL writer process (PID|WAL receiver process (PID|archiver process (PID|\
    autovacuum worker (PID|autovacuum launcher process (PID|checkpointer process (PID|all server processes terminated|\
    sorry, too many clients|remaining connection slots";

/// The same for those that are also known as an `ERROR` or a `WARNING`, which applications raise too.
const KNOWN_ERRORS: &str = "requested timeline|requested WAL segment|requested starting point|replication slot \"|WAL contains|\
    invalid page in|could not write to file|could not write to log file|could not fsync |could not fdatasync |could not extend file|could not read block|\
    could not open file \"|database is not accepting commands|terminating connection |canceling wait for synchronous|canceling the wait for synchronous|out of memory";

const SEVERITIES: [&str; 5] = ["LOG", "WARNING", "ERROR", "FATAL", "PANIC"];

/// How many of its first lines and of its last lines a message keeps in each hour.
const REPEATS: usize = 20;

struct PublicLine<'a> {
    time: &'a str,
    severity: &'static str,
    message: &'a str,
}

impl<'a> PublicLine<'a> {
    /// The same for the lines of one hour that differ only in numbers.
    fn kind(&self) -> (&'a str, &'static str, String) {
        let hour = self.time.split_once(':').map_or("", |it| it.0);
        (hour, self.severity, self.message.replace(|c| matches!(c, '0'..='9' | 'A'..='F'), ""))
    }
}

/// Each line that stays has one of these texts, in any format of the log.
pub(super) fn wanted() -> Vec<&'static str> {
    let starts = KNOWN.split('|').chain(KNOWN_ERRORS.split('|')).map(|it| it.trim_end_matches('"'));
    starts.chain(SEVERITIES.into_iter().filter(|it| *it != "LOG")).collect()
}

/// Of a flood only the ends and the size stay, since clients that retry would push out the incident.
pub(super) fn public_lines(log: &str) -> impl Iterator<Item = String> {
    let lines: Vec<_> = log.lines().filter_map(public_part).collect();
    let mut kinds = BTreeMap::<_, Vec<_>>::new();
    for (place, line) in lines.iter().enumerate() {
        kinds.entry(line.kind()).or_default().push((place, line));
    }
    let mut kept = BTreeMap::new();
    for mut same in kinds.into_values() {
        let more = same.len().saturating_sub(2 * REPEATS);
        if more > 0 {
            same.drain(REPEATS..REPEATS + more);
        }
        for (number, (place, PublicLine { time, severity, message })) in (1..).zip(same) {
            let is_before_gap = more > 0 && number == REPEATS;
            let gap = is_before_gap.then(|| format!("({more} more like this are left out) "));
            kept.insert(place, format!("{time} {severity} {}{message}", gap.unwrap_or_default()));
        }
    }
    kept.into_values()
}

fn public_part(line: &str) -> Option<PublicLine<'_>> {
    let (prefix, message) = line.split_once(":  ")?;
    let severity = severity_after(prefix)?;
    // A further line of a message begins with a tab.
    if line.starts_with('\t') {
        return None;
    }
    let time = prefix
        .trim_start_matches(|c: char| !c.is_ascii_digit() && c != '[')
        .split(|c: char| !c.is_ascii_digit() && !c.is_ascii_uppercase() && !" -+:.[]".contains(c))
        .next()?;
    let time =
        time.split_inclusive(']').next().unwrap_or_default().trim_end_matches(severity).trim();
    if is_known(severity, message) {
        return Some(PublicLine { time, severity, message });
    }
    (severity != "LOG").then_some(PublicLine { time, severity, message: MARK })
}

/// Where the first unknown message begins that a text of ours quotes from the log.
pub(super) fn unknown_quotation(text: &str) -> Option<usize> {
    text.match_indices(":  ").map(|(at, _)| at).find(|at| {
        let (prefix, rest) = text.split_at(*at);
        let message = rest.trim_start_matches([':', ' ']);
        severity_after(prefix).is_some_and(|severity| !is_known(severity, message))
    })
}

fn severity_after(prefix: &str) -> Option<&'static str> {
    SEVERITIES.into_iter().find(|word| prefix.ends_with(word))
}

fn is_known(severity: &str, message: &str) -> bool {
    // With `log_error_verbosity = verbose`, the SQLSTATE comes first.
    let is_code = |code: &str| code.len() == 5 && code.contains(|c: char| c.is_ascii_digit());
    let message = message.split_once(": ").filter(|it| is_code(it.0)).map_or(message, |it| it.1);
    let is_in = |list: &str| list.split('|').any(|start| message.starts_with(start));
    match severity {
        "PANIC" => true,
        "LOG" | "FATAL" => is_in(KNOWN) || is_in(KNOWN_ERRORS),
        _ => is_in(KNOWN_ERRORS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_messages_stay() {
        let log = "\
03:04:05 UTC [1] alice@shop LOG:  redo starts at 0/1
03:04:05 UTC [2] ERROR:  invalid input syntax for type integer: \"alice\"
03:04:05 UTC [3] FATAL:  could not access file \"gis\"
03:04:05 UTC [4] WARNING:  shutting down account alice
03:04:05 UTC [4] ERROR:  could not write to alice
03:04:05 UTC [4] FATAL:  could not load pg_hba.conf
time=03:04:05 UTC, pid=5 LOG:  00000: redo done
03:04:05 UTC [2] DETAIL:  redo starts alice
03:04:05 UTC [2] LOG:  statement: select 'LOG:  redo starts alice
\tLOG:  redo starts alice'";
        let kept: Vec<_> = public_lines(log).collect();
        assert_eq!(
            kept,
            [
                "03:04:05 UTC [1] LOG redo starts at 0/1",
                "03:04:05 UTC [2] ERROR [removed]",
                "03:04:05 UTC [3] FATAL could not access file \"gis\"",
                "03:04:05 UTC [4] WARNING [removed]",
                "03:04:05 UTC [4] ERROR [removed]",
                "03:04:05 UTC [4] FATAL could not load pg_hba.conf",
                "03:04:05 UTC LOG 00000: redo done",
            ]
        );
    }

    #[test]
    fn a_flood_keeps_its_ends_in_each_hour_and_hides_no_other_cause() {
        let line = |hour, cause| {
            format!(
                "0{hour}:04:05 UTC [1] FATAL:  could not connect to the primary server: {cause}\n"
            )
        };
        let flood = |hour| line(hour, "refused").repeat(100);
        let log = [flood(3), line(3, "no route"), flood(3), flood(4)].concat();
        let kept: Vec<_> = public_lines(&log).collect();
        assert_eq!(kept.len(), 81);
        for (place, text) in [(19, "(160 more"), (20, "no route"), (60, "(60 more")] {
            assert!(kept[place].contains(text), "{kept:#?}");
        }
    }
}
