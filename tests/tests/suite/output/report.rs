//! The archive for a bug report.

use anyhow::{Result, ensure};
use std::fs;
use std::process::Command;
use tests::harness::{TestCluster, binaries, process};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn has_no_secret_and_no_data_with_and_without_the_monitor() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let node = cluster.primary().await?;
    for command in [
        "config set log_statement=all app.salt=planted1 ssl_passphrase_command=planted2",
        "config set app.salt=planted3 app.pepper=planted4 app.word=planted",
        "config unset app.pepper",
    ] {
        let answer = cluster.pgtandem(&command.split(' ').collect::<Vec<_>>()).await?;
        ensure!(answer.code == 0, "{answer:?}");
    }
    let sql = node.sql().await?;
    sql.run("create role a password 'planted5'; create table cards (number text unique)").await?;
    ensure!(sql.run("insert into cards values ('planted6'),\n('planted6')").await.is_err());
    ensure!(sql.run("copy cards from '/planted10.csv'").await.is_err());
    sql.run("do $$ begin raise log 'shutting down planted11'; end $$").await?;
    let stored = |name| fs::read_to_string(node.state_dir().join(name));
    ensure!(stored("postgres.log")?.contains("planted6"));
    // The start of the server is in a rotated log, before many statements.
    let statements = "03:04:05 UTC [1] LOG:  statement: select 'planted'\n".repeat(100_000);
    fs::write(node.state_dir().join("postgres.log.1"), stored("postgres.log")? + &statements)?;
    fs::write(node.state_dir().join("postgres.log"), "")?;
    let state: serde_json::Value = serde_json::from_str(&stored("keeper.json")?)?;
    let mut secrets = cluster.monitor().access().secrets();
    let own = [
        &state["identity"]["secret"],
        &state["passwords"]["replicator"],
        &state["passwords"]["keeper"],
    ];
    secrets.extend(own.map(|secret| secret.as_str().unwrap().to_owned()));
    secrets.extend(["planted", "PRIVATE KEY"].map(str::to_owned));
    let file = node.dir().join("keeper.toml").display().to_string();
    let places = format!(
        "pgdata = '{}'\nstate-dir = '{}'\nrest-listen = '{}'\n",
        node.pgdata().display(),
        node.state_dir().display(),
        node.rest_address()
    );
    fs::write(
        &file,
        places
            + "zone = east\njoin-token = 'planted7'\napp-password = 'planted8'\nhook = ['on_start=https://example.org/planted9']",
    )?;
    for has_monitor in [true, false] {
        if !has_monitor {
            cluster.monitor().stop().await?;
        }
        let archive = format!("{file}.{has_monitor}.tar.gz");
        let arguments = ["report", "--config", &file, &archive];
        let answer = cluster.pgtandem(&arguments).await?;
        ensure!(
            answer.code == 0 && answer.stdout.contains("events.json") != has_monitor,
            "{answer:?}"
        );
        let text =
            String::from_utf8(Command::new("tar").args(["-xOf", &archive]).output()?.stdout)?;
        for line in text.lines() {
            ensure!(!secrets.iter().any(|secret| line.contains(secret)), "{line}");
        }
        for wanted in [
            "database system is ready",
            "log_statement = ",
            "app.salt",
            "join-token",
            "lineage",
            "pgtandem-keeper ",
        ] {
            ensure!(text.contains(wanted), "no {wanted}: {answer:?}");
        }
        ensure!(cluster.pgtandem(&arguments).await?.code == 1, "the file was replaced");
    }
    cluster.pass()
}

#[test]
fn neither_a_mistake_in_the_options_nor_a_flood_of_errors_hides_a_crash() -> Result<()> {
    let temp = tempfile::tempdir()?;
    let refusal = |pid| format!("[{pid}] FATAL:  no prepared statement {pid:x} in the cache\n");
    let flood: String = (10..60_000).map(refusal).collect();
    let after_crash = format!("[3] LOG:  redo starts\n{flood}");
    let options = format!("zone = a b\npgdata = '{}'\n", temp.path().display());
    fs::create_dir(temp.path().join("log"))?;
    fs::create_dir(temp.path().join("pgtandem"))?;
    for (name, text) in [
        ("pgtandem/keeper.toml", options.as_str()),
        ("current_logfiles", "stderr log/server.Tue\n"),
        ("log/server.Mon", "[1] LOG:  WAL writer process (PID 2) was terminated\n"),
        ("log/server.Tue", &after_crash),
    ] {
        fs::write(temp.path().join(name), text)?;
    }
    let mut report = process::command("unshare".as_ref());
    report.args(["--mount", "sh", "-c", r#"mount --bind . /etc && "$0" report a.tar.gz"#]);
    report.arg(binaries::ours("pgtandem")?);
    let output = report.current_dir(&temp).output()?;
    ensure!(output.status.success(), "{output:?}");
    let content = Command::new("tar").args(["-xOf", "a.tar.gz"]).current_dir(&temp).output()?;
    let text = String::from_utf8(content.stdout)?;
    for wanted in [
        "(PID 2) was terminated",
        "redo starts",
        "[10] FATAL",
        "[59999] FATAL",
        "keeper.toml: it has a syntax error",
    ] {
        ensure!(text.contains(wanted), "no {wanted}: {text}");
    }
    Ok(())
}
