//! Tests every command of the three programs: its effect, its rejection of invalid arguments, its exit codes and its
//! JSON. The table is compared with the programs' definitions, so a new command needs a row.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use tests::harness::process::command;
use tests::harness::{ClusterNode, NodeOptions, TestCluster, binaries};
use tokio::process::Command;

/// Longer than the commands' own time limit.
const LIMIT: Duration = Duration::from_secs(90);

/// The effect of a successful command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommandEffect {
    /// Prints JSON, and changes nothing.
    Looks,
    /// Prints text for another program, and changes nothing.
    Writes,
    /// Changes something, and prints JSON.
    Changes,
    /// Prints something, and does not end by itself.
    GoesOn,
    /// Takes a minute, and is tested in this other module or script.
    Elsewhere(&'static str),
}

/// A command; words in braces are placeholders.
struct CommandRow {
    command: &'static str,
    does: CommandEffect,
    /// The arguments of a successful call.
    done: &'static str,
    /// The arguments of a rejected call, and its exit code.
    refused: (&'static str, i32),
}

const fn row(
    command: &'static str,
    does: CommandEffect,
    done: &'static str,
    refused: (&'static str, i32),
) -> CommandRow {
    CommandRow { command, does, done, refused }
}

use CommandEffect::{Changes, Elsewhere, GoesOn, Looks, Writes};

/// The order matters, since some commands need the results of others. `nowhere` is not a formation, node9 not a node;
/// node4 joins during the test, node5 never does.
const ROWS: &[CommandRow] = &[
    row("pgtandem status", Looks, "", ("--formation nowhere", 1)),
    row("pgtandem watch", GoesOn, "", ("--formation nowhere", 1)),
    row("pgtandem events", Looks, "--count 5", ("--count some", 1)),
    row("pgtandem explain", Looks, "node2", ("node9", 1)),
    row("pgtandem check", Elsewhere("readiness"), "", ("--formation nowhere", 1)),
    row("pgtandem uri", Looks, "--role standby", ("--role none", 1)),
    row("pgtandem haproxy", Looks, "--max-lag 1GB", ("--max-lag some", 1)),
    row("pgtandem app create", Changes, "shop", ("postgres", 1)),
    row("pgtandem psql", Elsewhere("first_day"), "", ("--node node9", 1)),
    row("pgtandem prometheus", Elsewhere("first_day"), "", ("--dir /dev/null/none", 2)),
    row("pgtandem setup new", Elsewhere("first_day"), "", ("/dev/null/none --hosts a,b", 1)),
    row("pgtandem setup apply", Elsewhere("first_day"), "", ("/nonexistent", 2)),
    row("pgtandem setup undo", Elsewhere("tests/hosts/second-day"), "", ("/nonexistent", 2)),
    row("pgtandem setup secrets", Elsewhere("tests/hosts/whole-file"), "", ("/nonexistent", 2)),
    row("pgtandem setup schema", Looks, "", ("--nonsense", 1)),
    row(
        "pgtandem setup callback",
        Elsewhere("tests/hosts/patroni-shapes"),
        "",
        ("--user postgres", 1),
    ),
    row("pgtandem setup declare", Elsewhere("cluster_file"), "", ("--setting nothing=1", 1)),
    row("pgtandem report", Elsewhere("report"), "", ("/dev/null/none", 1)),
    row("pgtandem sync", Looks, "", ("--formation nowhere", 1)),
    row("pgtandem timelines", Looks, "", ("--formation nowhere", 1)),
    row("pgtandem settings", Looks, "", ("--monitor http://127.0.0.1:1", 4)),
    row("pgtandem fsm", Looks, "", ("--nonsense", 1)),
    row("pgtandem get node", Looks, "node1", ("node9", 1)),
    row("pgtandem get formation", Looks, "node-timeout", ("no-such-key", 1)),
    row("pgtandem set node", Changes, "node3 zone east", ("node1 candidate-priority 101", 1)),
    row("pgtandem set formation", Changes, "restart-budget 2s", ("lease 1h", 1)),
    row("pgtandem switchover", Changes, "--to node2", ("--to node9", 1)),
    row("pgtandem failover", Changes, "", ("--timeout soon", 1)),
    row("pgtandem promote", Changes, "node1", ("node9", 1)),
    row("pgtandem maintenance on", Changes, "node3", ("node1", 3)),
    row("pgtandem maintenance off", Changes, "node3", ("node9", 1)),
    row("pgtandem restart", Changes, "node3", ("node9", 1)),
    row("pgtandem reinit", Changes, "node3", ("node1", 3)),
    row("pgtandem upgrade", Elsewhere("major_upgrades"), "", ("--to 14", 1)),
    row("pgtandem upgrade finish", Elsewhere("major_upgrades"), "", ("--formation nowhere", 1)),
    row("pgtandem upgrade rollback", Elsewhere("major_upgrades"), "", ("", 3)),
    row("pgtandem accept timeline", Elsewhere("timelines"), "", ("99 --reason none", 3)),
    row("pgtandem pause", Changes, "", ("--formation nowhere", 1)),
    row("pgtandem resume", Changes, "", ("--formation nowhere", 1)),
    row("pgtandem config show", Looks, "", ("node9", 1)),
    row("pgtandem config set", Changes, "work_mem=8MB", ("no_such_setting=1", 1)),
    row("pgtandem config unset", Changes, "work_mem", ("--node node9 work_mem", 1)),
    row("pgtandem config edit", Elsewhere("config, in ctl/tests"), "", ("--node node9", 1)),
    row("pgtandem hba add", Changes, "host app app 192.0.2.0/24 md5", ("host app app md5", 1)),
    row("pgtandem hba show", Looks, "", ("--formation nowhere", 1)),
    row("pgtandem hba remove", Changes, "1", ("7", 1)),
    row("pgtandem hba edit", Elsewhere("readiness"), "", ("--formation nowhere", 1)),
    row("pgtandem formation list", Looks, "", ("--config /nonexistent", 2)),
    row("pgtandem formation create", Changes, "reports", ("not/a/name", 1)),
    row("pgtandem formation drop", Changes, "reports", ("default", 3)),
    row("pgtandem monitors transfer", Elsewhere("monitors"), "", ("", 3)),
    row("pgtandem monitors remove", Elsewhere("monitor_members"), "", ("mon1", 3)),
    row("pgtandem cancel", Looks, "", ("9999", 1)),
    row("pgtandem backup now", Elsewhere("backup_commands"), "", ("", 3)),
    row("pgtandem backup list", Elsewhere("backup_commands"), "", ("", 3)),
    row("pgtandem backup verify", Elsewhere("backup_commands"), "", ("--node node9", 1)),
    row("pgtandem restore", Elsewhere("restores"), "", ("--to-time yesterday", 1)),
    row("pgtandem accept gap", Elsewhere("dead_archive"), "", ("", 3)),
    row("pgtandem accept archive", Elsewhere("restores"), "", ("", 3)),
    row("pgtandem site switchover", Elsewhere("site_commands"), "", ("", 3)),
    row("pgtandem site shutdown", Elsewhere("site_commands"), "", ("", 3)),
    row("pgtandem site start", Elsewhere("site_commands"), "", ("", 3)),
    row("pgtandem site drill", Elsewhere("site_commands"), "", ("", 3)),
    row("pgtandem site init", Elsewhere("site_turns"), "", ("tokyo --lease 1s", 1)),
    row("pgtandem site follow", Elsewhere("sites"), "", ("--key /nonexistent", 2)),
    row("pgtandem site status", Elsewhere("site_turns"), "", ("--formation nowhere", 1)),
    row("pgtandem site failover", Elsewhere("site_turns"), "", ("some", 1)),
    row("pgtandem site link", Elsewhere("site_turns"), "", ("not/a/host", 1)),
    row("pgtandem site demote", Elsewhere("site_turns"), "", ("", 3)),
    row("pgtandem site promote", Elsewhere("site_turns"), "", ("", 3)),
    row("pgtandem completions", Writes, "bash", ("sh", 1)),
    row("pgtandem man", Writes, "", ("--dir /dev/null/man", 2)),
    row("pgtandem demo", Elsewhere("demo"), "", ("--nodes 1", 1)),
    row("pgtandem-keeper status", Looks, "{node1}", ("", 2)),
    row("pgtandem-keeper site-key", Looks, "{node1}", ("", 2)),
    row("pgtandem-keeper rules", Looks, "", ("--nonsense", 1)),
    row("pgtandem-keeper systemd", Writes, "{node1}", ("{node1} --candidate-priority 101", 1)),
    row("pgtandem-keeper completions", Writes, "zsh", ("sh", 1)),
    row("pgtandem-keeper man", Writes, "", ("--dir /dev/null/man", 2)),
    row("pgtandem-keeper check", Looks, "{node4}", ("", 2)),
    row("pgtandem-keeper create", Changes, "{node4}", ("{node4} --rest-listen nowhere", 1)),
    row("pgtandem-keeper detach", Changes, "{node4} --force", ("{node5}", 3)),
    row("pgtandem-keeper attach", Changes, "{node4}", ("{node4} --monitor nowhere:port", 1)),
    row("pgtandem-keeper drop", Changes, "{node4}", ("{node5}", 3)),
    row("pgtandem-keeper run", Elsewhere("stops"), "", ("{node4}", 3)),
    row(
        "pgtandem-keeper wal-push",
        Elsewhere("backups"),
        "",
        ("--state-dir /nowhere /etc/passwd", 4),
    ),
    row("pgtandem-keeper wal-get", Elsewhere("backups"), "", ("--state-dir /nowhere some some", 4)),
    row("pgtandem token create", Changes, "", ("--formation nowhere", 1)),
    row("pgtandem token list", Looks, "", ("--formation nowhere", 1)),
    row("pgtandem token revoke", Changes, "{token}", ("no-such-token", 1)),
    row("pgtandem login", Elsewhere("https"), "", ("not/a/url", 1)),
    row("pgtandem logout", Elsewhere("https"), "", ("not/a/url", 1)),
    row("pgtandem tls require", Elsewhere("https"), "", ("--timeout soon", 1)),
    row("pgtandem tls rotate-authority", Elsewhere("https"), "", ("--timeout soon", 1)),
    row("pgtandem passwords rotate", Elsewhere("passwords"), "", ("--key /nonexistent", 2)),
    row("pgtandem passwords wait", Elsewhere("passwords"), "", ("--formation nowhere", 1)),
    row("pgtandem secrets create", Elsewhere("manual"), "", ("/dev/null/secrets", 2)),
    row("pgtandem tls root", Looks, "", ("--monitor http://127.0.0.1:1", 4)),
    row("pgtandem drop node", Changes, "node3", ("node9", 1)),
    row("pgtandem-monitor rules", Looks, "", ("--nonsense", 1)),
    row("pgtandem-monitor systemd", Writes, "{monitor}", ("{monitor} --lease 1h", 1)),
    row("pgtandem-monitor completions", Writes, "fish", ("sh", 1)),
    row("pgtandem-monitor man", Writes, "", ("--dir /dev/null/man", 2)),
    row("pgtandem-monitor init", Changes, "{monitor}", ("{monitor} --node-timeout soon", 1)),
    row("pgtandem-monitor rescue", Elsewhere("monitor_members"), "", ("{monitor}", 3)),
    row("pgtandem-monitor run", Elsewhere("stops"), "", ("", 2)),
];

/// The commands below this one, without groups of commands.
fn leaves(command: &clap::Command, path: &str) -> Vec<String> {
    let path = format!("{path} {}", command.get_name()).trim().to_owned();
    let below: Vec<_> = command.get_subcommands().filter(|c| c.get_name() != "help").collect();
    let runs_alone =
        below.is_empty() || command.is_args_conflicts_with_subcommands_set() && path.contains(' ');
    let below = below.into_iter().flat_map(|command| leaves(command, &path));
    below.chain(runs_alone.then(|| path.clone())).collect()
}

#[test]
fn every_command_has_a_row() {
    let programs = [ctl::cli::definition(), keeper::cli::definition(), monitor::cli::definition()];
    let commands = programs.iter().flat_map(|program| leaves(program, ""));
    let commands: BTreeSet<_> = commands.collect();
    let rows: BTreeSet<_> = ROWS.iter().map(|row| row.command.to_owned()).collect();
    assert_eq!(rows.len(), ROWS.len(), "a command has two rows");
    assert_eq!(rows, commands, "the rows, and the commands that there are");
}

/// The result of a command.
#[derive(Debug)]
struct CommandEnd {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

/// The cluster for the commands.
struct CommandStage<'a> {
    cluster: &'a TestCluster,
    token: String,
}

impl CommandStage<'_> {
    fn command(&self, row: &CommandRow, words: &str) -> Result<Command> {
        let (program, names) = row.command.split_once(' ').context("a program and a command")?;
        let mut command = command(&binaries::ours(program)?);
        command.args(names.split(' ')).arg("--json");
        if program == "pgtandem" && !words.contains("--monitor") {
            command.env("PGTANDEM_MONITOR", self.cluster.monitor().url());
        }
        for word in words.split(' ').filter(|word| !word.is_empty()) {
            match word.strip_prefix('{').and_then(|word| word.strip_suffix('}')) {
                None => command.arg(word),
                Some("token") => command.arg(&self.token),
                Some("monitor") => {
                    command.arg("--data-dir").arg(self.cluster.sandbox().dir("another")?)
                }
                Some(node) => command.args(options_of(self.cluster.node(node)?)?),
            };
        }
        Ok(Command::from(command))
    }

    async fn run(&self, row: &CommandRow, words: &str) -> Result<CommandEnd> {
        let mut command = self.command(row, words)?;
        command.kill_on_drop(true).process_group(0);
        let output = tokio::time::timeout(LIMIT, command.output()).await;
        let output = output.with_context(|| format!("{} {words} does not end", row.command))??;
        Ok(CommandEnd {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Waits until the command has printed something.
    async fn begins(&self, row: &CommandRow) -> Result<String> {
        use tokio::io::{AsyncBufReadExt as _, BufReader};
        let mut command = self.command(row, row.done)?;
        command.kill_on_drop(true).stdout(std::process::Stdio::piped());
        let mut child = command.spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        let line = tokio::time::timeout(LIMIT, lines.next_line()).await;
        let line = line.with_context(|| format!("{} shows nothing", row.command))??;
        child.kill().await?;
        line.with_context(|| format!("{} ends", row.command))
    }

    async fn is_refused(&self, row: &CommandRow) -> Result<()> {
        let (words, code) = row.refused;
        let ended = self.run(row, words).await?;
        ensure!(ended.code == Some(code), "not refused with {code}: {ended:?}");
        let printed = || format!("{}{}", ended.stdout, ended.stderr);
        let error: Value = serde_json::from_str(&ended.stdout).with_context(printed)?;
        ensure!(error.get("code") == Some(&code.into()), "{error}");
        for field in ["reason", "message"] {
            let text = error.get(field).and_then(Value::as_str).unwrap_or_default();
            ensure!(!text.is_empty() && text.lines().count() == 1, "{field}: {error}");
        }
        ensure!(error.get("nodes").is_some_and(Value::is_array), "{error}");
        Ok(())
    }

    async fn is_done(&mut self, row: &CommandRow) -> Result<()> {
        let shown = match row.does {
            Elsewhere(_) => return Ok(()),
            GoesOn => self.begins(row).await?,
            Looks | Writes | Changes => {
                let ended = self.run(row, row.done).await?;
                ensure!(ended.code == Some(0), "{ended:?}");
                ended.stdout
            }
        };
        if row.does == Writes {
            ensure!(shown.lines().count() > 5, "{shown}");
            return Ok(());
        }
        let values = serde_json::Deserializer::from_str(&shown).into_iter::<Value>();
        let values = values.collect::<Result<Vec<_>, _>>().with_context(|| shown.clone())?;
        ensure!(row.does == Changes || !values.is_empty(), "nothing is shown");
        if row.command == "pgtandem token create" {
            let id = values.first().and_then(|created| created.get("id")).and_then(Value::as_str);
            id.context("a token without an id")?.clone_into(&mut self.token);
        }
        Ok(())
    }

    /// Runs the commands of a row and returns the error, if any.
    async fn try_row(&mut self, row: &CommandRow) -> Result<()> {
        let before = self.cluster.settled().await?.revision;
        self.is_refused(row).await.with_context(|| format!("refusal '{}'", row.refused.0))?;
        let changes = row.does == Changes;
        if changes {
            let after = self.cluster.monitor().status().await?.revision;
            ensure!(after == before, "the refusal has changed something");
        }
        self.is_done(row).await.with_context(|| format!("success '{}'", row.done))?;
        if row.command == "pgtandem drop node" {
            let status = self.cluster.node("node3")?.keeper_ends().await?;
            ensure!(status.success(), "the keeper of the dropped node: {status}");
        }
        let after = self.cluster.monitor().status().await?.revision;
        ensure!(changes || after == before, "looking has changed something");
        Ok(())
    }
}

/// The options of a node's keeper.
fn options_of(node: &ClusterNode) -> Result<Vec<std::ffi::OsString>> {
    let command = node.keeper_command()?;
    Ok(command.get_args().filter(|word| *word != "run").map(ToOwned::to_owned).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_do_what_they_are_there_for_and_refuse_what_cannot_be() -> Result<()> {
    let mut cluster = TestCluster::timed().plain().nodes(3).untraced().start().await?;
    let workload = cluster.workload().await?;
    for _ in ["node4", "node5"] {
        cluster.add_node(NodeOptions::default())?;
    }
    let mut stage = CommandStage { cluster: &cluster, token: String::new() };
    let mut wrong = Vec::new();
    for row in ROWS {
        if let Err(error) = stage.try_row(row).await {
            wrong.push(format!("{}: {error:#}", row.command));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    cluster.verdict(workload).await.map(drop)
}
