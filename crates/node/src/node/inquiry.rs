//! Inquiries between nodes, mostly for operators. [`crate::admin::observe`] answers them.
//!
//! Inquiries and answers are JSON in which everything has a default, so that nodes of neighbouring
//! releases understand what both know. An inquiry lies in a frame's bulk; its empty head tells it
//! from a request for counts. Nobody waits for a node beyond the deadline, nor for one from which
//! nothing has come for some heartbeats.

use crate::node::Node;
use crate::sessions::alarms::watermarks::WatermarkUpdate;
use bytes::Bytes;
use futures::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_transport::{Frame, TrafficClass};

/// A node whose link brings nothing for so many looks at it, three heartbeats long, is dead or stands still.
const IDLE_POLLS_MAX: u32 = 12;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub(crate) enum AdminRequest {
    Connections {
        #[serde(default)]
        after: u64,
        #[serde(default)]
        detail: ConnectionDetail,
    },
    Node,
    /// Publish counts of exchanges: of all that come after one, in order, or of one.
    Exchanges {
        #[serde(default)]
        after: Option<(String, String)>,
        #[serde(default)]
        only: Option<(String, String)>,
    },
    Close {
        number: u64,
        name: String,
        reason: String,
    },
    /// The limits of its alarms are to change.
    SetWatermarks {
        new: WatermarkUpdate,
    },
    /// How many logins were tried.
    Logins,
    /// Logins are to be counted anew.
    ForgetLogins,
    /// The stub of a ticket that the node has issued.
    Ticket {
        id: TicketId,
        revoke: bool,
    },
    /// The node's part of the history's next sample.
    Reading,
    /// The lag of the replicas of a shard that the node leads.
    Lags {
        shard: u16,
    },
    /// The totals of virtual hosts.
    Vhosts,
    /// The routing table's digest.
    Digest,
    /// Sums over the parts of the routing table.
    Sums,
    /// Hashes of the records of some parts.
    Hashes {
        buckets: BTreeSet<u16>,
    },
    /// Descriptions of records, by their hashes.
    Describe {
        hashes: BTreeSet<u64>,
    },
    /// Which groups can do without a node.
    Without {
        node: u64,
    },
}

/// How much is told of connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConnectionDetail {
    /// The connections alone.
    #[default]
    Connections,
    /// Their channels, too.
    Channels,
    /// Their consumers, too, instead.
    Consumers,
}

/// A ticket's name among nodes. The key cannot be derived from it.
pub(crate) type TicketId = [u8; 32];

/// The answers of nodes, and the nodes that did not answer.
#[derive(Clone, Debug)]
pub struct NodeResponses<T> {
    /// By node.
    pub responses: Vec<(NodeId, T)>,
    /// They are up by the table, and did not answer in time.
    pub unresponsive: Vec<NodeId>,
}

impl<T> NodeResponses<T> {
    /// A node's answer, if it gave one.
    pub fn get(&self, node: NodeId) -> Option<&T> {
        let mut all = self.responses.iter();
        all.find(|(id, _)| *id == node)
            .map(|(_, response)| response)
    }

    /// Whether a node has answered.
    pub fn has_responded(&self, node: NodeId) -> bool {
        self.get(node).is_some()
    }
}

impl Node {
    /// Asks all nodes that are up at once.
    pub(crate) async fn request_all<T, F: Future<Output = Option<T>>>(
        &self,
        request: impl Fn(NodeId) -> F,
    ) -> NodeResponses<T> {
        let up: Vec<NodeId> = {
            let table = self.metadata().table().read();
            let others = table.nodes().filter(|n| n.up && n.id != self.id());
            // A node knows of itself whatever the table says.
            std::iter::once(self.id())
                .chain(others.map(|n| n.id))
                .collect()
        };
        let results = join_all(up.iter().map(|&node| request(node))).await;
        let mut collected = NodeResponses {
            responses: Vec::new(),
            unresponsive: Vec::new(),
        };
        for (node, result) in up.into_iter().zip(results) {
            match result {
                Some(response) => collected.responses.push((node, response)),
                None => collected.unresponsive.push(node),
            }
        }
        collected
    }

    pub(crate) async fn admin_request<T: DeserializeOwned>(
        self: &Arc<Self>,
        node: NodeId,
        request: &AdminRequest,
        until: Instant,
    ) -> Option<T> {
        let bytes = if node == self.id() {
            self.handle_local_admin_request(serde_json::to_value(request).ok()?)
                .await?
        } else {
            let frame = Frame::new(Bytes::new(), serde_json::to_vec(request).ok()?);
            let left = until.saturating_duration_since(Instant::now());
            self.request_peer(node, frame, left).await?.bulk.to_vec()
        };
        serde_json::from_slice(&bytes)
            .inspect_err(|error| tracing::warn!(%node, %error, "a node's answer for operators cannot be read"))
            .ok()
    }

    /// Asks another node, and waits as long as it lives: one that was killed or stands still is given up long before its link is.
    pub(crate) async fn request_peer(
        &self,
        node: NodeId,
        frame: Frame,
        timeout: Duration,
    ) -> Option<Frame> {
        let transport = self.transport()?;
        let unresponsive = async {
            // Looks are counted, not time, so that it is not the other's silence if this process stood still.
            let (mut received, mut idle_polls) = (transport.datagrams_received(node), 0);
            while idle_polls < IDLE_POLLS_MAX {
                tokio::time::sleep(POLL_INTERVAL).await;
                let now = transport.datagrams_received(node);
                idle_polls = if now == received { idle_polls + 1 } else { 0 };
                received = now;
            }
        };
        tokio::select! {
            biased;
            reply = transport.request(node, TrafficClass::Delivery, frame, timeout) => reply.ok(),
            () = unresponsive => None,
        }
    }
}
