//! Finds the queues that this node has lost in the entries which a snapshot replaces.
//!
//! A snapshot does not record why a queue is gone. A node that needs one has had no lease, so none of its
//! in-memory queues counts as deleted by its clients. Replicated messages are left to their shards' leaders.
//!
//! Cost: one pass over this node's own in-memory and exclusive queues.

use warren_model::NodeId;
use warren_model::command::QueueLocation;
use warren_routing::{QueueView, Table, TableEvent};

/// Returns the events that the missed entries had for the in-memory and exclusive queues of `local`.
pub(super) fn events(old: &Table, new: &Table, local: NodeId) -> Vec<TableEvent> {
    let queues = old.node_local_queues(local);
    let is_gone = |queue: &QueueView<'_>| {
        queue.id.created_at() <= new.index() && new.queue_by_id(queue.id).is_none()
    };
    // A node that was marked down closes all its connections.
    let incarnation = old.live_incarnation(local);
    let has_survived = incarnation.is_some() && incarnation == new.live_incarnation(local);
    let mut events = Vec::new();
    for queue in queues.filter(is_gone) {
        let (id, vhost, name) = (queue.id, queue.vhost, queue.name);
        if has_survived && old.temporary_queue_node(vhost, name) == Some(local) {
            events.push(TableEvent::QueueTakenOver {
                id,
                name: name.to_owned(),
                node: local,
                owner: queue.exclusive,
            });
        }
        if matches!(queue.place, QueueLocation::Node(node, _) if node == local) {
            events.push(TableEvent::QueueLost {
                id,
                vhost: vhost.to_owned(),
                name: name.to_owned(),
                node: Some(old.name_or_id(local)),
                is_exclusive: queue.exclusive.is_some(),
            });
            events.push(TableEvent::QueueDeleted {
                id,
                vhost: vhost.to_owned(),
                name: name.to_owned(),
                place: queue.place,
            });
        }
    }
    events
}
