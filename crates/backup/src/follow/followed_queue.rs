//! A follower's record of one queue: the positions that its chain holds, and witnesses for them.

use super::live_ranges::{LiveRanges, remove_entries};
use super::request::Witness;
use crate::{Edit, MessageFrame, MissingQueue, QueueInfo};
use std::collections::BTreeMap;

/// A witness is kept after this many bytes, which a leader change may thus resend.
const WITNESS_SPACING_BYTES: usize = 4 << 20;
/// A smaller message counts as this size.
const MESSAGE_BYTES_MIN: usize = 1 << 10;

#[derive(Clone, Debug, Default)]
pub(super) struct FollowedQueue {
    vhost: String,
    name: String,
    live: LiveRanges<()>,
    bytes: u64,
    /// The hashes of some live messages, by position.
    witnesses: BTreeMap<u64, u64>,
    /// The witness that is kept only until a newer message arrives.
    provisional: Option<u64>,
    /// The bytes received since the last witness that stays.
    unwitnessed_bytes: usize,
}

impl FollowedQueue {
    pub(super) fn messages(&self) -> u64 {
        self.live.count()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn describe(&mut self, info: &QueueInfo) {
        (self.vhost, self.name) = (info.vhost.clone(), info.name.clone());
    }

    /// Rolled-back data can give a queue's number to another queue.
    pub(super) fn is_same_as(&self, missing: &MissingQueue) -> bool {
        self.vhost == missing.vhost && self.name == missing.name
    }

    /// Returns false if the source has a message below the cut that the chain lacks.
    pub(super) fn apply(&mut self, edit: &Edit) -> bool {
        match *edit {
            Edit::Cut(cut, next) => {
                self.live.replace_tail(cut..next, ());
                remove_entries(&mut self.witnesses, cut..u64::MAX);
            }
            Edit::Removed(start, end) => {
                self.live.remove(start..end);
                remove_entries(&mut self.witnesses, start..end);
            }
            Edit::Totals(messages, bytes) => {
                self.bytes = bytes;
                return messages == self.live.count();
            }
            Edit::Reset
            | Edit::State(..)
            | Edit::Key(..)
            | Edit::Offset(..)
            | Edit::Amended(..)
            | Edit::StoredOffset(..)
            | Edit::Publisher(..) => {}
        }
        true
    }

    /// Notes a received message. Returns false if its position is not live.
    pub(super) fn receive(&mut self, position: u64, message: &MessageFrame) -> bool {
        if self.live.get(position).is_none() {
            return false;
        }
        self.unwitnessed_bytes += message.record.len().max(MESSAGE_BYTES_MIN);
        let stays = self.unwitnessed_bytes >= WITNESS_SPACING_BYTES;
        let is_newest = self.live.last() == Some(position);
        if is_newest
            && let Some(replaced) =
                std::mem::replace(&mut self.provisional, (!stays).then_some(position))
        {
            self.witnesses.remove(&replaced);
        }
        if stays {
            self.unwitnessed_bytes = 0;
        }
        if stays || is_newest {
            let hash = Witness::hash(message.arrived_ms, &message.record);
            self.witnesses.insert(position, hash);
        }
        true
    }

    /// Returns the positions and hashes of the witnesses, newest first.
    pub(super) fn witnesses(&self) -> impl Iterator<Item = (u64, u64)> {
        let newest = self.witnesses.iter().rev();
        newest.map(|(position, hash)| (*position, *hash))
    }

    /// Makes the next comparison by witnesses resend the whole queue.
    pub(super) fn forget_witnesses(&mut self) {
        self.witnesses.clear();
    }
}
