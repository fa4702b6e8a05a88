//! `pgtandem config edit`: opens the settings in an editor, and sends the changes as one request.
//!
//! No input may be lost: the file is kept until the monitor has accepted the changes, and every error names it.

use super::{ConfigRequest, SettingChanges, apply};
use crate::context::CommandContext;
use crate::editor::{self, open, read, remove, write};
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::WaitOptions;
use crate::output;
use postgres::config::{quote, setting};
use serde_json::json;
use shared::api::ApiError;
use shared::ids::NodeName;
use shared::pgsettings::{PostgresConfig, SettingValues};
use std::path::Path;

/// Opens the settings in an editor, and applies what was changed.
pub(super) async fn edit(
    context: &CommandContext,
    node: Option<NodeName>,
    wait: &WaitOptions,
) -> Result<CommandExit, CommandFailure> {
    let config = context.client()?.postgres_settings(&context.formation).await?;
    let before = values(context, &config, node.as_ref())?;
    let path = write(&render(&config, node.as_ref(), &before))?;
    let kept = |failure: CommandFailure, lines: &[SettingLine]| keep(&failure, &path, lines);
    open(&path).await.map_err(|failure| kept(failure, &[]))?;
    let text = read(&path).map_err(|failure| kept(failure, &[]))?;
    let lines = parse(&text).map_err(|message| kept(CommandFailure::bad_value(message), &[]))?;
    let changes = difference(&before, &lines);
    if changes.is_empty() {
        remove(&path);
        if context.json {
            output::json(&json!({ "outcome": "done", "reason": "unchanged" }))?;
        } else {
            output::text("unchanged")?;
        }
        return Ok(CommandExit::Done);
    }
    let request = ConfigRequest { node, changes, if_revision: Some(config.revision) };
    let exit =
        apply(context, &request.action(), wait).await.map_err(|failure| kept(failure, &lines))?;
    if exit == CommandExit::Done {
        remove(&path);
    } else {
        output::note(&format!("your text is saved in {}", path.display()));
    }
    Ok(exit)
}

fn values(
    context: &CommandContext,
    config: &PostgresConfig,
    node: Option<&NodeName>,
) -> Result<SettingValues, CommandFailure> {
    let Some(name) = node else { return Ok(config.values.clone()) };
    let found = config.nodes.iter().find(|node| node.name == *name);
    found.map(|node| node.values.clone()).ok_or_else(|| {
        let message = format!("cluster {} has no node {name}", context.formation);
        CommandFailure::new(CommandExit::BadArguments, "unknown_node", message)
    })
}

fn render(config: &PostgresConfig, node: Option<&NodeName>, values: &SettingValues) -> String {
    let whose = node.map_or_else(
        || format!("all nodes of cluster {}", config.formation),
        |node| format!("{node}, in place of those for all nodes"),
    );
    let mut text = format!(
        "# Settings of PostgreSQL for {whose}.\n\
         # One line each: name = 'value'. Remove a line to reset its setting.\n\n"
    );
    for (name, value) in values {
        text.push_str(&format!("{name} = {}\n", quote(value)));
    }
    text
}

/// A line with a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SettingLine {
    number: usize,
    name: String,
    value: String,
}

/// Parses `name = value` as in postgresql.conf, with quotes, escapes and comments. Returns every error with its line.
fn parse(text: &str) -> Result<Vec<SettingLine>, String> {
    let mut lines: Vec<SettingLine> = Vec::new();
    let mut faults = Vec::new();
    for (number, line) in editor::lines(text) {
        match setting(line) {
            Some((name, _)) if lines.iter().any(|known| known.name.eq_ignore_ascii_case(name)) => {
                faults.push(format!("line {number}: {name} is set twice"));
            }
            Some((name, value)) => lines.push(SettingLine { number, name: name.to_owned(), value }),
            None => faults.push(format!("line {number}: '{line}' is not name = 'value'")),
        }
    }
    if faults.is_empty() { Ok(lines) } else { Err(faults.join("\n")) }
}

/// The changes that lead from the old settings to the text.
fn difference(before: &SettingValues, lines: &[SettingLine]) -> SettingChanges {
    let stays = |name: &str| lines.iter().any(|line| line.name.eq_ignore_ascii_case(name));
    let gone = before.keys().filter(|name| !stays(name)).map(|name| (name.clone(), None));
    let new = lines.iter().filter(|line| before.get(&line.name) != Some(&line.value));
    gone.chain(new.map(|line| (line.name.clone(), Some(line.value.clone())))).collect()
}

