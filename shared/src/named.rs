//! Enums whose variants have a name for users and programs. The table of variants is the only place with the names.

/// Defines the enum, `ALL`, `as_str`, `description` (the line of documentation), `Display` and `FromStr`. The names
/// are used in storage and in messages.
macro_rules! named {
    (
        $(#[$meta:meta])*
        $enum_name:ident {
            $(#[doc = $description:literal] $variant:ident => $name:literal,)*
        }
    ) => {
        $(#[$meta])*
        #[derive(
            Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
        )]
        #[cfg_attr(test, derive(schemars::JsonSchema))]
        pub enum $enum_name {
            $(#[doc = $description] #[serde(rename = $name)] $variant,)*
        }

        impl $enum_name {
            /// All variants, in the order of display.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The name.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The description, in one line.
            pub const fn description(self) -> &'static str {
                match self { $(Self::$variant => $description.trim_ascii(),)* }
            }
        }

        impl std::fmt::Display for $enum_name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl std::str::FromStr for $enum_name {
            type Err = $crate::named::UnknownName;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                let found = Self::ALL.iter().copied().find(|known| known.as_str() == text);
                found.ok_or_else(|| {
                    let known: Vec<_> = Self::ALL.iter().map(|known| known.as_str()).collect();
                    $crate::named::UnknownName { given: text.to_owned(), known: known.join(", ") }
                })
            }
        }
    };
}

pub(crate) use named;

/// There is no variant with this name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no '{given}'; there are {known}")]
pub struct UnknownName {
    /// The unknown name.
    pub given: String,
    /// All valid names.
    pub known: String,
}
