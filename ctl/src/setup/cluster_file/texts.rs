//! The types that the file writes as texts. Each is read as the option of `setup new` is.

use crate::setup::values::{self, ListedHost};
use serde::{Deserialize as _, Deserializer, de::Error as _};
use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;

pub fn listed_hosts<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<ListedHost>, D::Error> {
    each(from, values::listed_host)
}

pub fn hosts<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    each(from, values::host)
}

pub fn rules<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    each(from, fsm::pgsettings::access_rules::check_rule)
}

pub fn path<'de, D: Deserializer<'de>>(from: D) -> Result<Option<PathBuf>, D::Error> {
    values::path(&String::deserialize(from)?).map(Some).map_err(D::Error::custom)
}

pub fn parsed<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    String::deserialize(from)?.parse().map(Some).map_err(D::Error::custom)
}

fn each<'de, D: Deserializer<'de>, T, E: Display>(
    from: D,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, D::Error> {
    let invalid =
        |text: &str, why: E| format!("'{}': {why}", fsm::pgsettings::secrecy::shown_rule(text));
    let read = |text: &String| parse(text).map_err(|why| D::Error::custom(invalid(text, why)));
    Vec::<String>::deserialize(from)?.iter().map(read).collect()
}
