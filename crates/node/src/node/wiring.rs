//! Calls from the metadata group and the links to a node.

use super::Node;
use crate::access::audit;
use crate::lanes::{LaneMessage, lane_at};
use crate::node::counters::churn::Churned;
use crate::sessions::connection::Inbox;
use crate::sessions::replies;
use crate::wire::{FromPeer, ToNode, decode_from_peer, decode_to_session};
use std::sync::Weak;
use warren_consensus::Hooks;
use warren_model::command::Place;
use warren_model::{NodeId, QueueId};
use warren_routing::Event;
use warren_transport::{Frame, Handler, Hello, LinkId, ReplyTo, TrafficClass};

/// The hooks that the metadata group and the links call. Holds the node weakly: the node holds
/// them.
pub(super) struct Wiring(pub(super) Weak<Node>);

impl Hooks for Wiring {
    fn applied(&self, _: u64, events: &[Event]) {
        let Some(node) = self.0.upgrade() else { return };
        // Before the node is put together, there is nobody to tell.
        if node.metadata.get().is_none() {
            return;
        }
        let mut deleted: Vec<QueueId> = Vec::new();
        let (mut members, mut rules) = (false, false);
        let mut created = 0;
        for event in events {
            match event {
                Event::QueueDeleted { id, .. } => deleted.push(*id),
                Event::ExchangeDeleted { vhost, name } => {
                    node.counters.traffic.deleted(vhost, name)
                }
                Event::UserDeleted { name } => {
                    node.broadcast(|| Inbox::UserDeleted(name.clone()));
                    node.registry.cut_off(|info| info.user == *name);
                }
                Event::VhostDeleted { name } => {
                    node.broadcast(|| Inbox::VhostDeleted(name.clone()));
                    node.registry.cut_off(|info| info.vhost == *name);
                }
                Event::MembersChanged { .. } => members = true,
                Event::LimitsChanged => node.access.in_use.kick(),
                Event::ShardMoved { .. } | Event::ShardsPlaced => node.placer.wake(),
                Event::QueueCreated { id, place } => {
                    created += 1;
                    let owner = match *place {
                        Place::Shard(shard) => node.leaders.get(shard).map(|leader| leader.node),
                        Place::Node(owner, _) => Some(owner),
                    };
                    if owner == Some(node.id) {
                        // Lanes live as long as the node.
                        let _ = node.send_here(lane_at(*id, *place), LaneMessage::Created(*id));
                    }
                }
                Event::RulesChanged => rules = true,
                // A session's remembered permissions are checked anew at each use. As in RabbitMQ,
                // consumers go on without the permission that they began with.
                Event::UserChanged { .. } => {}
            }
        }
        if created + deleted.len() > 0 && node.metadata().leader() == Some(node.id) {
            node.counters
                .churn
                .count(Churned::QueueCreated, created as u64);
            let gone = deleted.len() as u64;
            node.counters.churn.count(Churned::QueueDeleted, gone);
        }
        if !deleted.is_empty() {
            node.to_all_lanes(|| LaneMessage::Deleted(deleted.clone()));
        }
        if rules {
            node.to_all_lanes(|| LaneMessage::Revise);
        }
        if members {
            node.members_changed();
        }
    }

    fn replaced(&self, _: u64) {
        let Some(node) = self.0.upgrade() else { return };
        if node.metadata.get().is_some() {
            {
                let table = node.metadata().table().read();
                let is_there = |vhost: &str, name: &str| table.exchange(vhost, name).is_some();
                node.counters.traffic.retain(is_there);
                node.registry.cut_off(|info| {
                    table.user(&info.user).is_none() || !table.vhost_exists(&info.vhost)
                });
            }
            node.access.in_use.kick();
            node.broadcast(|| Inbox::TableReplaced);
            node.to_all_lanes(|| LaneMessage::Revise);
            node.members_changed();
        }
    }
}

impl Handler for Wiring {
    fn admit(&self, peer: &Hello) -> Result<(), String> {
        match self
            .0
            .upgrade()
            .as_ref()
            .and_then(|n| n.metadata.get().cloned())
        {
            Some(metadata) => metadata.admit(peer),
            None => Err("the node is stopping".into()),
        }
    }

    fn turned_away(&self, who: &str, address: &str, reason: &str) {
        audit::member_refused(who, address, reason);
    }

