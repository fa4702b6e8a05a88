//! Which parameters and access rules may contain a secret. Events, viewers and the file for git do not get those.

use super::value::bool_of;
use shared::pgsettings::PostgresConfig;

const HIDDEN: &str = "[hidden]";
/// The words in the name of a secret, or of a command or an address that may contain one.
const PRIVATE_WORDS: [&str; 8] =
    ["pass", "pwd", "secret", "token", "key", "conninfo", "_command", "credential"];

/// Whether the name of a parameter, an option or a field says that it is private.
pub fn has_private_word(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    PRIVATE_WORDS.iter().any(|word| name.contains(word))
        && !["password_encryption", "passed"].contains(&name.as_str())
}

/// Whether a value is a number with a unit, or empty.
pub fn is_quantity(value: &str) -> bool {
    let unit = value.trim_start_matches(|c: char| c.is_ascii_digit() || "-. ".contains(c));
    unit.len() <= 3 && (unit.len() < value.len() || value.is_empty())
}

/// Nothing is known about the texts of an extension or an application, so each may be one.
pub fn is_secret(name: &str, value: &str) -> bool {
    let is_text = || !is_quantity(value) && bool_of(value).is_none();
    !value.is_empty() && has_private_word(name) || name.contains('.') && is_text()
}

/// Whether an access rule has a password for LDAP or RADIUS.
pub fn is_secret_rule(rule: &str) -> bool {
    public_part(rule).is_some()
}

fn public_part(rule: &str) -> Option<&str> {
    let starts = ["ldapbindpasswd", "radiussecrets"].map(|option| rule.find(option));
    rule.get(..starts.into_iter().flatten().min()?)
}

/// The value of a parameter, unless it may be a secret.
pub fn shown(name: &str, value: &str) -> String {
    if is_secret(name, value) { HIDDEN } else { value }.to_owned()
}

/// An access rule up to its password.
pub fn shown_rule(rule: &str) -> String {
    public_part(rule).map_or_else(|| rule.to_owned(), |kept| format!("{kept}{HIDDEN}"))
}

/// Removes what a viewer must not read.
pub fn hide(config: &mut PostgresConfig) {
    config.hba = config.hba.iter().map(|rule| shown_rule(rule)).collect();
    let of_nodes = config.nodes.iter_mut().flat_map(|it| [&mut it.values, &mut it.in_force]);
    for (name, value) in of_nodes.chain([&mut config.values]).flatten() {
        *value = shown(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_may_be_a_secret_is_hidden() {
        for (name, value) in [("app.jwt", "abc"), ("app.key", "1234"), ("Archive_Command", "cp")] {
            assert_eq!(shown(name, value), HIDDEN, "{name}");
        }
        let harmless = [
            ("work_mem", "4MB"),
            ("password_encryption", "md5"),
            ("archive_command", ""),
            ("auto_explain.log_min_duration", "250ms"),
            ("auto_explain.log_analyze", "on"),
        ];
        for (name, value) in harmless {
            assert_eq!(shown(name, value), value);
        }
        let rule = "host all all all ldap ldapserver=a ";
        assert_eq!(shown_rule(rule), rule);
        assert_eq!(shown_rule(&format!("{rule}ldapbindpasswd=\"b c\"")), format!("{rule}{HIDDEN}"));
    }
}
