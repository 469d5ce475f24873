//! Requests between nodes, mostly on behalf of the admin API. The node's `admin::observe` handles
//! them.
//!
//! Requests and responses are JSON with a default for every field, so that nodes of adjacent
//! releases understand the fields that both know. A request travels in the frame's bulk; the empty
//! head distinguishes it from a request for queue counts. A request fails at its deadline, or
//! earlier if nothing has arrived from the peer for several heartbeats.

use super::Cluster;
use crate::stats::client_load::ClientGrouping;
use crate::stats::connection_filter::ConnectionFilter;
use crate::stats::queue_load::QueueRanking;
use bytes::Bytes;
use futures::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use warren_memory::Amount;
use warren_model::NodeId;
use warren_transport::{Frame, TrafficClass};

/// A request to another node. Variant and field names are part of the wire format.
#[derive(Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub enum AdminRequest {
    Connections {
        #[serde(default)]
        after: u64,
        #[serde(default)]
        detail: ConnectionDetail,
        /// The numbers of the only connections to list.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        only: Option<BTreeSet<u64>>,
        /// Applies unless `only` is set.
        #[serde(default)]
        filter: Box<ConnectionFilter>,
        /// Whether to count the connections instead.
        #[serde(default)]
        count: bool,
        /// Whether to return only their outlines.
        #[serde(default)]
        outline: bool,
        /// If set, only the load of each group is returned. Release 1.1.0 lists the connections.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        grouping: Option<ClientGrouping>,
    },
    Node,
    /// Publish counts of the exchanges that sort after `after`, or of the single exchange `only`.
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
    /// Changes the node's alarm watermarks.
    SetWatermarks {
        new: WatermarkUpdate,
    },
    /// The node's wall clock and its view of the cluster's time.
    Clock,
    /// Whether the node holds its lease and is not shutting down.
    IsServing,
    /// Whether a lagging node is shutting down.
    IsStopping,
    /// Whether an incarnation is up, and the access digest of each user and virtual host. Only a node
    /// with a lease responds.
    Standing {
        node: u64,
        incarnation: u64,
        logins: Vec<(String, String)>,
    },
    /// The node's login counts.
    Logins,
    /// Resets the node's login counts.
    #[serde(rename = "forget_logins")]
    ResetLogins,
    /// The stub of a ticket that the node issued.
    Ticket {
        id: TicketId,
        revoke: bool,
    },
    /// The node's contribution to the next history sample.
    #[serde(rename = "reading")]
    HistoryReading,
    /// The replication lag of a shard that the node leads.
    Lags {
        shard: u16,
    },
    /// The node's totals per virtual host.
    Vhosts,
    /// The totals of the node's queues in the given virtual hosts, per shard.
    QueueTotals {
        vhosts: BTreeSet<String>,
        /// If set, the busiest of those queues are listed too. Release 1.1.0 ignores it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ranking: Option<QueueRanking>,
    },
    /// The message counts in the node's replicas of the given shards.
    StoredMessages {
        shards: BTreeSet<u16>,
    },
    /// Sets the node's log level on behalf of `user`.
    SetLogLevel {
        level: String,
        user: String,
    },
    /// Waits until the node has applied the beginning of a round of replay, and its writes to the history
    /// queue have outcomes.
    DrainHistory {
        history: u64,
        round: u64,
    },
    /// Reports that this incarnation is stopping, and waits for the dead letters in flight of the shards
    /// that would lose their majority. Sent only from feature level 12.
    DrainDeadLetters {
        node: u64,
        incarnation: u64,
    },
    /// The disk space and memory that the node has for replaying histories.
    ReplayRoom,
    /// The age of the node's oldest publish that a busy leader holds, in milliseconds.
    HeldPublishes,
    /// The node's last count of the bytes in virtual hosts with a byte limit.
    VhostBytes,
    /// Like `VhostBytes`, after a new count. Sent only from feature level 12.
    CountVhostBytes,
    /// A request of the node's `admin::traffic`.
    Traffic {
        request: serde_json::Value,
    },
    /// The status of the node's shovels and federation links that sort after `after`.
    Links {
        #[serde(default)]
        after: Option<warren_links::LinkId>,
    },
    /// Restarts a shovel or federation link.
    RestartLink {
        id: warren_links::LinkId,
    },
    /// The routing table's digest.
    Digest,
    /// The checksums of the node's replicas of the given shards.
    ShardChecksums {
        shards: BTreeSet<u16>,
    },
    /// Whether the node is about to quarantine its data, or needs its peers' data for a repair.
    IsQuarantining,
    /// Stored messages for a repair, as runs of a queue, a first position and a count. `term` is the
    /// newest of the shard that the sender knows. The response is binary.
    Messages {
        shard: u16,
        term: u64,
        runs: Vec<(u64, u64, u32)>,
    },
    /// Ends the node's sessions that have used a shard, because its log has lost entries.
    EndSessions {
        shard: u16,
    },
    /// Offers the later entries of a shard's damaged log on the node `from`.
    AdoptEntries {
        shard: u16,
        from: u64,
    },
    /// A request of the coordinator of the backup with this id. The response is binary.
    Backup {
        backup: String,
        request: serde_json::Value,
    },
    /// A checksum for each bucket of routing table records.
    #[serde(rename = "sums")]
    BucketSums,
    /// The record hashes in the given buckets.
    Hashes {
        buckets: BTreeSet<u16>,
    },
    /// Descriptions of the records with the given hashes.
    #[serde(rename = "describe")]
    DescribeRecords {
        hashes: BTreeSet<u64>,
    },
    /// The state of the node's replica of one shard, or of all its replicas.
    Replicas {
        #[serde(default)]
        shard: Option<u16>,
    },
    /// Which Raft groups would keep a quorum without the given node.
    #[serde(rename = "without")]
    QuorumWithout {
        node: u64,
    },
}

