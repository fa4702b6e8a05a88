//! Commands of other tools: the error message names the equivalent of pgtandem.

use clap::error::{ContextKind, ContextValue};
use std::ffi::OsString;

/// Commands of `pg_autoctl` and `patronictl`, with their equivalents.
const NAMES: [(&str, &str); 15] = [
    ("list", "status"),
    ("show state", "status"),
    ("topology", "status"),
    ("show events", "events"),
    ("history", "timelines"),
    ("show uri", "uri"),
    ("dsn", "uri"),
    ("show standby-names", "sync"),
    ("show settings", "settings"),
    ("show-config", "config show"),
    ("edit-config", "config edit"),
    ("perform switchover", "switchover"),
    ("perform failover", "failover"),
    ("enable maintenance", "maintenance on"),
    ("disable maintenance", "maintenance off"),
];

/// The error message if the arguments begin with a command of another tool.
pub fn equivalent(
    definition: &clap::Command,
    error: &clap::Error,
    arguments: &[OsString],
) -> Option<String> {
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    let mut before = arguments.iter().skip(1).take_while(|word| *word != unknown.as_str());
    if before.any(|word| definition.find_subcommand(word).is_some()) {
        return None;
    }
    let next = arguments.iter().skip_while(|word| *word != unknown.as_str()).nth(1);
    let both = format!("{unknown} {}", next.map_or_default(|word| word.to_string_lossy()));
    let (theirs, ours) =
        NAMES.iter().find(|(name, _)| [unknown.as_str(), both.as_str()].contains(name))?;
    Some(format!("use `pgtandem {ours}` in place of '{theirs}'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice(line: &str) -> Option<String> {
        let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
        let error = crate::cli::definition().try_get_matches_from(&words).unwrap_err();
        equivalent(&crate::cli::definition(), &error, &words)
    }

    #[test]
    fn names_of_other_tools_lead_to_ours() {
        for (theirs, ours) in NAMES {
            let expected = format!("use `pgtandem {ours}` in place of '{theirs}'");
            assert_eq!(advice(&format!("pgtandem --json {theirs} --formation f")), Some(expected));
            let mut command = &crate::cli::definition();
            for word in ours.split(' ') {
                command = command.find_subcommand(word).unwrap();
            }
        }
        for line in
            ["pgtandem show", "pgtandem show nothing", "pgtandem status list", "pgtandem hba list"]
        {
            assert_eq!(advice(line), None, "{line}");
        }
    }
}
