//! Whether the server can read its TLS certificate and key. If it cannot, it continues without them after a reload
//! and fails at its next start. It reports this only in its log.

use crate::server::LocalServer;
use shared::pgsettings::SettingValues;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

/// The settings that name a TLS file; empty means that there is none.
const FILES: [&str; 4] = ["ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file"];
/// If reading a file takes longer, the disk hangs, which is no fault of the settings.
const READ_LIMIT: Duration = Duration::from_secs(5);

/// Whether a TLS setting was changed or reset.
pub(super) fn differs(before: &SettingValues, after: &SettingValues) -> bool {
    let is_of_tls = |(name, _): &(&String, &String)| name.starts_with("ssl");
    before.iter().filter(is_of_tls).ne(after.iter().filter(is_of_tls))
}

/// The first file that the server could not use, according to the present configuration files.
pub(super) async fn tls_fault(server: &LocalServer) -> Option<String> {
    let configured = async |name| server.instance().configured(name).await.ok();
    if configured("ssl").await? != "on" {
        return None;
    }
    for name in FILES {
        let file = configured(name).await?;
        let path = server.instance().data_dir.join(&file);
        if !file.is_empty()
            && let Some(why) = unusable(server, &path, name == "ssl_key_file").await
        {
            return Some(format!("{name}: the server cannot use {}: {why}", path.display()));
        }
    }
    None
}

/// Why the server cannot read or would reject a file.
async fn unusable(server: &LocalServer, path: &Path, is_key: bool) -> Option<String> {
    let owner = &server.instance().owner;
    let mut command = owner.command("cat");
    command.arg(path).env("LC_ALL", "C").stdout(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(READ_LIMIT, command.output()).await.ok()?.ok()?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let why = errors.trim().rsplit(": ").next().unwrap_or_default();
        return Some(format!("{why} (read as user {})", owner.name));
    }
    if !is_key {
        return None;
    }
    let file = std::fs::metadata(path).ok()?;
    is_too_open(file.mode(), file.uid() == 0)
        .then(|| "its mode must be 0600, or 0640 if it belongs to root".to_owned())
}

/// The same check as `check_ssl_key_file_permissions` in PostgreSQL.
fn is_too_open(mode: u32, is_of_root: bool) -> bool {
    let forbidden = if is_of_root { 0o037 } else { 0o077 };
    mode & forbidden != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_settings_are_no_reason_to_look_at_the_files() {
        let values = |names: &[&str]| -> SettingValues {
            names.iter().map(|name| ((*name).to_owned(), "on".to_owned())).collect()
        };
        assert!(!differs(&values(&["ssl"]), &values(&["ssl", "work_mem"])));
        assert!(differs(&values(&["ssl", "ssl_key_file"]), &values(&["ssl"])));
    }

    #[test]
    fn a_key_is_private() {
        assert!(!is_too_open(0o100_600, false) && !is_too_open(0o100_640, true));
        assert!(is_too_open(0o100_640, false) && is_too_open(0o100_644, true));
    }
}
