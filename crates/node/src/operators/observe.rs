//! Connections, exchanges and processes of all nodes, and this node's answers to inquiries.

use crate::access::audit::{self, Who};
use crate::node::Node;
use crate::node::counters::meter::{MessageStats, add_stats};
use crate::node::inquiry::{Detail, Inquiry, Observed};
use crate::operators::Operators;
use crate::operators::process::NodeInfo;
use crate::operators::table_diff;
use crate::sessions::alarms::watermarks;
use crate::sessions::registry::ConnectionInfo;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};
use warren_routing::Table;
use warren_transport::{Frame, ReplyTo};

/// Connections in one answer.
const PAGE: usize = 1000;
/// Exchanges in one answer.
const EXCHANGES: usize = 10_000;
/// How long a node's own connections may take to tell how they are.
pub(crate) const LIVE_DEADLINE: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct Connections {
    items: Vec<ConnectionInfo>,
    /// Ask again after this number.
    more: Option<u64>,
}

/// Messages of an exchange: virtual host, name, counts.
type OfExchange = (String, String, MessageStats);

impl Operators<'_> {
    /// The client connections of all nodes that answer before the deadline.
    pub async fn connections(
        self,
        detail: Detail,
        deadline: Duration,
    ) -> Observed<Vec<ConnectionInfo>> {
        let until = Instant::now() + deadline;
        self.node
            .of_all(|node| async move {
                let (mut all, mut after) = (Vec::new(), 0);
                loop {
                    let inquiry = Inquiry::Connections { after, detail };
                    let page: Connections = self.node.ask(node, &inquiry, until).await?;
                    all.extend(page.items);
                    match page.more {
                        Some(more) if more > after => after = more,
                        Some(_) | None => return Some(all),
                    }
                }
            })
            .await
    }

    /// The processes of all nodes that answer before the deadline.
    pub async fn processes(self, deadline: Duration) -> Observed<NodeInfo> {
        let until = Instant::now() + deadline;
        self.node
            .of_all(|node| async move { self.node.ask(node, &Inquiry::Node, until).await })
            .await
    }

    /// Publish counts of exchanges through all nodes that answer before the deadline, by virtual
    /// host and name; of all, or of one. Exchanges that were never published to are left out.
    pub async fn exchange_stats(
        self,
        only: Option<(String, String)>,
        deadline: Duration,
    ) -> (BTreeMap<(String, String), MessageStats>, Vec<NodeId>) {
        let until = Instant::now() + deadline;
        let only = &only;
        let observed = self
            .node
            .of_all(|node| async move {
                let (mut all, mut after) = (Vec::new(), None);
                loop {
                    let only = only.clone();
                    let inquiry = Inquiry::Exchanges { after, only };
                    let page: Vec<OfExchange> = self.node.ask(node, &inquiry, until).await?;
                    let more = page.last().filter(|_| page.len() == EXCHANGES);
                    after = more.map(|(vhost, name, _)| (vhost.clone(), name.clone()));
                    all.extend(page);
                    if after.is_none() {
                        return Some(all);
                    }
                }
            })
            .await;
        let mut sums: BTreeMap<(String, String), MessageStats> = BTreeMap::new();
        for (vhost, name, stats) in observed.answers.into_iter().flat_map(|(_, all)| all) {
            add_stats(sums.entry((vhost, name)).or_default(), &stats);
        }
        (sums, observed.silent)
    }

    /// Closes a connection of a node for somebody. False if there is none of that number and name (any more); `None` if the node does not answer in time.
    pub async fn close_connection(
        self,
        who: &Who,
        node: NodeId,
        connection: &ConnectionInfo,
        reason: &str,
        deadline: Duration,
    ) -> Option<bool> {
        let close = Inquiry::Close {
            number: connection.number,
            name: connection.name.clone(),
            reason: reason.to_owned(),
        };
        let closed = self.node.ask(node, &close, Instant::now() + deadline).await;
        let outcome = match closed {
            Some(true) => "ok",
            Some(false) => "not done",
            None => "unknown",
        };
        let ConnectionInfo {
            name, vhost, user, ..
        } = connection;
        audit::connection_closed(who, (name, vhost, user), reason, outcome);
        closed
    }

    /// This node's own client connections.
    pub async fn own_connections(self, detail: Detail) -> Vec<ConnectionInfo> {
        let registry = self.node.registry();
        registry
            .describe(0, usize::MAX, detail, LIVE_DEADLINE)
            .await
    }
}

