//! Option files: TOML, with the long flags of a command as keys. Values are parsed like those of the flags.
//!
//! Errors name the line and the key, and never show a secret. The caller decides on the precedence of flags,
//! variables and file.

mod tables;

pub use tables::TableEntry;

use crate::{arguments, input};
use clap::builder::{BoolishValueParser, Resettable, TypedValueParser as _};
use clap::{Arg, Args, Command};
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The directory of the default files.
const DIRECTORY: &str = "/etc/pgtandem";
/// The option that names the file cannot be in a file itself.
const NOT_IN_FILES: &str = "config";

/// How to treat unknown keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherKeys {
    /// Unknown keys are errors.
    Rejected,
    /// Unknown keys belong to another program that uses the same file, unless they look misspelt.
    Skipped,
}

/// The host's default file of this name, if it exists.
pub fn of_host(name: &str) -> Option<PathBuf> {
    let path = Path::new(DIRECTORY).join(name);
    // If the check itself fails, the file counts as present, and reading it reports the cause.
    let is_missing = path.metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
    (!is_missing).then_some(path)
}

/// Reads the options of a file, or returns the error in one line.
pub fn read<T: Args>(path: &Path, others: OtherKeys) -> Result<T, String> {
    read_as(path, |text| parse(text, others))
}

