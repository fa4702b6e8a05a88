//! What a file declares to the monitors.

use super::{ClusterFile, ClusterOptions, OptionTable};
use crate::setup::values;
use sha2::{Digest as _, Sha256};
use shared::api::{ClusterDeclaration, DeclaredNode, DeclaredParameters};
use shared::settings::FormationKey;
use std::collections::BTreeMap;

impl ClusterOptions {
    /// The settings that follow from the backups and the addresses, unless the file has them itself.
    pub fn implied_settings(&self) -> Vec<(FormationKey, String)> {
        let mut all = Vec::new();
        // The operator's own stanza has its own schedules.
        if !self.pgbackrest.is_empty() {
            all.push((FormationKey::BackupFull, "0 1 * * 0".to_owned()));
            all.push((FormationKey::BackupIncremental, "0 1 * * 1-6".to_owned()));
            all.push((FormationKey::BackupVerify, "0 4 * * 0".to_owned()));
            if !self.pgbackrest.iter().any(|(key, _)| key.contains("retention-full")) {
                all.push((FormationKey::BackupRetention, "2".to_owned()));
            }
        }
        all.extend(self.balancer.iter().map(|it| (FormationKey::Balancer, it.to_string())));
        all.extend(
            self.virtual_ip.map(|ip| (FormationKey::CertificateNames, ip.address.to_string())),
        );
        all.retain(|(key, _)| !self.settings.contains_key(key));
        all
    }

    pub(super) fn declaration(&self) -> Result<ClusterDeclaration, String> {
        let mut nodes = BTreeMap::new();
        for (name, host) in self.members() {
            let table = self.node(&name);
            let node = DeclaredNode {
                host: host.to_owned(),
                settings: table.map_or_default(|table| table.settings.clone()),
                parameters: table.map_or_default(|table| declared(&table.parameters)),
            };
            nodes.insert(values::node_name(&name)?, node);
        }
        Ok(ClusterDeclaration {
            settings: self.settings.clone(),
            defaults: self.implied_settings().into_iter().collect(),
            parameters: declared(&self.parameters),
            nodes,
            monitors: self.monitor_hosts().into_iter().map(str::to_owned).collect(),
            access_rules: self.access_rules.clone(),
            ..ClusterDeclaration::default()
        })
    }
}

impl ClusterFile {
    /// The options of the hosts may be passwords, so their hashes are salted with a secret.
    pub fn declaration(&self) -> Result<ClusterDeclaration, String> {
        let options = &self.options;
        let mut hashes = BTreeMap::<String, Sha256>::new();
        let mut add = |key: String, value: &str| {
            let salted = || Sha256::new_with_prefix(&self.secrets.monitor_secrets);
            hashes.entry(key).or_insert_with(salted).update(format!("{value}\n"));
        };
        for table in OptionTable::ALL {
            for (scope, entries) in options.table(table) {
                let host = options.host_named(scope).map_or_default(|host| format!(" on {host}"));
                for (key, values) in entries {
                    add(format!("{}.{key}{host}", table.name()), &values.join("\n"));
                }
            }
        }
        for (key, value) in &options.pgbackrest {
            add(format!("pgbackrest.{key}"), value);
        }
        for (node, table) in &options.nodes {
            for (key, value) in table.of_keeper() {
                add(format!("{key} of {node}"), &value);
            }
        }
        for (key, value) in [
            ("bin-dir", options.bin_dir.as_ref().and_then(|path| path.to_str())),
            ("waldir", options.waldir.as_ref().and_then(|path| path.to_str())),
            (
                "pgbackrest-config",
                options.pgbackrest_config.as_ref().and_then(|path| path.to_str()),
            ),
            ("pgbackrest-stanza", options.pgbackrest_stanza.as_deref()),
            ("follow", options.follow.as_deref()),
            ("virtual-ip", options.virtual_ip.map(|ip| ip.to_string()).as_deref()),
        ] {
            if let Some(value) = value {
                add(key.to_owned(), value);
            }
        }
        let hashes = hashes
            .into_iter()
            .map(|(key, hash)| (key, format!("{:.16}", hex::encode(hash.finalize()))));
        let mut all =
            ClusterDeclaration { host_options: hashes.collect(), ..options.declaration()? };
        if let (Some(names), Some(ip)) =
            (all.settings.get_mut(&FormationKey::CertificateNames), options.virtual_ip)
        {
            let address = ip.address.to_string();
            let others = names
                .split(',')
                .filter(|name| !["", "none", "default", &address].contains(&name.trim()));
            *names = others.chain([address.as_str()]).collect::<Vec<_>>().join(",");
        }
        Ok(all)
    }
}

fn declared(parameters: &BTreeMap<String, String>) -> DeclaredParameters {
    parameters.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect()
}
