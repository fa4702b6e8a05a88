//! The log that `logging_collector` writes, in any of its formats, as the lines of a plain log.

use super::read_tail;
use crate::datadir::DataDir;
use std::fs;

type PlainLine = fn(&str) -> Option<String>;

/// Beside one of the first two, the plain file may have only what other programs print.
const FORMATS: [(&str, PlainLine); 3] =
    [("jsonlog ", from_json), ("csvlog ", from_csv), ("stderr ", |line| Some(line.to_owned()))];

/// The files that this content of `current_logfiles` names, the best first, and how their lines become plain ones.
pub fn files(current: &str) -> impl Iterator<Item = (&str, PlainLine)> {
    FORMATS.into_iter().filter_map(|(format, plain)| {
        Some((current.lines().find_map(|line| line.strip_prefix(format))?, plain))
    })
}

/// The end of the present file, if there is a collector. Blocks on the disk.
pub(super) fn tail(dir: &DataDir) -> Option<String> {
    let current = fs::read_to_string(dir.join("current_logfiles")).ok()?;
    files(&current).find_map(|(name, plain)| {
        let text = read_tail(&dir.join(name), 0).ok()?;
        Some(text.lines().filter_map(plain).collect::<Vec<_>>().join("\n"))
    })
}

fn from_json(line: &str) -> Option<String> {
    let record: serde_json::Value = serde_json::from_str(line).ok()?;
    let text = |key: &str| record.get(key)?.as_str();
    let (time, pid, message) =
        (text("timestamp")?, record.get("pid")?, text("message")?.lines().next()?);
    Some(format!("{time} [{pid}] {}:  {message}", text("error_severity")?))
}

/// The columns are those of `write_csvlog`. Further lines of a record are skipped.
fn from_csv(line: &str) -> Option<String> {
    let mut is_quoted = false;
    let separates = |character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    };
    let columns: Vec<_> = line.split(separates).collect();
    let (time, pid) = (columns.first()?, columns.get(3)?.parse::<u32>().ok()?);
    let message = columns.get(13)?.strip_prefix('"')?;
    let message = message.strip_suffix('"').unwrap_or(message).replace("\"\"", "\"");
    Some(format!("{time} [{pid}] {}:  {message}", columns.get(11)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = r#"03:04:05 UTC [7] PANIC:  could not open "a,b""#;
    const JSON: &str = r#"{"timestamp":"03:04:05 UTC","pid":7,"error_severity":"PANIC","message":"could not open \"a,b\""}"#;
    const CSV: &str = r#"03:04:05 UTC,"u,v",,7,,6b.7,1,,03:04:00 UTC,,0,PANIC,XX000,"could not open ""a,b""","select"#;

    #[test]
    fn each_format_gives_the_same_line() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path());
        for (format, line) in [("stderr", PLAIN), ("jsonlog", JSON), ("csvlog", CSV)] {
            fs::write(dir.join("current_logfiles"), format!("{format} log\n")).unwrap();
            fs::write(dir.join("log"), format!("the rest\" of a record\n{line}\n")).unwrap();
            assert_eq!(tail(&dir).unwrap().lines().last(), Some(PLAIN), "{format}");
        }
    }

    proptest::proptest! {
        #[test]
        fn damaged_records_are_read_or_skipped(line in damage::near(&[JSON, CSV])) {
            drop((from_json(&line), from_csv(&line)));
        }
    }
}
