//! Removes secrets from the parts of a report: by their names, by their forms, and then wherever they are repeated. Pure.

use super::server_log;
use fsm::pgsettings::secrecy::{has_private_word, is_quantity};
use program::file::{self, TableEntry};
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) const MARK: &str = "[removed]";
const PRIVATE_OPTIONS: [&str; 10] = [
    "hook",
    "follow",
    "database-url",
    "create-replica",
    "archive-push",
    "archive-get",
    "archive-backup",
    "restore-get",
    "restore-backup",
    "first-parameter",
];
/// The beginnings of our own names with a dot. Others are parameters of an extension or an application.
const OWN_FIELDS: [&str; 7] =
    ["formation", "group", "node", "event", "monitor", "operation", "pgtandem"];
/// How the names of settings end whose texts are paths, addresses, names or modes.
const HARMLESS_TEXTS: &str = "_file _directory _directories _addresses _libraries _library _level _mode _method _type \
    _encryption _compression _destination _statement _messages _target_timeline _slot_name _standby_names _standby_slots \
    synchronous_commit huge_pages timezone datestyle cluster_name log_line_prefix log_filename lc_time lc_numeric lc_monetary \
    include include_dir include_if_exists pgtandem.node -path -type -host -region -style -level-console -level-file";
/// What follows these in a line is private.
const QUOTATIONS: [&str; 6] =
    ["STATEMENT:", "DETAIL:", "CONTEXT:", "SCRAM-SHA-256$", "Bearer ", "invalid value '"];
/// A shorter value would also be found in other words.
const SHORTEST_COPY: usize = 8;
/// A word such as `postgres` is everywhere, and its gaps would betray it.
const LONGEST_WORD: usize = 10;
/// In hexadecimal digits. The name of a WAL segment has 24.
const SHORTEST_KEY: usize = 32;

#[derive(Clone, Copy, Debug)]
pub(super) enum PartFormat {
    Text,
    Json,
    Toml,
    /// Lines with comments, as PostgreSQL and pgBackRest have them.
    Settings,
    /// `pg_hba.conf`.
    AccessRules,
    /// An environment. Only its names stay.
    Variables,
    Journal,
    ServerLog,
}

impl PartFormat {
    pub(super) fn is_log(self) -> bool {
        matches!(self, Self::Journal | Self::ServerLog)
    }
}

/// The values that were removed so far.
#[derive(Debug, Default)]
pub(super) struct ReportSecrets(BTreeSet<String>);

impl ReportSecrets {
    /// A part that cannot be parsed is left out. The parser's message could quote it.
    pub(super) fn remove(&mut self, format: PartFormat, text: &str) -> Result<String, String> {
        let text = &*program::input::text(text.as_bytes());
        let kept = |records: Vec<&str>, keep: &mut dyn FnMut(&str) -> Option<String>| {
            Ok(records.into_iter().filter_map(keep).map(|line| of_text(&line) + "\n").collect())
        };
        let parsed: Option<Value> = match format {
            // `events` prints one object a line.
            PartFormat::Json => serde_json::from_str(text)
                .or_else(|_| text.lines().map(serde_json::from_str::<Value>).collect())
                .ok(),
            PartFormat::Toml => file::entries(text).ok().map(|all| self.options(all)),
            PartFormat::Text => return Ok(of_text(text)),
            PartFormat::Settings => {
                return kept(records(text, &[]), &mut |line| {
                    self.setting(line, |name, value| !is_harmless(name, value))
                });
            }
            PartFormat::AccessRules => {
                return kept(records(text, &[]), &mut |line| {
                    self.setting(line, |_, _| false).map(|rule| without_options(&rule))
                });
            }
            PartFormat::Variables => {
                return kept(records(text, &['"', '\'']), &mut |line| {
                    self.setting(line, |_, _| true).filter(|kept| kept.ends_with(MARK))
                });
            }
            PartFormat::Journal => return kept(text.lines().collect(), &mut of_journal),
            PartFormat::ServerLog => {
                return Ok(server_log::public_lines(text).map(|it| of_text(&it) + "\n").collect());
            }
        };
        let mut value = parsed.ok_or("it has a syntax error, or is too large")?;
        self.walk(&mut value, false);
        Ok(format!("{value:#}\n"))
    }

