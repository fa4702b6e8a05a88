//! The list of commands. Each has a file with its arguments, whose doc comments are the help, and the function that
//! runs it. A new command needs its `mod` and its line in the list.

mod accept;
mod app;
mod backup;
mod cancel;
mod check;
mod completions;
mod config;
mod demo;
mod drop;
mod events;
mod explain;
mod failover;
mod formation;
mod fsm;
mod get;
pub mod haproxy;
mod hba;
mod login;
mod maintenance;
mod man;
pub mod monitors;
mod passwords;
mod pause;
mod prometheus;
mod promote;
mod psql;
mod reinit;
mod report;
mod restart;
mod restore;
mod resume;
mod secrets;
pub mod set;
mod settings;
mod site;
mod status;
mod switchover;
mod sync;
mod timelines;
mod tls;
mod token;
mod upgrade;
mod uri;
mod watch;

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::setup;

/// A heading of the help, and its commands with the arguments of their examples.
pub type CommandGroup = (&'static str, &'static [(&'static str, &'static [&'static str])]);

macro_rules! commands {
    ($($heading:literal { $($name:ident($module:ident::$command:ident) $($example:literal)*,)* })*) => {
        #[derive(Debug, clap::Subcommand)]
        pub enum Command {
            $($($name($module::$command),)*)*
        }

        /// All commands, in the order of the help.
        pub const GROUPS: &[CommandGroup] = &[$(($heading, &[$((stringify!($name), &[$($example),*]),)*]),)*];

        impl Command {
            /// Runs the command.
            pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
                match self {
                    $($(Self::$name(command) => Box::pin(command.run(context)).await,)*)*
                }
            }
        }
    };
}

commands! {
    "Start" {
        Setup(setup::SetupCommand) "new cluster.toml --hosts 10.0.0.11,10.0.0.12,10.0.0.13" "apply cluster.toml",
        App(app::AppCommand) "create shop --from 10.0.0.0/24 --save-root root.crt",
        Uri(uri::UriCommand) "--client jdbc --dbname shop --user shop",
        Psql(psql::PsqlCommand) "-U shop shop" "--standby -U shop shop",
        Haproxy(haproxy::HaproxyCommand) "--stats 127.0.0.1:7000",
        Prometheus(prometheus::PrometheusCommand) "--dir /etc/prometheus",
        Demo(demo::DemoCommand),
    }
    "Observe" {
        Status(status::StatusCommand),
        Watch(watch::WatchCommand),
        Events(events::EventsCommand) "--follow",
        Explain(explain::ExplainCommand) "--if-dies node1",
        Check(check::CheckCommand),
        Sync(sync::SyncCommand),
        Timelines(timelines::TimelinesCommand),
        Report(report::ReportCommand),
    }
    "Operate" {
        Switchover(switchover::SwitchoverCommand) "--to node2 --dry-run" "--to node2",
        Failover(failover::FailoverCommand) "--dry-run",
        Promote(promote::PromoteCommand),
        Maintenance(maintenance::MaintenanceCommand) "on node2" "off node2",
        Pause(pause::PauseCommand),
        Resume(resume::ResumeCommand),
        Restart(restart::RestartCommand) "--all",
        Reinit(reinit::ReinitCommand) "node2",
        Upgrade(upgrade::UpgradeCommand) "--to 18 --dry-run" "--to 18" "finish" "--minor",
        Drop(drop::DropCommand) "node node3",
        Accept(accept::AcceptCommand),
        Cancel(cancel::CancelCommand),
    }
    "Configure" {
        Settings(settings::SettingsCommand),
        Set(set::SetCommand) "formation node-timeout 5s" "node node3 candidate-priority 0",
        Get(get::GetCommand),
        Config(config::ConfigCommand) "set work_mem=8MB",
        Hba(hba::HbaCommand) "add hostssl shop shop 10.0.0.0/24 scram-sha-256",
        Formation(formation::FormationCommand),
    }
    "Protect" {
        Backup(backup::BackupCommand) "now" "verify",
        Restore(restore::RestoreCommand) "--to-time 2026-01-31T12:00Z --dry-run",
        Site(site::SiteCommand) "status" "switchover",
        Monitors(monitors::MonitorsCommand),
    }
    "Control access" {
        Login(login::LoginCommand) "https://10.0.0.11:7432",
        Logout(login::LogoutCommand),
        Token(token::TokenCommand) "create --role operator --expires 90d",
        Tls(tls::TlsCommand),
        Passwords(passwords::PasswordsCommand),
        Secrets(secrets::SecretsCommand),
    }
    "Look up" {
        Fsm(fsm::FsmCommand),
        Completions(completions::CompletionsCommand),
        Man(man::ManCommand),
    }
}
