//! Counts the messages in a queue that exists only for its link, so that an operator can be told what
//! stopping the link would discard.
//!
//! Cost: one request per [`INTERVAL`] while the link holds messages. The queue of a link that holds
//! none is empty.

use crate::client::{Connection, passive_queue, short};
use std::time::Duration;
use tokio::time::Instant;
use warren_client::CHANNEL;

const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct QueueGauge {
    /// The ready messages in the link's own queue, and in the one that it replaces.
    ready: [u32; 2],
    requested_at: Option<Instant>,
    is_awaited: bool,
}

impl QueueGauge {
    /// Requests the queue's length if that is due.
    pub(super) fn refresh(&mut self, source: &mut Connection, queue: &str) {
        if !self.is_awaited && self.requested_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            (self.requested_at, self.is_awaited) = (Some(Instant::now()), true);
            source.send(CHANNEL, passive_queue(short(queue)));
        }
    }

    pub(super) fn record(&mut self, is_own_queue: bool, ready: u32) {
        self.ready[usize::from(!is_own_queue)] = ready;
        self.is_awaited &= !is_own_queue;
    }

    pub(super) fn ready(&self) -> u64 {
        self.ready.into_iter().map(u64::from).sum()
    }
}