    pub(super) fn remove_copies(&self, text: &str) -> String {
        // A value comes before its own beginning.
        self.0.iter().rev().fold(text.to_owned(), |text, secret| text.replace(secret, MARK))
    }

    /// Only the file of a cluster has tables, and any of their values may be private.
    fn options(&mut self, entries: Vec<TableEntry>) -> Value {
        let option = |entry: TableEntry| {
            let mut value = match entry.values.as_slice() {
                [one] => Value::from(one.as_str()),
                _ => Value::from(entry.values),
            };
            if entry.path.len() > 1 {
                self.walk(&mut value, true);
            }
            (entry.path.join("."), value)
        };
        entries.into_iter().map(option).collect()
    }

    fn setting(&mut self, line: &str, hides: fn(&str, &str) -> bool) -> Option<String> {
        let (name, value) = line.trim().split_once(['=', ' ', '\t']).unwrap_or((line, ""));
        let plain =
            value.split(" #").next().unwrap_or_default().trim_matches(['=', ' ', '\t', '\'', '"']);
        if !name.starts_with('#') && !value.is_empty() && hides(name, plain) {
            // Other texts of PostgreSQL, such as `pg_catalog.english`, are only not known to be harmless.
            if is_private(name) || is_of_extension(name) || hides("", "") {
                self.remember(plain);
            }
            return Some(format!("{name} = {MARK}"));
        }
        let kept = line.split('#').next()?.trim();
        (!kept.is_empty()).then(|| kept.to_owned())
    }

    fn walk(&mut self, value: &mut Value, hides: bool) {
        match value {
            Value::Object(fields) => {
                // An event repeats the values of its reason.
                let is_cut = fields
                    .get("reason")
                    .and_then(Value::as_str)
                    .is_some_and(|text| of_text(text) != text);
                fields.retain(|name, _| {
                    !is_cut || !["from", "to", "evidence"].contains(&name.as_str())
                });
                for (name, field) in fields {
                    self.walk(field, hides || is_private(name) || is_of_extension(name));
                }
            }
            Value::Array(items) => items.iter_mut().for_each(|item| self.walk(item, hides)),
            Value::String(text) if hides => {
                self.remember(&std::mem::replace(text, MARK.to_owned()));
            }
            Value::String(text) => *text = of_text(text),
            Value::Number(_) if hides => *value = MARK.into(),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn remember(&mut self, value: &str) {
        let is_word = value.len() <= LONGEST_WORD && value.chars().all(|c| c.is_ascii_lowercase());
        if value.len() >= SHORTEST_COPY && !is_word {
            self.0.insert(value.to_owned());
        }
    }
}

/// The lines of a file. A line continues after a backslash, and within a value that begins with one of these quotes.
fn records<'a>(text: &'a str, quotes: &[char]) -> Vec<&'a str> {
    let mut open = None;
    let mut is_escaped = false;
    let mut previous = '\n';
    let ends = |character: char| {
        let is_plain = !is_escaped;
        is_escaped = if character == '\r' { is_escaped } else { is_plain && character == '\\' };
        if is_plain && open == Some(character) {
            open = None;
        } else if previous == '=' && open.is_none() && quotes.contains(&character) {
            open = Some(character);
        }
        previous = if character == ' ' { previous } else { character };
        is_plain && open.is_none() && character == '\n'
    };
    text.split(ends).collect()
}

/// A parameter of an extension or an application, if the name is that of a field.
fn is_of_extension(name: &str) -> bool {
    name.starts_with(char::is_alphabetic) && name.contains('.') && !name.starts_with("pgtandem.")
}

