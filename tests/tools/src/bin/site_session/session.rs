//! Generates `docs/reference/site-session.md` from the output of two real clusters that share a bucket. Addresses and
//! names are replaced by those of two sites with three data hosts each.

use anyhow::{Result, ensure};
use shared::api::GroupStatus;
use tests::first_hour::normal::NormalText;
use tests::harness::pair::{
    SharedArchive, SitePair, copy_key, fill_segment, following, has_diverged, start_keepers,
};
use tests::harness::process::command;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{TestCluster, binaries};
use tokio::process::Command;

/// The path of the page.
pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/site-session.md");

const BEGINNING: &str = "\
# A session with two sites

The sites `tokyo` and `osaka` have three data hosts each, and share an archive in a bucket. The output is that of real
clusters (`make docs-site-session`), without progress lines and the durations of waits. [Two sites](../guides/sites.md)
explains the commands. `site status` shows the other site's log as of `Last seen`, so it can seem to be behind.
";

/// The text so far, and the sites.
struct SiteSession<'a> {
    sites: &'a SitePair,
    text: String,
}

#[derive(Clone, Copy)]
enum Place {
    Tokyo,
    Osaka,
}

impl Place {
    fn name(self) -> &'static str {
        match self {
            Self::Tokyo => "tokyo",
            Self::Osaka => "osaka",
        }
    }
}

impl SiteSession<'_> {
    fn chapter(&mut self, title: &str, prose: &str) {
        self.text += &format!("\n## {title}\n\n{prose}\n\n");
    }

    fn site(&self, place: Place) -> &TestCluster {
        match place {
            Place::Tokyo => &self.sites.tokyo,
            Place::Osaka => &self.sites.osaka,
        }
    }

    fn typed(&mut self, place: Place, line: &str) {
        let line = self.normal(place, line);
        self.text += &format!("    {}$ {line}\n", place.name());
    }

    /// The text with the addresses and names of the example.
    fn normal(&self, place: Place, shown: &str) -> String {
        let net = if matches!(place, Place::Tokyo) { 1 } else { 2 };
        let mut texts = Vec::new();
        for (number, node) in (1..).zip(self.site(place).nodes()) {
            texts.push((node.address().to_string(), format!("10.{net}.0.1{number}:5432")));
            texts.push((node.name().to_owned(), format!("{}{number}", place.name())));
        }
        NormalText::replacing(texts).text(shown)
    }

    /// Adds output, without the durations of waits.
    fn tell(&mut self, place: Place, shown: &str) {
        for line in self.normal(place, shown).lines() {
            let wait = line.rsplit_once(", for ").filter(|(step, _)| step.contains(": waiting "));
            let line = wait.map_or(line, |(step, _)| step);
            self.text += format!("    {line}").trim_end();
            self.text.push('\n');
        }
    }

    /// Runs an operator's command, and adds what it prints.
    async fn ask(&mut self, place: Place, line: &str) -> Result<()> {
        self.run(place, line, 0).await
    }

    /// The same for a command that is to end with this exit code.
    async fn run(&mut self, place: Place, line: &str, code: i32) -> Result<()> {
        let mut command = command(&binaries::ours("pgtandem")?);
        self.site(place).monitor().access().of_operator(&mut command);
        let mut command = Command::from(command);
        command.env("PGTANDEM_MONITOR", self.site(place).monitor().url());
        command.current_dir(self.site(place).sandbox().dir("site")?);
        let output = command.args(line.split(' ')).kill_on_drop(true).output().await?;
        self.typed(place, &format!("pgtandem {line}"));
        ensure!(output.status.code() == Some(code), "pgtandem {line}: {output:?}");
        self.tell(place, &String::from_utf8(output.stdout)?);
        Ok(())
    }

    async fn switch_from(&mut self, place: Place) -> Result<()> {
        self.site(place).sees_other_site().await?;
        self.ask(place, "site switchover").await
    }

    /// Waits until all nodes of a standby cluster have the same WAL.
    async fn equal(&self, place: Place) -> Result<()> {
        let is_equal = |status: &GroupStatus| {
            let first = status.nodes.first().map(|node| (node.timeline, node.lsn));
            status.nodes.iter().all(|node| Some((node.timeline, node.lsn)) == first)
        };
        self.site(place).wait_until("equal nodes", is_equal).await.map(drop)
    }

    async fn write(&mut self, place: Place, statement: &str) -> Result<()> {
        self.site(place).settled().await?;
        let primary = self.site(place).primary().await?;
        primary.sql().await?.run(statement).await?;
        fill_segment(primary).await?;
        self.typed(place, &format!("psql \"$(pgtandem uri)\" -c '{statement}'"));
        Ok(())
    }

    /// Shows the number of rows, after waiting until the WAL has arrived.
    async fn count(&mut self, place: Place, rows: i64) -> Result<()> {
        let node = self.site(place).nodes().first();
        eventually("the rows", DEADLINE, async || {
            let Some(Ok(sql)) = async { Some(node?.sql().await) }.await else {
                return Ok(Err("no session".to_owned()));
            };
            let found = sql.value::<i64>("select count(*) from t1", &[]).await;
            Ok(if found.as_ref().is_ok_and(|found| *found == rows) {
                Ok(())
            } else {
                Err(format!("{found:?}"))
            })
        })
        .await?;
        self.typed(place, "psql \"$(pgtandem uri --role any)\" -Atc 'select count(*) from t1'");
        self.tell(place, &rows.to_string());
        Ok(())
    }
}

