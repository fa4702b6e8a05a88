//! Text from users and keepers that is shown within a line of a log, a table or an event.

/// The most characters of a label, such as a zone.
const LONGEST_LABEL: usize = 200;

/// Escapes line breaks and other control characters, with which a text could pass for further lines.
pub fn one_line(text: String) -> String {
    if !text.contains(char::is_control) {
        return text;
    }
    let escape =
        |c: char| if c.is_control() { c.escape_default().collect() } else { c.to_string() };
    text.chars().map(escape).collect()
}

/// Returns why a text is not a label. `what` begins that sentence.
pub fn check_label(what: &str, text: &str) -> Result<(), String> {
    if text.contains(char::is_control) {
        return Err(format!("{what} must not have a line break or another control character"));
    }
    if text.chars().count() > LONGEST_LABEL {
        return Err(format!("{what} must not have more than {LONGEST_LABEL} characters"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(one_line("a\r\nb\u{1b}[2J\0".to_owned()), r"a\r\nb\u{1b}[2J\u{0}");
        assert_eq!(one_line(r"Zürich 'a\b'".to_owned()), r"Zürich 'a\b'");
    }

    #[test]
    fn a_label_is_one_short_line() {
        assert_eq!(check_label("a zone", &"ü".repeat(200)), Ok(()));
        for text in ["a\nb", "a\0", &"a".repeat(201)] {
            assert!(check_label("a zone", text).unwrap_err().starts_with("a zone must not"));
        }
    }
}
