//! How many messages and consumers queues have, asked of their owners wherever they are: for listings.

use crate::lanes::LaneMessage;
use crate::node::Node;
use crate::node::counters::queue_rows::{self, QueueStats, Told};
use crate::node::directory::leaders::KnownLeader;
use crate::node::directory::ownership::Ownership;
use crate::operators::Operators;
use bytes::Bytes;
use futures::future::join_all;
use rkyv::rancor;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::command::Place;
use warren_model::{NodeId, QueueId, ShardId};
use warren_queue::Counts;
use warren_routing::Table;
use warren_transport::{Frame, ReplyTo};

/// How long a shard without a leader may hold up a listing. A hand-over takes less than a tenth of it.
const CHANGING_HANDS_MAX: Duration = Duration::from_millis(500);
const LOOK_AFTER: Duration = Duration::from_millis(5);

/// Owners' reports on their queues.
#[derive(Debug, Default)]
pub struct QueueCounts {
    /// By queue, as far as they have been in use.
    pub queues: BTreeMap<QueueId, (Counts, QueueStats)>,
    /// Nodes that did not answer in time.
    pub silent: BTreeSet<NodeId>,
    /// The node that answered as each shard's leader.
    leaders: BTreeMap<ShardId, NodeId>,
}

impl QueueCounts {
    /// The node that answered for a place's queues: those that it does not count are empty. None if nobody did.
    pub fn owner(&self, place: Place, ownership: &Ownership) -> Option<NodeId> {
        match place {
            Place::Shard(shard) => self.leaders.get(&shard).copied(),
            Place::Node(..) => ownership
                .of_place(place)
                .filter(|node| !self.silent.contains(node)),
        }
    }

    fn add(&mut self, node: NodeId, told: Option<Told>) {
        let Some(told) = told else {
            self.silent.insert(node);
            return;
        };
        self.silent.remove(&node);
        self.leaders
            .extend(told.led.into_iter().map(|shard| (shard, node)));
        let counted = told.queues.into_iter();
        self.queues
            .extend(counted.map(|(id, counts, stats)| (id, (counts, stats))));
    }

    /// Whether a shard is between two leaders: the last one that is known lives, and did not answer as such.
    fn changes_hands(&self, shard: ShardId, last: Option<KnownLeader>) -> bool {
        !self.leaders.contains_key(&shard)
            && last.is_none_or(|leader| !self.silent.contains(&leader.node))
    }
}

impl Operators<'_> {
    /// This node's report on these queues; on all its queues that are in use if none are named.
    pub(crate) async fn counts_here(self, ids: Option<Vec<QueueId>>) -> Told {
        let mut replies = Vec::new();
        self.node.to_all_lanes(|| {
            let (sender, receiver) = oneshot::channel();
            replies.push(receiver);
            LaneMessage::Counts(ids.clone(), sender)
        });
        let mut all = Told::default();
        for told in join_all(replies).await.into_iter().flatten() {
            all.led.extend(told.led);
            all.queues.extend(told.queues);
        }
        all
    }

    /// Numbers of this node's own queues that are in use.
    pub async fn own_queue_counts(self) -> BTreeMap<QueueId, (Counts, QueueStats)> {
        let mut counts = QueueCounts::default();
        counts.add(self.node.id(), Some(self.counts_here(None).await));
        counts.queues
    }

    /// Counts of these queues from their owners, or of all from every node, as far as they answer before the deadline. Shards that change hands meanwhile are
    /// waited for, for a moment: neither leader would count what they hold.
    pub async fn queue_counts(self, ids: Option<Vec<QueueId>>, deadline: Duration) -> QueueCounts {
        let begun = Instant::now();
        let patience = deadline.min(CHANGING_HANDS_MAX);
        let mut counts = QueueCounts::default();
        loop {
            let shards = self.shards_of(ids.as_deref());
            let known = shards.into_iter().map(|s| (s, self.node.leaders().get(s)));
            let mut changing: Vec<(ShardId, Option<KnownLeader>)> = known.collect();
            let left = deadline.saturating_sub(begun.elapsed());
            self.ask_owners(ids.as_deref(), left, &mut counts).await;
            changing.retain(|(shard, last)| counts.changes_hands(*shard, *last));
            if changing.is_empty() || begun.elapsed() >= patience {
                return counts;
            }
            let has_new_leader = |(shard, last): &(ShardId, Option<KnownLeader>)| {
                let now = self.node.leaders().get(*shard);
                now.is_some() && now != *last
            };
            while !changing.iter().all(has_new_leader) && begun.elapsed() < patience {
                tokio::time::sleep(LOOK_AFTER).await;
            }
        }
    }

    /// The shards of these queues, or all that have replicas.
    fn shards_of(self, ids: Option<&[QueueId]>) -> BTreeSet<ShardId> {
        let table = self.node.metadata().table().read();
        let Some(ids) = ids else {
            let all = (0..self.node.owners(&table).shards()).map(ShardId);
            return all.filter(|s| table.placement(*s).is_some()).collect();
        };
        let places = ids
            .iter()
            .filter_map(|id| Some(table.queue_by_id(*id)?.place));
        places
            .filter_map(|place| match place {
                Place::Shard(shard) => Some(shard),
                Place::Node(..) => None,
            })
            .collect()
    }

    async fn ask_owners(
        self,
        ids: Option<&[QueueId]>,
        deadline: Duration,
        counts: &mut QueueCounts,
    ) {
        let questions = {
            let table = self.node.metadata().table().read();
            let owners = self.node.owners(&table);
            questions(&table, |place| self.node.serving(&owners, place), ids)
        };
        let asked = questions.into_iter().map(|(node, wanted)| async move {
            if node == self.node.id() {
                let wanted = wanted.map(|ids| ids.into_iter().map(QueueId).collect());
                return (node, Some(self.counts_here(wanted).await));
            }
            (node, self.counts_there(node, &wanted, deadline).await)
        });
        for (node, told) in join_all(asked).await {
            counts.add(node, told);
        }
    }

    async fn counts_there(
        self,
        node: NodeId,
        wanted: &Option<Vec<u64>>,
        deadline: Duration,
    ) -> Option<Told> {
        let head = Bytes::copy_from_slice(&rkyv::to_bytes::<rancor::Error>(wanted).ok()?);
        let form = queue_rows::form(self.node.metadata().table().level());
        let frame = Frame {
            head,
            bulk: form.clone(),
        };
        let reply = self.node.ask_peer(node, frame, deadline).await?;
        let led = rkyv::from_bytes::<Vec<u16>, rancor::Error>(&reply.head).ok()?;
        Some(Told {
            led: led.into_iter().map(ShardId).collect(),
            queues: queue_rows::decode(&form, &reply.bulk).ok()?,
        })
    }
}

