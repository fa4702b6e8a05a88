//! Checks that load balancers never see more than one primary.
//!
//! Every node continually gets requests for `/primary` over real connections. A request is answered at some time
//! between its start and the arrival of its answer, so two conditions must hold:
//!
//! - once a node has answered 200 for an epoch, no later request is answered 200 by any node for an earlier epoch,
//!   and no other node ever answers 200 for that epoch;
//! - between the arrival of a node's first answer for an epoch and the start of the last request with such an answer,
//!   the node was certainly the primary: these periods of two nodes never overlap.
//!
//! The check is pure, so its tests can construct answers.

use super::cluster::TestCluster;
use super::node::ClusterNode;
use super::wait::{DEADLINE, eventually};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The delay between two requests to a node: short compared with the changes, and cheap.
const PAUSE: Duration = Duration::from_millis(8);
/// The time limit of a repeated request.
const LIMIT: Duration = Duration::from_millis(300);

/// An answer 200 to `/primary`.
#[derive(Clone, Debug)]
pub struct PrimaryAnswer {
    /// The node.
    pub node: String,
    /// Its epoch.
    pub epoch: u64,
    /// When the request was sent.
    pub sent: Instant,
    /// When the answer arrived.
    pub answered: Instant,
}

/// The period in which each node was certainly the primary of an epoch.
pub type SeenPrimaries = BTreeMap<(u64, String), (Instant, Instant)>;

/// Sends requests to all nodes until it is dropped.
#[derive(Debug)]
pub struct RoleWatch {
    answers: Arc<Mutex<Vec<PrimaryAnswer>>>,
    asking: JoinSet<()>,
}

impl RoleWatch {
    /// Starts the requests, and waits until the primary has answered one.
    pub async fn watch(cluster: &TestCluster) -> Result<Self> {
        let answers: Arc<Mutex<Vec<PrimaryAnswer>>> = Arc::default();
        let mut asking = JoinSet::new();
        for node in cluster.nodes() {
            asking.spawn(ask_on(node.name().to_owned(), node.rest_address(), Arc::clone(&answers)));
        }
        let watch = Self { answers, asking };
        watch.sees_a_primary().await?;
        Ok(watch)
    }

    /// Waits until a request that begins after this call is answered 200.
    pub async fn sees_a_primary(&self) -> Result<()> {
        let since = Instant::now();
        eventually("an answer 200 to /primary", DEADLINE, async || {
            Ok(match self.answers().last().map(|yes| yes.sent) {
                Some(last) if last >= since => Ok(()),
                Some(last) => Err(format!("the last one was asked for {:?} ago", last.elapsed())),
                None => Err("there was none yet".to_owned()),
            })
        })
        .await
    }

    /// Waits for an answer of the present primary, stops the requests and checks the answers. Fails if fewer than
    /// `at_least` primaries were seen, since the test then did not cover what it should.
    pub async fn verdict(mut self, at_least: usize) -> Result<()> {
        self.sees_a_primary().await?;
        self.asking.abort_all();
        let answers = self.answers();
        let reigns = reigns(&answers);
        let wrong = check(&answers);
        ensure!(wrong.is_empty(), "/primary:\n  {}", wrong.join("\n  "));
        let seen: Vec<_> = reigns.keys().collect();
        ensure!(seen.len() >= at_least, "of {} answers only these reigns: {seen:?}", answers.len());
        eprintln!("/primary was answered 200 {} times, in {seen:?}", answers.len());
        Ok(())
    }

    fn answers(&self) -> MutexGuard<'_, Vec<PrimaryAnswer>> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClusterNode {
    /// Sends a request to the node's keeper; returns status and body.
    pub async fn ask_keeper(&self, path: &str) -> Result<(u16, String)> {
        let answer = tokio::time::timeout(DEADLINE, ask(self.rest_address(), path)).await;
        answer.with_context(|| format!("{}: no answer to {path}", self.name()))?
    }
}

