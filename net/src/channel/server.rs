//! The answering end of a channel. It keeps the place and the limits of its HTTP connection.

use super::{BUFFER_BYTES, decode, encode};
use crate::server::UpgradedPlace;
use axum::extract::FromRequestParts as _;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::request::Parts;
use axum::response::Response;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use serde::Serialize;
use std::pin::pin;
use tokio::time::{Instant, sleep};

/// The limit of a call, as for the body of an HTTP request.
const CALL_BYTES: usize = 2 << 20;

/// A request to open a channel.
#[derive(Debug)]
pub struct ChannelRequest {
    upgrade: WebSocketUpgrade,
    place: UpgradedPlace,
}

impl ChannelRequest {
    /// `None`: it is another request.
    pub async fn of(request: &mut Parts) -> Option<Self> {
        let upgrade = WebSocketUpgrade::from_request_parts(request, &()).await.ok()?;
        Some(Self { upgrade, place: request.extensions.remove()? })
    }

    /// Passes the JSON of each call to `answer`, at most `most_calls` at a time. The futures are dropped when the client
    /// closes the connection.
    pub fn accept<F, T>(
        self,
        most_calls: usize,
        answer: impl Fn(&str) -> F + Send + 'static,
    ) -> Response
    where
        F: Future<Output = Option<T>> + Send + 'static,
        T: Serialize + 'static,
    {
        let Self { upgrade, place } = self;
        let upgrade = upgrade
            .read_buffer_size(BUFFER_BYTES)
            .max_message_size(CALL_BYTES)
            .max_frame_size(CALL_BYTES);
        upgrade.on_upgrade(move |socket| serve(socket, place, most_calls, answer).map(drop))
    }
}

async fn serve<F: Future<Output = Option<T>>, T: Serialize>(
    mut socket: WebSocket,
    UpgradedPlace { place, server }: UpgradedPlace,
    most_calls: usize,
    answer: impl Fn(&str) -> F,
) -> Option<()> {
    let mut calls = FuturesUnordered::new();
    let mut silent = pin!(sleep(server.silence()));
    let (mut needed, mut stopped) = (pin!(place.is_needed()), pin!(server.stopped()));
    let mut is_stopping = false;
    while !is_stopping || !calls.is_empty() {
        tokio::select! {
            biased;
            Some(answered) = calls.next() => {
                if let Some(text) = answered {
                    socket.send(text).await.ok()?;
                }
            }
            message = socket.recv(), if calls.len() < most_calls && !is_stopping => {
                let Message::Text(text) = message?.ok()? else { continue };
                let (number, json) = decode(&text)?;
                let in_progress = place.begin();
                calls.push(answer(json).map(move |answered| {
                    drop(in_progress);
                    encode(number, &answered?).map(Message::text)
                }));
                silent.as_mut().reset(Instant::now() + server.silence());
            }
            () = &mut stopped, if !is_stopping => is_stopping = true,
            () = &mut needed => break,
            () = &mut silent => break,
        }
    }
    None
}
