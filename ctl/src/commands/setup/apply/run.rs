//! The steps after the files are written. With `--dry-run` they are only described.

use super::AppliedHost;
use super::plan::HostPlan;
use crate::commands::setup::applied::AppliedRecord;
use crate::commands::setup::cluster_file::monitor_url;
use crate::commands::setup::host_files::{KEEPER, MONITOR};
use crate::commands::setup::waiting::LiveCluster;
use crate::commands::setup::{auto_failover, formation, leftovers, refused, services, takeover};
use crate::failure::CommandFailure;
use client::ClientError;
use shared::pgsettings::NodeConfig;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Enough for a monitor to restart and to catch up.
const MONITOR_TURN_S: u64 = 10;

pub struct HostRun<'a> {
    pub cluster: &'a LiveCluster<'a>,
    pub plan: &'a HostPlan,
    pub record: AppliedRecord,
    pub done: &'a mut AppliedHost,
}

impl HostRun<'_> {
    pub async fn run(mut self) -> Result<(), CommandFailure> {
        for unit in self.plan.services() {
            match (&self.plan.patroni_unit, &self.plan.auto_failover_unit) {
                (Some(patroni), _) if unit == KEEPER => self.take_over(patroni).await?,
                (_, Some(former)) if unit == KEEPER => {
                    if self.announce(format!("replace {former} by {KEEPER}")) {
                        auto_failover::replace(self.cluster, former, &mut self.record).await?;
                    }
                }
                _ => self.load(unit).await?,
            }
        }
        if self.plan.services().is_empty() && self.is_rejected().await {
            return self.stop(|_| true);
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
                services::begin_joining(unit, self.has_predecessor().await)?;
            }
            self.record.services.insert(unit.to_owned());
            self.save()?;
            services::start(unit)?;
            if let (KEEPER, Some(former)) = (unit, &self.record.patroni_unit) {
                services::end_alone(former)?;
            }
        }
        if !["active", "activating"].contains(&state.as_str()) {
            self.announce(format!("start {unit}"));
        } else if is_outdated && self.announce(format!("reload {unit}")) {
            self.reload(unit, is_new).await?;
        }
        self.record.outdated.remove(unit);
        self.save()
    }

    async fn reload(&self, unit: &str, is_new: bool) -> Result<(), CommandFailure> {
        let process = || services::systemctl(&["show", "--value", "--property=InvocationID", unit]);
        let before = process()?;
        if unit == MONITOR && !is_new {
            self.await_turn().await;
        }
        match unit {
            // PostgreSQL continues.
            KEEPER if !is_new => {
                services::systemctl(&["kill", "--kill-who=main", "--signal=USR2", unit])
            }
            KEEPER | MONITOR => services::systemctl(&["restart", "--no-block", unit]),
            _ => return services::systemctl(&["reload-or-restart", unit]).map(drop),
        }?;
        // The state of the former process must not count as that of the new one.
        let awaited = async || Ok((process()? == before).then(|| format!("the restart of {unit}")));
        self.cluster.until(&[], awaited).await
    }

    /// All hosts may be applied at once, and the monitors must keep their majority. So they take turns by the clock.
    async fn await_turn(&self) {
        let hosts = self.cluster.file.options.monitor_hosts();
        let own = hosts.iter().position(|host| *host == self.plan.host).unwrap_or_default();
        let seconds = |turns: usize| u64::try_from(turns).unwrap_or_default() * MONITOR_TURN_S;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let round = seconds(hosts.len().max(1));
        tokio::time::sleep(Duration::from_secs((seconds(own) + round - now % round) % round)).await;
    }

    /// Whether the cluster may have a member that this machine replaces. Without a token, it cannot be asked.
    async fn has_predecessor(&self) -> bool {
        let Ok((_, status)) = self.cluster.connect().await else {
            return self.cluster.file.admin_token.is_none();
        };
        let url = Some(monitor_url(&self.plan.host));
        status.nodes.iter().any(|it| Some(it.name.as_str()) == self.plan.node.as_deref())
            || status.monitors.iter().flat_map(|it| &it.monitors).any(|it| it.url == url)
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
        services::end_joining(MONITOR)?;
        // Otherwise it would join again by itself if it were dropped while it is cut off.
        if services::end_joining(KEEPER)? && units.contains(&KEEPER) {
            self.reload(KEEPER, false).await?;
            cluster.until(&units, async || Ok(cluster.awaited(&[host], &[]).await)).await?;
        }
        (self.done.works, self.record.has_had_data) = (!units.is_empty(), self.plan.node.is_some());
        Ok(true)
    }

    async fn tidy(&mut self) -> Result<(), CommandFailure> {
        let options = &self.cluster.file.options;
        let (true, Some(node)) = (options.adopt, &self.plan.node) else { return Ok(()) };
        let text = "remove the former slots and parameters of replication";
        if self.record.is_tidied || !self.announce(text.to_owned()) {
            return Ok(());
        }
        // Until then, other hosts may still use their slots here.
        let (cluster, members) = (self.cluster, options.members());
        let hosts: Vec<_> = members.into_iter().map(|it| it.1).collect();
        cluster.until(&[KEEPER], async || Ok(cluster.awaited(&hosts, &[]).await)).await?;
        leftovers::remove(cluster.file, node)?;
        cluster
            .until(&[KEEPER], async || leftovers::drop_former_slots(cluster, node).await)
            .await?;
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
        let (wanted, is_dry) = (self.plan.services(), self.done.dry_run);
        let is_member = |unit: &str| unit == KEEPER && has_node || unit == MONITOR && has_monitor;
        self.stop(|unit| !wanted.contains(&unit) && (is_dry || !is_member(unit)))
    }

    /// Without a token in the file, a removed host has only the identity of its dropped node.
    async fn is_rejected(&self) -> bool {
        let rejection =
            self.cluster.connect().await.err().filter(|_| self.cluster.file.admin_token.is_none());
        matches!(
            rejection,
            Some(CommandFailure::Client(
                ClientError::Dropped | ClientError::Api { status: 401 | 403, .. }
            ))
        )
    }

    fn stop(&mut self, is_former: impl Fn(&str) -> bool) -> Result<(), CommandFailure> {
        for unit in self.record.services.clone().into_iter().filter(|unit| is_former(unit)) {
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
        let (formation, mut pending, mut only) = (&self.cluster.formation, BTreeSet::new(), None);
        let awaited = async || {
            let nodes = client.postgres_settings(formation).await?.nodes;
            if let Some((name, why)) =
                nodes.iter().find_map(|it| Some((&it.name, it.refused.as_ref()?)))
            {
                return Err(refused(
                    "not_changed",
                    format!("{name} rejects the parameters: {why}"),
                ));
            }
            let is_late = |it: &&NodeConfig| it.reachable && !it.applied && it.waits.is_empty();
            pending = nodes.iter().flat_map(|node| node.pending_restart.clone()).collect();
            let mut waiting = nodes.iter().filter(|node| !node.pending_restart.is_empty());
            only =
                waiting.next().filter(|_| waiting.next().is_none()).map(|it| it.name.to_string());
            Ok(nodes
                .iter()
                .find(is_late)
                .map(|node| format!("{} to load the parameters", node.name)))
        };
        self.cluster.until(&[], awaited).await?;
        if !pending.is_empty() {
            let names = Vec::from_iter(pending).join(", ");
            let nodes = only.as_deref().unwrap_or("--all");
            self.done
                .notes
                .push(format!("a restart is pending for {names}: run `pgtandem restart {nodes}`"));
        }
        Ok(())
    }
}