/// Whether the value of a setting may stay: a quantity or a switch of PostgreSQL or pgBackRest, or one of the known texts.
fn is_harmless(name: &str, value: &str) -> bool {
    let is_switch = ["on", "off", "true", "false", "yes", "no", "y", "n"].contains(&value);
    let name = name.to_ascii_lowercase();
    let is_known = HARMLESS_TEXTS.split(' ').any(|end| name.ends_with(end));
    !is_private(&name) && !is_of_extension(&name) && (is_quantity(value) || is_switch || is_known)
}

/// The options of a method have the passwords for LDAP and RADIUS.
fn without_options(rule: &str) -> String {
    let start =
        rule.split_once('=').and_then(|(before, _)| before.rsplit_once(char::is_whitespace));
    start.map_or_else(|| rule.to_owned(), |(kept, _)| format!("{kept} {MARK}"))
}

fn is_private(name: &str) -> bool {
    let name = name.trim_start_matches('-').to_ascii_lowercase();
    let is_custom = name.split_once('.').is_some_and(|(owner, rest)| {
        owner.starts_with(char::is_alphabetic)
            && !rest.is_empty()
            && !rest.contains('.')
            && !OWN_FIELDS.contains(&owner)
    });
    is_custom
        || PRIVATE_OPTIONS.contains(&name.replace('_', "-").as_str())
        || has_private_word(&name)
}

/// Without forwarded lines of PostgreSQL, and without what hooks have printed.
fn of_journal(line: &str) -> Option<String> {
    if line.contains(r#"source="postgres""#) || line.contains(r#""source":"postgres""#) {
        return None;
    }
    Some(match line.split_once("): ") {
        Some((hook, _)) if line.contains("event.id") => format!("{hook}): {MARK}"),
        Some(_) | None => line.to_owned(),
    })
}

/// Ends a text where something private begins, since the end of a secret cannot be recognized.
pub(super) fn of_text(text: &str) -> String {
    let quoted = QUOTATIONS.iter().filter_map(|start| Some(text.find(start)? + start.len()));
    let login = text.match_indices("://").map(|(at, _)| at + 3).find(|at| {
        text.split_at(*at).1.split(' ').next().is_some_and(|url| url.contains(['@', '?']))
    });
    let others = [
        login,
        text.find("-----BEGIN"),
        private_word(text),
        quoted_value(text),
        hook_output(text),
        error_in_file(text),
        server_log::unknown_quotation(text),
    ];
    match quoted.chain(others.into_iter().flatten()).min() {
        Some(at) => format!("{} {MARK}", text.split_at(at).0.trim_end()),
        None => text.to_owned(),
    }
}

/// Events and errors put the value of a parameter in single quotes. They do the same with a command that they advise.
fn quoted_value(text: &str) -> Option<usize> {
    let mut starts = text.match_indices(" '").map(|(at, _)| at);
    starts.find(|at| !text.split_at(*at).1.starts_with(" 'pgtandem"))
}

/// A warning or a veto ends with what its hook has printed.
fn hook_output(text: &str) -> Option<usize> {
    let start = text.find(" hook")?;
    Some(start + text.get(start..)?.find(": ")? + 1)
}

/// PostgreSQL quotes the words of a line that it cannot read.
fn error_in_file(text: &str) -> Option<usize> {
    let start = text.find(", line ")?;
    Some(start + text.get(start..)?.find(": ")? + 1)
}

