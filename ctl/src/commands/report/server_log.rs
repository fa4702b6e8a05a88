//! What a report keeps of PostgreSQL's log. Any message can quote a user's data, so only known ones stay. Of the other errors,
//! the time and the severity stay.

/// The beginnings of messages about starts, stops, crashes, WAL and replication, separated by `|`.
const KNOWN: &str = "starting PostgreSQL|listening on |database system |the database system |shutting down|abnormal database system|\
    received fast |received smart |received immediate |received SIGHUP|received promote |aborting any active|\
    checkpoint starting|checkpoint complete|checkpoints are occurring|restartpoint |recovery restart point|recovery stopping|\
    redo starts|redo done|redo in progress|redo is not|entering standby mode|consistent recovery state|archive recovery complete|\
    selected new timeline|new target timeline|new timeline |requested timeline|requested WAL segment|requested starting point|\
    highest timeline|fetching timeline|started streaming WAL|restarted WAL streaming|replication terminated|waiting for WAL|\
    invalid record length|invalid magic number|invalid resource manager|unexpected pageaddr|record with incorrect|invalid page in|\
    restored log file|archive command failed|standby \"|replication slot \"|invalidating |WAL contains|\
    could not connect to the primary|could not receive data from WAL|could not start WAL|could not locate a valid|could not bind |\
    could not write to |could not fsync |could not fdatasync |could not extend file|could not read block|could not fork |\
    could not map anonymous|configuration file \"|\
    server process (PID|client backend (PID|startup process (PID|terminating wal|terminating any other|terminating connection |\
    canceling wait for synchronous|canceling the wait for synchronous|out of memory|sorry, too many clients|remaining connection slots";

/// These prevent a start if they are `FATAL`. As an `ERROR` they quote a user's statement.
const KNOWN_AT_START: [&str; 2] = ["could not access file", "could not load library"];

pub(super) fn public_part(line: &str) -> Option<String> {
    let (prefix, message) = line.split_once(":  ")?;
    let severity = ["LOG", "WARNING", "ERROR", "FATAL", "PANIC"]
        .into_iter()
        .find(|word| prefix.ends_with(word))?;
    // A further line of a message begins with a tab.
    if line.starts_with('\t') {
        return None;
    }
    let time = prefix
        .split(|c: char| !c.is_ascii_digit() && !c.is_ascii_uppercase() && !" -+:.[]".contains(c))
        .next()?;
    let time =
        time.split_inclusive(']').next().unwrap_or_default().trim_end_matches(severity).trim();
    let prevents_start =
        severity == "FATAL" && KNOWN_AT_START.iter().any(|start| message.starts_with(start));
    if severity == "PANIC"
        || prevents_start
        || KNOWN.split('|').any(|start| message.starts_with(start))
    {
        return Some(format!("{time} {severity} {message}"));
    }
    (severity != "LOG").then(|| format!("{time} {severity} {}", super::redaction::MARK))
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
03:04:05 UTC [2] DETAIL:  redo starts alice
03:04:05 UTC [2] LOG:  statement: select 'LOG:  redo starts alice
\tLOG:  redo starts alice'";
        let kept: Vec<_> = log.lines().filter_map(public_part).collect();
        assert_eq!(
            kept,
            [
                "03:04:05 UTC [1] LOG redo starts at 0/1",
                "03:04:05 UTC [2] ERROR [removed]",
                "03:04:05 UTC [3] FATAL could not access file \"gis\""
            ]
        );
    }
}
