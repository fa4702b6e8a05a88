//! Makes this host match the file of its cluster: first its files, then its services, then what the monitors store.
//!
//! What must hold: all checks precede the first change, no configured file is lost, PostgreSQL is not restarted, and a run
//! that was interrupted is completed by the next one.

mod plan;

use super::applied::AppliedRecord;
use super::cluster_file::{ClusterFile, monitor_url};
use super::host_files::{KEEPER, MONITOR};
use super::waiting::LiveCluster;
use super::{formation, leftovers, services, takeover};
use crate::failure::CommandFailure;
use plan::HostPlan;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
pub struct ApplyOptions {
    /// The file from `pgtandem setup new`
    file: PathBuf,
    /// Which of its hosts this is [default: the one whose address it has]
    #[arg(long)]
    host: Option<String>,
    /// Checks the host and shows the changes, but makes none
    #[arg(long)]
    dry_run: bool,
    /// Also replaces files that are configured otherwise, and keeps a copy of each
    #[arg(long)]
    replace: bool,
    /// Starts a new cluster although this host has another one with data
    #[arg(long)]
    beside_existing: bool,
    /// Only writes the files, below this directory
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// Maximum time to wait without progress
    #[arg(long, env = "PGTANDEM_TIMEOUT", value_name = "SECONDS", default_value_t = 300)]
    timeout: u64,
}

/// What was done, or with `--dry-run` what would be done.
#[derive(Debug, Default, serde::Serialize)]
pub struct AppliedHost {
    node: String,
    dry_run: bool,
    changed: bool,
    written: Vec<String>,
    /// The copies of the files that were replaced.
    kept: Vec<String>,
    services: Vec<&'static str>,
    /// Those of services and of the cluster.
    changes: Vec<String>,
    notes: Vec<String>,
}

impl ApplyOptions {
    pub async fn apply(&self) -> Result<AppliedHost, CommandFailure> {
        let file = ClusterFile::read(&self.file)?;
        let cluster = LiveCluster::new(&file, self.timeout)?;
        let mut record = AppliedRecord::read(self.root())?;
        let plan = HostPlan::new(self, &file, &record)?;
        let mut done = AppliedHost {
            node: plan.node.clone().unwrap_or_else(|| plan.host.clone()),
            dry_run: self.dry_run,
            written: plan.paths(),
            ..AppliedHost::default()
        };
        if self.root.is_none() {
            done.notes = plan.check_host(self, &cluster, &record).await?;
            done.services = plan.services();
        }
        if !self.dry_run {
            done.kept = plan.write(self.root(), &mut record)?;
        }
        if self.root.is_none() {
            HostRun { cluster: &cluster, plan: &plan, record, done: &mut done }.run().await?;
        }
        done.changed = !done.written.is_empty() || !done.changes.is_empty();
        Ok(done)
    }

    fn root(&self) -> &Path {
        self.root.as_deref().unwrap_or(Path::new("/"))
    }
}

/// The steps after the files.
struct HostRun<'a> {
    cluster: &'a LiveCluster<'a>,
    plan: &'a HostPlan,
    record: AppliedRecord,
    done: &'a mut AppliedHost,
}

