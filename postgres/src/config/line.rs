//! One line of a configuration file, read and written as in PostgreSQL's guc-file.l.

/// The name, as it is written, and the value in a line. `None` for a comment, for a line that PostgreSQL rejects,
/// and for escapes that are not UTF-8.
pub fn setting(line: &str) -> Option<(&str, String)> {
    let line = line.trim();
    let is_in_name = |c: char| c.is_alphanumeric() || "_.$".contains(c);
    let (name, rest) = line.split_at(line.find(|c| !is_in_name(c))?);
    let rest = rest.trim_start();
    let rest = rest.strip_prefix('=').unwrap_or(rest).trim_start();
    let (value, after) = match rest.chars().next()? {
        '\'' => quoted(rest)?,
        '#' | '"' => return None,
        _ => {
            let end = rest.find(|c: char| c == '#' || c.is_whitespace()).unwrap_or(rest.len());
            let (value, after) = rest.split_at(end);
            (value.to_owned(), after.trim_start())
        }
    };
    (!name.is_empty() && (after.is_empty() || after.starts_with('#'))).then_some((name, value))
}

/// Quotes a value: `''` is a quote, and `\` starts an escape.
pub fn quote(value: &str) -> String {
    let escaped =
        value.replace('\\', r"\\").replace('\'', "''").replace('\n', r"\n").replace('\r', r"\r");
    format!("'{escaped}'")
}

/// The value of a text that is in quotes as a whole.
pub(super) fn unquote(text: &str) -> Option<String> {
    quoted(text).filter(|(_, after)| after.is_empty()).map(|(value, _)| value)
}

/// The value up to the closing quote, and the next word after it (`DeescapeQuotedString`).
fn quoted(text: &str) -> Option<(String, &str)> {
    let mut value = Vec::new();
    let mut rest = text.strip_prefix('\'')?.as_bytes();
    loop {
        let (byte, length) = match rest {
            [b'\'', b'\'', ..] => (b'\'', 2),
            [b'\'', after @ ..] => {
                let value = String::from_utf8(value).ok()?;
                return Some((value, str::from_utf8(after).ok()?.trim_start()));
            }
            [b'\\', b'0'..=b'7', ..] => {
                let after = rest.iter().skip(1).take(3);
                let digits = after.take_while(|digit| (b'0'..=b'7').contains(digit));
                digits.fold((0_u8, 1), |(byte, length), digit| {
                    (byte << 3 | (digit - b'0'), length + 1)
                })
            }
            [b'\\', letter, ..] => (escaped(*letter), 2),
            [other, ..] => (*other, 1),
            [] => return None,
        };
        value.push(byte);
        rest = rest.get(length..)?;
    }
}

fn escaped(letter: u8) -> u8 {
    match letter {
        b'b' => 8,
        b'f' => 12,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_in_all_accepted_forms() {
        for (line, value) in [
            ("a = 'b c' # d", "b c"),
            ("a 'b c'", "b c"),
            ("\ta='b c'\r\n", "b c"),
            (r"a = 'it''s \'so\''", "it's 'so'"),
            (r#"a = '\t\"x\"\\n\q'"#, "\t\"x\"\\nq"),
            (r"a = '\1011\303\244'", "A1ä"),
            ("a=12#y", "12"),
        ] {
            assert_eq!(setting(line), Some(("a", value.to_owned())), "{line}");
        }
        for line in
            ["# a = 1", r"a = '\351'", "", "\n", "a", "a = 'b", r"a = 'b\'", "a = 1 2", "a = \"b\""]
        {
            assert_eq!(setting(line), None, "{line}");
        }
    }
}
