//! Limits the resources used by all requests that carry messages or definitions: AMQP sessions,
//! memory and concurrent imports. The memory of parsed JSON is limited for all requests.
//!
//! The router installs the middleware in this module. A request that exceeds a limit fails
//! immediately with 503 instead of waiting, because a waiting request would itself hold memory.

use crate::error::Error;
use axum::body::HttpBody;
use axum::extract::{RawPathParams, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use warren_memory::{Charge, Ledger, Pool, round_down};

/// Maximum number of concurrent AMQP sessions that the API opens in one virtual host, and in all. A
/// saturated shard holds publishes for a long time, which must not lock out other tenants.
const VHOST_SESSIONS_MAX: usize = 64;
const SESSIONS_MAX: usize = 4 * VHOST_SESSIONS_MAX;
/// Each virtual host gets this many even beyond the total. The listener's connections bound their sum.
const VHOST_SESSIONS_MIN: usize = 4;
/// Maximum size of one request body, well below the total so that several fit at once.
pub(crate) const BODY_BYTES_MAX: usize = 32 << 20;
/// Parsed JSON may take this many times the size of its text. Compact definitions need about 12.
const PARSED_RATIO_MAX: usize = 16;
/// Parsed JSON of up to this size is accepted whatever its ratio. That fits the largest number of
/// queues in an import even if they have nothing but short names.
const PARSED_BYTES_ANY_RATIO: usize = 32 << 20;

/// The remaining capacity under each limit.
#[derive(Clone)]
pub(crate) struct ResourceLimits {
    /// The open sessions of each virtual host that has any.
    sessions: Arc<Mutex<BTreeMap<String, usize>>>,
    memory: Arc<Ledger>,
    imports: Arc<Semaphore>,
    plans: Arc<Semaphore>,
    history_scans: Arc<Semaphore>,
}

impl ResourceLimits {
    pub(crate) fn new(memory: Arc<Ledger>) -> Self {
        Self {
            sessions: Arc::default(),
            memory,
            imports: Arc::new(Semaphore::new(1)),
            plans: Arc::new(Semaphore::new(1)),
            history_scans: Arc::new(Semaphore::new(1)),
        }
    }

    /// Waits for the node's single permit to plan, which copies a virtual host's topology. Several
    /// teams may deploy at once, and the memory of a waiting request is already reserved.
    pub(crate) async fn acquire_plan_permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        let permit = self.plans.clone().acquire_owned().await;
        permit.map_err(|_| Error::unavailable("the node is shutting down"))
    }

    /// Waits for the node's single permit to search the routing history for a user who is not an
    /// administrator. Such users queue here, so administrators and applies never wait behind them all.
    pub(crate) async fn acquire_history_permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        let permit = self.history_scans.clone().acquire_owned().await;
        permit.map_err(|_| Error::unavailable("the node is shutting down"))
    }

    /// Acquires the node's single import permit.
    pub(crate) fn acquire_import_permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.imports.clone().try_acquire_owned().map_err(|_| {
            Error::unavailable(
                "another definitions import is running on this node; retry when it has finished",
            )
        })
    }
}

/// Adds a message or a body to a charge, with a KiB for its overhead.
pub(crate) fn reserve_message(charge: &mut Charge, bytes: usize) -> Result<(), Error> {
    reserve(charge, charge.bytes() + bytes as u64 + 1024, "messages")
}

/// Sets a charge, or fails with 503.
pub(crate) fn reserve(charge: &mut Charge, bytes: u64, purpose: &str) -> Result<(), Error> {
    charge.try_set(bytes).ok_or_else(|| {
        Error::unavailable(format!(
            "the HTTP API has reached its memory limit for {purpose}; retry later, or in smaller parts"
        ))
    })
}

/// Holds the memory that one request's parsed body occupies, until the request ends.
#[derive(Clone)]
pub(crate) struct ParsedJsonBudget(Arc<Mutex<Charge>>);