    fn link_up(&self, peer: &Hello, _: LinkId) {
        if let Some(node) = self.0.upgrade() {
            node.metadata().on_link_up(peer);
            node.shards.on_link_up(peer.node);
            node.linked.write().insert(peer.node);
            // Messages lost with an earlier link are sent again: the shards led here, and to the
            // peer's shards, what sessions are waiting for.
            for (shard, term) in node.leaders.of(node.id) {
                node.send_to_node(peer.node, ToNode::Leads { shard, term });
            }
            node.alarms().tell_alarms(peer.node);
            node.access().tell_usage(peer.node);
            node.placer.wake();
        }
    }

    fn link_down(&self, peer: &Hello, _: LinkId) {
        let Some(node) = self.0.upgrade() else { return };
        node.metadata().on_link_down(peer);
        node.shards.on_link_down(peer.node);
        node.linked.write().remove(&peer.node);
        node.alarms().peer_is_low(peer.node, None);
        node.access.in_use.heard(peer.node, None);
        // Nothing that was under way will be answered, and what the peer's sessions hold here goes back.
        node.broadcast(|| Inbox::NodeLost(peer.node));
        node.to_all_lanes(|| LaneMessage::PeerGone(peer.node, None));
    }

    fn message(&self, from: NodeId, class: TrafficClass, frame: Frame) {
        let Some(node) = self.0.upgrade() else { return };
        let result = match class {
            TrafficClass::Raft | TrafficClass::Control => {
                node.metadata().on_message(from, class, frame);
                Ok(())
            }
            TrafficClass::Shard | TrafficClass::ShardHeartbeat => {
                node.shards.on_message(from, class, frame);
                Ok(())
            }
            TrafficClass::Publish if replies::is_marked(&frame) => replies::receive(&node, &frame),
            TrafficClass::Publish => decode_from_peer(frame).map(|message| match message {
                FromPeer::Owner(lane, message) => {
                    let _ = node.send_here(lane, LaneMessage::Owner(message));
                }
                FromPeer::Node(message) => node.from_node(from, message),
            }),
            TrafficClass::Delivery => decode_to_session(frame).map(|envelope| {
                if envelope.incarnation == node.incarnation() {
                    node.to_inbox(envelope.session, envelope.events);
                }
            }),
        };
        if let Err(error) = result {
            tracing::warn!(%from, ?class, %error, "a message of a peer was dropped");
        }
    }

    fn request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplyTo) {
        let Some(node) = self.0.upgrade() else { return };
        match class {
            TrafficClass::Raft | TrafficClass::Control => {
                node.metadata().on_request(from, class, frame, reply)
            }
            TrafficClass::Shard | TrafficClass::ShardHeartbeat => {
                node.shards.on_request(from, class, frame, reply)
            }
            TrafficClass::Publish if replies::is_marked(&frame) => {
                replies::answer(&node, &frame, reply)
            }
            TrafficClass::Publish => {
                tracing::warn!(%from, "a peer asked where there is nothing to ask")
            }
            TrafficClass::Delivery if frame.head.is_empty() => {
                crate::operators::observe::answer(&node, frame, reply)
            }
            TrafficClass::Delivery => crate::operators::counts::answer(&node, frame, reply),
        }
    }

    fn refused(&self, peer_address: &str, reason: String) {
        tracing::debug!(peer = peer_address, reason, "a peer refuses to be linked");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::COMMAND_DEADLINE;
    use crate::testing::{Amqp, start};
    use std::sync::Arc;
    use warren_model::Command;
    use warren_protocol::Method;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_snapshot_that_lacks_a_connections_user_or_virtual_host_closes_it() {
        let deletions = [
            Command::DeleteUser {
                name: "guest".into(),
            },
            Command::DeleteVhost { name: "/".into() },
        ];
        for deletion in deletions {
            let node = start().await;
            let wiring = Wiring(Arc::downgrade(&node));
            let mut client = Amqp::open(&node).await;
            wiring.replaced(0);
            client.declare("q").await;
            // A snapshot brings no events: the session must not hear of the deletion itself.
            let sessions = std::mem::take(&mut *node.sessions.write());
            let deleted = node.metadata().propose(deletion, COMMAND_DEADLINE).await;
            deleted.unwrap();
            *node.sessions.write() = sessions;
            wiring.replaced(0);
            let code = client.frame(|frame| {
                let Ok(Method::ConnectionClose(close)) = Method::decode(frame.payload) else {
                    panic!("{frame:?}")
                };
                close.reply_code
            });
            assert_eq!(code.await, Some(320));
        }
    }
}