/// Runs all commands and returns the page.
pub async fn play(archive: SharedArchive) -> Result<String> {
    let sites = SitePair::monitors(TestCluster::timed, archive, 3).await?;
    let mut play = SiteSession { sites: &sites, text: BEGINNING.to_owned() };
    create(&mut play).await?;
    look(&mut play).await?;
    hand_over(&mut play).await?;
    lose(&mut play).await?;
    let text = play.text;
    sites.pass()?;
    Ok(text)
}

async fn create(play: &mut SiteSession<'_>) -> Result<()> {
    let SitePair { archive, tokyo, osaka } = play.sites;
    let keepers = "pgtandem-keeper run --pgbackrest-stanza main ...     # on each host";
    play.chapter("Create", "Each site has its monitor running:");
    play.typed(Place::Tokyo, keepers);
    start_keepers(tokyo)?;
    tokyo.settled().await?;
    archive.has_backup(tokyo.primary().await?).await?;
    play.ask(Place::Tokyo, "site init tokyo").await?;
    play.typed(Place::Tokyo, "pgtandem-keeper site-key > tokyo.key");
    copy_key(tokyo.primary().await?, osaka)?;
    play.ask(Place::Osaka, "site follow osaka --key tokyo.key").await?;
    play.typed(Place::Osaka, keepers);
    start_keepers(osaka)?;
    following(osaka).await.map(drop)
}

async fn look(play: &mut SiteSession<'_>) -> Result<()> {
    play.chapter("Follow", "`tokyo` is active, and `osaka` replays its archive:");
    play.write(Place::Tokyo, "create table t1 (id int)").await?;
    play.write(Place::Tokyo, "insert into t1 select generate_series(1, 10)").await?;
    play.count(Place::Osaka, 10).await?;
    play.equal(Place::Osaka).await?;
    play.ask(Place::Osaka, "status").await?;
    let sees = |status: &GroupStatus| status.site.as_ref().is_some_and(|site| site.other.is_some());
    play.sites.osaka.wait_until("the other site", sees).await?;
    play.ask(Place::Osaka, "site status").await
}

async fn hand_over(play: &mut SiteSession<'_>) -> Result<()> {
    play.chapter("Switchover", "No commit is lost, and no data is copied:");
    play.switch_from(Place::Tokyo).await?;
    play.write(Place::Osaka, "insert into t1 select generate_series(11, 20)").await?;
    play.count(Place::Tokyo, 20).await?;
    play.equal(Place::Tokyo).await?;
    play.ask(Place::Tokyo, "status").await?;
    play.chapter("And back", "The same at the other site:");
    play.switch_from(Place::Osaka).await?;
    play.sites.tokyo.settled().await?;
    fill_segment(play.sites.tokyo.primary().await?).await?;
    play.sites.tokyo.sees_other_site().await
}

async fn lose(play: &mut SiteSession<'_>) -> Result<()> {
    play.chapter("Disaster", "A takeover that may lose commits needs explicit options:");
    let statement = "insert into t1 select generate_series(-5, -1)";
    play.sites.tokyo.primary().await?.sql().await?.run(statement).await?;
    play.typed(Place::Tokyo, &format!("psql \"$(pgtandem uri)\" -c '{statement}'"));
    play.typed(Place::Tokyo, "pkill -KILL 'pgtandem-keeper|postgres'     # on each host");
    for node in play.sites.tokyo.nodes() {
        node.kill_all()?;
    }
    play.run(Place::Osaka, "site promote", 3).await?;
    play.ask(Place::Osaka, "site promote --allow-data-loss --fenced").await?;
    play.write(Place::Osaka, "insert into t1 select generate_series(21, 30)").await?;
    play.chapter(
        "Return",
        "The nodes of `tokyo` start again, and do not serve. Each has WAL that `osaka` lacks:",
    );
    for node in play.sites.tokyo.nodes() {
        node.start_keeper()?;
    }
    let is_compared = |status: &GroupStatus| {
        status.standby_cluster.is_some() && status.nodes.iter().all(has_diverged)
    };
    play.sites.tokyo.wait_until("compared logs", is_compared).await?;
    play.ask(Place::Tokyo, "status").await?;
    play.ask(Place::Tokyo, "reinit --all --timeout 300").await?;
    following(&play.sites.tokyo).await?;
    play.count(Place::Tokyo, 30).await
}
