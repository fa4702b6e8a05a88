//! Parses values as PostgreSQL's guc.c does: `parse_bool`, `parse_int`, `parse_real`, the units, and the ranges of
//! `pg_settings`.

use shared::pgsettings::KnownSetting;

/// The type of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ValueKind {
    Bool,
    Integer,
    Real,
    Enum,
    /// Also any unknown type. Only the server can check such a value.
    Text,
}

impl ValueKind {
    fn of(known: &KnownSetting) -> Self {
        match known.vartype.as_str() {
            "bool" => Self::Bool,
            "integer" => Self::Integer,
            "real" => Self::Real,
            "enum" => Self::Enum,
            _ => Self::Text,
        }
    }
}

/// Checks a value. The error says what is wrong and what is allowed.
pub(super) fn check_value(known: &KnownSetting, value: &str) -> Result<(), String> {
    match ValueKind::of(known) {
        ValueKind::Bool if bool_of(value).is_some() => Ok(()),
        ValueKind::Bool => Err(format!("'{value}' is not allowed: on or off")),
        ValueKind::Enum
            if known.enumvals.iter().any(|it| it.eq_ignore_ascii_case(value.trim())) =>
        {
            Ok(())
        }
        ValueKind::Enum => {
            Err(format!("'{value}' is not allowed: one of {}", known.enumvals.join(", ")))
        }
        ValueKind::Integer | ValueKind::Real => match number(known, value) {
            Some(given) => in_range(known, value, given),
            None => Err(format!("'{value}' is not {}", wanted(known))),
        },
        ValueKind::Text => Ok(()),
    }
}

/// The part of a value that is stored. In a string, trailing blanks and quotes may be intended, as in
/// `log_line_prefix`. In other types, they are the syntax of a configuration file.
pub(super) fn kept<'a>(known: &KnownSetting, value: &'a str) -> &'a str {
    match ValueKind::of(known) {
        ValueKind::Text => value,
        ValueKind::Bool | ValueKind::Integer | ValueKind::Real => unquoted(value),
        ValueKind::Enum => enum_word(known, unquoted(value)),
    }
}

/// A value without surrounding blanks and one pair of quotes.
pub(super) fn unquoted(value: &str) -> &str {
    let value = value.trim();
    let inner = value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
    inner.map_or(value, str::trim)
}

/// For an enum, PostgreSQL also accepts other words for `on` and `off`, and does not list them.
fn enum_word<'a>(known: &KnownSetting, value: &'a str) -> &'a str {
    let is_listed = |word: &str| known.enumvals.iter().any(|it| it.eq_ignore_ascii_case(word));
    if is_listed(value) || !is_listed("on") || !is_listed("off") {
        return value;
    }
    match bool_of(value) {
        Some(true) => "on",
        Some(false) => "off",
        None => value,
    }
}

/// The numeric value of a text, in the unit of the setting.
pub(super) fn number(known: &KnownSetting, value: &str) -> Option<f64> {
    let (number, rest) = split_number(value.trim(), ValueKind::of(known))?;
    let unit = rest.trim();
    let in_base = if unit.is_empty() {
        number
    } else {
        let (base, kind) = base_unit(known.unit.as_deref()?)?;
        let (factor, given) = unit_of(unit)?;
        if given != kind {
            return None;
        }
        number * factor / base
    };
    Some(if ValueKind::of(known) == ValueKind::Integer {
        in_base.round_ties_even()
    } else {
        in_base
    })
}

fn in_range(known: &KnownSetting, value: &str, given: f64) -> Result<(), String> {
    let bound = |text: &Option<String>| text.as_deref().and_then(|text| text.parse::<f64>().ok());
    let low = bound(&known.min_val).is_some_and(|least| given < least);
    let high = bound(&known.max_val).is_some_and(|most| given > most);
    if low || high || !given.is_finite() {
        return Err(format!("'{value}' is out of range: {}", range(known)));
    }
    Ok(())
}

fn wanted(known: &KnownSetting) -> String {
    let kind =
        if ValueKind::of(known) == ValueKind::Integer { "a whole number" } else { "a number" };
    let units = match known.unit.as_deref().and_then(base_unit) {
        Some((_, ValueMeasure::Memory)) => ", alone or with B, kB, MB, GB or TB",
        Some((_, ValueMeasure::Time)) => ", alone or with us, ms, s, min, h or d",
        None => "",
    };
    format!("{kind}{units}: {}", range(known))
}

/// The valid range, such as "from 64kB to 2147483647kB".
fn range(known: &KnownSetting) -> String {
    let unit = known.unit.as_deref().unwrap_or_default();
    let in_unit = |bound: &Option<String>| {
        let bound = bound.as_deref().unwrap_or("?");
        // With a unit such as 8kB, the bound is a number of units.
        if unit.starts_with(|c: char| c.is_ascii_digit()) {
            format!("{bound} x {unit}")
        } else {
            format!("{bound}{unit}")
        }
    };
    format!("from {} to {}", in_unit(&known.min_val), in_unit(&known.max_val))
}

