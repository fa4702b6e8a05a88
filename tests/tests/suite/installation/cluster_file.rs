//! The files that `pgtandem setup apply` derives. `make story` and `make test-from-patroni` run it on hosts with systemd.

use anyhow::{Result, ensure};
use std::fs;
use std::path::Path;
use tests::harness::process::command;
use tests::harness::{TestCluster, binaries};

const APPLY: &str = "setup apply cluster.toml --root . --host 192.0.2.2";

/// The exit code, and all output.
fn run(dir: &Path, line: &str) -> Result<(i32, String)> {
    let output =
        command(&binaries::ours("pgtandem")?).current_dir(dir).args(line.split(' ')).output()?;
    Ok((
        output.status.code().unwrap_or(-1),
        String::from_utf8([output.stdout, output.stderr].concat())?,
    ))
}

fn edit(path: &Path, before: &str, after: &str) -> Result<()> {
    let text = fs::read_to_string(path)?;
    ensure!(text.contains(before), "{text}");
    Ok(fs::write(path, text.replace(before, after))?)
}

#[test]
fn a_changed_file_replaces_only_what_apply_has_written() -> Result<()> {
    let temp = tempfile::tempdir()?;
    let (dir, keeper) = (temp.path(), temp.path().join("etc/pgtandem/keeper.toml"));
    let new = "setup new cluster.toml --hosts a=192.0.2.1,b=192.0.2.2 --monitors 192.0.2.1,192.0.2.2,192.0.2.3 \
        --nodes b.pgdata=/srv/b --parameters work_mem=8MB --settings node-timeout=5s";
    for (more, why) in [
        ("--nodes c.zone=x", "none of the hosts"),
        ("--nodes b.candidate-priority=101", "from 0 to 100"),
        ("--settings lease=1h", "nine tenths"),
        ("--parameters fsync=off", "cannot be set"),
        ("--parameters app.jwt.secret=1", "files allow one dot"),
        ("--pgbackrest repo1-path=/b --pgbackrest proces-max=2", "proces-max"),
    ] {
        let (code, said) = run(dir, &format!("{new} {more}"))?;
        ensure!(code == 1 && said.contains(why), "{more}: {said}");
    }
    ensure!(run(dir, new)?.0 == 0);
    ensure!(
        run(dir, &format!("{APPLY} --dry-run"))?.1.contains("would write")
            && !dir.join("etc").exists()
    );
    ensure!(run(dir, APPLY)?.0 == 0);
    let written = fs::read_to_string(&keeper)?;
    ensure!(
        written.contains("pgdata = \"/srv/b\"") && written.contains("work_mem=8MB"),
        "{written}"
    );

    edit(&dir.join("cluster.toml"), "/srv/b", "/srv/other")?;
    ensure!(
        run(dir, APPLY)? == (0, "this host is b\nwrote ./etc/pgtandem/keeper.toml\n".to_owned())
    );
    for path in ["srv/other/PG_VERSION", "srv/other.pgtandem/keeper.json"].map(|it| dir.join(it)) {
        fs::create_dir_all(path.with_file_name(""))?;
        fs::write(path, "")?;
    }
    edit(&dir.join("cluster.toml"), "\"8MB", "\"9MB")?;
    ensure!(run(dir, APPLY)?.1.contains("up to date"));
    edit(&dir.join("cluster.toml"), "/srv/other", "/srv/empty")?;
    ensure!(run(dir, APPLY)?.1.contains("the data of this host are in /srv/other"));
    edit(&dir.join("cluster.toml"), "/srv/empty", "/srv/other")?;
    edit(&keeper, "name =", "max-rate = \"9M\"\nname =")?;
    ensure!(run(dir, APPLY)?.1.contains("configured otherwise"));
    Ok(())
}

#[test]
fn a_name_that_postgresql_rejects_stops_only_apply() -> Result<()> {
    let temp = tempfile::tempdir()?;
    let dir = temp.path();
    let file = dir.join("cluster.toml");
    let new = "setup new cluster.toml --hosts 192.0.2.1,192.0.2.2,192.0.2.3 --parameters app.key=1";
    ensure!(run(dir, new)?.0 == 0);
    edit(&file, "app.key", "app.jwt.key")?;
    let (code, said) = run(dir, APPLY)?;
    ensure!(
        code != 0 && said.contains("files allow one dot") && !dir.join("etc").exists(),
        "{said}"
    );

    // All commands read the file alike. This second mistake ends one before it asks a monitor.
    edit(&file, "\nhosts =", "\nadopt = true\nhosts =")?;
    let said = run(dir, "setup secrets cluster.toml")?.1;
    ensure!(said.contains("adopt needs pgdata"), "{said}");
    Ok(())
}

