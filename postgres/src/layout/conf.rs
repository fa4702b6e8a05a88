//! Combines a `postgresql.conf` and all its included files into one text. Lines are bytes, since a comment may have
//! any encoding.

use super::own::PLACES;
use super::{LayoutError, OF_KEEPER};
use crate::config::{self, FILE, quote};
use crate::datadir::DataDir;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The same limit as in PostgreSQL (`CONF_FILE_MAX_DEPTH`).
pub(super) const DEPTH: usize = 10;

const INCLUDES: [&str; 3] = ["include", "include_if_exists", "include_dir"];

/// The combined configuration.
#[derive(Debug, Default)]
pub(super) struct EffectiveConfig {
    /// All lines.
    pub(super) text: Vec<u8>,
    /// The removed lines.
    pub(super) taken_out: Vec<String>,
    pub(super) data_directory: Option<PathBuf>,
    pub(super) hba_file: Option<PathBuf>,
    pub(super) ident_file: Option<PathBuf>,
    pub(super) files: Vec<PathBuf>,
    /// One of the removed lines does.
    pub(super) prevents_standbys: bool,
    /// Some settings do not come from files.
    has_more: bool,
    /// The data directory, if it is a copy from a host that is no member.
    copy: Option<PathBuf>,
}

impl EffectiveConfig {
    pub(super) fn read(path: &Path) -> Result<Self, LayoutError> {
        let mut conf = Self::default();
        conf.append(path, 0)?;
        Ok(conf)
    }

    /// The same without the lines that are meant for another host.
    pub(super) fn of_copy(dir: &DataDir, name: &str) -> Result<Self, LayoutError> {
        let mut conf = Self { copy: Some(dir.path().to_owned()), ..Self::default() };
        conf.append(&dir.join(name), 0)?;
        if conf
            .taken_out
            .iter()
            .any(|line| line.starts_with("ssl_cert_file") || line.starts_with("ssl_key_file"))
        {
            let text = std::mem::take(&mut conf.text);
            let is_kept = |line: &&[u8]| {
                setting(&String::from_utf8_lossy(line)).is_none_or(|it| it.0 != "ssl")
            };
            conf.text = text
                .split_inclusive(|byte| *byte == b'\n')
                .filter(is_kept)
                .flatten()
                .copied()
                .collect();
        }
        Ok(conf)
    }

    /// Whether its files have all settings, and only those that may stay.
    pub(super) fn is_as_written(&self) -> bool {
        self.taken_out.is_empty() && !self.has_more
    }

    /// The value of a setting; the last line counts.
    pub(super) fn value(&self, name: &str) -> Option<String> {
        let text = String::from_utf8_lossy(&self.text);
        text.lines().rev().filter_map(setting).find(|(found, _)| found == name).map(|it| it.1)
    }

    /// The values of all settings.
    pub(super) fn values(&self) -> BTreeMap<String, String> {
        String::from_utf8_lossy(&self.text).lines().filter_map(setting).collect()
    }

    fn append(&mut self, path: &Path, depth: usize) -> Result<(), LayoutError> {
        if depth > DEPTH {
            return Err(LayoutError::TooDeep(path.to_owned()));
        }
        let text = fs::read(path).map_err(unreadable(path))?;
        self.files.push(path.to_owned());
        if depth > 0 {
            self.comment(&format!("from {}", path.display()));
        }
        self.append_lines(&text, path, depth)?;
        if depth > 0 {
            self.comment(&format!("end of {}", path.display()));
        }
        Ok(())
    }

