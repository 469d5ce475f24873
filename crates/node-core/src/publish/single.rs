//! Publishes one message for a user without an AMQP connection, for the HTTP API.
//!
//! Validation, permissions and statistics are those of a mandatory publish on a channel in confirm
//! mode.

use super::batches::deadlines::OutcomeUnknown;
use super::obstacle::RoutingObstacle;
use super::quotas::Throttle;
use super::standalone::{SessionInterrupted, StandalonePublisher};
use super::{OutgoingMessage, PublishTag, Publisher, PublishingUser};
use crate::audit::{self, Actor};
use crate::auth::principal::Principal;
use crate::publish::PublishHandles;
use crate::stats::protocol::ClientProtocol;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use warren_admission::{Reason, Writer};
use warren_amqp091_session::{Limits, check_properties, check_size, with_reply_address};
use warren_model::{QueueId, Refusal};
use warren_routing::{RouteError, Table};
use warren_session_host::{CombinedOutcome, MessageCounts, PublishOutcome, RejectReason};

/// The protocol in metrics. The message has the format of AMQP 0-9-1.
const COUNTED_AS: ClientProtocol = ClientProtocol::Amqp091;
/// Size of a content header frame without its properties: framing, class, weight and body size.
const HEADER_FRAME_BYTES: usize = warren_amqp091::FRAME_OVERHEAD + 12;
/// The number of queues that an error names.
const NAMED_QUEUES_MAX: usize = 10;

/// The reason why a message was not confirmed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The message is invalid, its exchange does not exist, or the user may not publish it.
    #[error("{}", .0.text)]
    Refused(Refusal),
    /// A resource alarm is blocking publishers.
    #[error("publishers are blocked: a node is low on memory or disk")]
    Blocked,
    /// The virtual host stores too much, for the given reason.
    #[error("publishers are blocked: {}", .0.text())]
    VhostBlocked(Reason),
    /// The message would have to wait for its virtual host's quotas for longer than the timeout.
    #[error(
        "the message was not published: the virtual host's publish rate or max-bytes would delay it for too long; try again later"
    )]
    Throttled,
    /// The node has no lease and cannot route.
    #[error("this node has lost contact with the majority of the cluster and cannot route")]
    NoLease,
    /// A destination queue did not accept the message.
    #[error("the message was not accepted: a queue is full, or its leader is unreachable")]
    Nacked,
    /// The named queue is full, and its overflow setting refuses publishes.
    #[error("the message was not accepted: queue '{0}' is full, and rejects publishes")]
    QueueFull(String),
    /// Some queues accepted the message and others did not, as the text describes.
    #[error("{0}; publishing it again would add another copy where it was accepted")]
    PartlyAccepted(String),
    /// No outcome arrived, for the given reason.
    #[error("{0}; the outcome of the publish is unknown")]
    Unknown(String),
}

impl From<Reason> for PublishError {
    fn from(reason: Reason) -> Self {
        match matches!(reason, Reason::Vhost(_)) {
            true => Self::VhostBlocked(reason),
            false => Self::Blocked,
        }
    }
}

