//! A publisher's part in the history of an exchange: storing messages in its history queue, and
//! letting a replay wait for the writes that are still in flight.

use super::routing::routes::Hop;
use super::{Hops, OutgoingMessage, PublishTag, Publisher};
use crate::cluster::directory::assignment::RingAssignment;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{Notify, watch};
use warren_model::QueueId;
use warren_model::metadata::RecordFlags;

/// Held from the routing of a message to a history queue until its outcome is known.
pub type HistoryWrite = Arc<watch::Sender<()>>;

/// This node's activity on history queues.
#[derive(Default)]
pub struct Histories {
    writes: Mutex<BTreeMap<QueueId, Weak<watch::Sender<()>>>>,
    /// Signalled when the routing table may have a new binding that waits for a history.
    pub replay_needed: Notify,
}

impl Histories {
    /// Registers a write. The caller must still hold the table lock under which it routed the
    /// message, so that no round of replay can begin in between.
    pub fn begin_write(&self, history: QueueId) -> HistoryWrite {
        let mut writes = self.writes.lock();
        let shared = writes.entry(history).or_default();
        shared.upgrade().unwrap_or_else(|| {
            let write = HistoryWrite::default();
            *shared = Arc::downgrade(&write);
            write
        })
    }

    /// Waits until the writes to the history queue that are in flight have outcomes.
    pub async fn writes_finished(&self, history: QueueId) {
        let write = self.writes.lock().get(&history).and_then(Weak::upgrade);
        if let Some(mut receiver) = write.map(|write| write.subscribe()) {
            // Nothing is sent, so this returns when the last write is dropped.
            let _ = receiver.changed().await;
        }
    }

    /// Forgets the history queues that have no write in flight.
    pub fn forget_idle(&self) {
        self.writes
            .lock()
            .retain(|_, write| write.strong_count() > 0);
    }
}

impl Publisher {
    /// Returns how many of the last message's destinations were history queues, and resets that
    /// number. A message that has no others is unroutable.
    #[inline]
    pub fn take_history_count(&mut self) -> u32 {
        std::mem::take(&mut self.history_count)
    }

    /// Puts the history queues of the current route in front of `hops`, and registers the writes
    /// with their batches.
    #[cold]
    pub(super) fn add_history_hops(&mut self, assignment: &RingAssignment, hops: &mut Hops) {
        let targets = self.route.queues.iter().copied();
        let targets = targets.filter(|target| self.route.histories().contains(&target.id));
        let targets: Vec<_> = targets.collect();
        self.history_count = targets.len() as u32;
        for target in targets {
            let hop = Hop {
                is_history: true,
                ..self.hop(assignment, target.id, target.place)
            };
            let write = self.handles.histories.begin_write(target.id);
            if let Some(index) = hop.outgoing {
                let writes = &mut self.outgoing[usize::from(index)].history_writes;
                if !writes.iter().any(|other| Arc::ptr_eq(other, &write)) {
                    writes.push(write);
                }
            }
            hops.insert(0, hop);
        }
    }

    /// Enqueues a message for the history queues at the start of `hops`, and returns their number.
    /// A delay is not applied there, because it would hide the message from a replay.
    #[cold]
    pub(super) fn enqueue_history(
        &mut self,
        message: &OutgoingMessage<'_>,
        flags: RecordFlags,
        hops: &[Hop],
        tag: Option<PublishTag>,
    ) -> u32 {
        let count = hops.iter().take_while(|hop| hop.is_history).count();
        let flags = flags.without(RecordFlags::EXCHANGE_DELAY | RecordFlags::DELIVERY_DELAY);
        self.enqueue(message, flags, &hops[..count], tag)
    }
}
