//! The options for a platform that starts the monitors from one template.

use super::MonitorConfigError;
use crate::kubernetes::{KubernetesApi, ServiceNames};
use shared::api::{FollowSite, SiteKey};
use shared::ids::FormationId;
use std::path::{Path, PathBuf};

/// The options as they are given.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct PlatformOptions {
    /// The part of the platform that may fail as a whole, such as a data center
    #[arg(long, env = "PGTANDEM_ZONE", value_name = "ZONE")]
    zone: Option<String>,
    /// The machine that this container runs on. `pgtandem check` warns of two monitors on one
    #[arg(long, env = "PGTANDEM_MACHINE", value_name = "NAME")]
    machine: Option<String>,
    /// In a pod of Kubernetes: the leader points the `EndpointSlice` of this name to the first cluster's primary
    #[arg(long, env = "PGTANDEM_WRITE_SERVICE", value_name = "NAME")]
    write_service: Option<String>,
    /// The same for its standbys
    #[arg(long, env = "PGTANDEM_READ_SERVICE", value_name = "NAME")]
    read_service: Option<String>,
    /// Begins as a standby cluster with this site's name, as after `pgtandem site follow`
    #[arg(long, env = "PGTANDEM_STANDBY_SITE", value_name = "NAME")]
    standby_site: Option<FormationId>,
    /// The key of the site that it follows, from `pgtandem-keeper site-key`
    #[arg(long, env = "PGTANDEM_SITE_KEY", value_name = "FILE")]
    site_key: Option<PathBuf>,
}

/// The checked options.
#[derive(Clone, Debug, Default)]
pub struct PlatformConfig {
    /// The zone of this monitor.
    pub zone: Option<String>,
    /// The machine that its container runs on.
    pub machine: Option<String>,
    /// The Services of Kubernetes that the leader writes.
    pub(crate) services: Option<(KubernetesApi, ServiceNames)>,
    /// The site that the first formation follows.
    pub first_site: Option<FollowSite>,
}

impl PlatformOptions {
    /// Takes missing options from `file`.
    #[must_use]
    pub fn or(self, file: Self) -> Self {
        Self {
            zone: self.zone.or(file.zone),
            machine: self.machine.or(file.machine),
            write_service: self.write_service.or(file.write_service),
            read_service: self.read_service.or(file.read_service),
            standby_site: self.standby_site.or(file.standby_site),
            site_key: self.site_key.or(file.site_key),
        }
    }

    /// Checks the options.
    pub fn check(self) -> Result<PlatformConfig, MonitorConfigError> {
        let zone = self.zone.filter(|zone| !zone.is_empty());
        shared::line::check_label("a zone", zone.as_deref().unwrap_or_default())
            .map_err(MonitorConfigError::Value)?;
        let names = ServiceNames { writes: self.write_service, reads: self.read_service };
        let services = if names.writes.is_some() || names.reads.is_some() {
            let api = KubernetesApi::of_this_pod().map_err(|why| {
                MonitorConfigError::File(format!(
                    "--write-service and --read-service need a pod of Kubernetes with a service account: {why}"
                ))
            })?;
            Some((api, names))
        } else {
            None
        };
        let first_site = match (self.standby_site, self.site_key) {
            (None, None) => None,
            (Some(name), Some(path)) => Some(standby_site(&name, &path)?),
            (Some(_), None) => return Err(MonitorConfigError::Missing("site-key", "SITE_KEY")),
            (None, Some(_)) => {
                return Err(MonitorConfigError::Missing("standby-site", "STANDBY_SITE"));
            }
        };
        Ok(PlatformConfig { zone, machine: self.machine, services, first_site })
    }
}

fn standby_site(name: &FormationId, path: &Path) -> Result<FollowSite, MonitorConfigError> {
    let key: SiteKey = program::input::read_output(path, "pgtandem-keeper site-key")
        .map_err(MonitorConfigError::File)?;
    if key.site == name.as_str() {
        let message = format!("both sites have the name {name}: choose another --standby-site");
        return Err(MonitorConfigError::Value(message));
    }
    Ok(FollowSite { name: Some(name.to_string()), key, read_only: false })
}
