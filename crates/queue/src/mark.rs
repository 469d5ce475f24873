//! A message's mark: its delivery counts, and why it is not simply waiting in its place.
//!
//! Most messages never get one. A mark is written to the shard's log whole, so every replica
//! knows it without knowing the queue's rules.
//!
//! ```text
//! Ready ──given back with a pause, or published with a delay──▶ Delayed ──its time──▶ ready
//!   └──rejected, expired, too many, failed too often──▶ Dying ──▶ gone, or Parked ──▶ Ready
//! ```

use crate::codec::ByteReader;
use rkyv::{Archive, Deserialize, Serialize};

/// Why a message dies.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeathReason {
    /// A consumer rejected it without requeueing it.
    Rejected,
    /// Its time to live was over.
    Expired,
    /// The queue was full.
    Maxlen,
    /// Too many of its deliveries failed.
    DeliveryLimit,
}

impl DeathReason {
    /// All reasons, in the order of their stored numbers.
    pub const ALL: [Self; 4] = [
        Self::Rejected,
        Self::Expired,
        Self::Maxlen,
        Self::DeliveryLimit,
    ];

    /// Its name in the header `x-death`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Expired => "expired",
            Self::Maxlen => "maxlen",
            Self::DeliveryLimit => "delivery_limit",
        }
    }
}

/// Where a marked message stands. It says what [`DeliveryState::at`] means.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DeliveryPhase {
    /// In its place. `at`: when an operator returned it, from which its time to live counts; or 0.
    #[default]
    Ready,
    /// Ready from the time `at` on.
    Delayed,
    /// On its way to the dead-letter exchange. `at` counts the queue's deaths, for their order.
    DeadLettering(DeathReason),
    /// Out of the way of consumers since the time `at`.
    Parked(DeathReason),
}

/// A mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeliveryState {
    /// Where the message stands.
    pub phase: DeliveryPhase,
    /// See [`State`].
    pub at: u64,
    /// How often it was delivered and came back: `x-acquired-count`.
    pub returns: u32,
    /// How many of those deliveries failed: `x-delivery-count`.
    pub failures: u32,
}

/// The first millisecond at which `span_ms` have passed since any moment of the millisecond
/// `from_ms`.
pub(crate) fn deadline_after(from_ms: u64, span_ms: u64) -> u64 {
    from_ms
        .saturating_add(span_ms)
        .saturating_add(u64::from(span_ms > 0))
}

impl DeliveryState {
    /// The same counts, of a message that waits for so long.
    pub(crate) fn delayed(self, from_ms: u64, delay_ms: u64) -> Self {
        self.with_phase(DeliveryPhase::Delayed, deadline_after(from_ms, delay_ms))
    }

    /// The end of the message's delay, if it has or had one.
    #[inline]
    pub(crate) fn due_ms(self) -> Option<u64> {
        (self.phase == DeliveryPhase::Delayed).then_some(self.at)
    }

    /// The same counts in another state.
    pub(crate) fn with_phase(self, phase: DeliveryPhase, at: u64) -> Self {
        Self { phase, at, ..self }
    }

    /// Appends the stored form: state (1), reason (1), `at` (8), returns (4), failures (4).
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
