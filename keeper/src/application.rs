//! Creates the application in the assignment, beside the agent.

use crate::limits::SQL_LIMIT;
use crate::link::state::LinkState;
use crate::roles::{KnownPasswords, keeper_at};
use postgres::postmaster::Postmaster;
use postgres::session::PostgresSession;
use postgres::session::application::ApplicationOutcome;
use shared::application::{ApplicationLogin, ApplicationReport};
use shared::backup::TaskProgress;
use std::time::Duration;
use tokio::sync::watch;

/// The pause while PostgreSQL is unavailable.
const PAUSE: Duration = Duration::from_millis(500);
/// The SQLSTATEs of a server that stops or starts, and of one that is not promoted yet.
const PASSING: [&str; 4] = ["57P01", "57P02", "57P03", "25006"];

pub struct ApplicationTask {
    pub postmaster: watch::Receiver<Option<Postmaster>>,
    pub passwords: KnownPasswords,
    pub report: watch::Sender<Option<ApplicationReport>>,
}

impl ApplicationTask {
    /// Runs until the keeper ends.
    pub async fn run(self, mut link: watch::Receiver<LinkState>) {
        let assigned = |link: &LinkState| link.answer.as_ref()?.assignment.application.clone();
        loop {
            let present = assigned(&link.borrow_and_update());
            let work = async {
                if let Some((id, login)) = present.as_deref() {
                    let progress = self.create(login).await;
                    self.report.send_replace(Some(ApplicationReport { id: *id, progress }));
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = work => {}
                changed = link.wait_for(|link| assigned(link) != present) => if changed.is_err() {
                    return;
                },
            }
            self.report.send_replace(None);
        }
    }

    async fn create(&self, login: &ApplicationLogin) -> TaskProgress {
        loop {
            if let Some(result) = self.attempt(login).await {
                return result;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn attempt(&self, login: &ApplicationLogin) -> Option<TaskProgress> {
        let target =
            keeper_at(self.postmaster.borrow().as_ref()?.instance(), &self.passwords.borrow());
        let created = async {
            PostgresSession::connect(&target, SQL_LIMIT).await?.create_application(login).await
        };
        let ApplicationLogin { user, database, .. } = login;
        let text = match created.await {
            Ok(ApplicationOutcome::Created(owner)) => {
                let text = if owner == user.to_string() {
                    format!("the role {user} owns the database {database}")
                } else {
                    format!(
                        "the role {user} may connect to the database {database} of {owner}: grant it the rights that it needs there"
                    )
                };
                return Some(TaskProgress::Done { text, history: None });
            }
            Ok(ApplicationOutcome::Exists) => format!(
                "the role {user} exists, and nothing was changed; --new-password or --password-stdin replaces its password, and `pgtandem hba add` admits it from elsewhere"
            ),
            Ok(ApplicationOutcome::NoRole) => {
                format!("there is no role {user}: leave out --new-password to create it")
            }
            Ok(ApplicationOutcome::NoDatabase) => {
                format!("there is no database {database}: name that of {user} with --dbname")
            }
            Ok(ApplicationOutcome::Unsuitable) => {
                format!(
                    "the role {user} is a superuser, or one that may not log in: choose another name"
                )
            }
            Err(error) if error.code().is_none_or(|code| PASSING.contains(&code.code())) => {
                return None;
            }
            Err(error) => error.to_string(),
        };
        Some(TaskProgress::Failed { text })
    }
}
