//! The rules that are tried by following messages: the queues that each takes, and its promises.

use super::{WAIT, WAIT_MS};
use crate::invariants::{ArrivalOrder, Guarantees, LengthLimit};
use crate::operator::OperatorAction;
use crate::workloads::WorkloadContext;
use std::time::Duration;
use warren_protocol::OwnedTable;

/// A limit that a few bodies reach.
const BYTES_MAX: u16 = 300;
const PRIORITY_MAX: u8 = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Case {
    Ttl,
    /// Each message has its own time to live.
    ExactExpiry,
    /// Each message has its own delay.
    Delay,
    /// The same, through an exchange of the type `x-delayed-message`.
    DelayingExchange,
    /// The queue is not durable.
    TtlInMemory,
    /// Dead letters count for the length of their queue until their target has them.
    AtLeastOnce,
    AtMostOnce,
    /// The time to live comes when the messages are there.
    Policy,
    Rejection,
    DeliveryLimit,
    DropHead,
    DropBytes,
    /// Dead letters wait for a target that refuses them, so a leader is likely to die with some.
    FullTarget,
    /// The full target has `reject-publish-dlx`.
    PassedOn,
    /// Dead letters have no target at first.
    Parking,
    RejectPublish,
    RejectBytes,
    RejectPublishDlx,
    ClassicPriorities,
    QuorumPriorities,
    Pause,
    /// A commit stands for a confirm, and a rollback for a refusal.
    Transactions,
    /// Some acknowledgements are rolled back, and their messages have to come again.
    RolledBackAcks,
}

use Case::*;

impl Case {
    pub(super) const ALL: [Self; 23] = [
        Ttl,
        ExactExpiry,
        Delay,
        DelayingExchange,
        TtlInMemory,
        AtLeastOnce,
        AtMostOnce,
        Policy,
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

    /// The arguments of its queues. Messages are published to the first, and the dead letters of
    /// each go to the next.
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
            Delay | DelayingExchange | Pause | Transactions | RolledBackAcks => vec![plain()],
        }
    }

    pub(super) fn guarantees(self) -> Guarantees {
        let (order, limit) = match self {
            Ttl | TtlInMemory | AtLeastOnce | AtMostOnce | Policy | DropHead => {
                (ArrivalOrder::DeadLetter, None)
            }
            ClassicPriorities | QuorumPriorities | Pause | Transactions => {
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

    /// Whether all messages die, so that none ends in the first queue.
    pub(super) fn dead_letters_all(self) -> bool {
        self.queues().len() > 1 && !matches!(self, DropBytes | RejectPublishDlx)
    }

    /// Whether messages are taken only when all are published.
    pub(super) fn consumes_after_publishing(self) -> bool {
        self.has_priorities() || self == Parking
    }

    pub(super) fn is_transacted(self) -> bool {
        matches!(self, Transactions | RolledBackAcks)
    }

    fn has_priorities(self) -> bool {
        matches!(self, ClassicPriorities | QuorumPriorities)
    }

    /// The operator's action without which no message arrives.
    pub(super) fn release(self) -> Option<OperatorAction> {
        let releases = [
            (Policy, OperatorAction::SetTtl(WAIT_MS)),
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

    /// Draws the time that a message takes to its end.
    pub(super) fn delay(self, ctx: &mut WorkloadContext) -> Duration {
        if matches!(self, ExactExpiry | Delay | DelayingExchange) {
            Duration::from_millis(1 + ctx.below(2 * WAIT_MS as usize) as u64)
        } else if matches!(self, Ttl | TtlInMemory | AtLeastOnce | AtMostOnce | Policy) {
            WAIT
        } else {
            Duration::ZERO
        }
    }
}
