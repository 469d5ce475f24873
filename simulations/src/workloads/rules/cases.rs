//! The queue settings that are tested by tracing messages, with the queues that each needs and the
//! guarantees that it gives.

use super::{WAIT, WAIT_MS};
use crate::invariants::{ArrivalOrder, Guarantees, LengthLimit};
use crate::operator::OperatorAction;
use crate::workloads::WorkloadContext;
use std::time::Duration;
use warren_amqp091::OwnedTable;

/// A byte limit that a few messages reach.
const BYTES_MAX: u16 = 300;
const PRIORITY_MAX: u8 = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Case {
    Ttl,
    /// Each message has its own TTL.
    ExactExpiry,
    /// Each message has its own delay.
    Delay,
    /// Each message has its own delay, applied by an `x-delayed-message` exchange.
    DelayingExchange,
    /// TTL on a non-durable queue.
    TtlInMemory,
    /// Dead letters count towards their queue's length until the target has confirmed them.
    AtLeastOnce,
    AtMostOnce,
    /// A policy sets a length limit of 0 after the messages have been enqueued.
    Policy,
    /// A policy sets a TTL after the messages have been enqueued, which must not expire them.
    LateTtl,
    Rejection,
    DeliveryLimit,
    DropHead,
    DropBytes,
    /// The target nacks dead letters, so some are likely to be pending when a leader fails.
    FullTarget,
    /// The target is full and has `reject-publish-dlx`.
    PassedOn,
    /// The dead-letter target does not exist at first, so messages are parked.
    Parking,
    RejectPublish,
    RejectBytes,
    RejectPublishDlx,
    ClassicPriorities,
    QuorumPriorities,
    Pause,
    /// A commit counts as a confirm, and a rollback as a nack.
    Transactions,
    /// Some acks are rolled back, and their messages must be redelivered.
    RolledBackAcks,
}

use Case::*;

