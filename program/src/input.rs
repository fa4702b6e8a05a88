//! Files and values from people: their limits, and what a paste or an editor adds to them.

use encoding_rs::UTF_8;
use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufRead as _, Read as _};
use std::path::Path;

/// The limit for a file with options, keys or certificates.
const LARGEST_FILE: u64 = 1 << 20;
/// The limit for a value.
pub const LONGEST_VALUE: usize = 64 << 10;
/// A longer word in an error is a value that was repeated.
const LONGEST_WORD: usize = 400;

/// Reads a file within the limit.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut content) = (File::open(path)?.take(LARGEST_FILE + 1), Vec::new());
    file.read_to_end(&mut content)?;
    if file.limit() == 0 {
        return Err(io::Error::other("it is larger than 1 MB; is it the right file?"));
    }
    Ok(content)
}

/// The text that an editor or a shell has saved: UTF-8, or what its byte-order mark says. Other bytes are replaced.
pub fn text(content: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(content).0
}

/// The text of a file in which no byte may be replaced. The error names the line.
pub fn exact_text(content: &[u8]) -> Result<Cow<'_, str>, String> {
    let (text, _, is_malformed) = UTF_8.decode(content);
    let is_wrong = |c: char| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER;
    let wrong = text.lines().position(|line| line.contains(is_wrong));
    match wrong {
        Some(index) => Err(format!("line {}: it is not in UTF-8; save it as UTF-8", index + 1)),
        None => Ok(text),
    }
}

/// Reads the JSON that `command` has printed into a file. The error is a sentence.
pub fn read_output<T: serde::de::DeserializeOwned>(
    path: &Path,
    command: &str,
) -> Result<T, String> {
    let unusable = |why: String| format!("cannot use {}: {why}", path.display());
    let content = read(path).map_err(|error| unusable(error.to_string()))?;
    serde_json::from_str(&text(&content))
        .map_err(|_| unusable(format!("it is not the output of `{command}`")))
}

/// Reads a value from the first line of standard input.
pub fn read_line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().take(LARGEST_FILE).read_line(&mut line)?;
    if line.len() > LONGEST_VALUE {
        return Err(io::Error::other("its first line is longer than 64 kB; is it the right file?"));
    }
    Ok(text(line.as_bytes()).trim_end_matches(['\r', '\n']).to_owned())
}

/// An error for people: a very long value in it is cut, and a no-break space is named.
pub fn readable(error: &str) -> String {
    let cut = |word: &str| match word.char_indices().nth(LONGEST_WORD) {
        Some(_) => word.chars().take(40).chain("...".chars()).collect(),
        None => word.to_owned(),
    };
    let words: Vec<String> = error.split(' ').take(1000).map(cut).collect();
    words.join(" ").replace(['\u{a0}', '\u{202f}'], "<no-break space>")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        assert!(read(Path::new("/dev/zero")).unwrap_err().to_string().contains("1 MB"));
    }

    #[test]
    fn errors_are_short_and_show_what_was_pasted() {
        assert_eq!(readable("'a\u{a0}b' is wrong"), "'a<no-break space>b' is wrong");
        assert!(readable(&format!("'{}' is wrong", "ä".repeat(9999))).ends_with("ä... is wrong"));
    }
}
