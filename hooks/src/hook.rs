//! The definition of a hook: `EVENT=COMMAND` or `EVENT=URL`.
//!
//! A command is split into words like a shell command line, but started without a shell: nothing is expanded.
//! Commands that need a shell use `sh -c '...'`. URLs and arguments may contain secrets, so they are never shown in
//! full.

use sha2::{Digest as _, Sha256};
use std::fmt;
use url::Url;

/// A hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    /// The event that triggers it.
    pub event: String,
    /// The command or URL.
    pub target: HookTarget,
    /// The hash of the definition.
    key: String,
}

/// What a hook calls.
#[derive(Clone, PartialEq, Eq)]
pub enum HookTarget {
    /// A program to run.
    Command {
        /// The program.
        program: String,
        /// Its arguments.
        arguments: Vec<String>,
    },
    /// A URL that receives a POST request.
    Webhook(Url),
}

/// An invalid hook definition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHook {
    /// The `=` is missing.
    #[error("a hook is written EVENT=COMMAND or EVENT=URL")]
    NoTarget,
    /// An unknown event.
    #[error("there is no event '{event}' for a hook; there are {known}")]
    Event {
        /// The unknown name.
        event: String,
        /// The valid names.
        known: String,
    },
    /// Nothing follows the `=`.
    #[error("the hook of {0} has no command: write {0}=COMMAND or {0}=URL")]
    Empty(String),
    /// A quote without its closing quote.
    #[error("the command of the {0} hook has an unclosed quotation mark")]
    Quote(String),
    /// A duplicate hook.
    #[error("hook {0} is configured twice")]
    Twice(String),
    /// An unsupported protocol.
    #[error("the URL of the {0} hook must begin with http:// or https://")]
    Scheme(String),
    /// An invalid URL.
    #[error("the URL of the {event} hook is invalid: {why}")]
    Url {
        /// The hook's event.
        event: String,
        /// The cause.
        why: String,
    },
}

impl Hook {
    /// Parses a hook; `known` are the valid events.
    pub fn parse(text: &str, known: &[&str]) -> Result<Self, InvalidHook> {
        let (event, target) = text.split_once('=').ok_or(InvalidHook::NoTarget)?;
        let (event, target) = (event.trim().to_owned(), target.trim());
        if !known.contains(&event.as_str()) {
            return Err(InvalidHook::Event { event, known: known.join(", ") });
        }
        let target = if let Some(scheme) = scheme(target) {
            if !["http", "https"].contains(&scheme.as_str()) {
                return Err(InvalidHook::Scheme(event));
            }
            let url = target.parse::<Url>().map_err(|error| InvalidHook::Url {
                event: event.clone(),
                why: error.to_string(),
            })?;
            HookTarget::Webhook(url)
        } else {
            let mut words = words(target).ok_or_else(|| InvalidHook::Quote(event.clone()))?;
            if words.is_empty() {
                return Err(InvalidHook::Empty(event));
            }
            let program = words.remove(0);
            HookTarget::Command { program, arguments: words }
        };
        Ok(Self { event, target, key: hex::encode(Sha256::digest(text)) })
    }

    /// Parses several hooks; empty lines are skipped.
    pub fn parse_all(texts: &[String], known: &[&str]) -> Result<Vec<Self>, InvalidHook> {
        let mut hooks: Vec<Self> = Vec::new();
        for text in texts.iter().filter(|text| !text.trim().is_empty()) {
            let hook = Self::parse(text, known)?;
            // Identical hooks would share one queue.
            if hooks.contains(&hook) {
                return Err(InvalidHook::Twice(hook.to_string()));
            }
            hooks.push(hook);
        }
        Ok(hooks)
    }

    /// Identifies the hook, also after a restart: the hash of its definition as 64 hexadecimal digits. The definition
    /// may contain a secret; the hash does not reveal it.
    pub fn key(&self) -> &str {
        &self.key
    }
}

/// The URL scheme in lower case, if the target begins with one.
fn scheme(target: &str) -> Option<String> {
    let (scheme, _) = target.split_once("://")?;
    let is_one = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    is_one.then(|| scheme.to_ascii_lowercase())
}

/// For display: the event, and the target without secrets.
impl fmt::Display for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.event, self.target)
    }
}

impl fmt::Display for HookTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command { program, .. } => {
                f.write_str(program.rsplit('/').next().unwrap_or(program))
            }
            Self::Webhook(url) => {
                write!(f, "{}://{}", url.scheme(), url.host_str().unwrap_or_default())?;
                url.port().map_or(Ok(()), |port| write!(f, ":{port}"))
            }
        }
    }
}