impl ParsedJsonBudget {
    /// Reserves the memory for parsing `text`. Fails with 413 if the text expands too much, and
    /// with 503 if the node lacks the memory.
    pub(crate) fn reserve_for(&self, text: &str) -> Result<(), Error> {
        let size = crate::json::footprint::parsed_size(text);
        let size_max = PARSED_BYTES_ANY_RATIO.max(text.len() * PARSED_RATIO_MAX);
        let mut charge = self.0.lock();
        let size_max = size_max.min(*charge.ledger().bounds(Pool::HttpWork).end() as usize);
        if size > size_max {
            let reason = format!(
                "the body has too many JSON values: parsing it would take {} MiB, and the limit is {} MiB; send it in smaller parts",
                size >> 20,
                size_max >> 20
            );
            return Err(Error::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "bad_request",
                reason,
            ));
        }
        // Rounding admits small requests to a full node.
        reserve(&mut charge, round_down(size as u64), "requests")
    }
}

/// Middleware that gives a request its [`ParsedJsonBudget`].
pub(crate) async fn track_parsed_json(
    State(bounds): State<ResourceLimits>,
    mut request: Request,
    next: Next,
) -> Response {
    let budget = ParsedJsonBudget(Arc::new(bounds.memory.charge(Pool::HttpWork).into()));
    // Extractors drop the request, so this function keeps a handle until the handler returns.
    request.extensions_mut().insert(budget.clone());
    next.run(request).await
}

/// Returns the body size limit for a publish: the largest message in base64, plus `overhead` for
/// the surrounding JSON.
pub(crate) fn publish_body_max(message_max: u64, overhead: usize) -> usize {
    let message = usize::try_from(message_max / 3 + 1).unwrap_or(usize::MAX);
    message
        .saturating_mul(4)
        .saturating_add(overhead)
        .min(BODY_BYTES_MAX)
}

/// Returns the body size limit for frames of a backup, and the most that such a body reserves. One
/// message may exceed the total for all requests, and then leaves no room for a second.
pub(crate) fn frames_body_max(message_max: u64) -> (usize, usize) {
    let body_max = BODY_BYTES_MAX + message_max as usize;
    (body_max, body_max.min(3 * BODY_BYTES_MAX))
}

/// Counts as one session of a virtual host until it is dropped.
pub(crate) struct SessionSlot {
    sessions: Arc<Mutex<BTreeMap<String, usize>>>,
    vhost: String,
}

impl SessionSlot {
    pub(crate) fn take(bounds: &ResourceLimits, vhost: &str) -> Result<Self, Error> {
        let mut sessions = bounds.sessions.lock();
        // Each takes no more than it leaves, so that a few slow virtual hosts leave plenty.
        let free = SESSIONS_MAX.saturating_sub(sessions.values().sum());
        let share = free.clamp(VHOST_SESSIONS_MIN, VHOST_SESSIONS_MAX);
        if sessions.get(vhost).copied().unwrap_or(0) >= share {
            return Err(Error::unavailable(format!(
                "the HTTP API has reached its limit of {VHOST_SESSIONS_MAX} sessions per virtual host, or this one's share of {SESSIONS_MAX} in total; retry later, or use AMQP"
            )));
        }
        *sessions.entry(vhost.to_owned()).or_default() += 1;
        Ok(Self {
            sessions: bounds.sessions.clone(),
            vhost: vhost.to_owned(),
        })
    }
}

impl Drop for SessionSlot {
    fn drop(&mut self) {
        let mut sessions = self.sessions.lock();
        if let Some(count @ 2..) = sessions.remove(&self.vhost) {
            sessions.insert(std::mem::take(&mut self.vhost), count - 1);
        }
    }
}

/// Middleware that reserves a session slot and memory for the request body.
pub(crate) async fn limit_sessions(
    State((bounds, body_max)): State<(ResourceLimits, usize)>,
    path: Result<RawPathParams, axum::extract::rejection::RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    let vhost = path.iter().flatten().find(|(name, _)| *name == "vhost");
    let _session = SessionSlot::take(&bounds, vhost.map_or("", |(_, vhost)| vhost))?;
    limit_body_memory(State((bounds, body_max)), request, next).await
}

