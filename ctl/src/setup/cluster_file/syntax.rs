//! Refuses what is not TOML, with the line and its right spelling.

use fsm::pgsettings::secrecy::{has_private_word, is_secret, is_secret_rule};
use program::file;
use toml::Value;

pub(super) fn check(text: &str) -> Result<(), String> {
    let Err(error) = toml::de::DeTable::parse(text) else { return Ok(()) };
    let position = error.span().unwrap_or_default().start;
    let number = text.bytes().take(position).filter(|byte| *byte == b'\n').count();
    let why = match text.lines().nth(number).and_then(spelling) {
        Some(right) => format!("this is not TOML: write {right}"),
        None => error.message().lines().collect::<Vec<_>>().join(" "),
    };
    Err(format!("{}: {why}", file::place(text, position)))
}

/// The line with its value in quotes, if only those are missing. A value that may be a secret is left out.
fn spelling(line: &str) -> Option<String> {
    let (key, value) = line.split_once('=')?;
    let (key, value) = (key.trim(), value.split(" #").next()?.trim());
    let has_quotes = value.contains(['"', '\'', '“', '„']);
    if has_quotes || line.parse::<toml::Table>().is_ok() || ["", "["].contains(&value) {
        return None;
    }
    let word = |text: &str| {
        let text = text.trim();
        text.to_lowercase().parse().map_or_else(|_| Value::from(text), Value::Boolean)
    };
    let list = value.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_variable = key.contains(char::is_uppercase);
    let is_private = has_private_word(key) || is_secret(key, value) || is_secret_rule(value);
    let right = if is_private || is_variable || ["follow", "hook"].contains(&key) {
        (if list.is_some() { r#"["...", "..."]"# } else { r#""...""# }).to_owned()
    } else {
        list.map_or_else(|| word(value), |list| Value::Array(list.split(',').map(word).collect()))
            .to_string()
    };
    Some(format!("{key} = {right}")).filter(|right| right.parse::<toml::Table>().is_ok())
}
