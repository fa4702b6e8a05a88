//! A temporary file that the operator edits.

use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The default editor.
const EDITOR: &str = "vi";

/// Creates a file that only this user can read.
pub fn write(text: &str) -> Result<PathBuf, CommandFailure> {
    let written = || -> std::io::Result<PathBuf> {
        let mut file =
            tempfile::Builder::new().prefix("pgtandem-config-").suffix(".conf").tempfile()?;
        file.write_all(text.as_bytes())?;
        let (_, path) = file.keep().map_err(|error| error.error)?;
        Ok(path)
    };
    written().map_err(|error| {
        let message = format!("cannot write a file for the editor: {error}; is TMPDIR full?");
        CommandFailure::new(CommandExit::Configuration, "edit", message)
    })
}

pub fn read(path: &Path) -> Result<String, CommandFailure> {
    let bytes = program::input::read(path)
        .map_err(|error| CommandFailure::new(CommandExit::Internal, "edit", error.to_string()))?;
    Ok(program::input::exact_text(&bytes).map_err(CommandFailure::bad_value)?.into_owned())
}

/// An error is ignored: a remaining copy does no harm.
pub fn remove(path: &Path) {
    drop(std::fs::remove_file(path));
}

pub async fn open(path: &Path) -> Result<(), CommandFailure> {
    let set = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    let editor = set("VISUAL").or_else(|| set("EDITOR")).unwrap_or_else(|| EDITOR.to_owned());
    let failed = |why: String| {
        let message = format!("the editor '{editor}' {why}; set EDITOR to another one");
        CommandFailure::new(CommandExit::Configuration, "editor", message)
    };
    // The variable may contain arguments, as in `code --wait`.
    let mut command = Command::new("sh");
    command.arg("-c").arg(format!("{editor} \"$1\"")).arg("sh").arg(path);
    let status = command.status().await.map_err(|error| failed(format!("cannot run: {error}")))?;
    if status.success() { Ok(()) } else { Err(failed(format!("has failed ({status})"))) }
}

/// The lines that are neither empty nor comments, with their numbers.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().map(str::trim);
    (1..).zip(lines).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}