    /// Adds the lines of a file, and those of the files that they include.
    fn append_lines(&mut self, text: &[u8], path: &Path, depth: usize) -> Result<(), LayoutError> {
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            match setting(&String::from_utf8_lossy(line)) {
                Some((name, value)) if INCLUDES.contains(&name.as_str()) => {
                    let target = path.parent().unwrap_or(Path::new("/")).join(value);
                    self.include(&name, &target, depth + 1)?;
                }
                Some((name, value)) => self.set(line, &name, &value),
                None => self.text.extend_from_slice(line),
            }
        }
        self.end_line();
        Ok(())
    }

    fn set(&mut self, line: &[u8], name: &str, value: &str) {
        if !cannot_stay(name, value)
            && !self.copy.as_ref().is_some_and(|dir| is_of_other_host(dir, name, value))
        {
            return self.text.extend_from_slice(line);
        }
        self.record_place(name, value);
        let line = String::from_utf8_lossy(line).trim().to_owned();
        self.comment(&format!("taken out by pgtandem: {line}"));
        self.taken_out.push(line);
    }

    /// Adds settings that are in no file, with their origin.
    pub(super) fn add(&mut self, settings: &[(String, String)], from: &str) {
        let mut block = Self::default();
        for (name, value) in settings {
            block.set(format!("{name} = {}\n", quote(value)).as_bytes(), name, value);
        }
        let is_there = self.text.windows(block.text.len().max(1)).any(|part| part == block.text);
        if settings.is_empty() || is_there {
            return;
        }
        self.comment(from);
        self.text.extend(block.text);
        self.taken_out.extend(block.taken_out);
        self.prevents_standbys |= block.prevents_standbys;
        self.has_more = true;
        for (own, theirs) in
            [(&mut self.hba_file, block.hba_file), (&mut self.ident_file, block.ident_file)]
        {
            *own = theirs.or(own.take());
        }
    }

    fn include(&mut self, name: &str, target: &Path, depth: usize) -> Result<(), LayoutError> {
        match name {
            // The managed file is written and included separately.
            _ if target.file_name() == Some(OsStr::new(FILE)) => Ok(()),
            "include_if_exists" if !target.exists() => Ok(()),
            _ if self
                .copy
                .as_ref()
                .is_some_and(|dir| !target.starts_with(dir) || !target.exists()) =>
            {
                self.comment(&format!("taken out by pgtandem: {name} '{}'", target.display()));
                Ok(())
            }
            "include_dir" => {
                let files = conf_files(target).map_err(unreadable(target))?;
                self.files.push(target.to_owned());
                files.iter().try_for_each(|file| self.append(file, depth))
            }
            _ => self.append(target, depth),
        }
    }

    fn record_place(&mut self, name: &str, value: &str) {
        let place = match name {
            "data_directory" => &mut self.data_directory,
            "hba_file" => &mut self.hba_file,
            "ident_file" => &mut self.ident_file,
            _ => return self.prevents_standbys = true,
        };
        *place = Some(PathBuf::from(value));
    }

    fn comment(&mut self, text: &str) {
        self.end_line();
        self.text.extend_from_slice(format!("# {text}\n").as_bytes());
    }

    fn end_line(&mut self) {
        if !self.text.is_empty() && !self.text.ends_with(b"\n") {
            self.text.push(b'\n');
        }
    }
}

pub(super) fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> LayoutError {
    let path = path.to_owned();
    move |source| LayoutError::Read { path, source }
}

/// The files that `include_dir` reads, in order.
pub(super) fn conf_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let is_hidden = entry.file_name().to_string_lossy().starts_with('.');
        if path.extension().is_some_and(|it| it == "conf") && !is_hidden && !path.is_dir() {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Whether a setting must be removed: paths that differ between nodes, and settings that prevent standbys.
pub(super) fn cannot_stay(name: &str, value: &str) -> bool {
    match name {
        "data_directory" | "hba_file" | "ident_file" => true,
        "wal_level" => value.eq_ignore_ascii_case("minimal"),
        "max_wal_senders" => value == "0",
        _ => false,
    }
}

/// Whether a setting has the address of the server, or names a file that is not here.
fn is_of_other_host(dir: &Path, name: &str, value: &str) -> bool {
    let is_missing = !value.is_empty() && !dir.join(value).exists();
    match name {
        "external_pid_file" => true,
        "log_directory" => is_missing && value.starts_with('/'),
        _ => OF_KEEPER.contains(&name) || is_missing && PLACES.contains(&name),
    }
}

/// The name in lower case, and the value.
fn setting(line: &str) -> Option<(String, String)> {
    config::setting(line).map(|(name, value)| (name.to_ascii_lowercase(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_files_are_rejected_or_combined_for_good() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("conf.d")).unwrap();
        let read = |text: &[u8]| {
            let mut conf = EffectiveConfig::default();
            conf.append_lines(text, &dir.path().join("postgresql.conf"), 0).map(|()| conf)
        };
        damage::check("postgresql.conf", |text| {
            let Ok(conf) = read(text) else { return false };
            let again = read(&conf.text).unwrap();
            assert_eq!(String::from_utf8_lossy(&again.text), String::from_utf8_lossy(&conf.text));
            assert_eq!(again.taken_out, Vec::<String>::new());
            true
        });
    }

    #[test]
    fn files_that_include_themselves() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        fs::write(&path, "include 'a'").unwrap();
        assert!(matches!(EffectiveConfig::read(&path), Err(LayoutError::TooDeep(_))));
        fs::write(&path, "include 'b'").unwrap();
        assert!(matches!(EffectiveConfig::read(&path), Err(LayoutError::Read { .. })));
        fs::write(&path, "include_if_exists 'b'\nwal_level = Minimal\nmax_wal_senders=0").unwrap();
        assert_eq!(EffectiveConfig::read(&path).unwrap().taken_out.len(), 2);
    }
}
