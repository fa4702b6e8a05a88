//! Whether a file is that of this host's cluster, and new tokens for it.

use super::applied::content;
use super::cluster::{LiveCluster, authorities, clients_of_host};
use super::cluster_file::ClusterFile;
use super::host_files::{self, KEEPER_FILE, SECRETS};
use super::{refused, unusable};
use crate::config::state_dir;
use crate::failure::CommandFailure;
use net::secrets::MonitorSecrets;
use net::token::TokenText;
use serde_json::{Value, json};
use shared::api::{CreateToken, TokenRole};
use std::path::{Path, PathBuf};
use toml_edit::{DocumentMut, Item, TomlError};

#[derive(Debug, clap::Args)]
pub struct SecretsOptions {
    /// The file from `pgtandem setup new`
    file: PathBuf,
}

impl SecretsOptions {
    /// The former tokens stay valid, since other copies of the file have them.
    pub async fn replace(&self) -> Result<(Value, String), CommandFailure> {
        let file = ClusterFile::read(&self.file)?;
        check_identity(Path::new("/"), &file).await?;
        let cluster = LiveCluster::new(&file)?;
        let (client, _) = cluster.connect().await?;
        let path = file.options.secrets_file.as_ref().unwrap_or(&self.file);
        let listed = client.tokens(&cluster.formation).await?;
        let name = path.display().to_string();
        let mut document: DocumentMut = content(path)?.parse().map_err(|error: TomlError| {
            unusable(format!("cannot edit {name}: {}; put its values in quotes", error.message()))
        })?;
        for (role, key) in [(TokenRole::Join, "join-token"), (TokenRole::Admin, "admin-token")] {
            let created = client
                .create_token(&cluster.formation, &CreateToken { role, expires_in_s: None })
                .await?;
            let token = created.token.ok_or_else(|| unusable("the monitor has sent no token"))?;
            set(&mut document, key, &token);
        }
        crate::user_file::replace(path, document.to_string().as_bytes(), 0o600)
            .map_err(|error| unusable(format!("cannot write {name}: {error}")))?;
        let mut former: Vec<_> = file.secrets.tokens().into_iter().map(|token| token.id).collect();
        former.retain(|id| listed.iter().any(|known| known.id == *id));
        let mut lines = vec![format!(
            "{name} has new tokens: copy it to each host, and run `pgtandem setup apply` there"
        )];
        lines.extend(former.iter().map(|id| format!("then run `pgtandem token revoke {id}`")));
        Ok((json!({ "file": name, "former_tokens": former }), lines.join("\n")))
    }
}

/// Sets a value of the top level, and keeps the comments around it.
fn set(document: &mut DocumentMut, key: &str, text: &str) {
    let mut value = toml_edit::Value::from(text);
    let entry = document.iter_mut().find(|(name, _)| name.replace('_', "-") == key);
    match entry.and_then(|(_, item)| item.as_value_mut()) {
        Some(former) => {
            *value.decor_mut() = former.decor().clone();
            *former = value;
        }
        None => drop(document.insert(key, Item::Value(value))),
    }
}

/// Refuses the file of another cluster. It has to name a CA that this host was set up with, or that its cluster has now.
pub async fn check_identity(root: &Path, file: &ClusterFile) -> Result<(), CommandFailure> {
    let first = |text: &str| {
        MonitorSecrets::parse(text.as_bytes()).map(|secrets| secrets.monitor_token.authority)
    };
    let mut named: Vec<_> = file.secrets.tokens().iter().map(|token| token.authority).collect();
    named.extend(first(&file.secrets.monitor_secrets));
    let mut own = Vec::from_iter(first(&content(&root.join(SECRETS))?));
    let keeper = content(&root.join(KEEPER_FILE))?;
    let pgdata = host_files::value_in(&keeper, "pgdata").unwrap_or_default();
    if state_dir(&root.join(pgdata.trim_start_matches('/'))).join("keeper.json").exists() {
        let token = host_files::value_in(&keeper, "join-token")
            .and_then(|text| text.parse::<TokenText>().ok());
        own.extend(token.map(|token| token.authority));
    }
    let fits = |own: &[_]| own.iter().any(|authority| named.contains(authority));
    if root == Path::new("/") && !fits(&own) {
        for client in clients_of_host() {
            own.extend(authorities(&client).await.unwrap_or_default());
        }
    }
    if own.is_empty() || fits(&own) {
        return Ok(());
    }
    let message = format!(
        "this host belongs to another cluster: use the newest file of that one, or remove the host (docs/guides/remove.md) and delete {} and {}",
        root.join(SECRETS).display(),
        root.join(KEEPER_FILE).display()
    );
    Err(refused("exists", message))
}
