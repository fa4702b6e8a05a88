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

/// The other words of these messages, and of the system's errors. Applications can raise a message that begins like one, and
/// `COPY` names their files.
const WORDS: &str = "a abort aborted access active added address administrator after already an and any apart archive are argument \
    at available avoid backup be because been before beyond block broken buffer buffers by bytes cause checkpoint client code command commit \
    complete completed configuration conflict connect connection connections consistent contains context could crash current data database \
    denied descriptor device directory disk distance does done down due elapsed end end-of-recovery ended entry error errors estimate exceeded \
    exception exist exists exit exited failed failure fault file files flush flush-all for force forked frequently from full got has history \
    idle idle-in-transaction idle-session immediate in input/output interrupted invalid ipv4 ipv6 is its kb killed known last least left length \
    location log longest lsn many max_slot_wal_keep_size memory mode ms new no not now obsolete of off offset on only open operation or other \
    out output pages peer permission permitted pid pipe point port position postmaster primary priority process processes promote quit quorum \
    quota reached read read-only ready accept record recovery recycled redo refused relation reloading removed replication request reset \
    restart restart_lsn route host s seconds segment segmentation server shut shutdown signal size slot slru socket space standby start \
    started starting startup state stream streaming such sync synchronous system terminated termination the this time timed timeline \
    timeout to too total transaction transactions unaffected unexpected unexpectedly unix up usage user utc was wait wal wanted \
    average changes applied cpu while with without wraparound write writing written wrote xlog yet 64-bit linux";

const SEVERITIES: [&str; 5] = ["LOG", "WARNING", "ERROR", "FATAL", "PANIC"];

/// How many of its first lines and of its last lines a message keeps in each hour.
const REPEATS: usize = 20;

/// How many lines with the same beginning stay in all: a flood can last for days, or name many users.
const MOST: usize = 400;

struct PublicLine<'a> {
    place: usize,
    /// `None` if the message is unknown, and so removed.
    beginning: Option<&'static str>,
    time: &'a str,
    severity: &'static str,
    message: String,
}

impl<'a> PublicLine<'a> {
    /// The same for the lines of one hour that differ only in numbers.
    fn kind(&self) -> (&'a str, String) {
        let hour = self.time.split_once(':').map_or("", |it| it.0);
        (hour, self.message.replace(|c| matches!(c, '0'..='9' | 'A'..='F'), ""))
    }
}

/// Each line that stays has one of these texts, in any format of the log.
pub(super) fn wanted() -> Vec<&'static str> {
    let starts = KNOWN.split('|').chain(KNOWN_ERRORS.split('|')).map(|it| it.trim_end_matches('"'));
    starts.chain(SEVERITIES.into_iter().filter(|it| *it != "LOG")).collect()
}

/// Of a flood only the ends and the size stay, since clients that retry would push out the incident.
pub(super) fn public_lines(log: &str) -> impl Iterator<Item = String> {
    let lines: Vec<_> = log.lines().enumerate().filter_map(public_part).collect();
    let mut kept = BTreeMap::new();
    for related in groups(&lines, |line| (line.severity, line.beginning)) {
        let kinds = groups(related.iter().copied(), PublicLine::kind);
        let hourly: Vec<_> = kinds.flat_map(|same| ends(&same, REPEATS)).collect();
        kept.extend(if hourly.len() > MOST { ends(&related, MOST - REPEATS) } else { hourly });
    }
    kept.into_values()
}

fn groups<'a, K: Ord>(
    lines: impl IntoIterator<Item = &'a PublicLine<'a>>,
    key: impl Fn(&PublicLine<'a>) -> K,
) -> impl Iterator<Item = Vec<&'a PublicLine<'a>>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for line in lines {
        groups.entry(key(line)).or_default().push(line);
    }
    groups.into_values()
}

/// The places and the texts of the first [`REPEATS`] lines, and of the `last` ones.
fn ends(lines: &[&PublicLine<'_>], last: usize) -> Vec<(usize, String)> {
    let more = lines.len().saturating_sub(REPEATS + last);
    let kept = lines.iter().take(REPEATS).chain(lines.iter().skip(REPEATS + more));
    let texts =
        (1..).zip(kept).map(|(number, PublicLine { place, time, severity, message, .. })| {
            let is_before_gap = more > 0 && number == REPEATS;
            let gap = is_before_gap.then(|| format!("({more} more like this are left out) "));
            (*place, format!("{time} {severity} {}{message}", gap.unwrap_or_default()))
        });
    texts.collect()
}

fn public_part((place, line): (usize, &str)) -> Option<PublicLine<'_>> {
    let (prefix, message) = line.split_once(":  ")?;
    let severity = severity_after(prefix)?;
    // A further line of a message begins with a tab.
    if line.starts_with('\t') {
        return None;
    }
    let time = from_date(prefix)
        .trim_start_matches(|c: char| !c.is_ascii_digit() && c != '[')
        .split(|c: char| !c.is_ascii_digit() && !c.is_ascii_uppercase() && !" -+:.[]".contains(c))
        .next()?;
    let time =
        time.split_inclusive(']').next().unwrap_or_default().trim_end_matches(severity).trim();
    let beginning = known_beginning(severity, message);
    let message = match beginning {
        None => MARK.to_owned(),
        // No application raises these. A name that has failed to log in may be a password.
        Some(_) if ["FATAL", "PANIC"].contains(&severity) && !message.contains("user \"") => {
            message.to_owned()
        }
        Some(beginning) => known_words(message, beginning),
    };
    let line = PublicLine { place, beginning, time, severity, message };
    (beginning.is_some() || severity != "LOG").then_some(line)
}

