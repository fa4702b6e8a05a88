//! The list of commands. Each has a file with its arguments, whose doc comments are the help, and the function that
//! runs it. A new command needs its `mod` and its line in the list.

mod accept;
mod backup;
mod cancel;
mod check;
mod completions;
mod config;
mod demo;
mod drop;
pub mod events;
mod explain;
mod failover;
mod formation;
mod fsm;
mod get;
mod haproxy;
mod hba;
mod login;
mod maintenance;
mod man;
mod monitors;
mod passwords;
mod pause;
mod promote;
mod reinit;
mod restart;
mod restore;
mod resume;
mod secrets;
mod set;
mod settings;
mod site;
mod status;
mod switchover;
mod sync;
mod timelines;
mod tls;
mod token;
mod uri;
mod watch;

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;

macro_rules! commands {
    ($($name:ident($module:ident::$command:ident),)*) => {
        /// All commands, in the order of the help.
        #[derive(Debug, clap::Subcommand)]
        pub enum Command {
            $($name($module::$command),)*
        }

        impl Command {
            /// Runs the command.
            pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
                match self {
                    $(Self::$name(command) => Box::pin(command.run(context)).await,)*
                }
            }
        }
    };
}

commands! {
    Status(status::StatusCommand),
    Watch(watch::WatchCommand),
    Events(events::EventsCommand),
    Explain(explain::ExplainCommand),
    Check(check::CheckCommand),
    Uri(uri::UriCommand),
    Haproxy(haproxy::HaproxyCommand),
    Sync(sync::SyncCommand),
    Timelines(timelines::TimelinesCommand),
    Settings(settings::SettingsCommand),
    Fsm(fsm::FsmCommand),
    Switchover(switchover::SwitchoverCommand),
    Failover(failover::FailoverCommand),
    Promote(promote::PromoteCommand),
    Maintenance(maintenance::MaintenanceCommand),
    Pause(pause::PauseCommand),
    Resume(resume::ResumeCommand),
    Restart(restart::RestartCommand),
    Reinit(reinit::ReinitCommand),
    Cancel(cancel::CancelCommand),
    Backup(backup::BackupCommand),
    Restore(restore::RestoreCommand),
    Accept(accept::AcceptCommand),
    Set(set::SetCommand),
    Get(get::GetCommand),
    Config(config::ConfigCommand),
    Hba(hba::HbaCommand),
    Drop(drop::DropCommand),
    Formation(formation::FormationCommand),
    Monitors(monitors::MonitorsCommand),
    Site(site::SiteCommand),
    Token(token::TokenCommand),
    Login(login::LoginCommand),
    Logout(login::LogoutCommand),
    Tls(tls::TlsCommand),
    Passwords(passwords::PasswordsCommand),
    Secrets(secrets::SecretsCommand),
    Demo(demo::DemoCommand),
    Completions(completions::CompletionsCommand),
    Man(man::ManCommand),
}
