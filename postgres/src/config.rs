//! The managed settings in `PGDATA/pgtandem.conf`, and the include line for this file at the end of
//! `postgresql.conf`. Other lines are never changed.
//!
//! What must hold: the file can be read back, so that a restarted keeper has the settings in it (rule 9: it is not
//! written again before the signs of its last content were seen). Not here: the choice of settings, reloads, and
//! `postgresql.auto.conf`, which overrides this file (see [`crate::session::PostgresSession::setting`]).

mod line;

pub use line::{quote, setting};

use crate::datadir::DataDir;
use crate::durable::{DurableError, WriteResult};
use crate::owner::SystemUser;
use line::unquote;
use std::path::PathBuf;
use std::{fs, io};

/// The managed file.
pub const FILE: &str = "pgtandem.conf";
/// The `config_file` of a server that the keeper starts. It includes `postgresql.conf` and then the managed file, which
/// so stays in force whatever a template puts into the former.
pub const START_FILE: &str = "pgtandem.start.conf";

const HEADER: &str = "# Managed by pgtandem: changes made here are lost. Your own settings belong into postgresql.conf.\n";
const NOTE: &str = "# pgtandem: ";
const INCLUDE_COMMENT: &str = "# pgtandem: managed settings, kept as the last line";
const INCLUDE: &str = "include_if_exists = 'pgtandem.conf'";

/// Why the managed settings cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ManagedFileError {
    /// The file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file cannot be written.
    #[error(transparent)]
    Durable(#[from] DurableError),
    /// A line does not have the managed format.
    #[error("line {line} of {FILE} was not written by pgtandem: '{text}'")]
    Unreadable {
        /// The line number, starting at 1.
        line: usize,
        /// The line.
        text: String,
    },
}

/// The settings in their order, and notes for pgtandem in comments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagedConfig {
    settings: Vec<(String, String)>,
    notes: Vec<(String, String)>,
}

impl ManagedConfig {
    /// Sets a value. An existing setting keeps its place.
    pub fn set(&mut self, name: impl Into<String>, value: impl Into<String>) -> &mut Self {
        put(&mut self.settings, name.into(), value.into());
        self
    }

    /// Sets a note, such as the generation of the settings.
    pub fn set_note(&mut self, key: impl Into<String>, value: impl Into<String>) -> &mut Self {
        put(&mut self.notes, key.into(), value.into());
        self
    }

    /// The value of a setting.
    pub fn setting(&self, name: &str) -> Option<&str> {
        find(&self.settings, name)
    }

    /// The value of a note.
    pub fn note(&self, key: &str) -> Option<&str> {
        find(&self.notes, key)
    }

    /// All settings, in order.
    pub fn settings(&self) -> impl Iterator<Item = (&str, &str)> {
        self.settings.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The file's content.
    pub fn render(&self) -> String {
        let mut text = String::from(HEADER);
        for (key, value) in &self.notes {
            text.extend([NOTE, key, " = ", &quote(value), "\n"]);
        }
        for (name, value) in &self.settings {
            text.extend([name, " = ", &quote(value), "\n"]);
        }
        text
    }

    /// Parses the output of [`Self::render`].
    pub fn parse(text: &str) -> Result<Self, ManagedFileError> {
        let mut config = Self::default();
        for (index, line) in text.lines().enumerate() {
            let (list, rest) = match line.strip_prefix(NOTE) {
                Some(rest) => (&mut config.notes, rest),
                None if line.starts_with('#') || line.is_empty() => continue,
                None => (&mut config.settings, line),
            };
            let pair =
                rest.split_once(" = ").and_then(|(name, value)| Some((name, unquote(value)?)));
            let Some((name, value)) = pair else {
                return Err(ManagedFileError::Unreadable {
                    line: index + 1,
                    text: line.to_owned(),
                });
            };
            put(list, name.to_owned(), value);
        }
        Ok(config)
    }

    /// Reads the managed file of a data directory; `None` if there is none. Blocks on the disk.
    pub fn read(dir: &DataDir) -> Result<Option<Self>, ManagedFileError> {
        let path = dir.join(FILE);
        match fs::read_to_string(&path) {
            Ok(text) => Self::parse(&text).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(ManagedFileError::Read { path, source }),
        }
    }

    /// Writes the managed file and syncs it. Blocks on the disk.
    pub fn write(
        &self,
        dir: &DataDir,
        owner: &SystemUser,
    ) -> Result<WriteResult, ManagedFileError> {
        Ok(dir.write(FILE, self.render().as_bytes(), owner)?)
    }
}

/// Makes the managed file the last include of `postgresql.conf`, so that it overrides all other settings there. If
/// lines were appended after it, they are kept, and the include is moved to the end. Blocks on the disk.
pub fn ensure_included(dir: &DataDir, owner: &SystemUser) -> Result<WriteResult, ManagedFileError> {
    let path = dir.join("postgresql.conf");
    let text = match fs::read(&path) {
        Ok(text) => text,
        Err(source) => return Err(ManagedFileError::Read { path, source }),
    };
    Ok(dir.replace(path, &text, &with_include(&text), owner)?)
}

/// Writes [`START_FILE`]. Blocks on the disk.
pub fn write_start_file(dir: &DataDir, owner: &SystemUser) -> Result<WriteResult, DurableError> {
    let text = format!("{HEADER}include = 'postgresql.conf'\ninclude = '{FILE}'\n");
    dir.write(START_FILE, text.as_bytes(), owner)
}

/// Uses bytes, since a comment may have any encoding.
fn with_include(text: &[u8]) -> Vec<u8> {
    let is_ours = |line: &[u8]| {
        let line = line.trim_ascii();
        line == INCLUDE.as_bytes() || line == INCLUDE_COMMENT.as_bytes()
    };
    let is_setting = |line: &&[u8]| {
        let line = line.trim_ascii();
        !line.is_empty() && !line.starts_with(b"#")
    };
    let lines = || text.split_inclusive(|byte| *byte == b'\n');
    let includes = lines().filter(|line| line.trim_ascii() == INCLUDE.as_bytes()).count();
    let last_is_ours = lines().rfind(is_setting).is_some_and(is_ours);
    if last_is_ours && includes == 1 {
        return text.to_vec();
    }
    let mut result: Vec<u8> = lines().filter(|line| !is_ours(line)).flatten().copied().collect();
    if !result.is_empty() && !result.ends_with(b"\n") {
        result.push(b'\n');
    }
    result.extend_from_slice(format!("{INCLUDE_COMMENT}\n{INCLUDE}\n").as_bytes());
    result
}

fn put(list: &mut Vec<(String, String)>, name: String, value: String) {
    match list.iter_mut().find(|(present, _)| *present == name) {
        Some((_, present)) => *present = value,
        None => list.push((name, value)),
    }
}

fn find<'a>(list: &'a [(String, String)], name: &str) -> Option<&'a str> {
    list.iter().find(|(present, _)| present == name).map(|(_, value)| value.as_str())
}

