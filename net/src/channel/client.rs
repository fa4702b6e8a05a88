//! The calling end of a channel. A task owns the connection; the next call after its end opens another.

use super::connect::{ChannelTarget, ClientSocket};
use super::{BUFFER_BYTES, decode, encode};
use futures::{SinkExt as _, StreamExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::{Bytes, Message};

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChannelError {
    /// A proxy, or a rejection: an HTTP request shows which.
    #[error("the server does not open a WebSocket")]
    Unsupported,
    /// No channel was opened.
    #[error("{0}")]
    Connect(String),
    /// The channel has ended.
    #[error("the connection was lost")]
    Lost,
    /// The call or its answer does not have the expected form.
    #[error("unexpected JSON: {0}")]
    Invalid(String),
}

type AnswerSender = oneshot::Sender<Result<String, ChannelError>>;

#[derive(Debug)]
struct OutgoingCall {
    number: u64,
    text: String,
    held: Option<Duration>,
    answer: AnswerSender,
}

/// The connection is closed when this is dropped.
#[derive(Debug)]
pub struct ChannelClient {
    target: Arc<ChannelTarget>,
    /// The number of the last call, and the task of the connection.
    open: Mutex<(u64, Option<mpsc::UnboundedSender<OutgoingCall>>)>,
}

impl ChannelClient {
    /// Does not connect yet.
    pub fn new(target: ChannelTarget) -> Self {
        Self { target: Arc::new(target), open: Mutex::default() }
    }

    /// Waits for the answer without a limit. `held` is the time that the server may take; `None`: it need not answer.
    pub async fn call<T: DeserializeOwned>(
        &self,
        request: &impl Serialize,
        held: Option<Duration>,
    ) -> Result<T, ChannelError> {
        let answer = match self.send(request, held)?.await {
            Ok(answer) => answer,
            Err(_lost) => self.send(request, held)?.await.unwrap_or(Err(ChannelError::Lost)),
        };
        serde_json::from_str(&answer?).map_err(|error| ChannelError::Invalid(error.to_string()))
    }

    fn send(
        &self,
        request: &impl Serialize,
        held: Option<Duration>,
    ) -> Result<oneshot::Receiver<Result<String, ChannelError>>, ChannelError> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let (number, task) = &mut *open;
        *number += 1;
        let text =
            encode(*number, request).ok_or_else(|| ChannelError::Invalid("the call".to_owned()))?;
        let (answer, answered) = oneshot::channel();
        let call = OutgoingCall { number: *number, text, held, answer };
        if let Some(task) = task.as_ref().filter(|task| !task.is_closed()) {
            drop(task.send(call));
        } else {
            let (sender, calls) = mpsc::unbounded_channel();
            drop(task.insert(sender).send(call));
            #[expect(
                clippy::disallowed_methods,
                reason = "the task ends when its sender is dropped"
            )]
            tokio::spawn(run(Arc::clone(&self.target), calls));
        }
        Ok(answered)
    }
}

async fn run(target: Arc<ChannelTarget>, mut calls: mpsc::UnboundedReceiver<OutgoingCall>) {
    match Box::pin(target.open()).await {
        Ok(socket) => {
            let mut waiting = BTreeMap::new();
            exchange(socket, &mut calls, &mut waiting, target.limits.silence).await;
            // Before the waiting calls end, so that they are repeated on a new connection.
            calls.close();
        }
        Err(error) => {
            calls.close();
            while let Some(call) = calls.recv().await {
                drop(call.answer.send(Err(error.clone())));
            }
        }
    }
}

/// Returns when the connection is lost or no longer needed.
async fn exchange(
    mut socket: ClientSocket,
    calls: &mut mpsc::UnboundedReceiver<OutgoingCall>,
    waiting: &mut BTreeMap<u64, AnswerSender>,
    silence: Duration,
) -> Option<()> {
    // Callers repeat their calls, so the next one checks this, and no timer is needed.
    let mut answer_due: Option<Instant> = None;
    loop {
        tokio::select! {
            biased;
            message = socket.next() => {
                let Message::Text(text) = message?.ok()? else { continue };
                let (number, json) = decode(&text)?;
                answer_due = None;
                if let Some(answer) = waiting.remove(&number) {
                    drop(answer.send(Ok(json.to_owned())));
                }
            }
            call = calls.recv() => {
                let OutgoingCall { number, text, held, answer } = call?;
                if answer.is_closed() {
                    continue;
                }
                while waiting.first_key_value().is_some_and(|(_, oldest)| oldest.is_closed()) {
                    waiting.pop_first();
                }
                waiting.insert(number, answer);
                if answer_due.is_some_and(|due| due.elapsed() > silence) {
                    return None;
                }
                answer_due = answer_due.or_else(|| Some(Instant::now() + held?));
                send_in_frames(&mut socket, text.into()).await?;
            }
        }
    }
}

/// The buffer of the server grows to the largest frame, and never shrinks.
async fn send_in_frames(socket: &mut ClientSocket, mut rest: Bytes) -> Option<()> {
    let mut kind = Data::Text;
    while !rest.is_empty() {
        let part = rest.split_to(rest.len().min(BUFFER_BYTES));
        socket
            .feed(Message::Frame(Frame::message(part, OpCode::Data(kind), rest.is_empty())))
            .await
            .ok()?;
        kind = Data::Continue;
    }
    socket.flush().await.ok()
}