/// `parse_bool`: accepts any unambiguous prefix of a valid word.
pub fn bool_of(value: &str) -> Option<bool> {
    let value = value.trim().to_ascii_lowercase();
    let begins = |word: &str| !value.is_empty() && word.starts_with(&value);
    if ["true", "yes"].into_iter().any(begins) || ["on", "1"].contains(&value.as_str()) {
        return Some(true);
    }
    let is_off =
        ["false", "no"].into_iter().any(begins) || ["of", "off", "0"].contains(&value.as_str());
    is_off.then_some(false)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ValueMeasure {
    Memory,
    Time,
}

/// The size of a unit in bytes or microseconds.
fn unit_of(unit: &str) -> Option<(f64, ValueMeasure)> {
    const KILO: f64 = 1024.0;
    const SECOND: f64 = 1_000_000.0;
    Some(match unit {
        "B" => (1.0, ValueMeasure::Memory),
        "kB" => (KILO, ValueMeasure::Memory),
        "MB" => (KILO * KILO, ValueMeasure::Memory),
        "GB" => (KILO * KILO * KILO, ValueMeasure::Memory),
        "TB" => (KILO * KILO * KILO * KILO, ValueMeasure::Memory),
        "us" => (1.0, ValueMeasure::Time),
        "ms" => (1000.0, ValueMeasure::Time),
        "s" => (SECOND, ValueMeasure::Time),
        "min" => (SECOND * 60.0, ValueMeasure::Time),
        "h" => (SECOND * 3600.0, ValueMeasure::Time),
        "d" => (SECOND * 86_400.0, ValueMeasure::Time),
        _ => return None,
    })
}

/// The same for the unit of a setting, which may begin with a number.
fn base_unit(unit: &str) -> Option<(f64, ValueMeasure)> {
    let digits = unit.find(|c: char| !c.is_ascii_digit()).unwrap_or(unit.len());
    let (count, unit) = unit.split_at(digits);
    let (factor, measure) = unit_of(unit)?;
    let count: f64 = if count.is_empty() { 1.0 } else { count.parse().ok()? };
    Some((count * factor, measure))
}

/// Splits a text into the leading number and the rest. The number is decimal, `0x` hexadecimal or, for an integer,
/// octal with a leading 0.
fn split_number(text: &str, kind: ValueKind) -> Option<(f64, &str)> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
    let prefixed = unsigned.strip_prefix("0x").or_else(|| unsigned.strip_prefix("0X"));
    if let Some(digits) = prefixed {
        let end = digits.find(|c: char| !c.is_ascii_hexdigit()).unwrap_or(digits.len());
        let (digits, rest) = digits.split_at(end);
        return Some((sign * integer(digits, 16)?, rest));
    }
    let (number, rest) = unsigned.split_at(decimal_length(unsigned));
    let is_octal = kind == ValueKind::Integer
        && number.len() > 1
        && number.starts_with('0')
        && number.chars().all(|c| c.is_ascii_digit());
    let value = if is_octal { integer(number, 8)? } else { number.parse().ok()? };
    Some((sign * value, rest))
}

fn integer(digits: &str, radix: u32) -> Option<f64> {
    let value = u32::from_str_radix(digits, radix).ok()?;
    Some(f64::from(value))
}

