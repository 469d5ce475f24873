//! The `holds` invariant: a message belongs to one consumer at a time.
//!
//! While a consumer on a running, fault-free node has a message unacked, or after it has acked it,
//! the message must not be delivered again, regardless of faults on other nodes.
//!
//! The server may notice a broken connection before the client does. An apparent duplicate is
//! therefore only a suspicion at first, and is dropped if the connection turns out to have ended or
//! its node to have been faulted. For a no-ack delivery the node settles the message itself, so the
//! end of the connection is not a valid explanation. A duplicate is also tolerated if the second
//! delivery arrived late through a faulted node and that consumer's connection then ended.
//!
//! One repeat is allowed regardless of faults. A classic queue may deliver a message that was published
//! without confirms before its commit. If an election then loses that entry, the message is stored
//! again and arrives flagged. That may happen to [`EARLY_MAX`] messages per queue and election. Any
//! other message must not be delivered early, because a failover could then repeat it.

use super::positions::{Assignment, EARLY_MAX, body_digest};
use crate::message::MessageId;
use crate::options::node_name;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long after a suspicious delivery the first consumer may still discover that its connection
/// has ended.
const SUSPICION_DELAY: Duration = Duration::from_secs(3);
/// An ack is certain to be in the log if its connection survives for this long afterwards.
const ACK_COMMIT_TIME: Duration = Duration::from_secs(10);

/// The state of a delivered message at its consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Settlement {
    Unacked,
    Acknowledged(Duration),
    /// Delivered in no-ack mode, so the node settles it.
    NoAck,
    Requeued,
}

#[derive(Clone, Copy, Debug)]
struct Holder {
    connection: u32,
    since: Duration,
    /// Whether the delivery was marked as redelivered.
    is_flagged: bool,
    settlement: Settlement,
}

#[derive(Clone, Copy, Debug)]
struct Connection {
    node: usize,
    ended: Option<Duration>,
}

#[derive(Debug)]
struct Suspicion {
    connection: u32,
    since: Duration,
    /// The connection that received the second delivery, and when.
    other: (u32, Duration),
    due: Duration,
    /// Whether the first delivery was in no-ack mode, where the end of the connection does not
    /// explain a duplicate.
    no_ack: bool,
    description: String,
}

/// Tracks the latest consumer of each message.
#[derive(Debug, Default)]
pub struct UnackedTracker {
    holders: BTreeMap<String, BTreeMap<MessageId, Holder>>,
    connections: BTreeMap<u32, Connection>,
    suspicions: Vec<Suspicion>,
    repeated_deliveries: u64,
    /// The messages that may be delivered early, by digest.
    unawaited: BTreeMap<u64, MessageId>,
    /// The messages that must not be, by digest.
    awaited: BTreeMap<u64, MessageId>,
    /// The number of lost early deliveries, by queue and term.
    lost_counts: BTreeMap<(u64, u64), u32>,
    /// The messages of those deliveries, and whether each may still be repeated.
    stored_again: BTreeMap<MessageId, bool>,
}

impl UnackedTracker {
    /// The invariant's name.
    pub const NAME: &str = "holds";

    /// Records that a client has opened a channel on `node`.
    pub(crate) fn opened(&mut self, connection: u32, node: usize) {
        let ended = None;
        self.connections
            .insert(connection, Connection { node, ended });
    }

    /// Records that a channel has ended, or may have.
    pub(crate) fn ended(&mut self, connection: u32, now: Duration) {
        if let Some(known) = self.connections.get_mut(&connection) {
            known.ended.get_or_insert(now);
        }
    }

    /// Records that a message is published without confirms, to one classic queue.
    pub(crate) fn allow_early_delivery(&mut self, id: MessageId) {
        self.unawaited.insert(body_digest(&id.body()), id);
    }

    /// Records that a message is published with confirms or to a quorum queue, and is never republished.
    pub(crate) fn forbid_early_delivery(&mut self, id: MessageId) {
        self.awaited.insert(body_digest(&id.body()), id);
    }

