//! The files that `pgtandem setup apply` derives. `make second-day` and `make from-patroni` run it on hosts with systemd.

use anyhow::{Result, ensure};
use std::fs;
use std::path::Path;
use tests::harness::binaries;
use tests::harness::process::command;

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

    edit(&dir.join("cluster.toml"), "b.pgdata=/srv/b", "b.pgdata=/srv/other")?;
    ensure!(
        run(dir, APPLY)? == (0, "this host is b\nwrote ./etc/pgtandem/keeper.toml\n".to_owned())
    );
    for path in ["srv/other/PG_VERSION", "srv/other.pgtandem/keeper.json"].map(|it| dir.join(it)) {
        fs::create_dir_all(path.with_file_name(""))?;
        fs::write(path, "")?;
    }
    edit(&dir.join("cluster.toml"), "work_mem=8MB", "work_mem=9MB")?;
    ensure!(run(dir, APPLY)?.1.contains("up to date"));
    edit(&dir.join("cluster.toml"), "/srv/other", "/srv/empty")?;
    ensure!(run(dir, APPLY)?.1.contains("the data of this host are in /srv/other"));
    edit(&dir.join("cluster.toml"), "/srv/empty", "/srv/other")?;
    edit(&keeper, "name =", "max-rate = \"9M\"\nname =")?;
    ensure!(run(dir, APPLY)?.1.contains("configured otherwise"));
    Ok(())
}

#[test]
fn a_host_of_the_release_keeps_its_files() -> Result<()> {
    let (temp, released) =
        (tempfile::tempdir()?, concat!(env!("CARGO_MANIFEST_DIR"), "/released/c8672615/setup"));
    let (dir, released) = (temp.path(), Path::new(released));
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
    let (code, said) = run(dir, APPLY)?;
    ensure!(
        code == 0 && said.contains("this host is node2") && !said.contains("etc/pgtandem"),
        "{said}"
    );
    Ok(())
}