impl HostRun<'_> {
    async fn run(mut self) -> Result<(), CommandFailure> {
        for unit in self.plan.services() {
            match &self.plan.patroni_unit {
                Some(patroni) if unit == KEEPER => self.take_over(patroni).await?,
                Some(_) | None => self.load(unit).await?,
            }
        }
        if self.done.dry_run {
            if self.cluster.connect().await.is_err() {
                return Ok(());
            }
        } else if !self.works().await? {
            return Ok(());
        }
        self.tidy().await?;
        self.change_cluster().await?;
        self.stop_former_services().await?;
        self.add_restarts().await
    }

    /// Describes a change, and returns whether it is to be made.
    fn announce(&mut self, text: String) -> bool {
        self.done.changes.push(text);
        !self.done.dry_run
    }

    fn save(&self) -> Result<(), CommandFailure> {
        if self.done.dry_run { Ok(()) } else { self.record.write(Path::new("/")) }
    }

    /// Starts a service, or lets it read its changed file.
    async fn load(&mut self, unit: &'static str) -> Result<(), CommandFailure> {
        let is_outdated = self.record.outdated.contains(unit) || self.plan.outdates(unit);
        let (state, is_new) = (services::state(unit), self.plan.is_new(unit));
        if !self.done.dry_run {
            if is_new {
                services::allow_replacement(unit, true)?;
            }
            self.record.services.insert(unit.to_owned());
            self.save()?;
            services::start(unit)?;
        }
        let reload: &[&str] = match unit {
            _ if is_new => &["restart", "--no-block", unit],
            // PostgreSQL continues.
            KEEPER => &["kill", "--kill-who=main", "--signal=USR2", unit],
            MONITOR => &["restart", "--no-block", unit],
            _ => &["reload-or-restart", unit],
        };
        if !["active", "activating"].contains(&state.as_str()) {
            self.announce(format!("start {unit}"));
        } else if is_outdated && self.announce(format!("reload {unit}")) {
            let process =
                || services::systemctl(&["show", "--value", "--property=InvocationID", unit]);
            let before = process()?;
            services::systemctl(reload)?;
            // The state of the former process must not count as that of the new one.
            let is_former = || Ok::<_, CommandFailure>(unit != "haproxy" && process()? == before);
            let awaited = async || Ok(is_former()?.then(|| format!("the restart of {unit}")));
            self.cluster.until(&[], awaited).await?;
        }
        self.record.outdated.remove(unit);
        self.save()
    }

    async fn take_over(&mut self, unit: &str) -> Result<(), CommandFailure> {
        if self.announce(format!("pause Patroni, and replace {unit} by {KEEPER}")) {
            takeover::replace_patroni(self.cluster, unit, &mut self.record).await?;
        }
        Ok(())
    }

    /// Waits for the host. Returns `false` if the cluster can form only after other hosts are set up.
    async fn works(&mut self) -> Result<bool, CommandFailure> {
        let (cluster, host, units) = (self.cluster, self.plan.host.as_str(), self.plan.services());
        let monitors = Vec::from_iter(units.contains(&MONITOR).then_some(host));
        let may_found =
            !cluster.file.options.adopt && units.iter().any(|unit| self.plan.is_new(unit));
        let mut missing = Vec::new();
        let awaited = async || {
            if let Some(unit) = units.iter().find(|unit| services::state(unit) == "inactive") {
                return Ok(Some(format!("the start of {unit}")));
            }
            let starting = units.iter().find(|unit| services::state(unit) != "active");
            let starting = starting.map(|unit| format!("the start of {unit}"));
            let awaited = cluster.awaited(&[host], &monitors).await.or(starting);
            if may_found && awaited.is_some() {
                missing = cluster.missing_founders(host).await;
            }
            Ok(if missing.is_empty() { awaited } else { None })
        };
        cluster.until(&units, awaited).await?;
        if !missing.is_empty() {
            let hosts = missing.join(" and ");
            self.done.notes.push(format!("the cluster forms once the file is applied on {hosts}"));
            return Ok(false);
        }
        [MONITOR, KEEPER].iter().try_for_each(|unit| services::allow_replacement(unit, false))?;
        Ok(true)
    }

    async fn tidy(&mut self) -> Result<(), CommandFailure> {
        let options = &self.cluster.file.options;
        let Some(node) =
            self.plan.node.as_ref().filter(|_| options.adopt && !self.record.is_tidied)
        else {
            return Ok(());
        };
        if !self.announce("remove the former slots and parameters of replication".to_owned()) {
            return Ok(());
        }
        // Until then, other hosts may still use their slots here.
        let hosts: Vec<_> = options.members().into_iter().map(|it| it.1).collect();
        self.cluster.until(&[KEEPER], async || Ok(self.cluster.awaited(&hosts, &[]).await)).await?;
        leftovers::remove(options, node)?;
        self.record.is_tidied = true;
        self.save()
    }

    async fn change_cluster(&mut self) -> Result<(), CommandFailure> {
        let changes = self.cluster.changes(&self.record).await?;
        for change in &changes.possible {
            if self.done.dry_run || self.carry_out(change).await? {
                self.announce(change.text.clone());
            }
        }
        if changes.postponed.is_empty() {
            let hosts = self.cluster.file.options.all_hosts();
            self.record.hosts.retain(|host| hosts.contains(host.as_str()));
        }
        self.done.notes.extend(changes.postponed);
        self.record.values = formation::values_of(self.cluster.file);
        self.save()
    }

    /// Another host may make the same change at the same time.
    async fn carry_out(&self, change: &formation::ClusterChange) -> Result<bool, CommandFailure> {
        let (mut attempts, mut is_changed) = (0..20, false);
        let awaited = async || match self.cluster.carry_out(change).await {
            Ok(changed) => {
                is_changed = changed;
                Ok(None)
            }
            Err(error) => {
                let left = self.cluster.changes(&self.record).await?.possible;
                if left.iter().all(|it| it.text != change.text) {
                    return Ok(None);
                }
                attempts
                    .next()
                    .map(|_| Some(format!("the monitors to {}", change.text)))
                    .ok_or(error)
            }
        };
        self.cluster.until(&[], awaited).await?;
        Ok(is_changed)
    }

    /// A keeper or a monitor stops only after the cluster has let it go. Its data stay.
    async fn stop_former_services(&mut self) -> Result<(), CommandFailure> {
        let (client, status) = self.cluster.connect().await?;
        let (host, url) = (&self.plan.host, Some(monitor_url(&self.plan.host)));
        let has_node = status.nodes.iter().any(|node| node.host == *host);
        let has_monitor = client.monitor_list().await?.monitors.iter().any(|it| it.url == url);
        for unit in self.record.services.clone() {
            let is_member = unit == KEEPER && has_node || unit == MONITOR && has_monitor;
            if self.plan.services().contains(&unit.as_str()) || is_member && !self.done.dry_run {
                continue;
            }
            if self.announce(format!("stop and disable {unit}")) {
                services::systemctl(&["disable", "--now", &unit])?;
                // A dropped keeper and a removed monitor exit with an error.
                drop(services::systemctl(&["reset-failed", &unit]));
                self.record.services.remove(&unit);
            }
        }
        self.save()
    }

    async fn add_restarts(&mut self) -> Result<(), CommandFailure> {
        let (client, _) = self.cluster.connect().await?;
        let (formation, mut pending) = (&self.cluster.formation, std::collections::BTreeSet::new());
        let awaited = async || {
            let nodes = client.postgres_settings(formation).await?.nodes;
            let is_late = |it: &&shared::pgsettings::NodeConfig| {
                it.reachable && !it.applied && it.refused.is_none() && it.waits.is_empty()
            };
            pending = nodes.iter().flat_map(|node| node.pending_restart.clone()).collect();
            Ok(nodes
                .iter()
                .find(is_late)
                .map(|node| format!("{} to load the parameters", node.name)))
        };
        self.cluster.until(&[], awaited).await?;
        if !pending.is_empty() {
            let names = Vec::from_iter(pending).join(", ");
            self.done
                .notes
                .push(format!("a restart is pending for {names}: run `pgtandem restart --all`"));
        }
        Ok(())
    }
}

impl AppliedHost {
    pub fn describe(&self) -> String {
        let mut lines = vec![format!("this host is {}", self.node)];
        let (write, make) =
            if self.dry_run { ("would write", "would") } else { ("wrote", "done:") };
        lines.extend(self.written.iter().map(|path| format!("{write} {path}")));
        if !self.kept.is_empty() {
            lines.push(format!("kept the former files as {}", self.kept.join(", ")));
        }
        if self.written.is_empty() {
            lines.push("its files are up to date".to_owned());
        }
        lines.extend(self.changes.iter().map(|text| format!("{make} {text}")));
        [lines, self.notes.clone()].concat().join("\n")
    }
}
