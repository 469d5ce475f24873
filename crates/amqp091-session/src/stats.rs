//! Message counters and status reports for a session and its channels.
//!
//! Counters only increase. The session has no clock, so the host computes rates: it calls
//! [`Session::sample_counts`] periodically, and each channel keeps its last two samples.

use crate::channel::ChannelState;
use crate::connection::Session;
use warren_session_host::MessageCounts;

/// The current state of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChannelStatus {
    /// The channel number.
    pub number: u16,
    /// Whether the channel is in confirm mode.
    pub confirm: bool,
    /// Publishes that wait for their outcome.
    pub unconfirmed: u64,
    /// Whether the channel is in transaction mode.
    pub transactional: bool,
    /// Publishes that wait for a commit.
    pub uncommitted: u64,
    /// Deliveries whose ack, nack or reject is waiting for a commit.
    pub acks_uncommitted: u64,
    /// Deliveries that wait for an acknowledgement.
    pub unacked: u64,
    /// The number of consumers.
    pub consumers: u32,
    /// Prefetch count for new consumers; 0 means unlimited.
    pub prefetch: u32,
    /// Channel-wide prefetch count; 0 means unlimited.
    pub global_prefetch: u32,
    /// Whether either side is closing the channel.
    pub closing: bool,
    /// The channel's message counters.
    pub counts: MessageCounts,
    /// The increase of the counters since the second most recent sample.
    pub recent: MessageCounts,
}

impl Session {
    /// Returns the message counters summed over all channels, including closed ones.
    pub fn counts(&self) -> MessageCounts {
        self.core.counts
    }

    /// Samples each channel's counters, for computing rates.
    pub fn sample_counts(&mut self) {
        for channel in self.channels.iter_mut() {
            channel.counts.sample();
        }
    }

    /// Returns the status of each channel, in ascending order of number.
    pub fn channels(&self) -> impl Iterator<Item = ChannelStatus> + '_ {
        self.channels.iter().map(|channel| ChannelStatus {
            number: channel.number,
            confirm: channel.confirms.is_some(),
            unconfirmed: channel.confirms.as_ref().map_or(0, |c| c.unconfirmed()),
            transactional: channel.transaction.is_some(),
            uncommitted: channel.transaction.as_ref().map_or(0, |t| t.publishes),
            acks_uncommitted: channel.unacked.staged_len() as u64,
            unacked: (channel.unacked.len() - channel.unacked.staged_len()) as u64,
            consumers: u32::try_from(channel.tags.len()).unwrap_or(u32::MAX),
            prefetch: channel.prefetch,
            global_prefetch: channel.global_prefetch.limit,
            closing: channel.state == ChannelState::Closing,
            counts: channel.counts.now,
            recent: channel.counts.recent(),
        })
    }
}
