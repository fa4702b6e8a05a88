//! Extractors for parameters and bodies that reject bad input with an [`super::HttpFailure`].

use super::error::HttpFailure;
use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Query, RawPathParams, Request};
use axum::http::StatusCode;
use axum::http::header::CONTENT_LENGTH;
use axum::http::request::Parts;
use net::channel::ChannelRequest;
use serde::de::DeserializeOwned;
use shared::api::ErrorReason;
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::timeout;

/// The maximum size of a body, which is also the default of the HTTP server.
const MAX_BYTES: u64 = 2 << 20;
/// The longest time for a body, which is small.
const BODY_LIMIT: Duration = Duration::from_secs(10);

/// A JSON body.
pub(super) struct JsonBody<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = HttpFailure;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpFailure> {
        parse_body(&whole_body(request).await?).map(Self)
    }
}

pub(super) fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpFailure> {
    parse_text(str::from_utf8(body).map_err(invalid_body)?)
}

pub(super) fn parse_text<T: DeserializeOwned>(body: &str) -> Result<T, HttpFailure> {
    serde_json::from_str(body).map_err(invalid_body)
}

fn invalid_body(error: impl Display) -> HttpFailure {
    HttpFailure::bad_value(&format!("the body is invalid: {error}"))
}

/// A request for a channel.
pub(super) struct OpenChannel(pub(super) ChannelRequest);

impl<S: Send + Sync> FromRequestParts<S> for OpenChannel {
    type Rejection = HttpFailure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpFailure> {
        let request = ChannelRequest::of(parts).await;
        request.map(Self).ok_or_else(|| HttpFailure::bad_value("this path only opens a WebSocket"))
    }
}

/// Reads a body within the limits of size and time.
pub(super) async fn whole_body(request: Request) -> Result<Bytes, HttpFailure> {
    let length = request.headers().get(CONTENT_LENGTH).and_then(|it| it.to_str().ok());
    if length.and_then(|length| length.parse().ok()).is_some_and(|it: u64| it > MAX_BYTES) {
        let message = format!("the body has more than {} MB", MAX_BYTES >> 20);
        let status = StatusCode::PAYLOAD_TOO_LARGE;
        return Err(HttpFailure::new(status, ErrorReason::BadValue, &message));
    }
    let late = |_| {
        let message = "the body did not arrive in time";
        HttpFailure::new(StatusCode::REQUEST_TIMEOUT, ErrorReason::BadValue, message)
    };
    let bytes = timeout(BODY_LIMIT, Bytes::from_request(request, &())).await.map_err(late)?;
    bytes.map_err(|error| {
        HttpFailure::new(error.status(), ErrorReason::BadValue, &error.body_text())
    })
}

/// The query parameters.
pub(super) struct UrlParameters<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for UrlParameters<T> {
    type Rejection = HttpFailure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpFailure> {
        Query::try_from_uri(&parts.uri)
            .map(|query| Self(query.0))
            .map_err(|error| HttpFailure::bad_value(&format!("{error}")))
    }
}

/// The path parameters.
pub(super) struct PathPart(RawPathParams);

impl<S: Send + Sync> FromRequestParts<S> for PathPart {
    type Rejection = HttpFailure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpFailure> {
        RawPathParams::from_request_parts(parts, state)
            .await
            .map(Self)
            .map_err(|error| HttpFailure::bad_value(&error.to_string()))
    }
}

impl PathPart {
    /// One parameter, parsed.
    pub(super) fn parse<T>(&self, name: &str) -> Result<T, HttpFailure>
    where
        T: FromStr,
        T::Err: Display,
    {
        let text = self.0.iter().find(|(key, _)| *key == name).map(|(_, value)| value);
        text.unwrap_or_default().parse().map_err(|error: T::Err| {
            HttpFailure::bad_value(&format!("{name} in the path is invalid: {error}"))
        })
    }
}