/// A message up to the first word after its beginning that is not known to be harmless.
fn known_words(message: &str, beginning: &str) -> String {
    let mut end = message.find(beginning).map_or(0, |at| at + beginning.len());
    let is_separator = |c: char| " \"(),;:=%".contains(c);
    for piece in message.split_at(end).1.split_inclusive(is_separator) {
        if !is_harmless(piece.trim_end_matches(is_separator)) {
            return format!("{} {MARK}", message.split_at(end).0.trim_end());
        }
        end += piece.len();
    }
    message.to_owned()
}

/// A known word, a figure, an address, or a name that PostgreSQL or pgtandem has chosen.
fn is_harmless(word: &str) -> bool {
    let is_figure = |text: &str| {
        text.chars().all(|c| matches!(c, '0'..='9' | 'A'..='F' | '.' | '/' | '-' | '+'))
    };
    let own = ["base/", "global/", "pg_tblspc/", "pg_wal/", "pg_xact/", "pgtandem_"];
    let word = word.trim_end_matches(".history").trim_end_matches('.');
    is_figure(word)
        || own.iter().any(|start| word.starts_with(start))
        || WORDS.split_whitespace().any(|known| known.eq_ignore_ascii_case(word))
}

/// `log_line_prefix` can have a process or a host before the date. Without a date, it is all of the prefix.
fn from_date(prefix: &str) -> &str {
    const FORM: &[u8] = b"0000-00-00 00:";
    let form = |byte: &u8| if byte.is_ascii_digit() { b'0' } else { *byte };
    let is_date = |text: &[u8]| text.iter().map(form).eq(FORM.iter().copied());
    prefix.split_at(prefix.as_bytes().windows(FORM.len()).position(is_date).unwrap_or(0)).1
}

/// Where the first unknown message begins that a text of ours quotes from the log.
pub(super) fn unknown_quotation(text: &str) -> Option<usize> {
    text.match_indices(":  ").map(|(at, _)| at).find(|at| {
        let (prefix, rest) = text.split_at(*at);
        let message = rest.trim_start_matches([':', ' ']);
        severity_after(prefix).is_some_and(|severity| known_beginning(severity, message).is_none())
    })
}

fn severity_after(prefix: &str) -> Option<&'static str> {
    SEVERITIES.into_iter().find(|word| prefix.ends_with(word))
}

fn known_beginning(severity: &str, message: &str) -> Option<&'static str> {
    // With `log_error_verbosity = verbose`, the SQLSTATE comes first.
    let is_code = |code: &str| code.len() == 5 && code.contains(|c: char| c.is_ascii_digit());
    let message = message.split_once(": ").filter(|it| is_code(it.0)).map_or(message, |it| it.1);
    let find_in = |list: &'static str| list.split('|').find(|start| message.starts_with(start));
    match severity {
        "PANIC" => Some(""),
        "LOG" | "FATAL" => find_in(KNOWN).or_else(|| find_in(KNOWN_ERRORS)),
        _ => find_in(KNOWN_ERRORS),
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
03:04:05 UTC [4] ERROR:  could not open file \"/srv/alice.csv\" for reading
03:04:05 UTC [4] ERROR:  could not open file \"base/5/16384.1\": Permission denied
03:04:05 UTC [4] LOG:  shutting down the account of alice
03:04:05 UTC [4] FATAL:  password authentication failed for user \"alice\"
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
                "03:04:05 UTC [4] ERROR could not open file \" [removed]",
                "03:04:05 UTC [4] ERROR could not open file \"base/5/16384.1\": Permission denied",
                "03:04:05 UTC [4] LOG shutting down the [removed]",
                "03:04:05 UTC [4] FATAL password authentication failed for user \" [removed]",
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

    #[test]
    fn a_flood_of_many_users_or_of_many_hours_leaves_room_for_the_incident() {
        let floods: [fn(usize) -> String; 2] = [
            |number| {
                let user = format!("{number:x}").replace(char::is_numeric, "g");
                format!("03:04:05 FATAL:  password authentication failed for user \"{user}\"\n")
            },
            |hour| format!("{hour}:04:05 FATAL:  sorry, too many clients already\n"),
        ];
        for flood in floods {
            let crash = "03:04:05 LOG:  server process (PID 7) was terminated\n".to_owned();
            let log: String = [crash].into_iter().chain((0..20_000).map(flood)).collect();
            let kept: String = public_lines(&log).collect();
            assert!(kept.len() < super::super::PART_BYTES && kept.contains("(PID 7)"));
        }
    }

    #[test]
    fn the_time_stays_wherever_the_prefix_has_it() {
        for before in ["", "[77] ", "77 ", "6a1b.4d ", "fe80::1 ", "é "] {
            let log = format!("{before}2027-01-02 03:04:05.6 UTC LOG:  redo done");
            let kept: Vec<_> = public_lines(&log).collect();
            assert_eq!(kept, ["2027-01-02 03:04:05.6 UTC LOG redo done"]);
        }
    }
}