/// Answers another node's inquiry.
pub(crate) fn answer(node: &Arc<Node>, frame: Frame, reply: ReplyTo) {
    let inquiry = match serde_json::from_slice(&frame.bulk) {
        Ok(inquiry) => inquiry,
        Err(error) => {
            tracing::warn!(%error, "a peer's inquiry for operators was dropped");
            return;
        }
    };
    let node = node.clone();
    tokio::spawn(async move {
        if let Some(answer) = answer_to(&node, inquiry).await {
            reply.send(Frame::new(Bytes::new(), answer));
        }
    });
}

/// The answer to an inquiry; none to one that a later release asks.
pub(crate) async fn answer_to(node: &Arc<Node>, inquiry: serde_json::Value) -> Option<Vec<u8>> {
    match serde_json::from_value(inquiry).ok()? {
        Inquiry::Connections { after, detail } => {
            let items = node
                .registry()
                .describe(after, PAGE, detail, LIVE_DEADLINE)
                .await;
            let more = (items.len() == PAGE)
                .then(|| items.last().map(|c| c.number))
                .flatten();
            serde_json::to_vec(&Connections { items, more }).ok()
        }
        Inquiry::Node => serde_json::to_vec(&node.operators().process()).ok(),
        Inquiry::Exchanges { after, only } => {
            let traffic = &node.counters().traffic;
            let all = match only {
                Some((vhost, name)) => {
                    let stats = traffic.stats_of(&vhost, &name);
                    let is_used = !stats.is_empty();
                    is_used
                        .then_some((vhost, name, stats))
                        .into_iter()
                        .collect()
                }
                None => traffic.stats_after(after, EXCHANGES),
            };
            serde_json::to_vec::<Vec<OfExchange>>(&all).ok()
        }
        Inquiry::Close {
            number,
            name,
            reason,
        } => {
            let known = node.registry().get(number).filter(|k| k.info.name == name);
            if let Some(known) = &known {
                tracing::info!(
                    connection = name,
                    reason,
                    "closing a connection for an operator"
                );
                known.close(&reason);
                node.registry().cut_off(|info| info.number == number);
            }
            serde_json::to_vec(&known.is_some()).ok()
        }
        Inquiry::SetWatermarks { new } => {
            watermarks::set(node, new);
            serde_json::to_vec(&()).ok()
        }
        Inquiry::Logins => serde_json::to_vec(&node.access.login_counts.told()).ok(),
        Inquiry::ForgetLogins => {
            tracing::info!("counts of logins begin anew for an operator");
            node.access.login_counts.forget();
            serde_json::to_vec(&()).ok()
        }
        Inquiry::Ticket { id, revoke } => {
            serde_json::to_vec(&node.access.tickets.stub(&id, revoke)).ok()
        }
        Inquiry::Reading => serde_json::to_vec(&node.operators().reading().await).ok(),
        Inquiry::Lags { shard } => {
            serde_json::to_vec(&node.placement().own_lags(ShardId(shard))).ok()
        }
        Inquiry::Vhosts => serde_json::to_vec(&node.operators().own_vhosts().await).ok(),
        Inquiry::Digest => {
            let said = table_diff::digest(&node.metadata().table().read());
            serde_json::to_vec(&said).ok()
        }
        Inquiry::Sums => {
            serde_json::to_vec(&node.operators().look_through(table_diff::sums).await?).ok()
        }
        Inquiry::Hashes { buckets } => {
            let look = move |table: &Table| table_diff::hashes(table, &buckets);
            serde_json::to_vec(&node.operators().look_through(look).await?).ok()
        }
        Inquiry::Describe { hashes } => {
            let look = move |table: &Table| table_diff::describe(table, &hashes);
            serde_json::to_vec(&node.operators().look_through(look).await?).ok()
        }
        Inquiry::Without { node: gone } => {
            serde_json::to_vec(&node.placement().spares(NodeId(gone))).ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_of_a_neighbouring_release_are_read_as_far_as_they_are_known() {
        let inquiry = |text: &str| serde_json::from_str::<Inquiry>(text);
        assert!(matches!(
            inquiry(r#"{"ask": "connections", "after": 3, "colour": "red"}"#),
            Ok(Inquiry::Connections {
                after: 3,
                detail: Detail::Connections
            })
        ));
        assert!(inquiry(r#"{"ask": "weather"}"#).is_err());
        let info: NodeInfo = serde_json::from_str(r#"{"alarm": true, "moon": 1}"#).unwrap();
        assert!(info.alarm && info.stats.is_empty());
    }
}
