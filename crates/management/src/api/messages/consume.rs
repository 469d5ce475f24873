//! Consumes a queue over HTTP with acknowledgements, for `warrenctl message consume`.
//!
//! A get settles its messages before the client has them. This route instead keeps its AMQP session
//! between requests, so that messages stay unacknowledged until a later request acknowledges them.
//! However the session ends, the others are requeued.
//!
//! Each response has a *receipt*, with which the same user continues the session on the same node. A
//! receipt works once, so a repeated request cannot acknowledge messages that nobody has seen.

use super::amqp::{LocalClient, SettleMode};
use super::browse::find_queue;
use super::page::COUNT_MAX;
use super::{fetch, message_json, optional_u64};
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::server::bounds::ResourceLimits;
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
use tokio::task::AbortHandle;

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
    client: LocalClient,
    /// The delivery tag of the last acknowledged message.
    acknowledged: u64,
    unacknowledged: u64,
}

/// Acknowledges earlier messages, and then fetches more or ends the session.
pub(crate) async fn consume(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    Extension(bounds): Extension<ResourceLimits>,
    Extension(idle): Extension<IdleSessions>,
    PathParams((vhost, queue)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<Json<Value>, Error> {
    find_queue(&node, &login, &vhost, &queue, false).await?;
    let number = |key| optional_u64(&body, key).map(Option::unwrap_or_default);
    let (acknowledged, count) = (number("acknowledge")?, number("count")?);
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
        Session {
            client: LocalClient::open(&node, &login, &key.vhost).await?,
            acknowledged: 0,
            unacknowledged: 0,
        }
    } else {
        idle.take(&key)?
    };
    session.acknowledge(&key.queue, acknowledged).await?;
    if closes {
        session.close(&key.queue).await;
        return Ok(Json(json!({"messages": []})));
    }
    let count = count.min(u64::from(COUNT_MAX) - session.unacknowledged);
    let format = |fetched| message_json(fetched, false, None);
    session.client.renew_deadline();
    let (rows, _memory) = fetch(&mut session.client, &key.queue, count, &bounds, format).await?;
    session.unacknowledged += rows.len() as u64;
    let mut response = json!({"receipt": idle.keep(key, session)});
    response["messages"] = rows.into();
    Ok(Json(response))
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
        self.client.renew_deadline();
        (self
            .client
            .settle_up_to(queue, self.acknowledged, SettleMode::Ack))
        .await
    }

    async fn close(mut self, queue: &str) {
        self.client.renew_deadline();
        // The end of the session requeues the messages too, but counts towards their delivery limit.
        if self.unacknowledged == 0
            || (self.client.settle_all(queue, SettleMode::Requeue).await).is_ok()
        {
            self.client.close().await;
        }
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
            let expired = all.upgrade().and_then(|all| all.lock().remove(&expiring));
            if let Some((session, _)) = expired {
                session.close(&expiring.queue).await;
            }
        });
        self.0.lock().insert(key, (session, expiry.abort_handle()));
        receipt
    }
}
