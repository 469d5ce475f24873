//! Sessions that keep reading while their publishes must wait, because acknowledgements and
//! heartbeats arrive between the publishes.
//!
//! Such a session keeps the publishes that the host cannot take in a bounded *backlog*. Its input
//! stalls only when that is full.

use crate::{Host, PublishStatus, QueueSession, is_provisional};
use warren_model::Refusal;

/// The size of a backlog at which input stalls.
pub const BACKLOG_BYTES_MAX: u64 = 8 << 20;
/// The same during an alarm. It is larger, so that the settlements which may end the alarm are
/// still read.
pub const ALARM_BACKLOG_BYTES_MAX: u64 = 64 << 20;
/// The same while the node's connections together buffer too much.
const EXHAUSTED_BACKLOG_BYTES_MAX: u64 = 64 << 10;

/// A session with a backlog. In each iteration, the host calls [`Self::set_pressure`],
/// [`Self::resume`] if there is a backlog, and [`Self::input`].
pub trait DuplexSession: QueueSession {
    /// Updates the host's state.
    fn set_pressure(&mut self, pressure: Pressure);
    /// Retries the work that has waited for the host.
    fn resume(&mut self, host: &mut impl Host);
    /// Processes the client's bytes, and returns how many it has consumed. The next call passes the
    /// others again.
    fn input(&mut self, input: &[u8], host: &mut impl Host) -> usize;
    /// Returns whether any of the client's work waits for [`Self::resume`].
    fn has_backlog(&self) -> bool;
    /// Returns whether the session takes no more input until its backlog has shrunk.
    fn is_input_stalled(&self) -> bool;
    /// Returns whether another iteration should follow at once, because a reply or an outcome may
    /// have ended a wait. It must be false after [`Self::resume`], until the next reply or outcome.
    fn can_resume(&self) -> bool;
    /// Returns the memory that counts towards [`Pressure::is_memory_exhausted`].
    fn shared_bytes(&self) -> u64;
    /// Returns how many bytes of deliveries [`Self::resume`] and [`Self::input`] have written since
    /// the last call.
    fn take_delivery_bytes(&mut self) -> usize {
        0
    }
    /// Publishes the backlog regardless of the host's window, just before the session is dropped.
    fn finish_publishes(&mut self, _: &mut impl Host) {}
}

/// The reasons why the host wants fewer messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Pressure {
    /// A resource alarm blocks publishes.
    pub is_alarm: bool,
    /// The alarm has blocked all publishes for longer than consumers should wait.
    pub is_alarm_prolonged: bool,
    /// Too many of the connection's publishes wait for their outcomes.
    pub is_window_full: bool,
    /// The node's connections together buffer too much.
    pub is_memory_exhausted: bool,
}

impl Pressure {
    /// Returns the size of the backlog at which input stalls.
    #[inline]
    pub fn backlog_bytes_max(self) -> u64 {
        match (self.is_memory_exhausted, self.is_alarm) {
            (true, _) => EXHAUSTED_BACKLOG_BYTES_MAX,
            (false, true) => ALARM_BACKLOG_BYTES_MAX,
            (false, false) => BACKLOG_BYTES_MAX,
        }
    }
}

/// A session's next step after it has passed a publish to its host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PublishAttempt {
    /// The host has taken the message.
    Taken {
        /// The number of outcomes that the host will report if the publish has a sequence number.
        outcomes: u32,
        /// Whether the message was routed to a queue.
        has_queue: bool,
    },
    /// The session must keep the message, and try again in [`DuplexSession::resume`].
    RetryLater,
    /// The session must keep the message, send [`crate::HostRequest::Authorize`], and try again
    /// after the reply.
    RetryAuthorized,
    /// The refusal is final.
    Refused(Refusal),
    /// The node cannot route, and the wait for that to change has timed out.
    Unavailable(String),
}

impl PublishAttempt {
    /// Interprets the status that `host` has just returned.
    #[inline]
    pub fn new(status: PublishStatus, host: &mut impl Host) -> Self {
        let taken = |outcomes, has_queue| Self::Taken {
            outcomes,
            has_queue,
        };
        match status {
            PublishStatus::Routed(outcomes) => taken(outcomes, true),
            PublishStatus::Remembered(outcomes) => taken(outcomes, false),
            PublishStatus::Unroutable => taken(0, false),
            PublishStatus::Busy => Self::RetryLater,
            PublishStatus::Refused(refusal) if is_provisional(&refusal, host) => {
                Self::RetryAuthorized
            }
            PublishStatus::Refused(refusal) => Self::Refused(refusal),
            PublishStatus::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}
