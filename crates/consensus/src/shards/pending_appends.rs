//! Holds back a follower's appends while one of them waits for a [shared body].
//!
//! A body comes from the publisher's node or with the append of another shard, so an append that
//! refers to it can arrive first. That append waits for up to one leader lease, and the shard's later
//! appends wait behind it. If the body does not come, all of them are refused and the leader sends
//! them again. Heartbeats, votes and the appends of other shards do not wait.
//!
//! [shared body]: crate::raft::shared_bodies

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use warren_model::NodeId;

use super::group::ShardGroup;
use crate::raft::messages::{BulkFormat, Reply, Request};
use crate::raft::shared_bodies::pieces::ReceivedPieces;
use crate::raft::shared_bodies::{BodyCache, MISSING_BODY};
use crate::raft::wire::ReplySender;

/// No append joins the queue once it has this size. A leader has less than either in flight.
const QUEUED_BYTES_MAX: usize = 8 << 20;
const QUEUED_APPENDS_MAX: usize = 256;

/// The appends of one shard that wait. The queue exists exactly while a task is serving it.
#[derive(Default)]
pub(super) struct PendingAppends(Mutex<Option<VecDeque<PendingAppend>>>);

struct PendingAppend {
    from: NodeId,
    request: Request,
    bulk: ReceivedBulk,
    reply_to: ReplySender,
    deadline: Instant,
}

enum ReceivedBulk {
    Complete(BulkFormat, Bytes),
    Incomplete(ReceivedPieces),
}

impl ReceivedBulk {
    fn bytes(&self) -> usize {
        match self {
            Self::Complete(_, bulk) => bulk.len(),
            Self::Incomplete(pieces) => pieces.packed_bytes(),
        }
    }
}

impl ShardGroup {
    /// Serves an append as soon as its bodies have arrived and all earlier appends were served.
    pub(super) fn serve_append_in_order(
        self: &Arc<Self>,
        from: NodeId,
        request: Request,
        (format, bulk): (BulkFormat, Bytes),
        reply_to: ReplySender,
    ) {
        let cache = &self.config.bodies;
        let bulk = match format {
            BulkFormat::Packed | BulkFormat::Single => ReceivedBulk::Complete(format, bulk),
            BulkFormat::Pieces => match ReceivedPieces::decode(cache, from, bulk) {
                Ok(mut pieces) => match pieces.try_assemble(cache) {
                    Some(packed) => ReceivedBulk::Complete(BulkFormat::Packed, packed),
                    None => ReceivedBulk::Incomplete(pieces),
                },
                Err(error) => return reply_to.send(&Reply::Failed(error.to_string())),
            },
        };
        let mut queue = self.pending_appends.0.lock();
        let is_first = queue.is_none();
        if is_first && let ReceivedBulk::Complete(format, bulk) = bulk {
            drop(queue);
            return self.serve(from, request, format, bulk, reply_to);
        }
        let waiting = queue.get_or_insert_default();
        let bytes: usize = waiting.iter().map(|append| append.bulk.bytes()).sum();
        if bytes >= QUEUED_BYTES_MAX || waiting.len() >= QUEUED_APPENDS_MAX {
            drop(queue);
            return refuse(reply_to);
        }
        waiting.push_back(PendingAppend {
            from,
            request,
            bulk,
            reply_to,
            deadline: Instant::now() + self.config.lease,
        });
        drop(queue);
        if is_first {
            let pending = Arc::clone(&self.pending_appends);
            drop(self.spawn(pending.serve(Arc::downgrade(self), Arc::clone(cache))));
        }
    }
}

impl PendingAppends {
    /// Serves the queue until it is empty. The wait must not keep a closed group's storage open.
    async fn serve(self: Arc<Self>, group: Weak<ShardGroup>, cache: Arc<BodyCache>) {
        while let Some(append) = self.pop() {
            let (format, bulk) = match append.bulk {
                ReceivedBulk::Complete(format, bulk) => (format, bulk),
                ReceivedBulk::Incomplete(pieces) => {
                    let Ok(packed) = timeout_at(append.deadline, pieces.assemble(&cache)).await
                    else {
                        let later = self.0.lock().take().unwrap_or_default();
                        refuse(append.reply_to);
                        return later.into_iter().for_each(|append| refuse(append.reply_to));
                    };
                    (BulkFormat::Packed, packed)
                }
            };
            if let Some(group) = group.upgrade() {
                group.serve(append.from, append.request, format, bulk, append.reply_to);
            }
        }
    }

    /// Takes the next append. If there is none, later appends no longer queue.
    fn pop(&self) -> Option<PendingAppend> {
        let mut queue = self.0.lock();
        let next = queue.as_mut()?.pop_front();
        if next.is_none() {
            *queue = None;
        }
        next
    }
}

fn refuse(reply_to: ReplySender) {
    reply_to.send(&Reply::Failed(MISSING_BODY.into()));
}
