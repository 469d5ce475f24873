//! Answers a backup's questions to the leader of a shard. The reading happens elsewhere.

use super::persistence::{generation_of, log_reader};
use crate::worker::{QueueGroup, ShardMessage, Worker, WorkerInboxes};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::{QueueId, ShardId};
use warren_shard_store::backup::ShardCopy;

/// The sender is dropped unless this node leads the shard and holds its lease.
pub enum BackupQuery {
    /// The term, a pinned copy of the state, and the time that the copying took.
    Copy(oneshot::Sender<(u64, ShardCopy, Duration)>),
    /// The term and the applied index, which covers every confirmed message.
    Position(oneshot::Sender<(u64, u64)>),
    /// The queues that may have pending dead letters, with their virtual hosts.
    DeadLetterSources(oneshot::Sender<Vec<(QueueId, Arc<str>)>>),
}

impl WorkerInboxes {
    pub async fn query_for_backup<T>(
        &self,
        shard: ShardId,
        query: fn(oneshot::Sender<T>) -> BackupQuery,
    ) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.send_to_shard(shard, ShardMessage::Backup(query(reply)));
        response.await.ok()
    }
}

impl Worker {
    pub(super) fn answer_backup(&mut self, shard: ShardId, query: BackupQuery) {
        let (handles, leader) = (&self.handles, self.leaders.get(&QueueGroup::Shard(shard)));
        let Some((active, replica)) = leader.zip(self.replicas.get_mut(&shard)) else {
            return;
        };
        // The worker may not have heard yet that this node lost the lead and won it again.
        let term = active.leader.term();
        if !handles.shards.is_sole_leader(shard)
            || handles
                .shards
                .status(shard)
                .and_then(|status| status.leading)
                != Some(term)
        {
            return;
        }
        match query {
            BackupQuery::Copy(reply) => {
                let generation = generation_of(handles, shard, replica);
                let log = log_reader(handles, shard, replica);
                let started = Instant::now();
                let copy = ShardCopy::new(replica, generation, log);
                drop(reply.send((term, copy, started.elapsed())));
                self.schedule_tick(shard);
            }
            BackupQuery::Position(reply) => {
                let _ = reply.send((term, replica.state.applied()));
            }
            BackupQuery::DeadLetterSources(reply) => {
                let queues = replica.state.queues().filter(|(_, index)| index.live() > 0);
                let sources = queues.filter_map(|(id, index)| {
                    Some((id, index.dead_letter_source()?.vhost.clone()))
                });
                drop(reply.send(sources.collect()));
            }
        }
    }
}