/// The question for each node: of named queues each owner is asked for its own, so that nobody
/// waits for a node that has none of them.
fn questions(
    table: &Table,
    serving: impl Fn(Place) -> Option<NodeId>,
    ids: Option<&[QueueId]>,
) -> BTreeMap<NodeId, Option<Vec<u64>>> {
    let Some(ids) = ids else {
        return table
            .nodes()
            .filter(|n| n.up)
            .map(|n| (n.id, None))
            .collect();
    };
    let mut questions: BTreeMap<NodeId, Option<Vec<u64>>> = BTreeMap::new();
    for &id in ids {
        if let Some(owner) = table.queue_by_id(id).and_then(|queue| serving(queue.place)) {
            questions
                .entry(owner)
                .or_default()
                .get_or_insert_default()
                .push(id.0);
        }
    }
    questions
}

/// Answers another node's question.
pub(crate) fn answer(node: &Arc<Node>, frame: Frame, reply: ReplyTo) {
    let ids = match rkyv::from_bytes::<Option<Vec<u64>>, rancor::Error>(&frame.head) {
        Ok(ids) => ids.map(|ids| ids.into_iter().map(QueueId).collect()),
        Err(error) => {
            tracing::warn!(%error, "a peer's question for counts was dropped");
            return;
        }
    };
    let node = node.clone();
    tokio::spawn(async move {
        let told = node.operators().counts_here(ids).await;
        let led: Vec<u16> = told.led.into_iter().map(|shard| shard.0).collect();
        let encoded = (
            rkyv::to_bytes::<rancor::Error>(&led),
            queue_rows::encode(&frame.bulk, &told.queues),
        );
        if let (Ok(head), Ok(bulk)) = encoded {
            reply.send(Frame {
                head: Bytes::copy_from_slice(&head),
                bulk: Bytes::copy_from_slice(&bulk),
            });
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::directory::owners::Owners;
    use warren_model::command::{DeclareQueue, NodeUp};
    use warren_model::{Command, Incarnation, Outcome, SessionId};
    use warren_routing::Applied;

    fn up(node: u64) -> Command {
        let text = |what: &str| format!("{what}{node}");
        Command::NodeUp(NodeUp {
            node: NodeId(node),
            name: text("n"),
            address: text("a"),
            amqp: text("q"),
            http: text("h"),
            incarnation: Incarnation(1),
        })
    }

    fn declare(name: &str, node: u64) -> Command {
        let session = SessionId {
            node: NodeId(node),
            incarnation: Incarnation(1),
            number: 1,
        };
        Command::DeclareQueue(DeclareQueue {
            vhost: "/".into(),
            name: name.into(),
            durable: false,
            exclusive: false,
            auto_delete: false,
            server_named: false,
            arguments: vec![],
            session,
            place: Place::Node(NodeId(node), Incarnation(1)),
        })
    }

    #[test]
    fn only_owners_are_asked() {
        let mut table = Table::new();
        let commands = [
            Command::FoundCluster {
                cluster: 1,
                shards: 1,
            },
            Command::PutVhost { name: "/".into() },
            up(1),
            up(2),
            up(3),
            declare("a", 1),
            declare("b", 3),
            declare("c", 3),
        ];
        let outcomes = table.apply(1, &commands, &mut Applied::default());
        let ids: Vec<QueueId> = outcomes
            .iter()
            .filter_map(|o| {
                if let Outcome::Queue { id, .. } = o {
                    Some(*id)
                } else {
                    None
                }
            })
            .collect();
        let [a, b, c] = ids[..] else {
            panic!("{outcomes:?}")
        };
        let owners = Owners::of(&table);
        let serving = |place| match place {
            Place::Node(node, incarnation) => owners.of_incarnation(node, incarnation),
            Place::Shard(_) => None,
        };
        let gone = QueueId(u64::MAX);
        assert_eq!(
            questions(&table, serving, Some(&[a, b, c, gone])),
            BTreeMap::from([
                (NodeId(1), Some(vec![a.0])),
                (NodeId(3), Some(vec![b.0, c.0]))
            ])
        );
        assert_eq!(
            questions(&table, serving, Some(&[c])),
            BTreeMap::from([(NodeId(3), Some(vec![c.0]))])
        );
        assert!(questions(&table, serving, Some(&[])).is_empty());
        assert_eq!(
            questions(&table, serving, None),
            [1, 2, 3].map(|n| (NodeId(n), None)).into()
        );
        table.apply(
            2,
            &[Command::NodeDown {
                node: NodeId(3),
                incarnation: Incarnation(1),
            }],
            &mut Applied::default(),
        );
        assert_eq!(
            questions(&table, serving, None),
            [1, 2].map(|n| (NodeId(n), None)).into()
        );
    }
}