    /// Checks that an assignment is no forbidden early delivery.
    pub(crate) fn check_assignment(&self, assignment: &Assignment) -> Result<(), String> {
        match self.awaited.get(&assignment.digest) {
            Some(id) if assignment.is_early => Err(format!(
                "message {id} was delivered before its commit, although it was published with confirms or to a quorum queue"
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Records that an election has lost an early delivery, whose message is now stored again. Returns the
    /// message if that allows a repeat.
    pub(crate) fn early_delivery_lost(&mut self, early: &Assignment) -> Option<MessageId> {
        let id = self.unawaited.remove(&early.digest)?;
        let count = self
            .lost_counts
            .entry((early.queue, early.term))
            .or_default();
        *count += 1;
        (*count <= EARLY_MAX).then(|| {
            self.stored_again.insert(id, true);
            id
        })
    }

    /// Returns whether a message was stored again after an election had lost its early delivery.
    pub(crate) fn is_stored_again(&self, id: MessageId) -> bool {
        self.stored_again.contains_key(&id)
    }

    /// Records a delivery from a replicated queue, and raises a suspicion if the message still
    /// belongs to an earlier consumer.
    pub(crate) fn delivered(
        &mut self,
        queue: &str,
        (id, is_flagged): (MessageId, bool),
        connection: u32,
        now: Duration,
    ) {
        let holder = Holder {
            connection,
            since: now,
            is_flagged,
            settlement: Settlement::Unacked,
        };
        let of_queue = match self.holders.get_mut(queue) {
            Some(of_queue) => of_queue,
            None => self.holders.entry(queue.to_owned()).or_default(),
        };
        let may_repeat = self.stored_again.get_mut(&id);
        let is_stored_again = may_repeat.is_some();
        let is_allowed_repeat = is_flagged && may_repeat.is_some_and(std::mem::take);
        let Some(before) = of_queue.insert(id, holder) else {
            return;
        };
        self.repeated_deliveries += 1;
        if is_allowed_repeat {
            return;
        }
        if is_stored_again && !is_flagged && before.is_flagged && before.connection != connection {
            // The repeat has overtaken the early delivery, and its consumer is the real holder.
            of_queue.insert(id, before);
            return;
        }
        let Some(held_on) = self.connections.get(&before.connection) else {
            return;
        };
        let (is_suspicious, state) = match before.settlement {
            Settlement::Requeued => (false, String::new()),
            Settlement::NoAck => (true, "received it in no-ack mode".to_owned()),
            Settlement::Unacked => (held_on.ended.is_none(), "still has it unacked".to_owned()),
            Settlement::Acknowledged(at) => (
                held_on
                    .ended
                    .is_none_or(|ended| ended > at + ACK_COMMIT_TIME),
                format!("acknowledged it at {at:?}"),
            ),
        };
        if is_suspicious {
            self.suspicions.push(Suspicion {
                connection: before.connection,
                since: before.since,
                other: (connection, now),
                due: now + SUSPICION_DELAY,
                no_ack: before.settlement == Settlement::NoAck,
                description: format!(
                    "queue '{queue}' delivered message {id} at {now:?} to consumer {connection}, although consumer {} at {}, which got it at {:?}, {state}",
                    before.connection,
                    node_name(held_on.node),
                    before.since
                ),
            });
        }
    }

    /// Records that a consumer has acked or requeued a message.
    pub(crate) fn settled(
        &mut self,
        queue: &str,
        id: MessageId,
        connection: u32,
        requeued: bool,
        now: Duration,
    ) {
        let settlement = if requeued {
            Settlement::Requeued
        } else {
            Settlement::Acknowledged(now)
        };
        self.set_settlement(queue, id, connection, settlement);
    }

    /// Records that a delivery was made in no-ack mode.
    pub(crate) fn settled_no_ack(&mut self, queue: &str, id: MessageId, connection: u32) {
        self.set_settlement(queue, id, connection, Settlement::NoAck);
    }

    fn set_settlement(
        &mut self,
        queue: &str,
        id: MessageId,
        connection: u32,
        settlement: Settlement,
    ) {
        let held = self
            .holders
            .get_mut(queue)
            .and_then(|of_queue| of_queue.get_mut(&id))
            .filter(|holder| holder.connection == connection);
        if let Some(holder) = held {
            holder.settlement = settlement;
        }
    }

    /// Evaluates the suspicions that are due. `faulted` returns whether a node has been faulted
    /// since a given time.
    pub(crate) fn check(
        &mut self,
        now: Duration,
        faulted: impl Fn(usize, Duration) -> bool,
    ) -> Result<(), String> {
        if self.suspicions.is_empty() {
            return Ok(());
        }
        let (due, later) = std::mem::take(&mut self.suspicions)
            .into_iter()
            .partition(|suspicion: &Suspicion| suspicion.due <= now);
        self.suspicions = later;
        for suspicion in due {
            let Some(connection) = self.connections.get(&suspicion.connection) else {
                continue;
            };
            let has_ended = |connection: &Connection| {
                connection.ended.is_some_and(|ended| ended <= suspicion.due)
            };
            // The second delivery may have been in flight when its node was marked down, and the
            // node passed it on before learning of that.
            let (other, at) = suspicion.other;
            let came_late = self
                .connections
                .get(&other)
                .is_some_and(|other| has_ended(other) && faulted(other.node, at));
            let ended = has_ended(connection);
            if (suspicion.no_ack || !ended)
                && !faulted(connection.node, suspicion.since)
                && !came_late
            {
                return Err(suspicion.description);
            }
        }
        Ok(())
    }

    /// Returns the number of deliveries of messages that had been delivered before.
    #[must_use]
    pub fn repeated_deliveries(&self) -> u64 {
        self.repeated_deliveries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: MessageId = MessageId {
        publisher: 1,
        number: 1,
    };

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn with_unacked_message() -> UnackedTracker {
        let mut holds = UnackedTracker::default();
        holds.opened(1, 0);
        holds.opened(2, 1);
        holds.delivered("q", (ID, false), 1, at(1));
        holds
    }

    #[test]
    fn redelivery_of_unacked_message_is_detected() {
        let mut holds = with_unacked_message();
        holds.delivered("q", (ID, true), 2, at(2));
        holds.check(at(4), |_, _| false).unwrap();
        assert!(holds.check(at(5), |_, _| false).is_err());
        let mut holds = with_unacked_message();
        holds.delivered("q", (ID, true), 2, at(2));
        holds
            .check(at(5), |node, since| node == 0 && since == at(1))
            .unwrap();
        let mut holds = with_unacked_message();
        holds.delivered("q", (ID, true), 2, at(2));
        holds.ended(1, at(4));
        holds.check(at(5), |_, _| false).unwrap();
    }

    /// Reports the early delivery of `id` as lost in `term`.
    fn lose(holds: &mut UnackedTracker, id: MessageId, term: u64) -> Option<MessageId> {
        holds.early_delivery_lost(&Assignment {
            term,
            digest: body_digest(&id.body()),
            ..Assignment::default()
        })
    }

    #[test]
    fn lost_early_delivery_allows_one_flagged_repeat_of_an_unawaited_publish() {
        let is_allowed = |is_unawaited, is_lost, flags: &[bool]| {
            let mut holds = with_unacked_message();
            if is_unawaited {
                holds.allow_early_delivery(ID);
            }
            if is_lost {
                lose(&mut holds, ID, 1);
            }
            for flag in flags {
                holds.delivered("q", (ID, *flag), 2, at(2));
            }
            holds.check(at(5), |_, _| false).is_ok()
        };
        assert!(is_allowed(true, true, &[true]));
        assert!(!is_allowed(true, true, &[false]));
        assert!(!is_allowed(true, true, &[true, true]));
        assert!(!is_allowed(true, false, &[true]));
        assert!(!is_allowed(false, true, &[true]));
    }

    #[test]
    fn only_the_early_delivery_to_another_connection_may_follow_its_repeat() {
        let is_allowed = |is_flagged, connection| {
            let mut holds = UnackedTracker::default();
            holds.opened(1, 0);
            holds.allow_early_delivery(ID);
            lose(&mut holds, ID, 1);
            holds.delivered("q", (ID, true), 1, at(1));
            holds.delivered("q", (ID, is_flagged), connection, at(2));
            holds.check(at(5), |_, _| false).is_ok()
        };
        assert!(is_allowed(false, 2));
        assert!(!is_allowed(false, 1) && !is_allowed(true, 2));
    }

    #[test]
    fn repeats_are_limited_per_election() {
        let mut holds = UnackedTracker::default();
        let mut allows_repeat = |number, term| {
            let id = MessageId { number, ..ID };
            holds.allow_early_delivery(id);
            lose(&mut holds, id, term).is_some()
        };
        assert!((0..EARLY_MAX).all(|number| allows_repeat(number, 1)));
        assert!(!allows_repeat(1000, 1));
        assert!(allows_repeat(1001, 2));
    }

    #[test]
    fn late_delivery_through_faulted_node_is_tolerated() {
        let late = |ended: Option<Duration>, faulted: Option<usize>| {
            let mut holds = with_unacked_message();
            holds.delivered("q", (ID, true), 2, at(2));
            if let Some(ended) = ended {
                holds.ended(2, ended);
            }
            holds.check(at(5), |node, _| Some(node) == faulted)
        };
        late(Some(at(3)), Some(1)).unwrap();
        assert!(late(Some(at(3)), None).is_err());
        assert!(late(None, Some(1)).is_err());
    }

    #[test]
    fn redelivery_is_detected_after_ack_but_allowed_after_requeue() {
        let mut holds = with_unacked_message();
        holds.settled("q", ID, 1, false, at(2));
        holds.ended(1, at(20));
        holds.delivered("q", (ID, true), 2, at(30));
        holds.check(at(40), |_, _| false).unwrap();
        let mut holds = with_unacked_message();
        holds.settled("q", ID, 1, false, at(2));
        holds.delivered("q", (ID, true), 2, at(30));
        assert!(holds.check(at(40), |_, _| false).is_err());
        let mut holds = with_unacked_message();
        holds.settled_no_ack("q", ID, 1);
        holds.ended(1, at(2));
        holds.delivered("q", (ID, true), 2, at(3));
        assert!(holds.check(at(40), |_, _| false).is_err());
        let mut holds = with_unacked_message();
        holds.settled("q", ID, 1, true, at(2));
        holds.delivered("q", (ID, true), 1, at(3));
        holds.check(at(40), |_, _| false).unwrap();
        assert_eq!(holds.repeated_deliveries(), 1);
    }
}
