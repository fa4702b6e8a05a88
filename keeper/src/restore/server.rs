//! The server of a restored copy. It has the configuration of a production server, and must not act as one.

use super::{POLL, RestoreError, ScratchCopy};
use postgres::config::START_FILE;
use postgres::instance::ServerInstance;
use postgres::pidfile::PidStatus;
use postgres::postmaster::{Postmaster, ServerSignal};

/// These override the configuration.
const ISOLATED: &[&str] = &[
    "archive_command=",
    "archive_library=",
    "archive_cleanup_command=",
    "recovery_end_command=",
    "synchronous_standby_names=",
    "session_preload_libraries=",
    // Subscriptions and schedulers would act on other servers.
    "max_worker_processes=0",
    "max_logical_replication_workers=0",
    // The memory of the host belongs to the node's own server.
    "shared_buffers=128MB",
    "huge_pages=off",
    // The keeper reads the log.
    "logging_collector=off",
    "log_destination=stderr",
    "log_min_messages=warning",
    "log_timezone=UTC",
    "lc_messages=C",
];

/// A running server; dropping it ends it.
#[derive(Debug)]
pub(crate) struct CopyServer(pub(super) Postmaster);

impl Drop for CopyServer {
    fn drop(&mut self) {
        // The removal of the copy checks that it has ended.
        drop(self.0.signal(ServerSignal::ImmediateStop));
    }
}

impl CopyServer {
    pub(super) async fn start(
        instance: &ServerInstance,
        more: Vec<String>,
    ) -> Result<Self, RestoreError> {
        drop(tokio::fs::remove_file(&instance.log_path).await);
        let mut settings: Vec<_> = ISOLATED.iter().map(|it| (*it).to_owned()).collect();
        settings.extend(instance.listen_settings().map(|(name, value)| format!("{name}={value}")));
        settings.push(format!("data_directory={}", instance.data_dir.path().display()));
        settings.push(format!(
            "external_pid_file={}",
            instance.log_path.with_extension("pid").display()
        ));
        settings.extend(more);
        Postmaster::start_with(instance, settings).await.map(Self).map_err(RestoreError::of)
    }

    /// Waits until it takes writes, or has ended. `replays` gets the names of restored WAL files.
    pub(super) async fn becomes_ready(&self, replays: impl Fn(&str)) -> bool {
        while tokio::time::timeout(POLL, self.0.exited()).await.is_err() {
            if matches!(self.0.status().await, Ok(Some(PidStatus::Ready))) {
                return true;
            }
            if let Some((_, rest)) = self.0.log_tail().await.rsplit_once("restored log file \"") {
                replays(rest.split('"').next().unwrap_or_default());
            }
        }
        false
    }

    pub(super) async fn log(&self) -> String {
        let text = tokio::fs::read(&self.0.instance().log_path).await.unwrap_or_default();
        String::from_utf8_lossy(&text).into_owned()
    }

    /// Waits for its end, and returns the cause.
    pub(crate) async fn failure(&self) -> RestoreError {
        self.0.exited().await;
        let log = self.log().await;
        let cause = |line| str::split_once(line, "FATAL:").or_else(|| line.split_once("PANIC:"));
        let cause = log.lines().find_map(cause).map_or("it has ended", |(_, cause)| cause.trim());
        let path = self.0.instance().log_path.display();
        RestoreError::Unusable(format!("PostgreSQL cannot run the copy: {cause}; see {path}"))
    }
}

impl ScratchCopy {
    /// Opens a promoted copy to the clients of the node, with its addresses, certificate and access rules.
    pub(crate) async fn open(&self, port: u16) -> Result<CopyServer, RestoreError> {
        let ServerInstance { data_dir, log_path, .. } = self.instance.clone();
        let instance = ServerInstance { data_dir, port, log_path, ..self.node.clone() };
        let config = self.node.data_dir.join(START_FILE);
        let mut settings =
            vec![format!("config_file={}", config.display()), "archive_mode=off".to_owned()];
        for name in ["hba_file", "ident_file"] {
            let path = self.node.configured(name).await.map_err(RestoreError::of)?;
            settings.push(format!("{name}={path}"));
        }
        let server = CopyServer::start(&instance, settings).await?;
        if server.becomes_ready(|_| ()).await { Ok(server) } else { Err(server.failure().await) }
    }
}
