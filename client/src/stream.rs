//! Server-sent events of a formation.
//!
//! The monitor sends at least a comment every second. A stream without any data for several seconds counts as lost,
//! even if the connection is still open.

use crate::error::ClientError;
use crate::transport::root_cause;
use reqwest::Response;
use serde::de::DeserializeOwned;
use shared::api::GroupStatus;
use shared::event::GroupEvent;
use std::collections::VecDeque;
use std::time::Duration;

/// Several keepalive intervals of the monitor.
const LONGEST_SILENCE: Duration = Duration::from_secs(5);
/// The maximum size of a message: a status has some kilobytes.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// An item of a stream.
#[derive(Clone, Debug, PartialEq)]
pub enum StreamItem {
    /// A new event.
    Event(Box<GroupEvent>),
    /// A changed status.
    Status(Box<GroupStatus>),
    /// A keepalive.
    Alive,
}

/// The events of a formation, and its status.
#[derive(Debug)]
pub struct EventStream {
    url: String,
    response: Response,
    parser: MessageParser,
    read: VecDeque<StreamMessage>,
}

impl EventStream {
    pub(crate) fn new(url: String, response: Response) -> Self {
        Self { url, response, parser: MessageParser::default(), read: VecDeque::new() }
    }

    /// The next item; `None` if the monitor has closed the stream. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<StreamItem>, ClientError> {
        loop {
            if let Some(message) = self.read.pop_front() {
                return self.parse(&message).map(Some);
            }
            let chunk = tokio::time::timeout(LONGEST_SILENCE, self.response.chunk()).await;
            let silent = format!("no message for {} s", LONGEST_SILENCE.as_secs());
            let chunk = chunk.map_err(|_| self.lost(&silent))?;
            let Some(chunk) = chunk.map_err(|error| self.lost(&root_cause(&error)))? else {
                return Ok(None);
            };
            self.read.extend(self.parser.take(&chunk));
            if self.parser.held() > MAX_MESSAGE_BYTES {
                return Err(self.strange("an incomplete message"));
            }
        }
    }

    fn parse(&self, message: &StreamMessage) -> Result<StreamItem, ClientError> {
        match message {
            StreamMessage::Comment => Ok(StreamItem::Alive),
            StreamMessage::Data { event, data } if event == "status" => {
                self.json(data).map(Box::new).map(StreamItem::Status)
            }
            StreamMessage::Data { data, .. } => {
                self.json(data).map(Box::new).map(StreamItem::Event)
            }
        }
    }

    fn json<T: DeserializeOwned>(&self, data: &str) -> Result<T, ClientError> {
        serde_json::from_str(data)
            .map_err(|error| self.strange(&format!("unexpected JSON: {error}")))
    }

    fn lost(&self, why: &str) -> ClientError {
        let why = format!("{}: {why}", self.url);
        ClientError::Unreachable { tried: vec![self.url.clone()], why, maybe_delivered: true }
    }

    fn strange(&self, why: &str) -> ClientError {
        ClientError::Protocol { url: self.url.clone(), why: why.to_owned() }
    }
}

/// A message of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StreamMessage {
    Data { event: String, data: String },
    Comment,
}

/// Assembles messages from chunks of any size.
#[derive(Debug, Default)]
struct MessageParser {
    /// The beginning of an incomplete line.
    line: Vec<u8>,
    event: String,
    data: Option<String>,
}

impl MessageParser {
    /// The messages that a chunk completes.
    fn take(&mut self, piece: &[u8]) -> Vec<StreamMessage> {
        let mut messages = Vec::new();
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                messages.extend(self.take_line(String::from_utf8_lossy(&line).trim_end()));
            }
        }
        messages
    }

    /// The size of the incomplete message.
    fn held(&self) -> usize {
        self.line.len() + self.data.as_ref().map_or(0, String::len)
    }

    fn take_line(&mut self, line: &str) -> Option<StreamMessage> {
        if line.is_empty() {
            let event = std::mem::take(&mut self.event);
            return self.data.take().map(|data| StreamMessage::Data { event, data });
        }
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "" => return Some(StreamMessage::Comment),
            "event" => value.clone_into(&mut self.event),
            "data" => match &mut self.data {
                Some(data) => {
                    data.push('\n');
                    data.push_str(value);
                }
                None => self.data = Some(value.to_owned()),
            },
            // The event itself contains the id; other fields are not used.
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn damaged_streams_are_read_alike_in_pieces_of_any_size(
            text in damage::near(&[TEXT]),
            size in 1..100_usize,
        ) {
            let mut parser = MessageParser::default();
            let whole = parser.take(text.as_bytes());
            let held = parser.held();
            let mut parser = MessageParser::default();
            let pieces = text.as_bytes().chunks(size);
            let messages: Vec<_> = pieces.flat_map(|piece| parser.take(piece)).collect();
            prop_assert_eq!((messages, parser.held()), (whole, held));
        }
    }

    const TEXT: &str = "id: 1\nevent: phase\ndata: {\"a\":1}\n\n:\n\nevent: status\r\ndata: é\r\n\
                        data: ü\n\nevent: forgotten\n\ndata: last\n\n";

    fn data(event: &str, data: &str) -> StreamMessage {
        StreamMessage::Data { event: event.to_owned(), data: data.to_owned() }
    }

    #[test]
    fn pieces_may_end_anywhere() {
        let expected = [
            data("phase", "{\"a\":1}"),
            StreamMessage::Comment,
            data("status", "é\nü"),
            data("", "last"),
        ];
        for size in 1..TEXT.len() {
            let mut parser = MessageParser::default();
            let pieces = TEXT.as_bytes().chunks(size);
            let messages: Vec<_> = pieces.flat_map(|piece| parser.take(piece)).collect();
            assert_eq!(messages, expected, "in pieces of {size}");
            assert_eq!(parser.held(), 0);
        }
    }

    #[test]
    fn what_has_not_ended_is_held() {
        let mut parser = MessageParser::default();
        assert!(parser.take(b"data: 123\ndata: 4").is_empty());
        assert_eq!(parser.held(), 10);
    }
}
