//! Which PostgreSQL settings an operator can configure for a formation, and which values are valid.
//!
//! A value that passes these checks must be accepted by the server, except for what only the server can check (the
//! text of a string setting, a missing library). So the keeper checks again before it reloads. Which node gets which
//! value, and when, is in `group::pgsettings` and `node::pgsettings`.

pub mod access_rules;
pub mod durability;
pub mod managed;
pub mod secrecy;
pub mod value;

use managed::{is_ours, least, why_refused};
use shared::api::ErrorReason;
use shared::pgsettings::{KnownSetting, SettingCatalogue, is_required};
use value::{check_value, kept, number};

/// The limit of a setting on a primary without standbys.
pub(crate) const NO_LIMIT: u64 = u64::MAX;

/// Why a setting or its value is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct SettingRefusal {
    /// The reason for programs.
    pub reason: ErrorReason,
    /// One line: the name, the value if it is invalid, and what is allowed.
    pub text: String,
}

fn refusal(reason: ErrorReason, text: String) -> SettingRefusal {
    SettingRefusal { reason, text }
}

/// Returns a name as PostgreSQL spells it, if operators can configure this setting.
pub fn check_name(catalogue: &SettingCatalogue, name: &str) -> Result<String, SettingRefusal> {
    let spelled = find(catalogue, name).map_or(name, |(name, _)| name).to_owned();
    if let Some(why) = why_refused(&spelled.to_ascii_lowercase()) {
        let text = format!("{spelled}: cannot be set here: {why}");
        return Err(refusal(ErrorReason::ManagedSetting, text));
    }
    match find(catalogue, name) {
        Some((_, known)) if known.context == "internal" => {
            let text = format!("{spelled}: cannot be set: it shows how the server was built");
            Err(refusal(ErrorReason::ManagedSetting, text))
        }
        Some(_) => Ok(spelled),
        None if is_ours(name) => {
            let text = format!("{name}: cannot be set here: the prefix is pgtandem's own");
            Err(refusal(ErrorReason::ManagedSetting, text))
        }
        None if name.contains('.') => extension_name(name),
        None => {
            let near = nearest(catalogue, name);
            let near = near.map_or_default(|near| format!(", the nearest is {near}"));
            let version = &catalogue.version;
            let text = format!("{name}: PostgreSQL {version} has no such setting{near}");
            Err(refusal(ErrorReason::UnknownSetting, text))
        }
    }
}

/// Returns a value in the form in which it is stored. The name must have passed [`check_name`].
pub fn check(
    catalogue: &SettingCatalogue,
    name: &str,
    value: &str,
) -> Result<String, SettingRefusal> {
    let bad = |text: String| refusal(ErrorReason::BadValue, format!("{name}: {text}"));
    if value.chars().any(|c| c.is_control() && c != '\t') {
        return Err(bad("the value has a line break or another control character".to_owned()));
    }
    let Some((_, known)) = find(catalogue, name) else { return Ok(value.to_owned()) };
    let value = kept(known, value);
    check_value(known, value).map_err(bad)?;
    if let Some(why) = durability::refusal(name, value) {
        return Err(bad(why));
    }
    if let Some((smallest, why)) = least(name)
        && number(known, value).is_some_and(|given| given < f64::from(smallest))
    {
        return Err(bad(format!("'{value}' is too little: at least {smallest}, {why}")));
    }
    if name == "wal_level" && value.trim().eq_ignore_ascii_case("minimal") {
        return Err(bad("'minimal' is not enough for standbys: replica or logical".to_owned()));
    }
    if is_required(name)
        && let Some(count) = number(known, value)
    {
        // Later code compares these values as numbers.
        return Ok(format!("{count:.0}"));
    }
    Ok(value.to_owned())
}

/// PostgreSQL ignores the case of setting names.
fn find<'a>(catalogue: &'a SettingCatalogue, name: &str) -> Option<(&'a str, &'a KnownSetting)> {
    if let Some((name, known)) = catalogue.settings.get_key_value(name) {
        return Some((name, known));
    }
    let found = catalogue.settings.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(name, known)| (name.as_str(), known))
}

/// `QUALIFIED_ID` in PostgreSQL's guc-file.l. `SET` accepts more names than a file does.
pub fn extension_name(name: &str) -> Result<String, SettingRefusal> {
    let is_start = |c: char| c.is_ascii_alphabetic() || c == '_';
    let is_identifier = |part: &str| {
        part.starts_with(is_start) && part.chars().all(|c| is_start(c) || c.is_ascii_digit())
    };
    if name.split_once('.').is_some_and(|(owner, own)| is_identifier(owner) && is_identifier(own)) {
        // With two spellings, the setting would be in the file twice.
        return Ok(name.to_ascii_lowercase());
    }
    let text = format!(
        "{name}: is no name of a setting: PostgreSQL's files allow one dot, and otherwise letters, digits and _"
    );
    Err(refusal(ErrorReason::UnknownSetting, text))
}

/// The known name with the smallest edit distance.
fn nearest<'a>(catalogue: &'a SettingCatalogue, name: &str) -> Option<&'a str> {
    let name = name.to_ascii_lowercase();
    let settable = catalogue.settings.iter().filter(|(_, known)| known.context != "internal");
    settable
        .map(|(known, _)| known.as_str())
        .filter(|known| why_refused(known).is_none())
        .min_by_key(|known| distance(&name, &known.to_ascii_lowercase()))
}

/// The Levenshtein distance.
fn distance(one: &str, other: &str) -> usize {
    let other: Vec<char> = other.chars().collect();
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (index, c) in one.chars().enumerate() {
        let mut diagonal = index;
        let mut left = index + 1;
        let mut next = vec![left];
        for (d, above) in other.iter().zip(row.iter().skip(1)) {
            let replaced = diagonal + usize::from(c != *d);
            left = replaced.min(left + 1).min(above + 1);
            diagonal = *above;
            next.push(left);
        }
        row = next;
    }
    row.last().copied().unwrap_or_default()
}