/// Adds to the error the lines concerned and the path of the file.
fn keep(failure: &CommandFailure, path: &Path, lines: &[SettingLine]) -> CommandFailure {
    let error = failure.to_api_error();
    let located = |text: &str| {
        let name = text.split(':').next().unwrap_or_default();
        let line = lines.iter().find(|line| line.name.eq_ignore_ascii_case(name));
        line.map_or_else(|| text.to_owned(), |line| format!("line {}: {text}", line.number))
    };
    let message: Vec<_> = error.message.lines().map(located).collect();
    let message = format!("{}\nyour text is saved in {}", message.join("\n"), path.display());
    CommandFailure::Here(ApiError { message, ..error })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn damaged_settings_are_rejected_or_round_trip(
            text in damage::near(&["# one\nwork_mem = '8MB' # two\n\n  x.y 'it''s'\r\nport=5\n"]),
        ) {
            let pairs = |lines: Vec<SettingLine>| -> Vec<_> {
                lines.into_iter().map(|line| (line.name, line.value)).collect()
            };
            if let Ok(lines) = parse(&text) {
                let values = pairs(lines);
                let quoted = |(name, value): &(String, String)| {
                    format!("{name} = {}\n", quote(value))
                };
                let written: String = values.iter().map(quoted).collect();
                prop_assert_eq!(parse(&written).map(pairs), Ok(values));
            }
        }
    }

    fn read(text: &str) -> Vec<(usize, String, String)> {
        parse(text).unwrap().into_iter().map(|it| (it.number, it.name, it.value)).collect()
    }

    #[test]
    fn lines_are_read_as_postgres_does() {
        let text = "# one\nwork_mem = '8MB' # two\n\n  x.y 'it''s'\nport=5\nsearch_path = 'a, \"B\"'\ne = ''\nf = '%m '";
        let expected = [
            (2, "work_mem", "8MB"),
            (4, "x.y", "it's"),
            (5, "port", "5"),
            (6, "search_path", "a, \"B\""),
            (7, "e", ""),
            (8, "f", "%m "),
        ];
        let expected =
            expected.map(|(number, name, value)| (number, name.to_owned(), value.to_owned()));
        assert_eq!(read(text), expected);
        assert_eq!(read(r#"a = '%m\t\"x\" \\'"#)[0].2, "%m\t\"x\" \\");
        let saved_elsewhere = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(read(&program::input::text(saved_elsewhere.as_bytes())), expected);
        assert_eq!(
            parse("a = 1\nwhat\nb = 'x\nA = 2\nc = 1 2\nd = \"x\"").unwrap_err(),
            "line 2: 'what' is not name = 'value'\nline 3: 'b = 'x' is not name = 'value'\nline 4: A is set twice\nline 5: 'c = 1 2' is not name = 'value'\nline 6: 'd = \"x\"' is not name = 'value'"
        );
    }

    #[test]
    fn what_is_shown_is_read_back_as_no_change() {
        let values: SettingValues =
            [("a".to_owned(), "it's # one".to_owned()), ("b.c".to_owned(), "\"x\" \\t".to_owned())]
                .into();
        let config = PostgresConfig {
            formation: "default".parse().unwrap(),
            revision: shared::ids::Revision(1),
            values: values.clone(),
            hba: Vec::new(),
            nodes: Vec::new(),
        };
        let lines = parse(&render(&config, None, &values)).unwrap();
        assert_eq!(difference(&values, &lines), SettingChanges::new());
        let lines = parse("a = 'other'\nd = 1").unwrap();
        let expected = [
            ("a".to_owned(), Some("other".to_owned())),
            ("b.c".to_owned(), None),
            ("d".to_owned(), Some("1".to_owned())),
        ];
        assert_eq!(difference(&values, &lines), expected.into());
    }

    #[test]
    fn faults_are_shown_with_their_lines() {
        let lines = parse("\nwork_mem = 1\nfoo = 2").unwrap();
        let failure = CommandFailure::bad_value("foo: no\nwork_mem: '1' is bad");
        let error = keep(&failure, Path::new("/tmp/x"), &lines).to_api_error();
        let expected =
            "line 3: foo: no\nline 2: work_mem: '1' is bad\nyour text is saved in /tmp/x";
        assert_eq!((error.code, error.message.as_str()), (1, expected));
    }
}