impl Case {
    pub(super) const ALL: [Self; 24] = [
        Ttl,
        ExactExpiry,
        Delay,
        DelayingExchange,
        TtlInMemory,
        AtLeastOnce,
        AtMostOnce,
        Policy,
        LateTtl,
        Rejection,
        DeliveryLimit,
        DropHead,
        DropBytes,
        FullTarget,
        PassedOn,
        Parking,
        RejectPublish,
        RejectBytes,
        RejectPublishDlx,
        ClassicPriorities,
        QuorumPriorities,
        Pause,
        Transactions,
        RolledBackAcks,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Ttl => "ttl",
            ExactExpiry => "exact-expiry",
            Delay => "delay",
            DelayingExchange => "delaying-exchange",
            TtlInMemory => "ttl-in-memory",
            AtLeastOnce => "at-least-once",
            AtMostOnce => "at-most-once",
            Policy => "policy",
            LateTtl => "late-ttl",
            Rejection => "rejection",
            DeliveryLimit => "delivery-limit",
            DropHead => "drop-head",
            DropBytes => "drop-bytes",
            FullTarget => "full-target",
            PassedOn => "passed-on",
            Parking => "parking",
            RejectPublish => "reject-publish",
            RejectBytes => "reject-bytes",
            RejectPublishDlx => "reject-publish-dlx",
            ClassicPriorities => "classic-priorities",
            QuorumPriorities => "quorum-priorities",
            Pause => "pause",
            Transactions => "transactions",
            RolledBackAcks => "rolled-back-acks",
        }
    }

    /// Returns the arguments of the case's queues. Messages are published to the first queue, and
    /// each queue dead-letters to the next.
    pub(super) fn queues(self) -> Vec<OwnedTable> {
        let plain = OwnedTable::new;
        let with = |key, number: i32| plain().put(key, number).clone();
        let named = |key, text: &str| plain().put(key, text).clone();
        let length = |max| with("x-max-length", max);
        let bytes = || with("x-max-length-bytes", BYTES_MAX.into());
        let quorum = || named("x-queue-type", "quorum");
        let refusing = |mut limit: OwnedTable| limit.put("x-overflow", "reject-publish").clone();
        let passing_on = || length(1).put("x-overflow", "reject-publish-dlx").clone();
        let by_strategy = |strategy: &str| {
            let mut queue = refusing(length(20));
            queue.put("x-queue-type", "quorum");
            queue.put("x-message-ttl", WAIT_MS);
            queue.put("x-dead-letter-strategy", strategy);
            vec![queue, plain()]
        };
        match self {
            AtLeastOnce => by_strategy("at-least-once"),
            AtMostOnce => by_strategy("at-most-once"),
            Ttl | TtlInMemory => vec![with("x-message-ttl", WAIT_MS), plain()],
            ExactExpiry => vec![named("x-expiry", "exact"), plain()],
            Policy | Rejection => vec![plain(), plain()],
            DeliveryLimit => vec![quorum().put("x-delivery-limit", 1).clone(), plain()],
            DropHead | Parking => vec![length(0), plain()],
            DropBytes => vec![bytes(), plain()],
            FullTarget => vec![length(0), refusing(length(5))],
            PassedOn => vec![length(0), passing_on(), plain()],
            RejectPublish => vec![refusing(length(1))],
            RejectBytes => vec![refusing(bytes())],
            RejectPublishDlx => vec![passing_on(), plain()],
            ClassicPriorities => vec![with("x-max-priority", PRIORITY_MAX.into())],
            QuorumPriorities => vec![quorum()],
            Delay | DelayingExchange | Pause | LateTtl | Transactions | RolledBackAcks => {
                vec![plain()]
            }
        }
    }

    pub(super) fn guarantees(self) -> Guarantees {
        let (order, limit) = match self {
            Ttl | TtlInMemory | AtLeastOnce | AtMostOnce | Policy | DropHead => {
                (ArrivalOrder::DeadLetter, None)
            }
            ClassicPriorities | QuorumPriorities | Pause | LateTtl | Transactions => {
                (ArrivalOrder::Queue, None)
            }
            RejectPublish | RejectPublishDlx => (ArrivalOrder::Any, Some(LengthLimit::Messages(1))),
            RejectBytes => (
                ArrivalOrder::Any,
                Some(LengthLimit::Bytes(BYTES_MAX.into())),
            ),
            ExactExpiry | Delay | Rejection | DeliveryLimit | DropBytes | FullTarget | PassedOn
            | Parking | DelayingExchange | RolledBackAcks => (ArrivalOrder::Any, None),
        };
        Guarantees {
            order,
            limit,
            is_punctual: !matches!(
                self,
                Rejection | DeliveryLimit | FullTarget | Parking | RolledBackAcks
            ),
            may_lose: matches!(self, TtlInMemory | AtMostOnce),
            dead_letters_nacked: self == RejectPublishDlx,
        }
    }

    /// Returns whether every message is dead-lettered, so that none remains in the first queue.
    pub(super) fn dead_letters_all(self) -> bool {
        self.queues().len() > 1 && !matches!(self, DropBytes | RejectPublishDlx)
    }

    /// Returns whether consuming starts only after all messages have been published.
    pub(super) fn consumes_after_publishing(self) -> bool {
        self.has_priorities() || matches!(self, Parking | LateTtl)
    }

    pub(super) fn is_transacted(self) -> bool {
        matches!(self, Transactions | RolledBackAcks)
    }

    fn has_priorities(self) -> bool {
        matches!(self, ClassicPriorities | QuorumPriorities)
    }

    /// Returns the operator action that is required before any message can arrive.
    pub(super) fn release(self) -> Option<OperatorAction> {
        let releases = [
            (Policy, OperatorAction::DropAll),
            (LateTtl, OperatorAction::SetTtl),
            (Parking, OperatorAction::Unpark),
            (Pause, OperatorAction::Resume),
        ];
        let mut releases = releases.into_iter();
        releases.find_map(|(case, action)| (case == self).then_some(action))
    }

    /// Draws a message's priority.
    pub(super) fn priority(self, ctx: &mut WorkloadContext) -> Option<u8> {
        self.has_priorities()
            .then(|| *ctx.pick(&[0, 1, 4, PRIORITY_MAX]))
    }

    /// Draws the time after which a message is due in its final queue.
    pub(super) fn delay(self, ctx: &mut WorkloadContext) -> Duration {
        if matches!(self, ExactExpiry | Delay | DelayingExchange) {
            Duration::from_millis(1 + ctx.below(2 * WAIT_MS as usize) as u64)
        } else if matches!(self, Ttl | TtlInMemory | AtLeastOnce | AtMostOnce) {
            WAIT
        } else {
            Duration::ZERO
        }
    }
}
