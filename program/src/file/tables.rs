//! The tables of an option file, whose keys only the caller can check.

use toml::de::{DeTable, DeValue};
use toml::{Spanned, Value};

/// One key in a table.
#[derive(Clone, Debug, PartialEq)]
pub struct TableEntry {
    /// The names of its tables, and then its own.
    pub path: Vec<String>,
    /// Its value. A fraction or a date is the text that was written.
    pub value: Value,
    /// The text of its value, or those of its list.
    pub values: Vec<String>,
    /// Its line, for errors.
    pub place: String,
}

pub(super) fn entries(text: &str, table: &DeTable<'_>) -> Result<Vec<TableEntry>, String> {
    let mut all = leaves(table);
    all.sort_by_key(|(_, value)| value.span().start);
    let entries = all.into_iter().map(|(path, value)| {
        let place = super::place(text, value.span().start);
        let values = super::values(text, value).map_err(|why| format!("{place}: {why}"))?;
        let value = match value.get_ref() {
            DeValue::Array(_) => values.clone().into(),
            DeValue::Boolean(is_on) => Value::Boolean(*is_on),
            DeValue::Integer(_) if let Ok(number) = values.concat().parse() => {
                Value::Integer(number)
            }
            DeValue::Integer(_)
            | DeValue::String(_)
            | DeValue::Float(_)
            | DeValue::Datetime(_)
            | DeValue::Table(_) => values.concat().into(),
        };
        Ok(TableEntry { path, value, values, place })
    });
    entries.collect()
}

/// Each value that is no table, with its path.
pub(super) fn leaves<'a, 'text>(
    table: &'a DeTable<'text>,
) -> Vec<(Vec<String>, &'a Spanned<DeValue<'text>>)> {
    let mut all = Vec::new();
    for (key, value) in table {
        let below = value.get_ref().as_table().map_or_else(|| vec![(Vec::new(), value)], leaves);
        for (mut path, value) in below {
            path.insert(0, key.get_ref().to_string());
            all.push((path, value));
        }
    }
    all
}