impl fmt::Debug for HookTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Splits a command line like a POSIX shell. Returns `None` if a closing quote is missing.
fn words(line: &str) -> Option<Vec<String>> {
    // A word such as `#ops` is an argument, not a comment. No argument can contain a zero byte.
    let words = shlex::split(&line.replace('#', "\0"))?;
    Some(words.iter().map(|word| word.replace('\0', "#")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const KNOWN: [&str; 2] = ["on_fence", "pre_promote"];

    proptest! {
        #[test]
        fn damaged_definitions_are_rejected_or_have_a_program(
            text in damage::near(&[
                r#"on_fence=/usr/bin/alert --to 'a b' "c \" d""#,
                "pre_promote=https://user:secret@example.org:81/x?y=z",
            ]),
        ) {
            if let Ok(Hook { event, target: HookTarget::Command { program, arguments }, .. }) =
                Hook::parse(&text, &KNOWN)
            {
                prop_assert!(KNOWN.contains(&event.as_str()));
                let quoted = |word: &String| format!("'{}'", word.replace('\'', r"'\''"));
                let line: Vec<_> = [program].iter().chain(&arguments).map(quoted).collect();
                let again = words(&line.join(" ")).unwrap();
                prop_assert_eq!(again.split_first().unwrap().1, arguments);
            }
        }
    }

    #[test]
    fn commands_are_split_as_a_shell_does() {
        let split = |line: &str| words(line).unwrap();
        assert_eq!(split("/bin/x  a 'b c' d"), ["/bin/x", "a", "b c", "d"]);
        assert_eq!(
            split(r#"sh -c 'echo "$A" \n' "" a\ b"#),
            ["sh", "-c", r#"echo "$A" \n"#, "", "a b"]
        );
        assert_eq!(split(r#"x "a \" \\ \n""#), ["x", r#"a " \ \n"#]);
        assert_eq!(split("notify #ops now"), ["notify", "#ops", "now"]);
        assert_eq!(words("x 'a"), None);
        assert_eq!(words("x \\"), None);
    }

    #[test]
    fn what_cannot_be_used_is_refused() {
        let error = |text: &str| Hook::parse(text, &KNOWN).unwrap_err().to_string();
        assert!(error("x").contains("EVENT=COMMAND"));
        assert!(error("on_fire=x").contains("on_fence, pre_promote"));
        assert!(error("on_fence= ").contains("has no command"));
        assert!(error("on_fence=a 'b").contains("quotation mark"));
        assert!(error("on_fence=http://").contains("is invalid"));
        for line in ["on_fence=ftp://x/y", "on_fence=htps://x", "on_fence=FILE:///x"] {
            assert!(error(line).contains("must begin with http:// or https://"), "{line}");
        }
        let shouted = Hook::parse("on_fence=HTTPS://x", &KNOWN).unwrap();
        assert!(matches!(shouted.target, HookTarget::Webhook(_)), "{shouted:?}");
        let argument = Hook::parse("on_fence=/bin/x ftp://y", &KNOWN).unwrap();
        assert!(matches!(argument.target, HookTarget::Command { .. }), "{argument:?}");
        let texts = ["on_fence=x secret", "", "pre_promote=x secret", "on_fence=x secret"];
        let texts = texts.map(str::to_owned);
        assert_eq!(Hook::parse_all(&texts[..3], &KNOWN).unwrap().len(), 2);
        let twice = Hook::parse_all(&texts, &KNOWN).unwrap_err().to_string();
        assert!(twice.contains("on_fence (x) is configured twice"), "{twice}");
    }

    #[test]
    fn secrets_are_not_shown() {
        let hook = |text: &str| Hook::parse(text, &KNOWN).unwrap();
        let shown = |hook: &Hook| format!("{hook} {:?}", hook.target);
        let webhook = hook("on_fence=http://user:secret@example:81/path/secret?token=secret");
        assert_eq!(shown(&webhook), "on_fence (http://example:81) http://example:81");
        let command = hook("on_fence=/usr/bin/alert --token secret");
        assert_eq!(shown(&command), "on_fence (alert) alert");
        let key = hook("on_fence=abc").key().to_owned();
        assert!(key.len() == 64 && !key.contains("abc"), "{key}");
        assert_ne!(key, hook("on_fence=abd").key());
    }
}
