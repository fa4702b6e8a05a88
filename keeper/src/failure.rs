//! Why a command of the keeper fails: the word for programs, and the exit code. Scripts rely on both.

use shared::api::ApiError;

macro_rules! failures {
    ($($variant:ident => $word:literal, $code:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum KeeperFailure {
            $($variant,)*
        }

        impl KeeperFailure {
            pub fn error(self, message: impl Into<String>) -> ApiError {
                let (reason, code) = match self { $(Self::$variant => ($word, $code),)* };
                ApiError { code, reason: reason.to_owned(), message: message.into(), nodes: Vec::new() }
            }
        }
    };
}

failures! {
    BadArguments => "bad_arguments", 1;
    BadValue => "bad_value", 1;
    NoCommand => "no_command", 1;
    Archive => "archive", 2;
    BadArchive => "bad_archive", 2;
    BadConfiguration => "bad_configuration", 2;
    BadCreateReplica => "bad_create_replica", 2;
    BadRestore => "bad_restore", 2;
    CannotAdopt => "cannot_adopt", 2;
    Directory => "directory", 2;
    MissingOption => "missing_option", 2;
    MissingPrograms => "missing_programs", 2;
    Pgdata => "pgdata", 2;
    PortInUse => "port_in_use", 2;
    PostgresVersion => "postgres_version", 2;
    RunAs => "run_as", 2;
    SocketDir => "socket_dir", 2;
    StateDirectory => "state_directory", 2;
    Copy => "copy", 3;
    DataDirectoryInUse => "data_directory_in_use", 3;
    Detached => "detached", 3;
    Dropped => "dropped", 3;
    IsPrimary => "is_primary", 3;
    MayBeNeeded => "may_be_needed", 3;
    MayBeReplaced => "may_be_replaced", 3;
    MonitorIsAlive => "monitor_is_alive", 3;
    NotANode => "not_a_node", 3;
    NotDestroyed => "not_destroyed", 3;
    NotDropped => "not_dropped", 3;
    NotYet => "not_yet", 3;
    PostgresIsRunning => "postgres_is_running", 3;
    SiteIsReadOnly => "site_is_read_only", 3;
    KeeperUnreachable => "keeper_unreachable", 4;
    Timeout => "timeout", 5;
    JoinsAgain => "joins_again", 6;
    ArchiveFailed => "archive_failed", 7;
    Postgres => "postgres", 7;
    Internal => "internal", 8;
    // PostgreSQL ends its archiver after a code above 125 (`shell_archive.c`), so a server that is being stopped does
    // not wait for it.
    Stopping => "stopping", 126;
}