async fn ask_on(node: String, address: SocketAddr, answers: Arc<Mutex<Vec<PrimaryAnswer>>>) {
    loop {
        let sent = Instant::now();
        // No answer counts like a negative one.
        let answer = tokio::time::timeout(LIMIT, ask(address, "/primary")).await;
        let answered = Instant::now();
        if let Ok(Ok((200, body))) = answer {
            let epoch = serde_json::from_str(&body).ok();
            let epoch = epoch.and_then(|body: Value| body.get("epoch")?.as_u64());
            // An answer without an epoch is as wrong as one of a very old epoch.
            let epoch = epoch.unwrap_or_default();
            let yes = PrimaryAnswer { node: node.clone(), epoch, sent, answered };
            answers.lock().unwrap_or_else(PoisonError::into_inner).push(yes);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn ask(address: SocketAddr, path: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await?;
    let (head, body) = text.split_once("\r\n\r\n").context("an answer that ends in its head")?;
    let status = head.split_whitespace().nth(1).context("no status")?.parse()?;
    Ok((status, body.to_owned()))
}

/// The period from the first answer to the last request of each node in each epoch.
fn reigns(answers: &[PrimaryAnswer]) -> SeenPrimaries {
    let mut reigns = SeenPrimaries::new();
    for yes in answers {
        let key = (yes.epoch, yes.node.clone());
        let (first, last) = reigns.entry(key).or_insert((yes.answered, yes.sent));
        *first = (*first).min(yes.answered);
        *last = (*last).max(yes.sent);
    }
    reigns
}

/// The errors.
pub fn check(answers: &[PrimaryAnswer]) -> Vec<String> {
    let reigns = reigns(answers);
    let mut wrong = Vec::new();
    for ((early, node), (from, until)) in &reigns {
        for ((late, other), (since, to)) in reigns.range((*early, node.clone())..).skip(1) {
            if early == late {
                wrong.push(format!("{node} and {other} both are the primary of epoch {early}"));
                continue;
            }
            if until > since {
                wrong.push(format!(
                    "{node} says that it is the primary of epoch {early} when asked {:?} after {other} has said that of epoch {late}",
                    until.duration_since(*since)
                ));
            }
            let overlap = (*until).min(*to).checked_duration_since((*from).max(*since));
            if let Some(overlap) = overlap.filter(|overlap| node != other && !overlap.is_zero()) {
                wrong.push(format!("{node} and {other} both are the primary for {overlap:?}"));
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node, epoch, and when it was asked and answered, in milliseconds.
    fn wrong(answers: &[(&str, u64, u64, u64)]) -> Vec<String> {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let yes = |(node, epoch, sent, answered): &(&str, u64, u64, u64)| PrimaryAnswer {
            node: (*node).to_owned(),
            epoch: *epoch,
            sent: at(*sent),
            answered: at(*answered),
        };
        check(&answers.iter().map(yes).collect::<Vec<_>>())
    }

    #[test]
    fn one_after_the_other_is_fine() {
        let there_and_back = [("a", 1, 0, 1), ("a", 1, 8, 9), ("b", 2, 20, 21), ("a", 3, 30, 31)];
        assert_eq!(wrong(&there_and_back), Vec::<String>::new());
        assert_eq!(wrong(&[("a", 1, 0, 1), ("a", 2, 10, 11)]), Vec::<String>::new());
    }

    /// The request may have been answered before the other node was the primary.
    #[test]
    fn an_answer_that_was_on_its_way_is_fine() {
        assert_eq!(wrong(&[("a", 1, 0, 300), ("b", 2, 20, 21)]), Vec::<String>::new());
    }

    #[test]
    fn an_answer_of_a_replaced_primary_is_found() {
        let found = wrong(&[("a", 1, 0, 1), ("b", 2, 20, 21), ("a", 1, 22, 23)]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("asked 1ms after b"), "{found:?}");
        // Also if it wakes up much later.
        assert_eq!(wrong(&[("b", 2, 20, 21), ("b", 2, 30, 31), ("a", 1, 900, 901)]).len(), 1);
    }

    #[test]
    fn two_at_the_same_time_are_seen() {
        let found = wrong(&[("a", 1, 0, 1), ("b", 2, 5, 6), ("a", 1, 10, 11), ("b", 2, 20, 21)]);
        assert!(
            found.iter().any(|text| text.contains("both are the primary for 4ms")),
            "{found:?}"
        );
        // The epochs may be in either order.
        let found = wrong(&[("b", 2, 0, 1), ("a", 3, 5, 6), ("b", 2, 10, 11), ("a", 3, 20, 21)]);
        assert_eq!(found.len(), 2, "{found:?}");
    }

    #[test]
    fn two_of_one_epoch_are_seen() {
        assert_eq!(wrong(&[("a", 3, 0, 1), ("b", 3, 10, 11)]).len(), 1);
    }
}
