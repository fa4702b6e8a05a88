//! Status and events from the monitor, across reconnects.
//!
//! After each connect the feed delivers the complete status and the newest events, and then the changes, so a missed
//! change does not matter. Permanent errors, such as a dropped formation, end the feed.

use crate::failure::CommandFailure;
use crate::operation::is_passing;
use client::{ClientError, MonitorClient, StreamItem};
use program::tasks::spawn_to_end;
use shared::api::GroupStatus;
use shared::event::GroupEvent;
use shared::ids::FormationId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;

/// How many events are requested at each connect.
const HISTORY: u32 = 200;
/// The delay between two connection attempts.
const RETRY: Duration = Duration::from_secs(1);
/// How many updates may wait for display; a slower terminal delays the stream.
const WAITING: usize = 64;

/// An update for the display.
#[derive(Debug)]
pub enum WatchUpdate {
    /// The following updates belong to this formation.
    Formation(FormationId),
    /// The status.
    Status(Box<GroupStatus>),
    /// The newest events, which replace all previous ones.
    History(Vec<GroupEvent>),
    /// A new event.
    Event(Box<GroupEvent>),
    /// A keepalive of the monitor.
    Alive,
    /// The monitor is unavailable, with the reason; the feed retries.
    Lost(String),
}

/// The stream of updates.
#[derive(Debug)]
pub struct WatchFeed {
    news: mpsc::Receiver<WatchUpdate>,
    switch: Arc<Notify>,
    task: JoinHandle<ClientError>,
}

impl WatchFeed {
    /// Starts with this formation.
    pub fn start(client: MonitorClient, formation: FormationId) -> Self {
        let (sender, news) = mpsc::channel(WAITING);
        let switch = Arc::new(Notify::new());
        let source = WatchSource { client, formation, news: sender, asked: Arc::clone(&switch) };
        Self { news, switch, task: spawn_to_end(source.run()) }
    }

    /// The next update, or a permanent error. Cancel-safe.
    pub async fn next(&mut self) -> Result<WatchUpdate, CommandFailure> {
        match self.news.recv().await {
            Some(news) => Ok(news),
            None => Err(match (&mut self.task).await {
                Ok(error) => error.into(),
                Err(error) => std::io::Error::other(error).into(),
            }),
        }
    }

    /// Switches to the next formation. Repeated calls before the switch count as one.
    pub fn next_formation(&self) {
        self.switch.notify_one();
    }
}

impl Drop for WatchFeed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The task behind a [`WatchFeed`].
struct WatchSource {
    client: MonitorClient,
    formation: FormationId,
    news: mpsc::Sender<WatchUpdate>,
    asked: Arc<Notify>,
}

impl WatchSource {
    async fn run(mut self) -> ClientError {
        loop {
            let lost = tokio::select! {
                ended = follow(&self.client, &self.formation, &self.news) => match ended {
                    Ok(()) => "the monitor closed the stream".to_owned(),
                    Err(error) if is_passing(&error) => error.to_string(),
                    Err(error) => return error,
                },
                () = self.asked.notified() => match self.switch().await {
                    Ok(()) => continue,
                    Err(error) => error.to_string(),
                },
            };
            self.tell(WatchUpdate::Lost(lost)).await;
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Switches to the next formation by name, and from the last to the first.
    async fn switch(&mut self) -> Result<(), ClientError> {
        let all = self.client.formations().await?;
        let mut names: Vec<_> = all.into_iter().map(|formation| formation.name).collect();
        names.sort();
        let next = names.iter().find(|name| **name > self.formation).or(names.first());
        if let Some(next) = next.filter(|next| **next != self.formation) {
            self.formation = next.clone();
            self.tell(WatchUpdate::Formation(next.clone())).await;
        }
        Ok(())
    }

    async fn tell(&self, news: WatchUpdate) {
        // If the receiver is closed, this task is about to be aborted.
        drop(self.news.send(news).await);
    }
}

/// Forwards updates until the stream ends.
async fn follow(
    client: &MonitorClient,
    formation: &FormationId,
    news: &mpsc::Sender<WatchUpdate>,
) -> Result<(), ClientError> {
    // As above; the next send reports the error.
    let tell = async |what| drop(news.send(what).await);
    tell(WatchUpdate::Status(Box::new(client.status(formation, None, 0).await?))).await;
    let events = client.events(formation, None, Some(HISTORY), 0).await?;
    let last = events.last().map_or(0, |event| event.id);
    tell(WatchUpdate::History(events)).await;
    let mut stream = client.stream(formation, Some(last)).await?;
    while let Some(streamed) = stream.next().await? {
        tell(match streamed {
            StreamItem::Event(event) => WatchUpdate::Event(event),
            StreamItem::Status(status) => WatchUpdate::Status(status),
            StreamItem::Alive => WatchUpdate::Alive,
        })
        .await;
    }
    Ok(())
}
