//! `pgtandem hba`: the access rules that all nodes have. Each change replaces the whole list, unless another request has
//! changed it since it was read.

use super::config::{apply, notes};
use crate::context::{self, CommandContext};
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::WaitOptions;
use crate::{editor, output};
use fsm::pgsettings::access_rules::{check_rule, is_same_rule};
use serde_json::json;
use shared::api::{ApiError, OperatorAction};
use shared::pgsettings::PostgresConfig;

/// Shows and changes the rules of `pg_hba.conf` on all nodes
#[derive(Debug, clap::Args)]
pub struct HbaCommand {
    #[command(subcommand)]
    what: HbaAction,
}

#[derive(Debug, clap::Subcommand)]
enum HbaAction {
    /// Shows the rules with their numbers, and the nodes that have not loaded them
    Show,
    /// Adds a rule, unless it is there already
    Add {
        /// A line of `pg_hba.conf`, such as: hostssl app app 10.0.0.0/24 scram-sha-256
        #[arg(required = true, value_name = "RULE")]
        words: Vec<String>,
        /// Its number; the first rule that matches a connection counts [default: after the last]
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
        at: Option<u16>,
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Removes a rule, if it is there
    Remove {
        /// The rule, or its number
        #[arg(required = true, value_name = "RULE")]
        words: Vec<String>,
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Opens the rules in $VISUAL or $EDITOR, and applies the changes
    Edit {
        #[command(flatten)]
        wait: WaitOptions,
    },
}

impl HbaCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let config = context.client()?.postgres_settings(&context.formation).await?;
        let (rules, wait) = match self.what {
            HbaAction::Show => return show(context, &config),
            HbaAction::Edit { wait } => return edit(context, &config, &wait).await,
            HbaAction::Add { words, at, wait } => (with(&config.hba, &words.join(" "), at), wait),
            HbaAction::Remove { words, wait } => (without(&config.hba, &words.join(" ")), wait),
        };
        apply(context, &request(&config, rules.map_err(CommandFailure::bad_value)?), &wait).await
    }
}

fn request(config: &PostgresConfig, rules: Vec<String>) -> OperatorAction {
    OperatorAction::SetAccessRules {
        rules,
        if_revision: Some(config.revision),
        by: context::user(),
    }
}

/// With a number, a rule that is there already is moved.
fn with(present: &[String], rule: &str, at: Option<u16>) -> Result<Vec<String>, String> {
    let (rule, mut rules) = (check_rule(rule)?, present.to_vec());
    let known = rules.iter().position(|known| is_same_rule(known, &rule));
    let before = known.map(|index| rules.remove(index));
    // Its comment stays unless there is a new one.
    let rule = before.filter(|before| before.starts_with(&rule)).unwrap_or(rule);
    let index = at.map(|number| usize::from(number) - 1).or(known).unwrap_or(rules.len());
    if index > rules.len() {
        return Err(format!("--at is at most {}: see `pgtandem hba show`", rules.len() + 1));
    }
    rules.insert(index, rule);
    Ok(rules)
}

fn without(present: &[String], rule: &str) -> Result<Vec<String>, String> {
    let rule = match rule.trim().parse::<usize>() {
        Ok(number) => {
            let found = number.checked_sub(1).and_then(|index| present.get(index)).cloned();
            found.ok_or_else(|| format!("there is no rule {number}: see `pgtandem hba show`"))?
        }
        Err(_) => check_rule(rule)?,
    };
    if !present.iter().any(|known| is_same_rule(known, &rule)) {
        output::note(&format!("there is no rule '{rule}': see `pgtandem hba show`"));
    }
    Ok(present.iter().filter(|known| !is_same_rule(known, &rule)).cloned().collect())
}

fn show(context: &CommandContext, config: &PostgresConfig) -> Result<CommandExit, CommandFailure> {
    if context.json {
        let nodes = config.nodes.iter().map(|node| {
            json!({
                "name": node.name, "reachable": node.reachable, "applied": node.applied, "refused": node.refused,
            })
        });
        output::json(&json!({
            "formation": config.formation,
            "revision": config.revision,
            "rules": config.hba,
            "nodes": nodes.collect::<Vec<_>>(),
        }))?;
        return Ok(CommandExit::Done);
    }
    let mut lines: Vec<_> =
        (1..).zip(&config.hba).map(|(n, rule)| format!("{n:>3}  {rule}")).collect();
    if lines.is_empty() {
        lines.push("no rule is set here: pg_hba.conf of each node applies".to_owned());
    }
    for node in &config.nodes {
        lines.extend(notes(node).iter().map(|note| format!("{}: {note}", node.name)));
    }
    output::text(&lines.join("\n"))?;
    Ok(CommandExit::Done)
}

/// No input may be lost: the file is kept until the nodes have accepted the rules, and every error names it.
async fn edit(
    context: &CommandContext,
    config: &PostgresConfig,
    wait: &WaitOptions,
) -> Result<CommandExit, CommandFailure> {
    let path = editor::write(&format!(
        "# Access rules of all nodes of cluster {}, as in pg_hba.conf. The first that matches counts.\n\
         # TYPE DATABASE USER ADDRESS METHOD. A comment is kept if it follows a rule on its line.\n\n{}",
        config.formation,
        config.hba.iter().flat_map(|rule| [rule.as_str(), "\n"]).collect::<String>()
    ))?;
    let saved = format!("your text is saved in {}", path.display());
    let edited = async {
        editor::open(&path).await?;
        let rules = parse(&editor::read(&path)?).map_err(CommandFailure::bad_value)?;
        apply(context, &request(config, rules), wait).await
    };
    let exit = edited.await.map_err(|failure| {
        let error = failure.to_api_error();
        CommandFailure::Here(ApiError { message: format!("{}\n{saved}", error.message), ..error })
    })?;
    if exit == CommandExit::Done {
        editor::remove(&path);
    } else {
        output::note(&saved);
    }
    Ok(exit)
}

/// Returns the rules, or every error with its line.
fn parse(text: &str) -> Result<Vec<String>, String> {
    let (mut rules, mut faults) = (Vec::new(), Vec::new());
    for (number, line) in editor::lines(text) {
        match check_rule(line) {
            Ok(rule) => rules.push(rule),
            Err(why) => faults.push(format!("line {number}: {why}")),
        }
    }
    if faults.is_empty() { Ok(rules) } else { Err(faults.join("\n")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "host a a all md5";
    const B: &str = "local b b peer";

    #[test]
    fn adding_and_removing_can_be_repeated() {
        let both = [A, B].map(str::to_owned);
        assert_eq!(with(&both[..1], "local  b b  peer", None).unwrap(), both);
        assert_eq!(with(&both, A, None).unwrap(), both);
        let commented = [format!("{A} # why")];
        assert_eq!(with(&commented, A, None).unwrap(), commented);
        assert_eq!(with(&both, B, Some(1)).unwrap(), [B, A]);
        assert!(with(&both, B, Some(3)).unwrap_err().contains("at most 2"));
        assert_eq!(without(&both, "1").unwrap(), [B]);
        assert_eq!(without(&both[..1], B).unwrap(), [A]);
        for wrong in ["0", "3", "host a"] {
            assert!(without(&both, wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn errors_name_their_lines() {
        assert_eq!(parse(&format!("# x\r\n\r\n\t{A}\r\n{B}")).unwrap(), [A, B]);
        let faults = parse(&format!("{A}\nhost\n\nlocal a b c\n")).unwrap_err();
        assert!(faults.starts_with("line 2: ") && faults.contains("\nline 4: 'c'"), "{faults}");
    }
}
