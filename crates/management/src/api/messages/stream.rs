//! Reads a stream's messages from an offset or a time, which requires the read permission.
//!
//! A request never waits for new messages. A client follows a stream by repeating it from
//! `resume_offset`, on any node.

use super::page::MessagePage;
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use warren_model::stream::StreamStart;
use warren_node::streams::{StreamBrowser, StreamError};
use warren_node::{Node, browse};

/// After this time, a request responds with the messages that it has read.
const READ_TIME_MAX: Duration = Duration::from_secs(5);

/// Where a request starts to read.
enum Start {
    Offset(u64),
    /// This many messages before the end.
    FromEnd(u64),
    Timestamp(u64),
}

impl Start {
    fn parse(parameters: &QueryParams) -> Result<Self, Error> {
        let start = match (parameters.get("offset"), parameters.get("timestamp_ms")) {
            (None | Some("first"), None) => Some(Self::Offset(0)),
            (Some("next"), None) => Some(Self::FromEnd(0)),
            (Some(offset), None) => match offset.strip_prefix('-') {
                Some(count) => count.parse().ok().map(Self::FromEnd),
                None => offset.parse().ok().map(Self::Offset),
            },
            (None, Some(time)) => time.parse().ok().map(Self::Timestamp),
            (Some(_), Some(_)) => None,
        };
        start.ok_or_else(|| {
            Error::bad_request(
                "set either offset to first, next or an integer, or timestamp_ms to a Unix time in milliseconds",
            )
        })
    }
}

/// Returns a page of messages, the stream's bounds, and the offset of the next page.
pub(crate) async fn browse(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    read(&node, &login, &names, &parameters).await.map(Json)
}

pub(super) async fn read(
    node: &Node,
    login: &HttpLogin,
    (vhost, name): &(String, String),
    parameters: &QueryParams,
) -> Result<Value, Error> {
    let failed = |error| crate::api::streams::stream_error(error, vhost, name);
    browse::find(node.admin(), &login.principal, vhost, name, false).await?;
    let stream = node.streams().find(vhost, name).map_err(failed)?;
    let (start, mut page) = (
        Start::parse(parameters)?,
        MessagePage::new(parameters, node)?,
    );
    let session = node.streams().session();
    let stats = session.stats(stream).await.map_err(failed)?;
    let from = match start {
        Start::Offset(offset) => offset,
        Start::FromEnd(count) => stats.next_offset.saturating_sub(count),
        Start::Timestamp(ms) => session
            .resolve(stream, StreamStart::Timestamp(ms))
            .await
            .map_err(failed)?,
    };
    let offsets = from.max(stats.first_offset)..stats.next_offset;
    let mut browser = StreamBrowser::new(session, stream, name, offsets);
    let deadline = Instant::now() + READ_TIME_MAX;
    while page.has_room() {
        let next = match timeout_at(deadline, browser.next()).await {
            Ok(next) => next.map_err(failed)?,
            Err(_) if page.rows.is_empty() => return Err(failed(StreamError::Unavailable)),
            Err(_) => None,
        };
        let Some(message) = next else { break };
        let fields = [
            ("age_ms", node.now_ms().saturating_sub(message.timestamp_ms)),
            ("offset", message.offset),
            ("timestamp_ms", message.timestamp_ms),
        ];
        page.push(&message.record, fields.map(|(name, n)| (name, n.into())))?;
    }
    let mut response = json!({
        "first_offset": stats.first_offset,
        "next_offset": stats.next_offset,
        "resume_offset": browser.next_offset(),
    });
    response["messages"] = page.rows.into();
    Ok(response)
}
