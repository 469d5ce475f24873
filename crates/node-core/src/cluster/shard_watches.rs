//! Tracks which sessions use each shard, so that an election wakes no others.
//!
//! A session watches a shard *before* it looks up the shard's leader, and an announcement is recorded before
//! the watchers are read. The session therefore either finds the new leader, or is notified of it.

use super::messaging::Messenger;
use parking_lot::RwLock;
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::command::QueueLocation;
use warren_model::{SessionId, ShardId};

/// The numbers of the sessions that watch each shard.
#[derive(Default)]
pub(crate) struct ShardWatchers(RwLock<BTreeSet<(ShardId, u64)>>);

impl ShardWatchers {
    pub(super) fn of(&self, shard: ShardId) -> Vec<u64> {
        let watchers = self.0.read();
        let of_shard = watchers.range((shard, 0)..=(shard, u64::MAX));
        of_shard.map(|(_, session)| *session).collect()
    }
}

/// The shards that one session watches, until this is dropped.
pub struct ShardWatches {
    messenger: Arc<Messenger>,
    session: u64,
    shards: BTreeSet<ShardId>,
}

impl ShardWatches {
    pub(crate) fn new(messenger: Arc<Messenger>, session: SessionId) -> Self {
        Self {
            messenger,
            session: session.number,
            shards: BTreeSet::new(),
        }
    }

    /// Subscribes the session to the announcements of the leaders at `location`, if that is a shard.
    pub fn add(&mut self, location: QueueLocation) {
        if let QueueLocation::Shard(shard) = location
            && self.shards.insert(shard)
        {
            self.messenger
                .shard_watchers
                .0
                .write()
                .insert((shard, self.session));
        }
    }
}

impl Drop for ShardWatches {
    fn drop(&mut self) {
        for shard in &self.shards {
            self.messenger
                .shard_watchers
                .0
                .write()
                .remove(&(*shard, self.session));
        }
    }
}
