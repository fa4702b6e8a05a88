//! Keeps a file of secrets out of git.

use super::unusable;
use crate::failure::CommandFailure;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::Path;

/// Whether this path is in a work tree.
pub fn may_track(path: &Path) -> bool {
    let whole = std::path::absolute(path).unwrap_or_default();
    whole.ancestors().skip(1).any(|dir| dir.join(".git").exists())
}

/// Adds a file to the `.gitignore` beside it.
pub fn ignore(path: &Path) -> Result<(), CommandFailure> {
    let list = path.with_file_name(".gitignore");
    let mut pattern = String::new();
    for character in path.file_name().unwrap_or_default().to_string_lossy().chars() {
        pattern.extend(r"\*?[ ".contains(character).then_some('\\'));
        pattern.push(character);
    }
    let opened = OpenOptions::new().create(true).append(true).open(&list);
    opened.and_then(|mut file| writeln!(file, "\n/{pattern}")).map_err(|error| {
        let path = path.display();
        let list = list.display();
        unusable(format!(
            "{path} was created, and cannot be added to {list}: {error}; keep it out of git"
        ))
    })
}
