//! `pgtandem report`. `sources` reads the parts, and `redaction` and `server_log` remove what is private.

mod redaction;
mod server_log;
mod sources;

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use flate2::Compression;
use flate2::write::GzEncoder;
use redaction::ReportSecrets;
use serde_json::json;
use std::io;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The limit of each part. Of a longer one the end stays.
const PART_BYTES: usize = 512 << 10;

/// Writes one archive for a bug report, also while the monitors are down
///
/// It has versions, status, explanation, checks, events and settings, and the files and recent logs of this host. Run it as
/// root on each host concerned. Passwords, keys, tokens and statements are left out; names and addresses stay. It waits
/// at most 8 s for answers, and has at most 512 kB of each part and 20 MB in all. Of each log of PostgreSQL it
/// reads the last 32 MB of each of the four newest files, and at most 32 MB of messages that can stay.
#[derive(Debug, clap::Args)]
pub struct ReportCommand {
    /// A new file [default: pgtandem-report-TIME.tar.gz]
    file: Option<PathBuf>,
}

impl ReportCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let name = chrono::Utc::now().format("pgtandem-report-%Y%m%dT%H%M%SZ").to_string();
        let path = self.file.unwrap_or_else(|| format!("{name}.tar.gz").into());
        let unwritable = |error: io::Error| {
            // Without "entity", which the standard library puts before "not found" and "already exists".
            let why = error.kind().to_string().replace("entity ", "");
            let path = path.display();
            CommandFailure::bad_value(format!("cannot create {path}: {why}; name another file"))
        };
        let create = || NamedTempFile::new_in(path.parent().unwrap_or(Path::new(".")));
        // Before the wait, during which an interruption must leave no file.
        let tried = if path.exists() { Err(io::ErrorKind::AlreadyExists.into()) } else { create() };
        drop(tried.map_err(unwritable)?);
        let mut secrets = ReportSecrets::default();
        let mut parts = Vec::new();
        let mut missing = Vec::new();
        for (name, format, text) in sources::read(context).await {
            match text.and_then(|text| secrets.remove(format, &text)) {
                Ok(text) if text.is_empty() && format.is_log() => {
                    missing.push((name, "it has no line that a report keeps".to_owned()));
                }
                Ok(text) => parts.push((name, text)),
                Err(why) => missing.push((name, redaction::of_text(&why))),
            }
        }
        let mut causes: Vec<_> =
            missing.iter().map(|(name, why)| format!("{name}: {why}\n")).collect();
        let long = parts.iter().filter(|(_, text)| text.len() > PART_BYTES);
        causes.extend(long.map(|(name, _)| format!("{name}: only its end is here\n")));
        parts.push(("missing.txt".to_owned(), causes.concat()));
        for (_, text) in &mut parts {
            *text = secrets.remove_copies(text);
        }
        let file = create().map_err(unwritable)?;
        write(&file, &name, &parts).map_err(|error| {
            CommandFailure::new(
                CommandExit::Internal,
                "output",
                format!("cannot write {}: {error}", path.display()),
            )
        })?;
        file.persist_noclobber(&path).map_err(|failure| unwritable(failure.error))?;
        let missing: Vec<_> = missing.into_iter().map(|(name, _)| name).collect();
        if context.json {
            output::json(&json!({ "file": path.to_string_lossy(), "missing": missing }))?;
        } else {
            output::text(&format!(
                "wrote {}; it has names and addresses, so read it before you publish it",
                path.display()
            ))?;
            if !missing.is_empty() {
                output::note(&format!(
                    "note: it lacks {}; missing.txt has the causes",
                    missing.join(", ")
                ));
            }
        }
        Ok(CommandExit::Done)
    }
}

fn write(file: &NamedTempFile, directory: &str, parts: &[(String, String)]) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    let mut header = tar::Header::new_gnu();
    header.set_mtime(chrono::Utc::now().timestamp().cast_unsigned());
    header.set_uid(0);
    header.set_gid(0);
    header.set_mode(0o600);
    for (name, text) in parts {
        let (_, end) = text.as_bytes().split_at(text.len().saturating_sub(PART_BYTES));
        header.set_size(u64::try_from(end.len()).map_err(io::Error::other)?);
        archive.append_data(&mut header, format!("{directory}/{name}"), end)?;
    }
    archive.into_inner()?.finish().map(drop)
}