#[test]
fn a_new_node_gets_the_port_to_which_haproxy_connects() -> Result<()> {
    let temp = tempfile::tempdir()?;
    let dir = temp.path();
    let data = dir.join("data");
    let file = dir.join("cluster.toml");
    let keeper = dir.join("etc/pgtandem/keeper.toml");
    fs::create_dir(&data)?;
    fs::write(data.join("postgresql.conf"), "")?;
    fs::write(data.join("postmaster.opts"), "postgres \"-p\" \"5544\"\n")?;
    let new = "setup new cluster.toml --hosts 192.0.2.1,192.0.2.2,192.0.2.3 --balancer db \
        --pgbackrest repo1-path=/b --pgdata";
    ensure!(run(dir, &format!("{new} {}", data.display()))?.0 == 0);
    ensure!(run(dir, APPLY)?.0 == 0);
    ensure!(fs::read_to_string(&keeper)?.contains("port = 5432"));

    let adopting = new.replace("cluster.toml", "adopted.toml --adopt");
    ensure!(run(dir, &format!("{adopting} {}", data.display()))?.0 == 0);
    ensure!(fs::read_to_string(dir.join("adopted.toml"))?.contains("\nport = 5544\n"));

    edit(&file, "\nhosts =", "\nadopt = true\nhosts =")?;
    let (code, said) = run(dir, APPLY)?;
    ensure!(code == 3 && said.contains("`port = 5544`"), "{said}");
    // Without HAProxy, the adopted cluster keeps its port.
    edit(&file, "\nbalancer =", "\n#balancer =")?;
    let (code, said) = run(dir, APPLY)?;
    ensure!(code == 0 && said.contains("`pgbackrest` by hand would connect to 5432"), "{said}");
    ensure!(!fs::read_to_string(&keeper)?.contains("port ="));

    // The file of a running node can only come to name the port that it has.
    let own = dir.join(data.strip_prefix("/")?);
    let state = own.with_extension("pgtandem");
    fs::create_dir_all(own.join("PG_VERSION"))?;
    fs::create_dir(&state)?;
    fs::write(state.join("keeper.json"), "")?;
    fs::write(own.join("pgtandem.conf"), "port = '5544'")?;
    fs::remove_file(dir.join("etc/haproxy/haproxy.cfg"))?;
    let unnamed = fs::read_to_string(&file)?;
    for (lines, expected) in [
        ("port = 5432", 3),
        ("balancer = 'db'", 3),
        ("port = 5544", 0),
        ("port = 5544\nbalancer = 'db'", 0),
        ("balancer = 'db'", 3),
    ] {
        fs::write(&file, unnamed.replace("\nhosts =", &format!("\n{lines}\nhosts =")))?;
        let (code, said) = run(dir, APPLY)?;
        ensure!(code == expected && said.contains("port") == (code == 3), "{lines}: {said}");
    }
    Ok(())
}

#[test]
fn a_host_of_each_release_keeps_its_files() -> Result<()> {
    ["c8672615", "54a57cda", "529b6513"].into_iter().try_for_each(keeps_its_files)
}

fn keeps_its_files(release: &str) -> Result<()> {
    let temp = tempfile::tempdir()?;
    let dir = temp.path();
    let released =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(release).join("setup");
    for data in [
        "etc/haproxy",
        "etc/pgtandem",
        "var/lib/pgtandem-monitor/pgdata",
        "var/lib/postgresql/tandem/PG_VERSION",
        "var/lib/postgresql/tandem.pgtandem/keeper.json",
    ] {
        fs::create_dir_all(dir.join(data))?;
    }
    for name in ["keeper.toml", "monitor.toml", "monitor-secrets", "pgbackrest.conf"] {
        fs::copy(released.join(name), dir.join("etc/pgtandem").join(name))?;
    }
    fs::copy(released.join("haproxy.cfg"), dir.join("etc/haproxy/haproxy.cfg"))?;
    fs::copy(released.join("cluster.toml"), dir.join("cluster.toml"))?;
    let mut apply = APPLY.to_owned();
    if release == "529b6513" {
        fs::copy(released.join("secrets.toml"), dir.join("secrets.toml"))?;
    }
    if release != "c8672615" {
        fs::copy(released.join("applied.json"), dir.join("etc/pgtandem/applied.json"))?;
        apply = apply.replace("192.0.2.2", "10.0.0.12");
    }
    let (code, said) = run(dir, &apply)?;
    ensure!(
        code == 0 && said.contains("this host is node2") && !said.contains("etc/pgtandem"),
        "{said}"
    );
    Ok(())
}

