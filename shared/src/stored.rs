//! The versions of stored JSON documents. A document is migrated once, when it is opened, so that all other code knows
//! only the present format. A document without a number has format 0, as all releases up to 0.5.0 wrote it.

use serde::de::Error as _;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

/// The fields of a document.
pub type StoredFields = Map<String, Value>;

/// The field `format` of a document that has had `N` migrations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FormatNumber<const N: usize>;

impl<const N: usize> FormatNumber<N> {
    /// Applies the migrations that a document lacks. The first one makes format 1 of format 0.
    ///
    /// A later format is an error, since its new fields would be lost.
    pub fn migrate(
        mut fields: StoredFields,
        migrations: [fn(&mut StoredFields); N],
    ) -> Result<Value, serde_json::Error> {
        let format: usize = fields.remove("format").map_or(Ok(0), serde_json::from_value)?;
        let lacking = migrations.get(format..).ok_or_else(|| {
            serde_json::Error::custom(format!(
                "a newer pgtandem wrote it in format {format}, and this one reads up to format {N}"
            ))
        })?;
        for migration in lacking {
            migration(&mut fields);
        }
        Ok(fields.into())
    }
}

impl<const N: usize> Serialize for FormatNumber<N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        N.serialize(serializer)
    }
}

/// Removes a field, and returns whether it was `true`.
pub fn take_flag(fields: &mut StoredFields, name: &str) -> bool {
    fields.remove(name) == Some(Value::Bool(true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn opened(document: Value) -> Result<Value, serde_json::Error> {
        FormatNumber::migrate(
            serde_json::from_value(document)?,
            [
                |fields| drop(fields.insert("first".to_owned(), true.into())),
                |fields| drop(fields.insert("second".to_owned(), true.into())),
            ],
        )
    }

    #[test]
    fn a_document_gets_only_the_migrations_that_it_lacks() {
        assert_eq!(opened(json!({})).unwrap(), json!({ "first": true, "second": true }));
        assert_eq!(opened(json!({ "format": 1 })).unwrap(), json!({ "second": true }));
        assert_eq!(opened(json!({ "format": FormatNumber::<2> })).unwrap(), json!({}));
        assert!(opened(json!({ "format": 3 })).unwrap_err().to_string().contains("newer"));
        assert!(opened(json!({ "format": "x" })).is_err());
    }
}
