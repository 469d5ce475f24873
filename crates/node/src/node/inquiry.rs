//! Inquiries between nodes, mostly for operators. [`crate::operators::observe`] answers them.
//!
//! Inquiries and answers are JSON in which everything has a default, so that nodes of neighbouring
//! releases understand what both know. An inquiry lies in a frame's bulk; its empty head tells it
//! from a request for counts. Nobody waits for a node beyond the deadline, nor for one from which
//! nothing has come for some heartbeats.

use crate::node::Node;
use crate::sessions::alarms::watermarks::NewWatermarks;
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
const SILENT_LOOKS: u32 = 12;
const LOOK_AFTER: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub(crate) enum Inquiry {
    Connections {
        #[serde(default)]
        after: u64,
        #[serde(default)]
        detail: Detail,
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
        new: NewWatermarks,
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
pub enum Detail {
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
pub struct Observed<T> {
    /// By node.
    pub answers: Vec<(NodeId, T)>,
    /// They are up by the table, and did not answer in time.
    pub silent: Vec<NodeId>,
}

impl<T> Observed<T> {
    /// A node's answer, if it gave one.
    pub fn of(&self, node: NodeId) -> Option<&T> {
        let mut all = self.answers.iter();
        all.find(|(id, _)| *id == node).map(|(_, said)| said)
    }

    /// Whether a node has answered.
    pub fn has_answered(&self, node: NodeId) -> bool {
        self.of(node).is_some()
    }
}

impl Node {
    /// Asks all nodes that are up at once.
    pub(crate) async fn of_all<T, F: Future<Output = Option<T>>>(
        &self,
        ask: impl Fn(NodeId) -> F,
    ) -> Observed<T> {
        let up: Vec<NodeId> = {
            let table = self.metadata().table().read();
            let others = table.nodes().filter(|n| n.up && n.id != self.id());
            // A node knows of itself whatever the table says.
            std::iter::once(self.id())
                .chain(others.map(|n| n.id))
                .collect()
        };
        let answers = join_all(up.iter().map(|&node| ask(node))).await;
        let mut observed = Observed {
            answers: Vec::new(),
            silent: Vec::new(),
        };
        for (node, answer) in up.into_iter().zip(answers) {
            match answer {
                Some(answer) => observed.answers.push((node, answer)),
                None => observed.silent.push(node),
            }
        }
        observed
    }

    pub(crate) async fn ask<T: DeserializeOwned>(
        self: &Arc<Self>,
        node: NodeId,
        inquiry: &Inquiry,
        until: Instant,
    ) -> Option<T> {
        let bytes = if node == self.id() {
            self.answer_own(serde_json::to_value(inquiry).ok()?).await?
        } else {
            let frame = Frame::new(Bytes::new(), serde_json::to_vec(inquiry).ok()?);
            let left = until.saturating_duration_since(Instant::now());
            self.ask_peer(node, frame, left).await?.bulk.to_vec()
        };
        serde_json::from_slice(&bytes)
            .inspect_err(|error| tracing::warn!(%node, %error, "a node's answer for operators cannot be read"))
            .ok()
    }

    /// Asks another node, and waits as long as it lives: one that was killed or stands still is given up long before its link is.
    pub(crate) async fn ask_peer(
        &self,
        node: NodeId,
        frame: Frame,
        deadline: Duration,
    ) -> Option<Frame> {
        let transport = self.transport()?;
        let silent = async {
            // Looks are counted, not time, so that it is not the other's silence if this process stood still.
            let (mut heard, mut looks) = (transport.heard(node), 0);
            while looks < SILENT_LOOKS {
                tokio::time::sleep(LOOK_AFTER).await;
                let now = transport.heard(node);
                looks = if now == heard { looks + 1 } else { 0 };
                heard = now;
            }
        };
        tokio::select! {
            biased;
            reply = transport.request(node, TrafficClass::Delivery, frame, deadline) => reply.ok(),
            () = silent => None,
        }
    }
}