/// Reads a file with another parser, and adds its path to errors.
pub fn read_as<T>(path: &Path, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, String> {
    let content = input::read(path).map_err(|error| error.to_string());
    let options = content.and_then(|content| parse(&input::exact_text(&content)?));
    options.map_err(|why| format!("cannot use {}: {why}", path.display()))
}

/// A commented example file, with all options uncommented; for the programs' tests.
pub fn uncommented(example: &str) -> String {
    let lines = example.lines().map(|line| {
        let option = line.strip_prefix('#').filter(|rest| !rest.starts_with(' '));
        option.unwrap_or(line)
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Parses the options of a text.
pub fn parse<T: Args>(text: &str, others: OtherKeys) -> Result<T, String> {
    options(text, table(text)?.get_ref(), others)
}

/// Parses all entries of a text in their order, whatever their keys and values are.
pub fn entries(text: &str) -> Result<Vec<TableEntry>, String> {
    tables::entries(text, table(text)?.get_ref())
}

fn options<T: Args>(text: &str, keys: &DeTable<'_>, others: OtherKeys) -> Result<T, String> {
    let command = command::<T>();
    let mut words = Vec::new();
    for (key, value) in keys {
        let name = key.get_ref().replace('_', "-");
        let options = || command.get_arguments().filter(|option| option.get_id() != NOT_IN_FILES);
        let option = options().find(|option| option.get_long() == Some(&name));
        if option.is_none()
            && let Some(meant) =
                options().filter_map(Arg::get_long).find(|known| is_slip(&name, known))
        {
            return Err(format!(
                "{}: there is no such option; is it {meant}?",
                place(text, key.span().start)
            ));
        }
        if option.is_none() && others == OtherKeys::Skipped {
            continue;
        }
        let option = option.ok_or("there is no such option");
        let given = option.and_then(|option| flags(option, &name, text, value));
        let checked = given.map_err(str::to_owned).and_then(|given| {
            let matches = command.clone().try_get_matches_from(&given);
            matches.map(|_| given).map_err(|error| reason(option.ok(), &error))
        });
        words.extend(checked.map_err(|why| format!("{}: {why}", place(text, key.span().start)))?);
    }
    let matches = command.try_get_matches_from(words);
    let options = matches.and_then(|matches| T::from_arg_matches(&matches));
    options.map_err(|error| arguments::wrong(&error))
}

/// Whether a key is a misspelling of a known one.
pub fn is_slip(key: &str, known: &str) -> bool {
    key.len() < 2 * known.len()
        && strsim::osa_distance(&key.to_lowercase(), known) <= 1 + known.len() / 7
}

/// The error in a value. The value is omitted if it may be a secret.
fn reason(option: Option<&Arg>, error: &clap::Error) -> String {
    match option {
        Some(option) if !option.is_hide_env_values_set() => arguments::wrong(error),
        _ => "the value is invalid".to_owned(),
    }
}

/// The options as flags, without environment variables.
fn command<T: Args>() -> Command {
    let command = T::augment_args(Command::new("file").no_binary_name(true));
    command.mut_args(|option| {
        let option = option.env(Resettable::<clap::builder::OsStr>::Reset);
        // In a file, several values are a list. Only addresses may also be separated by commas.
        match option.get_value_delimiter() {
            Some(',') | None => option,
            Some(_) => option.value_delimiter(Resettable::Reset),
        }
    })
}

/// A key and its value as command-line flags.
fn flags(
    option: &Arg,
    name: &str,
    text: &str,
    value: &Spanned<DeValue<'_>>,
) -> Result<Vec<String>, &'static str> {
    let values = values(text, value)?;
    if option.get_action().takes_values() {
        return Ok(values.iter().map(|value| format!("--{name}={value}")).collect());
    }
    let is_on = |value: &String| {
        BoolishValueParser::new().parse_ref(&Command::new(""), None, OsStr::new(value))
    };
    let on: Result<Vec<_>, _> = values.iter().map(is_on).collect();
    match on.as_deref() {
        Ok([true]) => Ok(vec![format!("--{name}")]),
        Ok([false]) => Ok(Vec::new()),
        _ => Err("expected true or false"),
    }
}

fn values(text: &str, value: &Spanned<DeValue<'_>>) -> Result<Vec<String>, &'static str> {
    match value.get_ref().as_array() {
        Some(list) => list.iter().map(|value| scalar(text, value)).collect(),
        None => scalar(text, value).map(|value| vec![value]),
    }
}

/// A value without its quotes; a number as it is written in the file.
fn scalar(text: &str, value: &Spanned<DeValue<'_>>) -> Result<String, &'static str> {
    let written = || text.get(value.span()).unwrap_or_default().to_owned();
    match value.get_ref() {
        DeValue::String(text) if text.len() > input::LONGEST_VALUE => {
            Err("the value is longer than 64 kB")
        }
        DeValue::String(text) => Ok(text.trim_matches('\u{a0}').to_owned()),
        DeValue::Integer(number) => {
            let number = i64::from_str_radix(number.as_str(), number.radix());
            Ok(number.map_or_else(|_| written(), |number| number.to_string()))
        }
        DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => Ok(written()),
        DeValue::Array(_) | DeValue::Table(_) => Err("expected one value, or a list of values"),
    }
}

/// Parses keys and values. Words such as `off`, `100MB` and `/srv/data` need no quotes.
fn table(text: &str) -> Result<Spanned<DeTable<'_>>, String> {
    let (table, errors) = DeTable::parse_recoverable(text);
    let mut words: Vec<Range<usize>> = Vec::new();
    for (_, value) in tables::leaves(table.get_ref()) {
        let list = value.get_ref().as_array().into_iter().flat_map(|list| list.iter());
        let spans = list.chain([value]).map(Spanned::span);
        words.extend(spans.filter(|span| is_word(text, span)));
    }
    let is_word = |span: &Range<usize>| {
        words.iter().any(|word| word.start <= span.start && span.end <= word.end)
    };
    let wrong = errors.iter().find(|error| !error.span().is_some_and(|span| is_word(&span)));
    match wrong {
        None => Ok(table),
        Some(error) => {
            let why = error.message().lines().collect::<Vec<_>>().join(" ");
            Err(format!("{}: {why}", place(text, error.span().unwrap_or_default().start)))
        }
    }
}

/// Whether the text can be a value without quotes. A `#` right after it is an error, since the rest may belong to the
/// value.
fn is_word(text: &str, span: &Range<usize>) -> bool {
    let word = text.get(span.clone()).unwrap_or_default();
    let is_cut = text.get(span.end..).is_some_and(|rest| rest.starts_with('#'));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "+-._/:".contains(c);
    !word.is_empty() && !is_cut && word.chars().all(is_plain)
}

/// The line of a position, and its key.
pub fn place(text: &str, position: usize) -> String {
    let number = text.bytes().take(position).filter(|byte| *byte == b'\n').count();
    let line = text.lines().nth(number).unwrap_or_default();
    let is_key = |key: &&str| key.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let key = line.split_once('=').map(|(key, _)| key.trim()).filter(is_key);
    let key = key.map_or_default(|key| format!(", {key}"));
    let pasted = if line.contains(['\u{a0}', '\u{202f}']) {
        " (it has a no-break space: type a space instead)"
    } else {
        ""
    };
    input::readable(&format!("line {}{key}{pasted}", number + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, Eq, Args)]
    struct FileOptions {
        #[arg(long, value_delimiter = '\n', hide_env_values = true)]
        hook: Option<Vec<String>>,
        #[arg(long)]
        hook_timeout: Option<u32>,
        #[arg(long, value_parser = BoolishValueParser::new())]
        quorum: Option<bool>,
        #[arg(long)]
        size: Option<String>,
        #[arg(long, hide_env_values = true)]
        secret_number: Option<u32>,
        #[arg(long, value_delimiter = ',')]
        monitor: Vec<String>,
        #[arg(long)]
        json: bool,
        #[arg(long)]
        config: Option<PathBuf>,
    }

    fn options(text: &str) -> FileOptions {
        parse(text, OtherKeys::Rejected).unwrap()
    }

    fn fault(text: &str) -> String {
        parse::<FileOptions>(text, OtherKeys::Rejected).unwrap_err()
    }

    #[test]
    fn values_need_no_quotes() {
        for (text, quorum) in [("off", false), ("True", true), ("'yes'", true), ("0", false)] {
            assert_eq!(options(&format!("quorum = {text}\n")).quorum, Some(quorum), "{text}");
        }
        for text in ["10", "'10'", "1_0", "0xa", "10 # s", "10\r"] {
            assert_eq!(
                options(&format!("hook_timeout = {text}\n")).hook_timeout,
                Some(10),
                "{text}"
            );
        }
        for text in ["100MB", "'100MB'", "\"100MB\"", "100MB # a second"] {
            assert_eq!(options(&format!("size = {text}\n")).size.unwrap(), "100MB", "{text}");
        }
        for text in ["1.5GB", "10.0.0.11", "node1", "/srv/data", "http://10.0.0.10:7432", "true"] {
            assert_eq!(options(&format!("\u{feff}size={text}")).size.unwrap(), text);
        }
        assert!(options("json = on").json && !options("json = false").json);
    }

    #[test]
    fn several_values_are_a_list() {
        assert_eq!(options("hook = 'a=b\\n'").hook.unwrap(), ["a=b\\n"]);
        assert_eq!(options("hook = \"a=b\\nc\"").hook.unwrap(), ["a=b\nc"]);
        assert_eq!(options("hook = ['a=b', 'c=d']").hook.unwrap(), ["a=b", "c=d"]);
        assert_eq!(options("monitor = ['m1', 'm2,m3']").monitor, ["m1", "m2", "m3"]);
    }

    #[test]
    fn line_and_key_are_named() {
        for (text, shown) in [
            ("hook = []\n\n  hook-timeout = '10s'\n", "line 3, hook-timeout: invalid value '10s'"),
            ("hook = []\nhooks = ['x']\n", "line 2, hooks: there is no such option"),
            ("json = 1\nsize = 5 MB\n", "line 2, size: string values must be quoted"),
            ("size = abc#def\n", "line 1, size: string values must be quoted"),
            ("size = 1\nsize = 2\n", "line 2, size: duplicate key"),
            ("quorum = maybe\n", "line 1, quorum: invalid value 'maybe'"),
            ("json = 7\n", "line 1, json: expected true or false"),
            ("config = 'x'\n", "line 1, config: there is no such option"),
            ("size 5\n", "line 1: key with no value"),
            ("[size]\nx = 1\n", "line 1: expected one value"),
        ] {
            assert!(fault(text).starts_with(shown), "{text}: {}", fault(text));
        }
    }

    #[test]
    fn damaged_files_are_rejected_in_one_line() {
        damage::check("options.toml", |content| {
            let text = input::exact_text(content);
            match text.and_then(|text| parse::<FileOptions>(&text, OtherKeys::Rejected)) {
                Ok(_) => true,
                Err(why) => {
                    assert!(!why.is_empty() && !why.contains(['\n', '\r']), "{why:?}");
                    false
                }
            }
        });
    }

    #[test]
    fn no_secret_is_shown() {
        for text in [
            "hook = ['on_fence=http://user:secret@host/\n",
            "hook = [\n  'http://user:secret@host/?a=b',\n  [1]]\n",
            "hook = [\n  http://user:secret@host/?a=b\n]\n",
            "hook http://user:secret@host/?a=b\n",
            "hocks = ['http://user:secret@host/?a=b']\n",
            "secret-number = 'secret'\n",
        ] {
            let shown = fault(text);
            assert!(!shown.contains("secret@") && !shown.contains("'secret'"), "{shown}");
            assert!(shown.starts_with("line ") && !shown.contains('\n'), "{shown}");
        }
    }

    #[test]
    fn keys_of_others_are_skipped_in_a_shared_file() {
        let text = "size = 1\npgdata = '/d'\n[x]\ny = 1\n";
        let options: FileOptions = parse(text, OtherKeys::Skipped).unwrap();
        assert_eq!(options.size.unwrap(), "1");
    }

    #[test]
    fn a_file_that_cannot_be_read_says_so_in_one_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("options.toml");
        let shown = || read::<FileOptions>(&path, OtherKeys::Rejected).unwrap_err();
        assert!(shown().ends_with("options.toml: No such file or directory (os error 2)"));
        for (content, why) in [
            (&b"s\0i\0"[..], ": line 1: it is not in UTF-8; save it as UTF-8"),
            (b"json = 1\n# gr\xfcn\n", ": line 2: it is not in UTF-8; save it as UTF-8"),
        ] {
            std::fs::write(&path, content).unwrap();
            assert!(shown().ends_with(why), "{}", shown());
        }
    }
}