#[test]
fn tables_reach_the_files_of_their_hosts_and_secrets_stay_apart() -> Result<()> {
    let temp = tempfile::tempdir()?;
    let dir = temp.path();
    let read = |name: &str| fs::read_to_string(dir.join(name));
    let new = "setup new cluster.toml --secrets secrets.toml --hosts 192.0.2.1,192.0.2.2 --monitors 192.0.2.2 \
        --pgbackrest repo1-path=/b --pgbackrest repo1-cipher-type=aes-256-cbc --pgbackrest repo1-cipher-pass=sesame";
    ensure!(run(dir, new)?.0 == 0);
    let shared = read("cluster.toml")?;
    ensure!(!shared.contains("sesame") && !shared.contains("pgt1."), "{shared}");
    let apply_with = |more: &str| {
        fs::write(dir.join("cluster.toml"), format!("{shared}{more}"))?;
        run(dir, APPLY)
    };
    for (more, why) in [
        ("[keper]\nwatchdog = 1", "there is no table [keper]"),
        ("[keeper.node9]\nwatchdog = 1", "node9 is none of the hosts"),
        ("[nodes.node1]\nwatchdog = 1", "[keeper.node1]"),
        ("[monitor]\nnode-timeout = '5s'", "[settings]"),
        ("[settings]\nnode-timeout = 5s", r#"write node-timeout = "5s""#),
        ("[parameters]\nbalancer = 'db'", "above the first [table]"),
    ] {
        let (code, said) = apply_with(more)?;
        ensure!(code == 2 && said.contains(why) && said.contains("line "), "{more}: {said}");
    }
    let (code, said) = apply_with(
        "[keeper]\nmax-rate = '1M'\nhook = ['on_fence=/a', 'on_fence=/b']\n[keeper.node2]\nmax_rate = '2M'\n\
        [monitor.192.0.2.2]\nmetrics-open = true\n[environment]\nA = 'x \"y\"'\n[environment.node1]\nA = 1",
    )?;
    ensure!(code == 0, "{said}");
    for (name, wanted) in [
        ("keeper.toml", "hook = [\"on_fence=/a\", \"on_fence=/b\"]\nmax-rate = \"2M\"\n"),
        ("monitor.toml", "metrics-open = \"true\""),
        ("keeper.variables", r#"A="x \"y\"""#),
        ("pgbackrest.conf", "repo1-cipher-pass=sesame"),
    ] {
        let written = read(&format!("etc/pgtandem/{name}"))?;
        ensure!(written.contains(wanted), "{written}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_declaration_is_in_force_whole_or_not_at_all() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let declare = async |more: &[&str]| {
        let timers = ["setup", "declare", "--setting=lease=50s", "--setting=node-timeout=1min"];
        cluster.pgtandem_as_text(&[&timers, more].concat()).await
    };
    let refused = declare(&["--parameter=work_mem=much"]).await?;
    ensure!(refused.code == 1 && refused.stderr.contains("work_mem"), "{refused:?}");
    let values = ["--parameter=work_mem=9MB", "--rules", "local all nobody reject"];
    let first = declare(&values).await?;
    ensure!(first.code == 0 && first.stdout.contains("lease to 50s"), "{first:?}");
    cluster.monitor().kill()?;
    cluster.monitor().start()?;
    let again = declare(&values).await?;
    ensure!(again.code == 0 && again.stdout.trim().is_empty(), "{again:?}");
    ensure!(declare(&[]).await?.stdout.trim() == "reset parameter work_mem");
    cluster.pass()
}

#[test]
fn secrets_stay_out_of_git() -> Result<()> {
    let temp = tempfile::tempdir()?;
    let dir = temp.path();
    let git =
        |arguments: &[&str]| command("git".as_ref()).current_dir(dir).args(arguments).output();
    git(&["init"])?;
    let mut new = command(&binaries::ours("pgtandem")?);
    new.current_dir(dir)
        .args("setup new cluster.toml --hosts 192.0.2.1,192.0.2.2,192.0.2.3".split(' '));
    let rule = "host all all all ldap ldapserver=a ldapbasedn=b ldapbindpasswd=PRIVATE";
    ensure!(new.args(["--parameters=app.jwt=PRIVATE", "--access-rules", rule]).status()?.success());
    ensure!(fs::read_to_string(dir.join("cluster.toml.secrets"))?.contains(rule));
    git(&["add", "."])?;
    ensure!(git(&["ls-files"])?.stdout == b".gitignore\ncluster.toml\n");
    ensure!(git(&["grep", "--cached", "-e", "pgt1", "-e", "PRIVATE"])?.stdout.is_empty());
    ensure!(run(dir, APPLY)?.0 == 0);
    Ok(())
}

/// Monitors that lose their data begin with that file.
#[test]
fn the_secrets_of_the_monitors_follow_new_tokens() -> Result<()> {
    let temp = tempfile::tempdir()?;
    let dir = temp.path();
    ensure!(run(dir, "setup new cluster.toml --hosts 192.0.2.1,192.0.2.2,192.0.2.3")?.0 == 0);
    ensure!(run(dir, APPLY)?.0 == 0);
    let monitor = fs::read_to_string(dir.join("etc/pgtandem/monitor.toml"))?;
    ensure!(monitor.contains("first-nodes = 3"), "{monitor}");
    let file = fs::read_to_string(dir.join("cluster.toml"))?;
    let former = file.lines().find_map(|line| line.strip_prefix("admin-token = "));
    let former: net::token::TokenText = former.unwrap_or_default().trim_matches('"').parse()?;
    let new = net::token::TokenText::create(former.authority);
    edit(&dir.join("cluster.toml"), &former.to_string(), &new.to_string())?;
    ensure!(run(dir, APPLY)?.0 == 0);
    let secrets = fs::read_to_string(dir.join("etc/pgtandem/monitor-secrets"))?;
    ensure!(secrets.contains(&new.id) && !secrets.contains(&former.id));
    Ok(())
}
