//! Every command that the manual, a message or a comment names is there, with the options that are named with it. Whether
//! advice helps in the state in which it is given is asked in `fsm/tests/ways_out.rs`.

use anyhow::{Context as _, Result, ensure};
use clap::error::ErrorKind;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Where texts are that people read.
const TEXTS: [&str; 10] = [
    "README.md",
    "docs",
    "ctl/src",
    "fsm/src",
    "hooks/src",
    "keeper/src",
    "monitor/src",
    "postgres/src",
    "program/src",
    "shared/src",
];
/// Where else pages of the manual are named.
const OTHER_SOURCES: [&str; 16] = [
    "tests/hosts",
    ".ci",
    ".config",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "Makefile",
    "deploy",
    "fsm/tests",
    "postgres/tests",
    "sim/src",
    "sim/tests",
    "tests/clients",
    "tests/src",
    "tests/tests",
    "net/src",
    "client/src",
];
/// Fewer would mean that they are not found.
const AT_LEAST: usize = 100;

fn all_files(path: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    if !path.is_dir() {
        found.push(path.to_owned());
        return Ok(());
    }
    fs::read_dir(path)?.try_for_each(|entry| all_files(&entry?.path(), found))
}

/// Only Markdown and Rust.
fn files(path: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    all_files(path, found)?;
    found.retain(|path| path.extension().is_some_and(|kind| kind == "md" || kind == "rs"));
    Ok(())
}

/// Between backticks, or on a line of its own as an example.
fn commands(text: &str) -> impl Iterator<Item = &str> {
    let quoted = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    let examples = text.lines().filter_map(|line| line.strip_prefix("    "));
    let examples = examples.map(|line| line.split(" #").next().unwrap_or_default());
    quoted.chain(examples).map(str::trim).filter(|command| command.starts_with("pgtandem"))
}

/// Its words, with what may be left out; what is filled in counts as any value.
fn words(command: &str) -> Vec<String> {
    let command = command.split([';', '>', '&']).next().unwrap_or_default();
    let mut is_quoted = false;
    let plain: String = command
        .chars()
        .filter_map(|letter| {
            is_quoted ^= matches!(letter, '"' | '\'');
            match letter {
                '[' | ']' | '"' | '\'' => None,
                ' ' if is_quoted => Some('_'),
                other => Some(other),
            }
        })
        .collect();
    let words = plain.split_whitespace().take_while(|word| !["...", "\\"].contains(word));
    words.map(|word| word.split('|').next().unwrap_or_default().to_owned()).collect()
}

/// What is wrong with it, if that is not only that it is shortened or has names for values.
fn wrong(words: &[String]) -> Option<String> {
    // The name of a command is filled in, or what follows is a version.
    if words.get(1)?.starts_with(|letter: char| letter == '{' || letter.is_ascii_digit()) {
        return None;
    }
    let program = match words.first()?.as_str() {
        "pgtandem" => ctl::cli::definition(),
        "pgtandem-keeper" => keeper::cli::definition(),
        "pgtandem-monitor" => monitor::cli::definition(),
        _ => return None,
    };
    let error = program.try_get_matches_from(words).err()?;
    let is_unknown =
        matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand);
    is_unknown.then(|| error.to_string().lines().next().unwrap_or_default().to_owned())
}

#[test]
fn every_command_that_is_named_is_there() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("no workspace")?;
    let (mut found, mut count, mut faults) = (Vec::new(), 0, BTreeMap::new());
    for text in TEXTS {
        files(&root.join(text), &mut found)?;
    }
    for path in found {
        for command in commands(&fs::read_to_string(&path)?) {
            count += 1;
            if let Some(why) = wrong(&words(command)) {
                faults.insert(command.to_owned(), format!("{}: {why}", path.display()));
            }
        }
    }
    ensure!(count >= AT_LEAST, "{count} commands");
    ensure!(faults.is_empty(), "{faults:#?}");
    Ok(())
}

/// Files and folders of the sources, between backticks.
#[test]
fn the_files_that_documents_name_are_there() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut documents = vec![root.join("README.md"), root.join("CONTRIBUTING.md")];
    files(&root.join("docs"), &mut documents)?;
    let mut count = 0;
    for document in documents {
        let text = fs::read_to_string(&document)?;
        let quoted = text.split('`').skip(1).step_by(2);
        for name in quoted.filter(|name| name.contains("/src/") && !name.contains([' ', '*', '{']))
        {
            ensure!(root.join(name).exists(), "{} names {name}", document.display());
            count += 1;
        }
    }
    ensure!(count > 50, "only {count} were found");
    Ok(())
}

/// Between the documents, and to their headings.
#[test]
fn links_lead_somewhere() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let others = ["README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md"];
    let mut documents: Vec<_> = others.iter().map(|name| root.join(name)).collect();
    files(&root.join("docs"), &mut documents)?;
    let mut broken = Vec::new();
    for document in documents {
        let text = fs::read_to_string(&document)?;
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for target in targets.filter(|target| !target.contains("://") && !target.contains(' ')) {
            let (file, heading) = target.split_once('#').unwrap_or((target, ""));
            let path = match file {
                "" => document.clone(),
                file => document.parent().context("no directory")?.join(file),
            };
            if !is_there(&path, heading)? {
                broken.push(format!("{}: {target}", document.display()));
            }
        }
    }
    ensure!(broken.is_empty(), "{broken:#?}");
    Ok(())
}

/// In `--help`, messages, comments, scripts and alert rules.
#[test]
fn the_pages_that_sources_name_are_there() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let (mut sources, mut count, mut broken) = (Vec::new(), 0, Vec::new());
    for place in TEXTS.into_iter().chain(OTHER_SOURCES) {
        all_files(&root.join(place), &mut sources)?;
    }
    for source in sources {
        let bytes = fs::read(&source)?;
        let text = String::from_utf8_lossy(&bytes);
        for (page, heading) in pages(&text) {
            count += 1;
            if !is_there(&root.join("docs").join(page), heading)? {
                broken.push(format!("{}: {page}#{heading}", source.display()));
            }
        }
    }
    ensure!(count >= AT_LEAST, "only {count} were found");
    ensure!(broken.is_empty(), "{broken:#?}");
    Ok(())
}

/// The pages that a text names, relative to the manual's directory, each with its anchor or an empty one.
fn pages(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let ends_path = |c: char| !c.is_alphanumeric() && !"/-_.#".contains(c);
    let paths = text.split("docs/").skip(1).filter_map(move |rest| rest.split(ends_path).next());
    paths
        .map(|path| path.trim_end_matches('.'))
        .map(|path| path.split_once('#').unwrap_or((path, "")))
        .filter(|(page, _)| Path::new(page).extension().is_some_and(|kind| kind == "md"))
}

/// Whether the file exists, and has the heading unless that is empty.
fn is_there(path: &Path, heading: &str) -> Result<bool> {
    Ok(path.exists()
        && (heading.is_empty() || headings(&fs::read_to_string(path)?).any(|it| it == heading)))
}

/// The anchors of a page.
fn headings(text: &str) -> impl Iterator<Item = String> {
    let titles = text.lines().filter_map(|line| line.strip_prefix('#'));
    titles.map(|title| {
        let title = title.trim_start_matches('#').trim().to_lowercase();
        let kept = title.chars().filter(|c| c.is_alphanumeric() || [' ', '-', '_'].contains(c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    })
}
