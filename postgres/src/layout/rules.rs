//! Combines a `pg_hba.conf` or `pg_ident.conf` and the files that it names into one text (`tokenize_auth_file` in
//! hba.c). Lines are bytes, since a comment may have any encoding.

use super::LayoutError;
use super::conf::{DEPTH, conf_files, unreadable};
use std::ffi::OsStr;
use std::fs;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

#[derive(Debug, Default)]
pub(super) struct CombinedRules {
    pub(super) text: Vec<u8>,
    /// The file itself, and the files and directories that it names.
    pub(super) files: Vec<PathBuf>,
    /// Why the first of them could not be read. The others are combined all the same.
    pub(super) fault: Option<LayoutError>,
}

impl CombinedRules {
    pub(super) fn read(path: &Path) -> Self {
        let mut all = Self::default();
        all.text = all.combine(path, 0);
        all
    }

    fn combine(&mut self, path: &Path, depth: usize) -> Vec<u8> {
        self.files.push(path.to_owned());
        if depth > DEPTH {
            self.fault.get_or_insert(LayoutError::TooDeep(path.to_owned()));
            return Vec::new();
        }
        let text = self.or_fault(fs::read(path).map_err(unreadable(path)));
        let mut combined = Vec::new();
        let (mut written, mut joined) = (Vec::new(), Vec::new());
        let mut lines = text.split_inclusive(|byte| *byte == b'\n').peekable();
        while let Some(line) = lines.next() {
            written.extend_from_slice(line);
            let body = line.strip_suffix(b"\n").unwrap_or(line);
            let body = body.strip_suffix(b"\r").unwrap_or(body);
            joined.extend_from_slice(body.strip_suffix(b"\\").unwrap_or(body));
            if !body.ends_with(b"\\") || lines.peek().is_none() {
                let written = std::mem::take(&mut written);
                let replaced = self.replace(&std::mem::take(&mut joined), path, depth + 1);
                combined.extend(replaced.unwrap_or(written));
            }
        }
        combined
    }

    /// The text in place of a line that names other files.
    fn replace(&mut self, line: &[u8], path: &Path, depth: usize) -> Option<Vec<u8>> {
        let places = words(line);
        let words: Vec<_> = places.iter().filter_map(|place| line.get(place.clone())).collect();
        let included = match words[..] {
            [b"include", name] => vec![beside(path, name)],
            [b"include_if_exists", name] => {
                Vec::from_iter(Some(beside(path, name)).filter(|file| file.exists()))
            }
            [b"include_dir", name] => {
                let dir = beside(path, name);
                self.files.push(dir.clone());
                self.or_fault(conf_files(&dir).map_err(unreadable(&dir)))
            }
            _ => return self.with_lists(line, &places, path, depth),
        };
        let mut text = Vec::new();
        for file in included {
            text.extend(format!("# from {}\n", file.display()).into_bytes());
            text.extend(self.combine(&file, depth));
            text.extend(format!("\n# end of {}\n", file.display()).into_bytes());
        }
        Some(text)
    }

    /// The line with the words of each `@file` in place of its name.
    fn with_lists(
        &mut self,
        line: &[u8],
        places: &[Range<usize>],
        path: &Path,
        depth: usize,
    ) -> Option<Vec<u8>> {
        let mut text = None;
        for place in places.iter().rev() {
            let Some(name @ [_, ..]) = line.get(place.clone())?.strip_prefix(b"@") else {
                continue;
            };
            let list = self.combine(&beside(path, name), depth);
            let names = list
                .split(|byte| *byte == b'\n')
                .flat_map(|line| words(line).into_iter().filter_map(|place| line.get(place)));
            let names = names.collect::<Vec<_>>().join(&b',');
            text.get_or_insert_with(|| [line, b"\n"].concat()).splice(place.clone(), names);
        }
        text
    }

    fn or_fault<T: Default>(&mut self, read: Result<T, LayoutError>) -> T {
        read.unwrap_or_else(|fault| {
            self.fault.get_or_insert(fault);
            T::default()
        })
    }
}

/// The places of the words before a comment, with their quotes.
fn words(line: &[u8]) -> Vec<Range<usize>> {
    let mut all = Vec::new();
    let (mut start, mut is_quoted) = (0, false);
    for (at, byte) in line.iter().chain(b"#").enumerate() {
        is_quoted = at < line.len() && is_quoted != (*byte == b'"');
        if is_quoted || !b" \t\r,#".contains(byte) {
            continue;
        }
        all.extend((start < at).then_some(start..at));
        start = at + 1;
        if *byte == b'#' {
            break;
        }
    }
    all
}

fn beside(path: &Path, name: &[u8]) -> PathBuf {
    let name: Vec<_> = name.iter().copied().filter(|byte| *byte != b'"').collect();
    path.with_file_name("").join(OsStr::from_bytes(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_included_files_are_written_out() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("more")).unwrap();
        for (name, text) in [
            ("admins", "dba, \"a #b\" # c\n@more/others\n"),
            ("more/others", "auditor"),
            ("more/2.conf", "local all @others peer"),
            ("more/1.conf", "local all includes_reader,\"@x\" peer # @y\n"),
            ("rules", "local all \\\n  @admins peer\ninclude_dir more\ninclude_if_exists none\n"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let all = CombinedRules::read(&dir.path().join("rules"));
        let text = String::from_utf8(all.text).unwrap();
        let rules: Vec<_> = text.lines().filter(|line| line.starts_with("local")).collect();
        let expected = [
            "local all   dba,\"a #b\",auditor peer",
            "local all includes_reader,\"@x\" peer # @y",
            "local all auditor peer",
        ];
        assert_eq!(rules, expected);
        assert!(all.fault.is_none());
    }

    #[test]
    fn a_list_that_is_missing_or_names_itself_is_a_fault() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rules");
        fs::write(&path, "local all @none peer").unwrap();
        assert!(matches!(CombinedRules::read(&path).fault, Some(LayoutError::Read { .. })));
        fs::write(&path, "local all @rules peer").unwrap();
        assert!(matches!(CombinedRules::read(&path).fault, Some(LayoutError::TooDeep(_))));
    }
}
