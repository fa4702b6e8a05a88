//! Whether the leader can be used. Its heartbeats are small and travel on a connection that it has opened, so they also
//! pass if its port is blocked or large packets are lost. Each follower therefore calls it with a large request, which
//! has a large answer.
//!
//! While that fails, the follower still follows, but the heartbeats no longer keep it from an election. So the leader is
//! replaced only by a majority that cannot use it, and whose own large messages pass. If that election fails, the
//! leader has lost its term all the same, and the followers prefer each other in the next one. Safety does not depend on
//! this.

use super::RaftMonitor;
use super::messages::PeerAnswer;
use crate::peers::ADDRESS_AGE;
use crate::store::replica::LeaderTerm;
use tokio::time::sleep;

/// The peer timeouts between two calls. The loss of the primary may follow, and both fit into three `node-timeout`s.
const PAUSE_TIMEOUTS: u32 = 6;

impl RaftMonitor {
    pub(super) async fn run_leader_check_loop(&self) -> ! {
        loop {
            self.refresh_addresses();
            let timeout = self.peer_timeout();
            let has_failed = self.with_state(|state| state.cannot_call_leader(timeout));
            sleep(if has_failed { timeout } else { timeout * PAUSE_TIMEOUTS }).await;
            let Some(term) = self.beating_leader() else { continue };
            // Each release answers a pre-vote at once, and stores nothing for it.
            let answer = self.ask::<PeerAnswer>(term.leader, self.large_pre_vote()).await;
            // Without heartbeats, the failure shows nothing about the time after their return.
            let failed = (answer.is_err() && self.beating_leader() == Some(term)).then_some(term);
            if self.with_state(|state| state.unusable_leader != failed) {
                self.update(|state| state.unusable_leader = failed);
                if let Err(error) = answer {
                    tracing::info!("a large request to the leader has failed: {error}");
                }
            }
        }
    }

    fn beating_leader(&self) -> Option<LeaderTerm> {
        let timeout = self.peer_timeout();
        self.with_state(|state| {
            Some(state.followed(timeout).filter(|it| it.at.elapsed() < timeout)?.term)
        })
    }

    /// Followers call each other only for an election.
    fn refresh_addresses(&self) {
        for (_, address) in self.with_state(super::state::ReplicaState::members).nodes() {
            if let Some(host) =
                reqwest::Url::parse(address.url()).ok().as_ref().and_then(reqwest::Url::domain)
            {
                program::names::refresh(host, ADDRESS_AGE);
            }
        }
    }
}
