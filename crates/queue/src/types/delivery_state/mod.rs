//! Replicated per-message state: delivery counts, and whether the message is delayed,
//! dead-lettering or parked.
//!
//! Most messages never get a delivery state. The leader writes the complete value to the shard's
//! log, so replicas can store it without knowing the queue's settings.
//!
//! ```text
//! Ready ──requeued with a retry delay, or published with a delay──▶ Delayed ──due──▶ ready
//!   └──rejected, expired or over a limit──▶ DeadLettering ──▶ removed, or Parked ──▶ Ready
//! ```

mod map;

pub use map::DeliveryStateMap;

use crate::codec::ByteReader;
use rkyv::{Archive, Deserialize, Serialize};

/// Why a message is dead-lettered.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeathReason {
    /// A consumer rejected the message without requeueing it.
    Rejected,
    /// The message's TTL expired.
    Expired,
    /// The queue exceeded a length limit.
    Maxlen,
    /// The message exceeded the delivery limit.
    DeliveryLimit,
}

impl DeathReason {
    /// All reasons, indexed by their stored codes.
    pub const ALL: [Self; 4] = [
        Self::Rejected,
        Self::Expired,
        Self::Maxlen,
        Self::DeliveryLimit,
    ];

    /// Returns the name used in the `x-death` header.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Expired => "expired",
            Self::Maxlen => "maxlen",
            Self::DeliveryLimit => "delivery_limit",
        }
    }
}

/// The phase of a message's life cycle. It determines the meaning of [`DeliveryState::at`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DeliveryPhase {
    /// Deliverable in its normal order. `at` is the time at which an operator unparked the message,
    /// which restarts its TTL, or else 0.
    #[default]
    Ready,
    /// Not deliverable before the time `at`. The phase stays unchanged after that time.
    Delayed,
    /// Waiting for the dead-letter targets to confirm. `at` is a per-queue sequence number that
    /// keeps dead letters in order.
    DeadLettering(DeathReason),
    /// Hidden from consumers since the time `at`, until an operator handles the message.
    Parked(DeathReason),
}

/// Replicated state of one message: its delivery counts and its phase.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeliveryState {
    /// The current phase.
    pub phase: DeliveryPhase,
    /// A timestamp or sequence number; see [`DeliveryPhase`].
    pub at: u64,
    /// How often the message was delivered and requeued (`x-acquired-count`).
    pub returns: u32,
    /// How many of those deliveries failed (`x-delivery-count`).
    pub failures: u32,
}

/// Returns the first timestamp at which `span_ms` has certainly elapsed since `from_ms`. Timestamps
/// are truncated to milliseconds, so a non-zero span is rounded up by one.
pub(crate) fn deadline_after(from_ms: u64, span_ms: u64) -> u64 {
    from_ms
        .saturating_add(span_ms)
        .saturating_add(u64::from(span_ms > 0))
}

impl DeliveryState {
    /// Returns this state, delayed by `delay_ms` from `from_ms`. The counts are kept.
    pub(crate) fn delayed(self, from_ms: u64, delay_ms: u64) -> Self {
        self.with_phase(DeliveryPhase::Delayed, deadline_after(from_ms, delay_ms))
    }

    /// Returns the end of the message's delay, if it has or had one.
    #[inline]
    pub(crate) fn due_ms(self) -> Option<u64> {
        (self.phase == DeliveryPhase::Delayed).then_some(self.at)
    }

    /// Returns this state in another phase. The counts are kept.
    pub(crate) fn with_phase(self, phase: DeliveryPhase, at: u64) -> Self {
        Self { phase, at, ..self }
    }

    /// Appends the stored format: phase (1), reason (1), `at` (8), returns (4), failures (4).
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&match self.phase {
            DeliveryPhase::Ready => [0, 0],
            DeliveryPhase::Delayed => [1, 0],
            DeliveryPhase::DeadLettering(reason) => [2, reason as u8],
            DeliveryPhase::Parked(reason) => [3, reason as u8],
        });
        out.extend_from_slice(&self.at.to_le_bytes());
        out.extend_from_slice(&self.returns.to_le_bytes());
        out.extend_from_slice(&self.failures.to_le_bytes());
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let [phase, reason] = read.take()?;
        let reason = *DeathReason::ALL.get(usize::from(reason))?;
        let phases = [
            DeliveryPhase::Ready,
            DeliveryPhase::Delayed,
            DeliveryPhase::DeadLettering(reason),
            DeliveryPhase::Parked(reason),
        ];
        Some(Self {
            phase: *phases.get(usize::from(phase))?,
            at: read.u64()?,
            returns: read.u32()?,
            failures: read.u32()?,
        })
    }
}