/// Parses `NAME=VALUE`, as operators give a parameter. The name is returned in lower case.
pub fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || "_.".contains(c);
    let parts = text.split_once('=').map(|(name, value)| (name.trim(), value.trim()));
    match parts {
        Some((name, value)) if !name.is_empty() && name.chars().all(is_name) => {
            Ok((name.to_ascii_lowercase(), unquote(value).unwrap_or_else(|| value.to_owned())))
        }
        Some(_) | None => Err("write one parameter like work_mem=8MB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn what_was_written_is_read_back(values: Vec<String>) {
            let mut config = ManagedConfig::default();
            for (index, value) in values.iter().enumerate() {
                config.set(format!("name_{index}"), value).set_note(format!("note{index}"), value);
            }
            prop_assert_eq!(ManagedConfig::parse(&config.render()).unwrap(), config);
        }

        #[test]
        fn including_is_idempotent_and_touches_no_other_line(
            lines in prop::collection::vec(
                prop_oneof![
                    Just("port = 5432".to_owned()),
                    Just("# comment".to_owned()),
                    Just(String::new()),
                    Just(INCLUDE.to_owned()),
                    Just(INCLUDE_COMMENT.to_owned()),
                    "[a-z#' =]{0,12}",
                ],
                0..12,
            ),
        ) {
            let text = lines.join("\n");
            let once = with_include(text.as_bytes());
            prop_assert_eq!(&with_include(&once), &once);
            let once = String::from_utf8(once).unwrap();
            let users = |text: &str| -> Vec<String> {
                text.lines()
                    .filter(|line| !matches!(line.trim(), INCLUDE | INCLUDE_COMMENT))
                    .map(str::to_owned)
                    .collect()
            };
            prop_assert_eq!(users(&once), users(&text));
            let last = once.lines().rfind(|l| !l.trim().is_empty() && !l.trim().starts_with('#'));
            prop_assert_eq!(last, Some(INCLUDE));
        }
    }

    #[test]
    fn damaged_managed_files_are_rejected_or_round_trip() {
        damage::check_text(FILE, |text| {
            let Ok(config) = ManagedConfig::parse(text) else { return false };
            assert_eq!(ManagedConfig::parse(&config.render()).unwrap(), config);
            true
        });
    }

    #[test]
    fn damaged_configurations_keep_the_lines_of_users() {
        let is_ours =
            |line: &&[u8]| [INCLUDE, INCLUDE_COMMENT].iter().any(|it| it.as_bytes() == *line);
        let users = |text: &[u8]| -> Vec<Vec<u8>> {
            let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
            let others = lines.filter(|line| !line.is_empty() && !is_ours(line));
            others.map(<[u8]>::to_vec).collect()
        };
        damage::check("postgresql.conf", |text| {
            let once = with_include(text);
            assert_eq!(with_include(&once), once);
            assert_eq!(users(&once), users(text));
            true
        });
    }

    #[test]
    fn a_value_keeps_its_place_when_set_again() {
        let mut config = ManagedConfig::default();
        config.set("a", "1").set("b", "it's").set("a", "2").set_note("gen", "7");
        assert!(config.render().ends_with("# pgtandem: gen = '7'\na = '2'\nb = 'it''s'\n"));
        assert_eq!(config.setting("a"), Some("2"));
        assert_eq!(config.note("gen"), Some("7"));
        assert_eq!(config.setting("gen"), None);
    }

    #[test]
    fn foreign_lines_are_refused() {
        assert!(ManagedConfig::parse("a = 1\n").is_err());
    }

    #[test]
    fn an_include_before_other_lines_is_moved() {
        let text = format!("a = 1\n{INCLUDE_COMMENT}\n{INCLUDE}\nb = 2 # caf\u{e9}");
        let moved = String::from_utf8(with_include(text.as_bytes())).unwrap();
        assert_eq!(moved, format!("a = 1\nb = 2 # caf\u{e9}\n{INCLUDE_COMMENT}\n{INCLUDE}\n"));
    }
}
