//! Command-line arguments: error messages, and a check that each option can be set in three ways.

use clap::{Arg, Command};

/// The error in one line, without the usage.
pub fn wrong(error: &clap::Error) -> String {
    let text = crate::input::readable(&error.to_string());
    let first = text.split("\n\n").next().unwrap_or_default();
    let first = first.strip_prefix("error: ").unwrap_or(first);
    first.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Prints help, or an error with the usage. The reader may have closed the pipe.
pub fn print(error: &clap::Error) {
    let text = error.to_string();
    let readable = crate::input::readable(&text);
    if error.use_stderr() && readable != text {
        drop(std::io::Write::write_all(&mut std::io::stderr(), readable.as_bytes()));
    } else {
        drop(error.print());
    }
}

/// For `Command::mut_args`: the help shows only the options with these names. The others are accepted and have no effect,
/// so that a command can be called with the options of `run`.
pub fn showing(names: &[&[&'static str]]) -> impl Fn(Arg) -> Arg + use<> {
    let names = names.concat();
    move |option| {
        let is_shown = option.get_long().is_some_and(|name| names.contains(&name));
        option.hide(!is_shown)
    }
}

/// Options of a single call, not of a program's configuration.
const OF_A_CALL: [&str; 4] = ["help", "version", "json", "adopt"];

/// Finds options that cannot be set in the same way as flag, environment variable and key of the file; for the
/// programs' tests. Returns one error per option. `in_file` says whether the file accepts a line.
pub fn unlike(program: &Command, command: &str, in_file: impl Fn(&str) -> bool) -> Vec<String> {
    let own = program.find_subcommand(command).into_iter().flat_map(Command::get_arguments);
    let names = own.chain(program.get_arguments()).filter_map(|option| {
        let name = option.get_long().filter(|name| !OF_A_CALL.contains(name))?;
        let variable = format!("PGTANDEM_{}", name.replace('-', "_").to_uppercase());
        let varies = option.get_env().is_none_or(|given| given != variable.as_str());
        // Every option accepts at least one of these values.
        let values = [
            "'manage'",
            "'none'",
            "'1s'",
            "'1GB'",
            "'json'",
            "'0/1'",
            "'a=1'",
            "'10.0.0.1'",
            "'2026-01-31 12:00Z'",
            "1",
            "true",
        ];
        let lacks = name != "config" && !values.iter().any(|it| in_file(&format!("{name} = {it}")));
        match (varies, lacks) {
            (false, false) => None,
            (true, _) => Some(format!("--{name} has no variable {variable}")),
            (false, true) => Some(format!("the file takes no {name}")),
        }
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_be_given_in_one_way_only_is_found() {
        let option = |name: &'static str| Arg::new(name).long(name);
        let run = Command::new("run")
            .arg(option("data-dir").env("PGTANDEM_DATA_DIR"))
            .arg(option("port").env("PGTANDEM_PORT"))
            .arg(option("host").env("HOST"));
        let program = Command::new("pgx").arg(option("json")).subcommand(run);
        let faults = unlike(&program, "run", |line| line == "data-dir = '1s'");
        assert_eq!(faults, ["the file takes no port", "--host has no variable PGTANDEM_HOST"]);
    }

    #[test]
    fn errors_take_one_line() {
        let role = Arg::new("role").long("role").value_parser(["primary", "standby"]);
        let error = Command::new("uri").arg(role).try_get_matches_from(["uri", "--role", "none"]);
        let expected =
            "invalid value 'none' for '--role <role>' [possible values: primary, standby]";
        assert_eq!(wrong(&error.unwrap_err()), expected);
    }
}