/// Publishes a message for an authenticated user and waits up to `timeout` for its queues to accept
/// it, or as long as an AMQP publish if they are replicated. It may first wait as long for its virtual
/// host's rates. Returns false if the message was unroutable.
///
/// # Errors
/// See [`PublishError`].
pub async fn publish(
    handles: &Arc<PublishHandles>,
    principal: &Principal,
    actor: &Actor,
    vhost: &str,
    message: &OutgoingMessage<'_>,
    timeout: Duration,
) -> Result<bool, PublishError> {
    let quotas = &handles.quotas;
    let wait_max = timeout * u32::from(quotas.may_sleep(vhost));
    let mut throttle = Throttle::with_wait_max(quotas.clone(), wait_max);
    let (mut session, until) = loop {
        let until = Instant::now() + timeout;
        if !handles.cluster.metadata().wait_routable(timeout).await {
            return Err(PublishError::NoLease);
        }
        let checked = principal.decide(|| check(handles, principal, actor, vhost, message));
        checked.await.map_err(PublishError::Refused)?;
        let session = StandalonePublisher::open(handles);
        if admit(&session.publisher, &mut throttle, vhost, message)? {
            break (session, until);
        }
        drop(session);
        let due = throttle.take_retry().ok_or(PublishError::Throttled)?;
        quotas.sleep_until(vhost, message.cost().bytes, due).await;
    };
    let (outcomes, routed) = loop {
        let replay = RoutingObstacle::possible_replay(&handles.cluster);
        let started =
            principal.decide(|| start_publish(&mut session, principal, actor, vhost, message));
        match started.await {
            Err(refusal) if RouteError::is_replaying(&refusal) && Instant::now() < until => {
                // The session must keep handling its inbox while it waits.
                tokio::select! {
                    biased;
                    _ = session.drive() => {}
                    _ = timeout_at(until, replay.wait(&handles.cluster)) => {}
                }
            }
            result => break result.map_err(PublishError::Refused)?,
        }
    };
    let queues = outcomes - session.publisher.take_history_count();
    let mut results = QueueResults::default();
    let outcome = wait_for_outcomes(&mut session, outcomes, until, &mut results).await;
    let counts = MessageCounts {
        publish: 1,
        confirm: matches!(outcome, Ok(Some(true))).into(),
        return_unroutable: (queues == 0).into(),
        ..MessageCounts::default()
    };
    handles
        .counters
        .count_messages(COUNTED_AS, Some(vhost), counts, Instant::now());
    match outcome {
        Ok(Some(true)) => Ok(queues > 0),
        Ok(Some(false)) => {
            Err(results.into_error(&handles.cluster.metadata().table().read(), &routed))
        }
        Err(reason) => Err(unknown_outcome(&reason)),
        Ok(None) => Err(PublishError::Unknown(format!(
            "no response within {} s: the queue leader may be unreachable or overloaded",
            timeout.as_secs()
        ))),
    }
}

/// Returns whether the message may be published now, or the reason why it is blocked.
fn admit(
    publisher: &Publisher,
    throttle: &mut Throttle,
    vhost: &str,
    message: &OutgoingMessage<'_>,
) -> Result<bool, Reason> {
    let (alarms, writer) = (&publisher.handles.alarms, Writer::publish(vhost));
    if let Err(reason) = alarms.decide(writer, || publisher.destinations(vhost, message)) {
        let bytes = publisher.reserve_bytes(vhost, message, reason);
        if !throttle.admit_to_reserve(vhost, bytes.ok_or(reason)?) {
            return throttle.retry_at().map(|_| false).ok_or(reason);
        }
    }
    Ok(throttle.admit(vhost, message.cost()))
}

fn unknown_outcome(reason: &SessionInterrupted) -> PublishError {
    // The text of this reason is for a connection, and already says that the outcome is unknown.
    if let SessionInterrupted::OutcomeUnknown(OutcomeUnknown::NoResponse(shard, waited)) = reason {
        let (shard, seconds) = (shard.0, waited.as_secs());
        return PublishError::Unknown(format!("shard {shard} has not responded for {seconds} s"));
    }
    PublishError::Unknown(reason.to_string())
}

fn check(
    handles: &PublishHandles,
    principal: &Principal,
    actor: &Actor,
    vhost: &str,
    message: &OutgoingMessage<'_>,
) -> Result<(), Refusal> {
    let table = handles.cluster.metadata().table().read();
    if let Err(refusal) = principal.check_vhost(&table, vhost) {
        if !principal.has_open_questions() {
            let exchange = String::from_utf8_lossy(message.exchange);
            audit::change_refused(actor, "exchange.publish", vhost, &exchange, &refusal.text);
        }
        return Err(refusal);
    }
    check_sizes(&handles.cluster.settings().limits, message)?;
    with_reply_address(message.properties, None)?;
    check_properties(message.properties, principal.name(), || {
        principal.may_impersonate(&table)
    })
}

/// Checks that consumers could receive the message.
pub fn check_sizes(limits: &Limits, message: &OutgoingMessage<'_>) -> Result<(), Refusal> {
    check_size(message.body.len() as u64, limits.message_max)?;
    // Consumers receive the properties in a single frame, so they must fit in one.
    let (frame, max) = (
        message.properties.len() + HEADER_FRAME_BYTES,
        limits.frame_max,
    );
    if max != 0 && frame > max as usize {
        let text = format!("the properties need a frame of {frame} bytes; frame_max is {max}");
        return Err(Refusal::precondition_failed(text));
    }
    Ok(())
}

