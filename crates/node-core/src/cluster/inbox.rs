//! The messages that the rest of the broker sends to a session.

use super::Cluster;
use super::directory::leaders::ReattachGuard;
use super::rpc::ConnectionDetail;
use super::wire::{NodeMessage, ToSession};
use crate::stats::connection::ConnectionStatus;
use rkyv::{Archive, Deserialize, Serialize};
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;
use warren_memory::Charge;
use warren_model::{NodeId, QueueId, ShardId};
use warren_queue::stream::StreamBatch;
use warren_session_host::{BufferedBytes, HostReply, LoginError};

/// A message to a session from the rest of the broker.
#[derive(Debug)]
pub enum InboxMessage {
    Queue(ToSession),
    Reply {
        channel: u16,
        id: u64,
        reply: HostReply,
    },
    DirectReply(Box<DirectReply>),
    /// A direct reply for this consumer was lost.
    ReplyLost(u32),
    Stream(Box<StreamEvent>),
    /// One of the session's subscriptions may have gained or must give up its group's turn.
    ConsumerGroupChanged,
    /// Another connection may have claimed the session's MQTT client id, or an earlier one's will is gone.
    ClientIdChanged,
    RetryRequest(u64),
    /// The result of verifying the client's login, or a new login on an open connection.
    LoginChecked(Result<(), LoginError>),
    NodeLost(NodeId),
    /// A peer has a new link. The session drops the guard once it has resent its requests.
    NodeLinked(Arc<ResubscribeGuard>),
    /// The retained batch with this number waits for a peer that has stopped responding.
    BatchWaiting(u64),
    /// No outcome can be expected for the retained batch with this number.
    BatchStranded(u64),
    MembersChanged,
    /// A shard has a leader that waits for consumers to reattach. The session drops the guard once
    /// it has reattached them.
    LeaderAnnounced(Arc<ReattachGuard>),
    /// A shard continues from one replica, and may have lost entries. End the session if it has
    /// used the shard.
    ShardRecovered(ShardId),
    /// The alarms have changed in a way that may block or unblock the session.
    AlarmsChanged,
    /// The lease has returned, or the routing table has changed, while the session waited for that.
    RoutingChanged,
    /// Close the connection with code 320 and this reason.
    Close(String),
    /// An admin request for the connection's status.
    Describe(ConnectionDetail, oneshot::Sender<ConnectionStatus>),
    /// Close the connection if it belongs to this user.
    UserDeleted(String),
    /// The permissions of the connection's user may have changed. End what they no longer cover.
    PermissionsChanged,
    /// Close the connection if it uses this virtual host.
    VhostDeleted(String),
    /// A queue that the session watches was deleted.
    QueueDeleted(QueueId),
    /// The routing table was replaced by a snapshot. Close the connection if its user or virtual
    /// host no longer exists.
    TableReplaced,
    /// The event exchange has gained its first binding or lost its last.
    EventBindingsChanged,
    /// The session's proposals have ended their wait for the sweep of a deleted object, or for disk space.
    ProposalsAwaited,
}

/// Shared by all sessions that have yet to attach their consumers to a peer's non-replicated queues
/// again. Dropping the last reference notifies the peer.
#[derive(Debug)]
pub struct ResubscribeGuard {
    pub cluster: Weak<Cluster>,
    pub peer: NodeId,
}

impl Drop for ResubscribeGuard {
    fn drop(&mut self) {
        if let Some(cluster) = self.cluster.upgrade() {
            cluster.send_to_node(self.peer, NodeMessage::Resubscribed);
        }
    }
}

/// Allows a reader to fetch a large entry of a stream. Dropping it admits the next reader.
pub type ReadRoom = oneshot::Sender<!>;

/// An event for a connection's consumers of streams.
#[derive(Debug)]
pub enum StreamEvent {
    /// The entries that a consumer has fetched, to be delivered from `offset` on.
    Batch {
        consumer: u32,
        offset: u64,
        batch: StreamBatch,
        permit: Option<ReadRoom>,
    },
    /// The offsets that the stream has for a consumer, in response to its query of this number.
    Bounds {
        consumer: u32,
        query: u64,
        offsets: std::ops::Range<u64>,
    },
    /// Deliveries were interrupted so that the output could be written.
    Resume,
}

/// A reply's destination and properties.
#[derive(Archive, Serialize, Deserialize, PartialEq, Eq, Debug)]
pub struct ReplyHeader {
    pub(crate) vhost: String,
    pub(crate) address: String,
    pub(crate) properties: Vec<u8>,
}

/// A reply in a session's inbox. It counts towards the memory alarm until dropped.
#[derive(Debug)]
pub struct DirectReply {
    pub consumer: u32,
    /// The message record. Its routing key is the reply address.
    pub record: Vec<u8>,
    /// Its part of its connection's waiting replies, and of the node's memory.
    pub(crate) _charges: (BufferedBytes, Charge),
}
