//! Names the consumers and connections that hold a queue's unacked messages.

use crate::auth::access::Access;
use crate::limits::PEER_TIMEOUT;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::{ConsumerId, SessionId};
use warren_node::{ConnectionDetail, Node};

/// The holder of a message. A part is `None` if it is unknown, or hidden from the user.
#[derive(Clone, Default)]
pub(super) struct Holder {
    pub(super) consumer: Option<String>,
    pub(super) connection: Option<String>,
    pub(super) user: Option<String>,
}

/// Describes those of `ids` whose connections are open. Only a monitor sees other users' connections.
pub(super) async fn describe(
    node: &Node,
    (vhost, access): (&str, &Access),
    mut ids: BTreeSet<ConsumerId>,
) -> BTreeMap<ConsumerId, Holder> {
    // After a restart of its node, a session's number may belong to any other connection.
    ids.retain(|ConsumerId { session, .. }| {
        let table = node.metadata().table().read();
        table.live_incarnation(session.node) == Some(session.incarnation)
    });
    let sessions: Vec<SessionId> = ids.iter().map(|id| id.session).collect();
    let connections = node
        .admin()
        .connections_of(&sessions, ConnectionDetail::Consumers, PEER_TIMEOUT)
        .await;
    let (mut by_number, mut tags) = (BTreeMap::new(), BTreeMap::new());
    for (node, listed) in &connections.responses {
        // The routing table may not know of a restart yet.
        for connection in listed.iter().filter(|connection| connection.vhost == vhost) {
            let key = (*node, connection.number);
            by_number.insert(key, connection);
            let consumers = connection.live.iter().flat_map(|live| &live.consumers);
            tags.extend(consumers.map(|consumer| ((key, consumer.number), &consumer.tag)));
        }
    }
    let holder = |id: ConsumerId| {
        let key = (id.session.node, id.session.number);
        let connection = *by_number.get(&key)?;
        let visible = (access.is_monitor() || access.owns(connection)).then_some(connection);
        let holder = Holder {
            consumer: tags.get(&(key, Some(id.number))).copied().cloned(),
            connection: visible.map(|connection| connection.name.clone()),
            user: visible.map(|connection| connection.user.clone()),
        };
        Some((id, holder))
    };
    ids.into_iter().filter_map(holder).collect()
}