impl AdminRequest {
    /// Returns the class of this request and of its response.
    fn traffic_class(&self) -> TrafficClass {
        // A lagging node closes all connections if its standing waits behind their deliveries.
        // Redeclares of its queues wait for the other request.
        match matches!(self, Self::Standing { .. } | Self::IsStopping) {
            true => TrafficClass::Control,
            false => TrafficClass::Delivery,
        }
    }
}

/// The level of detail in a connection listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConnectionDetail {
    /// Connections only.
    #[default]
    Connections,
    /// Connections and their channels.
    Channels,
    /// Connections and their consumers, without channels.
    Consumers,
    /// Connections and their AMQP 1.0 sessions. Releases without that protocol do not respond.
    Sessions,
}

/// New watermarks for a node, effective until it restarts. Both fractions refer to its memory.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatermarkUpdate {
    /// Publishers are blocked when messages use this much memory. A value below 16 MiB blocks them
    /// immediately.
    pub memory: Option<Amount>,
    /// Publishers are blocked when free disk space falls below this.
    pub disk_free: Option<Amount>,
}

/// Identifies a ticket between nodes. The ticket's key cannot be derived from it.
pub(crate) type TicketId = [u8; 32];

/// The responses to a request that was sent to several nodes.
#[derive(Clone, Debug)]
pub struct NodeResponses<T> {
    /// Each responding node with its response.
    pub responses: Vec<(NodeId, T)>,
    /// Nodes that are up according to the routing table but did not respond in time.
    pub unresponsive: Vec<NodeId>,
}

impl<T> NodeResponses<T> {
    /// Returns a node's response, if it sent one.
    pub fn get(&self, node: NodeId) -> Option<&T> {
        let mut all = self.responses.iter();
        all.find(|(id, _)| *id == node)
            .map(|(_, response)| response)
    }

    /// Returns whether a node responded.
    pub fn has_responded(&self, node: NodeId) -> bool {
        self.get(node).is_some()
    }
}

impl Cluster {
    /// Runs `request` concurrently for this node and for every peer that is up.
    pub async fn request_all<T, F: Future<Output = Option<T>>>(
        &self,
        request: impl Fn(NodeId) -> F,
    ) -> NodeResponses<T> {
        self.request_all_and(&[], request).await
    }

    /// Like `request_all`, but also includes the members in `also` if they are marked down.
    pub async fn request_all_and<T, F: Future<Output = Option<T>>>(
        &self,
        also: &[NodeId],
        request: impl Fn(NodeId) -> F,
    ) -> NodeResponses<T> {
        let up: Vec<NodeId> = {
            let table = self.metadata().table().read();
            let others = table.nodes().filter(|n| n.id != self.id());
            let others = others.filter(|n| n.up || also.contains(&n.id));
            // Always include this node, even if the table marks it down.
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

    /// Sends a request to a node, which may be this one. Returns `None` on timeout or if the
    /// response cannot be decoded.
    pub async fn admin_request<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: &AdminRequest,
        until: Instant,
    ) -> Option<T> {
        let bytes = if node == self.id() {
            self.loopback
                .admin_request(serde_json::to_value(request).ok()?)
                .await?
        } else {
            let frame = Frame::new(Bytes::new(), serde_json::to_vec(request).ok()?);
            let left = until.saturating_duration_since(Instant::now());
            let class = request.traffic_class();
            let reply = self.request_peer_on(class, node, frame, left).await?;
            reply.bulk.to_vec()
        };
        serde_json::from_slice(&bytes)
            .inspect_err(|error| tracing::warn!(%node, %error, "failed to decode an admin response from a peer"))
            .ok()
    }

    /// See [`warren_transport::Transport::silent_for`].
    pub fn silent_for(&self, node: NodeId) -> Option<Duration> {
        self.transport()?.silent_for(node)
    }

    /// Returns whether a peer is linked and has missed no keep-alive.
    pub fn hears_from(&self, node: NodeId) -> bool {
        let silence = self.silent_for(node);
        silence.is_some_and(|silence| silence < self.timing().keep_alive_overdue)
    }

    /// Sends a request frame to a peer and waits while the peer shows signs of life. A killed or
    /// paused peer is abandoned long before its link times out.
    pub async fn request_peer(
        &self,
        node: NodeId,
        frame: Frame,
        timeout: Duration,
    ) -> Option<Frame> {
        self.request_peer_on(TrafficClass::Delivery, node, frame, timeout)
            .await
    }

    async fn request_peer_on(
        &self,
        class: TrafficClass,
        node: NodeId,
        frame: Frame,
        timeout: Duration,
    ) -> Option<Frame> {
        let transport = self.transport()?;
        let unresponsive = transport.wait_for_silence(node, self.timing().request_silence);
        tokio::select! {
            biased;
            reply = transport.request(node, class, frame, timeout) => reply.ok(),
            () = unresponsive => None,
        }
    }
}
