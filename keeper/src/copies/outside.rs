//! A copy of an outside primary. It has the configuration of production, and must not act as production.

use super::error::CopyError;
use crate::disk::disk_in_task;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::notices::NodeNotices;
use crate::options::create::CopyMethod;
use crate::pgconfig::inherited::{add_settings, disown, end_archiving};
use crate::pgconfig::settings::lower_than_required;
use crate::server::LocalServer;
use crate::{auto_conf, disk};
use postgres::instance::ServerInstance;
use postgres::layout::fit_to_this_host;
use postgres::session::COPY_APPLICATION_NAME;

const HEADING: &str = "# The outside primary has its configuration elsewhere.";

/// What a complete copy needs on this host.
#[derive(Clone, Debug)]
pub(super) struct ForeignCopy {
    /// The parameters of a new cluster, for a copy that brings none.
    first_parameters: Vec<String>,
    notices: NodeNotices,
}

impl ForeignCopy {
    pub(super) fn of(local: &LocalMember, server: &LocalServer) -> Self {
        let wal_dir = local.config().waldir.as_deref().unwrap_or(server.instance().data_dir.path());
        let first_parameters = disk::disk(|| local.config().new_cluster.lines(wal_dir));
        Self { first_parameters, notices: local.notices().clone() }
    }

    pub(super) async fn prepare(&self, copy: &ServerInstance) -> Result<(), CopyError> {
        let (foreign, own) = (self.clone(), copy.clone());
        disk_in_task(move || foreign.prepare_files(&own)).await?;
        // Its files may lack what production runs with, and the first restart of a primary would lower that.
        let control = copy.control_data().await?;
        let mut lines = lower_than_required(copy, &control).await;
        lines.extend((control.wal_level == "logical").then(|| "wal_level=logical".to_owned()));
        let own = copy.clone();
        Ok(disk_in_task(move || add_settings(&own, "# As on the outside primary.", &lines)).await?)
    }

    /// Blocks on the disk.
    fn prepare_files(&self, copy: &ServerInstance) -> Result<(), StepError> {
        if fit_to_this_host(&copy.data_dir, &copy.owner)? {
            add_settings(copy, HEADING, &self.first_parameters)?;
            // The rest of its settings for TLS is in the files that are missing.
            auto_conf::forget(&copy.data_dir, &copy.owner, |name| name.starts_with("ssl"))?;
            self.notices.repaired(
                "the outside primary has its configuration outside its data directory, so the copy lacks it: set its parameters with `pgtandem config set`, and its access rules with `pgtandem hba add`",
            );
        }
        disown(copy)?;
        auto_conf::forget(&copy.data_dir, &copy.owner, auto_conf::is_of_recovery)?;
        end_archiving(copy)?;
        let commands = ["restore_command", "archive_cleanup_command", "recovery_end_command"];
        let heading = "# These would use the archive of the outside primary.";
        add_settings(copy, heading, &commands.map(|name| format!("{name} = ''")))
    }
}

/// The connection string, if the group follows an outside primary.
pub(super) fn source(local: &LocalMember) -> Result<Option<String>, StepError> {
    match &local.config().follow {
        _ if !local.follows_outside() => Ok(None),
        Some(outside) => Ok(Some(outside.conninfo(COPY_APPLICATION_NAME))),
        None => Err(StepError::NotSo(
            "this cluster follows an outside primary: give this keeper the same --follow as the others".to_owned(),
        )),
    }
}

/// The group's own repository has no backup of the outside primary.
pub(super) fn methods(local: &LocalMember) -> Vec<CopyMethod> {
    let mut ways = local.config().create_replica.clone();
    ways.retain(|way| *way != CopyMethod::PgBackRest);
    if ways.is_empty() { vec![CopyMethod::Basebackup] } else { ways }
}