/// Where a key begins, or the value of a private name.
fn private_word(text: &str) -> Option<usize> {
    let mut start = 0;
    for word in
        text.as_bytes().split(|byte| !byte.is_ascii_alphanumeric() && !b"_-.".contains(byte))
    {
        let end = start + word.len();
        if word.len() >= SHORTEST_KEY
            && word
                .split(|byte| !byte.is_ascii_hexdigit())
                .any(|digits| digits.len() >= SHORTEST_KEY)
        {
            return Some(start);
        }
        let rest = text.get(end..).unwrap_or_default().trim_start_matches(['"', '\\', ' ']);
        let has_value = rest.starts_with('=')
            || word.starts_with(b"--")
            || (rest.starts_with("of ") && rest.contains(" is now "));
        if has_value && text.get(start..end).is_some_and(is_private) {
            return Some(end);
        }
        start = end + 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use PartFormat::{AccessRules, Journal, Json, Settings, Toml, Variables};

    #[test]
    fn secrets_go_and_the_rest_stays() {
        for (format, text) in [
            (
                Toml,
                "name = 'stays'\nhook = [\n'on_start=https://example.org/planted',\n] # planted",
            ),
            (
                Toml,
                "database-url = 'host=planted'\nhba = ['stays ldap ldapbindpasswd=\"a planted\"']",
            ),
            (Settings, "[stays]\nrepo1-cipher-pass=planted\nrepo1-s3-key=planted\n#old=planted"),
            (Settings, "stays = 1 # planted\napp.salt 'planted'\narchive_command = 'put planted'"),
            (Toml, "zone = stays\n[environment]\nURL = 'https://example.org/planted'"),
            (AccessRules, "stays radius radiussecrets=\"a,\\\r\nplanted\"\nhost ldap new=planted"),
            (
                Settings,
                "app.stripe.sk = 'planted'\nof_next_year = 'planted'\nlog_directory = stays",
            ),
            (Json, r#"{"stays": {"group.code": "planted", "a.b.c": "planted"}}"#),
            (
                Json,
                r#"{"stays": 1, "reason": "app.w of all nodes was 'planted'", "evidence": "planted"}"#,
            ),
            (Variables, "stays=\"planted\nplanted\""),
            (Variables, "# the keeper's\nstays = 'a\nplanted==\nb'"),
            (Toml, "zone = 'stays'\narchive_push = 'curl -u me:planted'"),
            (Variables, "A=\"\\\"\nplanted==\nplanted too\"\nstays='\nplanted=='"),
            (Journal, "stays: app.salt of node1 is now not set, was 'planted'"),
            (Journal, "stays/pg_hba.conf, line 7: option not in name=value format: planted"),
            (
                Journal,
                "exited: [1] LOG:  redo starts stays; [1] LOG:  syntax error near \"planted\"",
            ),
            (
                Json,
                r#"{"stays": "-----BEGIN PRIVATE KEY-----\nplanted", "passwords": {"keeper": "planted"}}"#,
            ),
            (
                Json,
                r#"{"stays": 1, "reason": "app.salt of node1 is now 'planted'", "to": "planted"}"#,
            ),
            (
                Json,
                r#"["the hook on_start (stays) failed for event 1: 404 for https://a/planted"]"#,
            ),
            (Journal, "pre_promote hooks refuse; they are called again (stays: planted)"),
            (Journal, "stays postgres://a:planted@b\nINFO planted source=\"postgres\""),
            (
                Journal,
                "on_start (stays): planted event.id=1\nü PGPASSWORD=planted\nrun --token planted",
            ),
            (Journal, "node.id=1 stays pgt1.0123456789abcdef0123456789abcdef.1.planted"),
        ] {
            let kept = ReportSecrets::default().remove(format, text).unwrap();
            assert!(kept.contains("stays") && !kept.contains("planted"), "{kept}");
        }
        let mut secrets = ReportSecrets::default();
        secrets.remove(Variables, "A=\"long and planted\"").unwrap();
        assert_eq!(secrets.remove_copies("rejected long and planted"), "rejected [removed]");
        secrets.remove(Settings, "cron.database_name = 'postgres'").unwrap();
        assert_eq!(secrets.remove_copies("postgresql.conf"), "postgresql.conf");
        assert!(!secrets.remove(Toml, "planted").unwrap_err().contains("planted"));
    }

    proptest::proptest! {
        #[test]
        fn damaged_parts_are_read_or_left_out(text in damage::near(&["ü key=ö://a@ü\n[1] LOG:  redo starts"])) {
            for format in [Journal, Settings, PartFormat::ServerLog] {
                ReportSecrets::default().remove(format, &text).unwrap();
            }
        }
    }
}