/// Middleware that reserves memory for a large request body.
pub(crate) async fn limit_body_memory(
    State((bounds, body_max)): State<(ResourceLimits, usize)>,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    let mut memory = bounds.memory.charge(Pool::HttpBodies);
    reserve_message(&mut memory, declared_body_len(&request, body_max))?;
    Ok(next.run(request).await)
}

/// Returns the declared length of the request body, capped at `body_max`. An unknown length counts
/// as `body_max`.
fn declared_body_len(request: &Request, body_max: usize) -> usize {
    let length = request.body().size_hint().upper();
    length
        .and_then(|length| usize::try_from(length).ok())
        .map_or(body_max, |length| length.min(body_max))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::{Body, Bytes};

    #[test]
    fn virtual_host_at_its_session_limit_locks_out_no_other() {
        let bounds = ResourceLimits::new(Arc::default());
        let take = |vhost| SessionSlot::take(&bounds, vhost).ok();
        let slots = Vec::from_iter(std::iter::from_fn(|| take("busy")));
        assert_eq!(slots.len(), VHOST_SESSIONS_MAX);
        assert!(take("other").is_some());
        drop(slots);
        assert!(bounds.sessions.lock().is_empty());
    }

    #[test]
    fn several_busy_virtual_hosts_leave_sessions_to_others() {
        let bounds = ResourceLimits::new(Arc::default());
        let take_all = |vhost| {
            Vec::from_iter(std::iter::from_fn(|| {
                SessionSlot::take(&bounds, vhost).ok()
            }))
        };
        let slots = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"].map(take_all);
        assert_eq!(
            slots.each_ref().map(Vec::len),
            [64, 64, 64, 32, 16, 8, 4, 4, 4, 4]
        );
    }

    #[test]
    fn dropped_charge_releases_memory() {
        let memory = Arc::<Ledger>::default();
        let reserve = |bytes| {
            let mut charge = memory.charge(Pool::HttpBodies);
            reserve_message(&mut charge, bytes).map(|()| charge)
        };
        let max_bytes = memory.limit(Pool::HttpBodies) as usize - 1024;
        let all = reserve(max_bytes).unwrap();
        assert!(reserve(0).is_err());
        drop(all);
        assert!(reserve(max_bytes).is_ok());
        assert!(reserve(max_bytes + 1024).is_err());
    }

    #[test]
    fn concurrent_requests_share_memory_for_parsed_json() {
        let memory = Arc::<Ledger>::default();
        let mut others = memory.charge(Pool::HttpWork);
        others.set(memory.limit(Pool::HttpWork) - (90 << 10));
        let budget = || ParsedJsonBudget(Arc::new(memory.charge(Pool::HttpWork).into()));
        let (first, text) = (budget(), format!("[{}0]", "0,".repeat(1000)));
        assert!(first.reserve_for(&text).is_ok());
        assert!(budget().reserve_for(&text).is_err());
        drop(first);
        assert!(budget().reserve_for(&text).is_ok());
    }

    #[test]
    fn publish_body_limit_fits_largest_message_in_base64() {
        for message in [1_u64, 2, 3, 16 << 20] {
            let encoded = usize::try_from(message).unwrap().div_ceil(3) * 4;
            assert!(
                publish_body_max(message, 1000) >= encoded + 1000,
                "{message}"
            );
        }
        assert_eq!(publish_body_max(u64::MAX, 1), BODY_BYTES_MAX);
    }

    #[test]
    fn unknown_body_length_counts_as_maximum() {
        let len_of = |body| declared_body_len(&Request::new(body), 100);
        assert_eq!(len_of(Body::empty()), 0);
        assert_eq!(len_of(Body::from("1234567")), 7);
        assert_eq!(len_of(Body::from(vec![0; 700])), 100);
        let chunked = futures::stream::iter([Ok::<_, std::io::Error>(Bytes::from_static(b"x"))]);
        assert_eq!(len_of(Body::from_stream(chunked)), 100);
    }
}
