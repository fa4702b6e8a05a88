//! The programs that run the server. An operator may install others at any time.

use super::LocalServer;
use crate::disk::disk;
use crate::member::LocalMember;
use postgres::durable::FileVersion;
use postgres::programs::{PostgresProgram, ProgramDirectory, ServerVersion};

impl LocalServer {
    pub fn use_programs(&mut self, programs: ProgramDirectory) {
        self.instance.programs = programs;
        self.published.send_replace(self.instance.clone());
    }

    /// The version that the server has after its next start. Reading it starts a process, so the result is kept until
    /// the file changes.
    pub fn installed(&mut self) -> Option<ServerVersion> {
        let programs = &self.instance.programs;
        let file = disk(|| FileVersion::of(&programs.path(PostgresProgram::Postgres)))?;
        if self.installed.as_ref().is_none_or(|(known, _)| *known != file) {
            self.installed = Some((file, disk(|| programs.version()).ok()));
        }
        self.installed.as_ref()?.1
    }

    /// A copy from a node with another version chooses its programs first, and may then fail to begin.
    pub fn return_to_programs_of_data(&mut self, local: &LocalMember) {
        let has_versions = local.persisted().is_some_and(|it| !it.assignment.versions.is_default());
        if has_versions && !local.state().rebuilding {
            self.use_programs_of_data(local);
        }
    }

    pub fn use_programs_of_data(&mut self, local: &LocalMember) {
        let major = disk(|| self.instance.data_dir.major());
        if let Some(major) =
            major.filter(|major| self.installed().is_none_or(|it| it.major != *major))
            && let Some(programs) =
                disk(|| ProgramDirectory::find_major(major, local.config().bin_dir.as_deref()))
        {
            self.use_programs(programs);
        }
    }
}