/// The length of the leading decimal number, including the exponent.
fn decimal_length(text: &str) -> usize {
    let digits = |from: usize| {
        let rest = text.get(from..).unwrap_or_default();
        from + rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len())
    };
    let starts =
        |from: usize, chars: &[char]| text.get(from..).is_some_and(|rest| rest.starts_with(chars));
    let mut end = digits(0);
    if starts(end, &['.']) {
        end = digits(end + 1);
    }
    if starts(end, &['e', 'E']) {
        let sign = usize::from(starts(end + 1, &['+', '-']));
        let exponent = digits(end + 1 + sign);
        if exponent > end + 1 + sign {
            end = exponent;
        }
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn known(vartype: &str, unit: Option<&str>, min: &str, max: &str) -> KnownSetting {
        KnownSetting {
            vartype: vartype.to_owned(),
            unit: unit.map(str::to_owned),
            min_val: Some(min.to_owned()),
            max_val: Some(max.to_owned()),
            enumvals: Vec::new(),
            context: "user".to_owned(),
        }
    }

    fn work_mem() -> KnownSetting {
        known("integer", Some("kB"), "64", "2147483647")
    }

    #[test]
    fn units_are_those_of_postgres() {
        let shared_buffers = known("integer", Some("8kB"), "16", "1073741823");
        let timeout = known("integer", Some("ms"), "0", "2147483647");
        let naptime = known("integer", Some("s"), "1", "2147483");
        let delay = known("real", Some("ms"), "-1", "100");
        for (known, text, expected) in [
            (&work_mem(), "4MB", Some(4096.0)),
            (&work_mem(), "  64 kB ", Some(64.0)),
            (&work_mem(), "1GB", Some(1_048_576.0)),
            (&work_mem(), "65536B", Some(64.0)),
            (&work_mem(), "0x40", Some(64.0)),
            (&work_mem(), "0100", Some(64.0)),
            (&work_mem(), "1.5MB", Some(1536.0)),
            (&work_mem(), "1e3", Some(1000.0)),
            (&work_mem(), "4mb", None),
            (&work_mem(), "4 s", None),
            (&work_mem(), "four", None),
            (&work_mem(), "", None),
            (&shared_buffers, "128MB", Some(16384.0)),
            (&shared_buffers, "16384", Some(16384.0)),
            (&timeout, "5min", Some(300_000.0)),
            (&timeout, "1d", Some(86_400_000.0)),
            (&timeout, "1500us", Some(2.0)),
            (&naptime, "2h", Some(7200.0)),
            (&naptime, "900ms", Some(1.0)),
            (&delay, "2.5", Some(2.5)),
            (&delay, "010", Some(10.0)),
            (&delay, "500us", Some(0.5)),
        ] {
            assert_eq!(number(known, text), expected, "{text:?}");
        }
        let plain = known("integer", None, "1", "262143");
        assert_eq!((number(&plain, "100"), number(&plain, "100kB")), (Some(100.0), None));
    }

    #[test]
    fn refusals_say_what_is_allowed() {
        let mut level = known("enum", None, "", "");
        level.enumvals = ["replica", "logical"].map(str::to_owned).to_vec();
        let buffers = known("integer", Some("8kB"), "16", "1073741823");
        for (known, value, expected) in [
            (&work_mem(), "1kB", "'1kB' is out of range: from 64kB to 2147483647kB"),
            (
                &work_mem(),
                "much",
                "'much' is not a whole number, alone or with B, kB, MB, GB or TB: from 64kB to 2147483647kB",
            ),
            (&buffers, "8kB", "'8kB' is out of range: from 16 x 8kB to 1073741823 x 8kB"),
            (&level, "all", "'all' is not allowed: one of replica, logical"),
            (&known("bool", None, "", ""), "o", "'o' is not allowed: on or off"),
        ] {
            assert_eq!(check_value(known, value).unwrap_err(), expected);
        }
        assert_eq!(check_value(&level, " Replica "), Ok(()));
        for value in ["on", "OFF", "t", "fal", "yes", "n", "1", "0"] {
            assert_eq!(check_value(&known("bool", None, "", ""), value), Ok(()), "{value}");
        }
    }

    #[test]
    fn quotes_and_synonyms_of_a_value_are_accepted() {
        let mut commit = known("enum", None, "", "");
        commit.enumvals = ["local", "remote_apply", "on", "off"].map(str::to_owned).to_vec();
        let text = known("string", None, "", "");
        for (known, value, expected) in [
            (&work_mem(), " '8MB' ", "8MB"),
            (&known("bool", None, "", ""), "' f '", "f"),
            (&commit, "'Remote_Apply'", "Remote_Apply"),
            (&commit, "TRUE", "on"),
            (&commit, "0", "off"),
            (&commit, "none", "none"),
            (&text, "'%m' ", "'%m' "),
        ] {
            assert_eq!(kept(known, value), expected);
        }
        let mut level = known("enum", None, "", "");
        level.enumvals = ["replica".to_owned()].to_vec();
        assert!(check_value(&level, kept(&level, "1")).is_err());
    }

    proptest! {
        /// Every text is either accepted or refused, and an accepted value is in range.
        #[test]
        fn any_text_can_be_checked(text: String, unit in prop::option::of("[kMGT]?B|us|ms|s|min|h|d|[a-z]{0,3}")) {
            for base in [None, Some("kB"), Some("8kB"), Some("ms"), Some("strange")] {
                let known = known("integer", base, "64", "1000");
                let text = format!("{text}{}", unit.as_deref().unwrap_or_default());
                if check_value(&known, &text).is_ok() {
                    prop_assert!((64.0..=1000.0).contains(&number(&known, &text).unwrap()));
                }
            }
        }

        /// The same amount in different units gives the same value.
        #[test]
        fn units_agree(count in 64_u32..1_000_000) {
            let known = work_mem();
            let given = |text: String| number(&known, &text);
            let bytes = u64::from(count) * 1024;
            prop_assert_eq!(given(format!("{count}kB")), given(format!("{count}")));
            prop_assert_eq!(given(format!("{bytes}B")), given(format!("{count}")));
            prop_assert_eq!(given(format!("{count}MB")), given(format!("{bytes}")));
        }
    }
}