/// Routes and enqueues the message. Returns the number of outcomes to expect, and the queues.
fn start_publish(
    session: &mut StandalonePublisher,
    principal: &Principal,
    actor: &Actor,
    vhost: &str,
    message: &OutgoingMessage<'_>,
) -> Result<(u32, Vec<QueueId>), Refusal> {
    let publishing_user = PublishingUser {
        principal,
        vhost,
        actor: &|| actor.clone(),
    };
    let tag = PublishTag {
        series: 0,
        sequence: 0,
    };
    let (publisher, mut queues) = (&mut session.publisher, Vec::new());
    let outcomes = publisher.publish_and_inspect(&publishing_user, message, Some(tag), |hops| {
        queues.extend(
            hops.iter()
                .filter(|hop| !hop.is_history)
                .map(|hop| hop.queue),
        );
    })?;
    session.publisher.count_traffic(COUNTED_AS, Instant::now());
    // An unroutable message awaits no outcome, but may have a firehose copy to send.
    session.publisher.flush();
    Ok((outcomes, queues))
}

/// Returns whether all queues accepted the message, or `None` after `until`. For replicated queues, the
/// publisher's own deadlines apply instead, which a busy leader extends.
async fn wait_for_outcomes(
    session: &mut StandalonePublisher,
    mut outstanding: u32,
    until: Instant,
    results: &mut QueueResults,
) -> Result<Option<bool>, SessionInterrupted> {
    let mut combined = CombinedOutcome::default();
    while outstanding > 0 {
        if session.publisher.has_uncommitted_publishes() {
            session.drive().await?;
        } else if let Ok(driven) = timeout_at(until, session.drive()).await {
            driven?;
        } else {
            return Ok(None);
        }
        session.publisher.report_outcomes(|_, outcome| {
            outstanding -= 1;
            results.record(outcome);
            combined.record(outcome);
        });
    }
    Ok(Some(combined.is_success()))
}

/// What the queues have done with the message.
#[derive(Default)]
struct QueueResults {
    accepted: usize,
    rejected: BTreeSet<String>,
    /// A rejecting queue that is full.
    full: Option<String>,
}

impl QueueResults {
    fn record(&mut self, outcome: PublishOutcome<'_>) {
        match outcome {
            PublishOutcome::Accepted => self.accepted += 1,
            PublishOutcome::Neutral | PublishOutcome::QueueDeleted => {}
            PublishOutcome::Rejected { reason, queue } => {
                if reason == RejectReason::MaxLength {
                    self.full = Some(queue.to_owned());
                }
                self.rejected.insert(queue.to_owned());
            }
        }
    }

    /// Explains a rejection. An outcome does not name a queue that has accepted the message, so
    /// those are the others among `routed`.
    fn into_error(self, table: &Table, routed: &[QueueId]) -> PublishError {
        let names = routed.iter().filter_map(|id| table.queue_by_id(*id));
        let others: BTreeSet<_> = names
            .filter(|queue| !self.rejected.contains(queue.name))
            .map(|queue| queue.name.to_owned())
            .collect();
        if self.accepted == 0 || others.is_empty() {
            return self
                .full
                .map_or(PublishError::Nacked, PublishError::QueueFull);
        }
        // The message may still wait for the unresponsive node of a queue.
        let part = match self.accepted < others.len() {
            true => format!("{} of ", self.accepted),
            false => String::new(),
        };
        let cause = self.full.map_or_else(
            || "a queue's leader is unreachable".to_owned(),
            |queue| format!("queue '{queue}' is full"),
        );
        PublishError::PartlyAccepted(format!(
            "the message was accepted by {part}{}, but not by {}: {cause}",
            list_queues(&others),
            list_queues(&self.rejected)
        ))
    }
}

fn list_queues(names: &BTreeSet<String>) -> String {
    let named = names.iter().take(NAMED_QUEUES_MAX);
    let list = Vec::from_iter(named.map(|name| format!("'{name}'"))).join(", ");
    match names.len() {
        1 => format!("queue {list}"),
        count if count <= NAMED_QUEUES_MAX => format!("queues {list}"),
        count => format!("queues {list} and {} more", count - NAMED_QUEUES_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::ShardId;

    #[test]
    fn timeout_says_once_that_the_outcome_is_unknown() {
        let reason = OutcomeUnknown::NoResponse(ShardId(3), Duration::from_secs(15));
        assert_eq!(
            unknown_outcome(&reason.into()).to_string(),
            "shard 3 has not responded for 15 s; the outcome of the publish is unknown"
        );
    }
}
