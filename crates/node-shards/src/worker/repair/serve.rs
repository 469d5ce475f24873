//! Answers a peer's request for messages. A replica answers whether or not it leads, and also while
//! it is damaged itself.

use super::RepairMessage;
use super::wire::{self, KeyRun};
use crate::worker::shards::persistence::{generation_of, stored_entries};
use crate::worker::{Worker, WorkerInboxes};
use tokio::sync::oneshot;
use warren_consensus::RollbackStatus;
use warren_model::ShardId;
use warren_model::ring::RecoveryEpoch;
use warren_shard_store::repair::MessageKey;

/// A peer's request, and the channel for the encoded response.
pub struct MessageRequest {
    /// The newest term that the peer knows of.
    term: u64,
    keys: Vec<MessageKey>,
    reply: oneshot::Sender<Vec<u8>>,
}

impl WorkerInboxes {
    /// Returns the response to a peer's request for messages. It is empty if this node cannot answer.
    pub async fn messages_for_peer(&self, shard: ShardId, term: u64, runs: &[KeyRun]) -> Vec<u8> {
        let Some(keys) = wire::decode_keys(runs) else {
            return Vec::new();
        };
        let (reply, response) = oneshot::channel();
        let request = MessageRequest { term, keys, reply };
        self.send_repair(shard, RepairMessage::Request(request));
        response.await.unwrap_or_default()
    }
}

impl Worker {
    pub(super) fn serve_messages(&mut self, shard: ShardId, request: MessageRequest) {
        let handles = self.handles.clone();
        let Some((replica, status)) = self.replicas.get(&shard).zip(handles.shards.status(shard))
        else {
            return;
        };
        // After a forced recovery or a rollback, a position may hold another message than the peer's.
        if RecoveryEpoch::of_term(status.term) != RecoveryEpoch::of_term(request.term)
            || handles.cluster.metadata().rollback_status() != RollbackStatus::Participating
            || replica.store.is_being_replaced
        {
            return;
        }
        let generation = generation_of(&handles, shard, replica);
        let lookup = replica.plan_lookup(request.keys, &generation);
        // This queue bounds the threads and the memory that requests can take.
        self.run_stream_read(shard, 0, move || {
            let (log, last_log) = (
                stored_entries(&handles, shard),
                status.last_log.unwrap_or(0),
            );
            let (answers, damaged) = lookup.run(&generation, &log, last_log);
            for source in damaged {
                handles.workers.report_damage(shard, source);
            }
            drop(request.reply.send(wire::encode_answers(&answers)));
        });
    }
}
