//! Detects direct replies that were lost with a peer link, or that their sender has dropped.
//!
//! Both nodes count the replies from one to the other, in a fixed number of slots that the address
//! selects. The sender reports its counts on each new link and after a drop, in order with its replies.
//! If the recipient has counted fewer in a slot, a caller of that slot has missed a reply.
//!
//! Cost: 2 KiB per peer, and one lock per reply on each node.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::NodeId;

const SLOTS: usize = 256;

/// The replies that this node has exchanged with each peer since their first link. The counts wrap.
#[derive(Default)]
pub struct ReplyCounts {
    sent: Mutex<BTreeMap<NodeId, Vec<u32>>>,
    received: Mutex<BTreeMap<NodeId, Vec<u32>>>,
    /// The slots of replies to nodes that this process has never been linked to. Clients choose those
    /// nodes, so they share one set.
    unsent: Mutex<BTreeSet<u8>>,
    /// The peers for which a report is scheduled.
    due: Mutex<BTreeSet<NodeId>>,
}

/// Returns an address's slot. All releases must agree on this function.
pub(super) fn slot_of(address: &[u8]) -> usize {
    let mix = |hash: u8, byte: &u8| hash.wrapping_mul(31).wrapping_add(*byte);
    address.iter().fold(0, mix).into()
}

fn count(counts: Option<&mut Vec<u32>>, address: &[u8]) {
    if let Some(count) = counts.and_then(|counts| counts.get_mut(slot_of(address))) {
        *count = count.wrapping_add(1);
    }
}

impl ReplyCounts {
    /// Counts a reply, and calls `send` so that no report can come between the two. `send` returns
    /// whether it has sent the reply. Returns false if it has not, and no report will count the reply.
    pub(super) fn send_reply(
        &self,
        to: NodeId,
        address: &[u8],
        send: impl FnOnce() -> bool,
    ) -> bool {
        let mut sent = self.sent.lock();
        count(sent.get_mut(&to), address);
        let is_tracked = send() || sent.contains_key(&to);
        if !is_tracked {
            self.unsent.lock().insert(slot_of(address) as u8);
        }
        is_tracked
    }

    /// Returns whether the caller must schedule a report, because none is scheduled.
    pub(super) fn request_report(&self, to: NodeId) -> bool {
        self.due.lock().insert(to)
    }

    /// Returns the slots in which a peer may have missed replies before its first link. Call this before
    /// [`Self::report`].
    pub(super) fn lost_before_first_link(&self, peer: NodeId) -> Vec<u8> {
        match self.sent.lock().contains_key(&peer) {
            true => Vec::new(),
            false => self.unsent.lock().iter().copied().collect(),
        }
    }

    /// Passes the counts for a peer to `send`.
    pub(super) fn report(&self, to: NodeId, send: impl FnOnce(Vec<u32>)) {
        let mut sent = self.sent.lock();
        self.due.lock().remove(&to);
        send(sent.entry(to).or_insert_with(|| vec![0; SLOTS]).clone());
    }

    pub(super) fn record_received(&self, from: NodeId, address: &[u8]) {
        count(self.received.lock().get_mut(&from), address);
    }

    /// Takes a peer's report, and returns the number of missing replies in each slot that lacks any. The
    /// first report finds none, because earlier replies were for another process.
    pub(super) fn compare(&self, from: NodeId, sent: &[u32]) -> BTreeMap<usize, u32> {
        let sent = &sent[..sent.len().min(SLOTS)];
        let received = self.received.lock().insert(from, sent.to_vec());
        // A peer that has restarted reports fewer.
        let pairs = sent.iter().zip(received.unwrap_or_default());
        let missing = pairs.map(|(sent, received)| sent.wrapping_sub(received));
        let slots = missing.enumerate();
        slots.filter(|(_, count)| count.cast_signed() > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(1);

    fn relink(sender: &ReplyCounts, recipient: &ReplyCounts) -> Vec<usize> {
        let mut lost = Vec::new();
        sender.report(PEER, |sent| {
            lost.extend(recipient.compare(PEER, &sent).into_keys())
        });
        lost
    }

    #[test]
    fn lost_reply_is_found_once_and_restarts_find_none() {
        let (sender, recipient) = (ReplyCounts::default(), ReplyCounts::default());
        sender.send_reply(PEER, b"early", || false);
        assert_eq!(
            sender.lost_before_first_link(PEER),
            [slot_of(b"early") as u8]
        );
        relink(&sender, &recipient);
        assert!(sender.lost_before_first_link(PEER).is_empty());
        sender.send_reply(PEER, b"arrives", || {
            recipient.record_received(PEER, b"arrives");
            true
        });
        sender.send_reply(PEER, b"lost", || true);
        assert_eq!(relink(&sender, &recipient), [slot_of(b"lost")]);
        assert!(relink(&sender, &recipient).is_empty());
        assert!(relink(&sender, &ReplyCounts::default()).is_empty());
        assert!(relink(&ReplyCounts::default(), &recipient).is_empty());
    }
}
