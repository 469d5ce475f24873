//! Consumes a queue over HTTP with acknowledgements, for `warrenctl message consume`.
//!
//! A get settles its messages before the client has them. This route instead keeps its AMQP session
//! between requests, so that messages stay unacknowledged until a later request acknowledges them.
//! However the session ends, the others are requeued. That does not count as a failed delivery,
//! because the client may never have seen them.
//!
//! Each response has a *receipt*, with which the same user continues the session on the same node. A
//! receipt works once, so a repeated request cannot acknowledge messages that no client has seen.

use super::amqp::{FetchedMessage, LocalClient, SettleMode};
use super::page::COUNT_MAX;
use super::room::counts_of;
use super::scan::find_queue;
use super::transfer::exact_fields;
use super::{fetch, message_json, optional_u64};
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinHandle};
use warren_model::QueueRef;
use warren_node::{ApiSession, Node};

/// A session ends after this time without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// No session starts while this many are idle. Those in a request have the API's general limit.
const IDLE_SESSIONS_MAX: usize = 128;
/// The same for one user.
const USER_SESSIONS_MAX: usize = 16;

/// The sessions that wait for their next request, each with the task that expires it.
#[derive(Clone, Default)]
pub(crate) struct IdleSessions(Arc<Mutex<BTreeMap<SessionKey, (Session, AbortHandle)>>>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SessionKey {
    user: String,
    vhost: String,
    queue: String,
    receipt: String,
}

struct Session {
    /// `None` once the session is closing.
    client: Option<LocalClient>,
    queue: String,
    /// The delivery tag of the last acknowledged message.
    acknowledged: u64,
    unacknowledged: u64,
}

/// Acknowledges earlier messages, and then fetches more or ends the session.
pub(crate) async fn consume(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    Extension(idle): Extension<IdleSessions>,
    PathParams((vhost, queue)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<Json<Value>, Error> {
    let found = find_queue(&node, &login, &vhost, &queue, false).await?;
    let number = |key| optional_u64(&body, key).map(Option::unwrap_or_default);
    let (acknowledged, count) = (number("acknowledge")?, number("count")?);
    let prefetch = optional_u64(&body, "prefetch")?.unwrap_or(COUNT_MAX.into());
    let closes = body.flag("close")?;
    if count > COUNT_MAX.into() || (closes && count > 0) {
        let reason = format!("count must be at most {COUNT_MAX}, and 0 if close is set");
        return Err(Error::bad_request(reason));
    }
    let key = SessionKey {
        user: login.principal.name().to_owned(),
        vhost,
        queue,
        receipt: body.optional_str("receipt")?.unwrap_or_default().to_owned(),
    };
    let mut session = if key.receipt.is_empty() {
        idle.check_limits(&key.user)?;
        let kind = ApiSession::ManyRequests;
        Session {
            client: Some(LocalClient::open_lossless(&node, &login, &key.vhost, kind).await?),
            queue: key.queue.clone(),
            acknowledged: 0,
            unacknowledged: 0,
        }
    } else {
        idle.take(&key)?
    };
    session.acknowledge(&key.queue, acknowledged).await?;
    if closes {
        if let Some(closing) = session.close() {
            // The task fails only if the node is stopping.
            let _ = closing.await;
        }
        return Ok(Json(json!({"messages": []})));
    }
    let count = count.min(prefetch.saturating_sub(session.unacknowledged));
    let format = |fetched| importable_row(fetched, &key);
    let (rows, _memory) = fetch(session.client()?, &key.queue, count, &node, format).await?;
    session.unacknowledged += rows.len() as u64;
    let mut response = json!({});
    if count > 0
        && rows.is_empty()
        && let Some(delay_ms) = token_delay_ms(&node, found).await
    {
        response["retry_after_ms"] = delay_ms.into();
    }
    response["receipt"] = idle.keep(key, session).into();
    response["messages"] = rows.into();
    Ok(Json(response))
}

/// Returns the longest wait for the next token, if a get may have found no message for lack of one.
async fn token_delay_ms(node: &Node, queue: QueueRef) -> Option<u64> {
    let rate = {
        let table = node.metadata().table().read();
        table
            .queue_settings(&table.queue_by_id(queue.id)?)
            .delivery_rate?
    };
    let has_more = counts_of(node, queue).await.is_none_or(|(counts, gauges)| {
        // The token may have arrived since the get.
        let may_be_blocked = gauges.paused || gauges.groups.is_some() || gauges.restore.is_some();
        gauges.is_throttled || (counts.ready > 0 && !may_be_blocked)
    });
    has_more.then(|| rate.interval_ms())
}

/// Formats a message so that an import can restore it, because the row may become its only copy.
fn importable_row(fetched: FetchedMessage, key: &SessionKey) -> Value {
    let exact = exact_fields(
        &fetched.exchange,
        &fetched.routing_key,
        &fetched.properties,
        &fetched.native,
    );
    let mut row = message_json(fetched, false, None);
    row["vhost"] = key.vhost.as_str().into();
    row["queue"] = key.queue.as_str().into();
    for (name, value) in exact {
        row[name] = value;
    }
    row
}

impl Session {
    /// Acknowledges the `count` oldest messages.
    async fn acknowledge(&mut self, queue: &str, count: u64) -> Result<(), Error> {
        if count == 0 {
            return Ok(());
        }
        self.unacknowledged = self.unacknowledged.checked_sub(count).ok_or_else(|| {
            Error::bad_request("acknowledge exceeds the number of unacknowledged messages")
        })?;
        self.acknowledged += count;
        let tag = self.acknowledged;
        self.client()?
            .settle_up_to(queue, tag, SettleMode::Ack)
            .await
    }

    /// Returns the client, with a new deadline.
    fn client(&mut self) -> Result<&mut LocalClient, Error> {
        let ended = || Error::unavailable("the session has ended");
        let client = self.client.as_mut().ok_or_else(ended)?;
        client.renew_deadline();
        Ok(client)
    }

    /// Requeues the unacknowledged messages, in a task that outlives a cancelled request.
    fn close(&mut self) -> Option<JoinHandle<()>> {
        let (client, queue) = (self.client.take()?, std::mem::take(&mut self.queue));
        let closing = async move { client.requeue_and_close(&queue).await };
        Some(Handle::try_current().ok()?.spawn(closing))
    }
}

/// A session is dropped when it expires, its request fails or its client disconnects.
impl Drop for Session {
    fn drop(&mut self) {
        self.close();
    }
}

impl IdleSessions {
    fn check_limits(&self, user: &str) -> Result<(), Error> {
        let all = self.0.lock();
        let of_user = all.keys().filter(|key| key.user == user).count();
        if all.len() < IDLE_SESSIONS_MAX && of_user < USER_SESSIONS_MAX {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "the HTTP API allows {USER_SESSIONS_MAX} consumers per user and {IDLE_SESSIONS_MAX} in total; stop one, or use AMQP"
        )))
    }

    fn take(&self, key: &SessionKey) -> Result<Session, Error> {
        let (session, expiry) = self.0.lock().remove(key).ok_or_else(|| {
            let reason = "the receipt has expired, has been used or is from another node";
            Error::new(StatusCode::BAD_REQUEST, "unknown_receipt", reason)
        })?;
        expiry.abort();
        Ok(session)
    }

    /// Stores a session under a new receipt, which it returns.
    fn keep(&self, key: SessionKey, session: Session) -> String {
        let receipt = format!("{:016x}", RandomState::new().hash_one(&key.receipt));
        let key = SessionKey {
            receipt: receipt.clone(),
            ..key
        };
        // A strong reference would keep a stopped node alive.
        let (all, expiring) = (Arc::downgrade(&self.0), key.clone());
        let expiry = tokio::spawn(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            drop(all.upgrade().and_then(|all| all.lock().remove(&expiring)));
        });
        self.0.lock().insert(key, (session, expiry.abort_handle()));
        receipt
    }
}
