//! Commands that a text advises. A pasted one has to reach the cluster that the text is about.

/// What a command of `pgtandem` acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CommandScope {
    /// This host, or what its own arguments name.
    Host,
    /// The monitors, with all their clusters.
    Monitors,
    /// One cluster.
    Cluster,
}

impl CommandScope {
    /// By the first word after `pgtandem`.
    pub fn of(command: &str) -> Self {
        match command {
            "completions" | "demo" | "fsm" | "help" | "login" | "logout" | "man" | "secrets"
            | "setup" => Self::Host,
            "formation" | "monitors" | "tls" => Self::Monitors,
            _ => Self::Cluster,
        }
    }
}

/// The arguments that select a cluster, quoted for a shell. Each is empty if the default is meant.
#[derive(Clone, Debug, Default)]
pub struct AdviceTarget {
    /// Such as `--monitor URL`.
    pub monitors: String,
    /// Such as `--formation billing`.
    pub formation: String,
}

impl AdviceTarget {
    /// For a cluster at the reader's usual monitors.
    pub fn of_formation(formation: &crate::ids::FormationId) -> Self {
        Self { monitors: String::new(), formation: format!("--formation {formation}") }
    }

    /// Adds the arguments to each command that the text has in backticks or single quotes.
    pub fn complete(&self, text: &str) -> String {
        let mut completed = String::new();
        let mut rest = text;
        while let Some((before, command, after)) = first_command(rest) {
            completed.extend([before, command]);
            for arguments in self.arguments_of(command) {
                completed.extend([" ", arguments]);
            }
            rest = after;
        }
        completed + rest
    }

    fn arguments_of<'a>(&'a self, command: &'a str) -> impl Iterator<Item = &'a str> {
        let mut scope = CommandScope::of(command.split(' ').nth(1).unwrap_or_default());
        if command.starts_with("pgtandem token create --role") {
            scope = CommandScope::Monitors;
        }
        let needed = [
            (CommandScope::Cluster, self.formation.as_str()),
            (CommandScope::Monitors, self.monitors.as_str()),
        ];
        let is_missing = move |arguments: &&str| {
            arguments.split_once(' ').is_some_and(|(option, _)| !command.contains(option))
        };
        needed.into_iter().filter(move |it| scope >= it.0).map(|it| it.1).filter(is_missing)
    }
}

/// The text up to and with the opening quote, the command, and the text from the closing quote on.
fn first_command(text: &str) -> Option<(&str, &str, &str)> {
    text.match_indices("pgtandem ").find_map(|(at, _)| {
        let (before, rest) = text.split_at(at);
        let quote = before.chars().next_back().filter(|it| ['`', '\''].contains(it))?;
        let (command, after) = rest.split_at(rest.find(quote)?);
        (!command.contains('\n')).then_some((before, command, after))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_gets_the_arguments_that_it_takes() {
        let target = AdviceTarget {
            monitors: "--monitor m".to_owned(),
            formation: "--formation f".to_owned(),
        };
        for (text, expected) in [
            (
                "run `pgtandem drop node a --force`.",
                "run `pgtandem drop node a --force --formation f --monitor m`.",
            ),
            (
                "'pgtandem monitors' or `pgtandem resume`",
                "'pgtandem monitors --monitor m' or `pgtandem resume --formation f --monitor m`",
            ),
            (
                "'pgtandem token create --formation g'",
                "'pgtandem token create --formation g --monitor m'",
            ),
            (
                "'pgtandem token create --role admin'",
                "'pgtandem token create --role admin --monitor m'",
            ),
        ] {
            assert_eq!(target.complete(text), expected);
        }
        for text in [
            "`pgtandem setup apply`",
            "`pgtandem-keeper status`",
            "pgtandem can't",
            "ä`pgtandem uri; no closing quote",
        ] {
            assert_eq!(target.complete(text), text);
        }
    }
}
