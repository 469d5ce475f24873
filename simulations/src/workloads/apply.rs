//! The apply workload: moves an exchange's binding from one private queue to another while a client
//! publishes through any node. It then undoes the change, or deletes the pruned queues.

use super::WorkloadContext;
use crate::client::{Client, ClientError};
use crate::cluster::Cluster;
use crate::cluster::node_task::{run_on, run_on_within};
use crate::message::MessageId;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use warren_amqp091::OwnedTable;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation};
use warren_model::{Command, Definition, SessionId, ShardId};
use warren_node::audit::Actor;
use warren_node::{AppliedTopology, ApplyError, Node, UndoError};
use warren_routing::Pattern;
use warren_routing::plan::{Prune, TopologyPlan, plan_topology};

/// The invariant that an apply and its undo are atomic, and that pruning loses no message.
pub(crate) const ATOMIC_APPLY: &str = "atomic-apply";
const TIMEOUT: Duration = Duration::from_secs(2);
/// Pruning waits for as long as a publish can be in flight.
const PRUNE_TIMEOUT: Duration = Duration::from_secs(20);
/// The suffixes of the queues that the topologies bind.
const OLD: &str = "old";
const NEW: &str = "new";

/// The name of a round's exchange, and the prefix of its queues.
#[derive(Clone)]
struct Round(String);

/// The result of a step, or `None` if a fault has left it unknown.
type Verdict<T> = Option<Result<T, String>>;

pub(super) async fn run(ctx: &mut WorkloadContext) {
    for number in 0.. {
        let Some(client) = ctx.connect().await else {
            return;
        };
        let round = Round(format!("ap.{}.{number}.", ctx.host));
        if let Some(verdict) = round.run(ctx, client).await {
            ctx.oracle.report_if_failed(ATOMIC_APPLY, verdict);
        }
        let node = ctx.any_node();
        run_on(&ctx.cluster, node, move |node| {
            let deleted = node.metadata().propose_all(round.deletions(), TIMEOUT);
            async { deleted.await.ok() }
        })
        .await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

impl Round {
    async fn run(&self, ctx: &mut WorkloadContext, client: Client) -> Verdict<()> {
        ctx.oracle
            .state()
            .messages
            .register_exchange(&self.0, "fanout");
        for suffix in [OLD, NEW] {
            ctx.oracle
                .state()
                .messages
                .bound(&self.queue(suffix), &self.0, "");
        }
        let (cluster, nodes) = (ctx.cluster.clone(), [(); 4].map(|()| ctx.any_node()));
        if let Err(problem) = self.apply_on(&cluster, nodes[0], OLD).await? {
            return Some(Err(problem));
        }
        let (undoes, is_done, mut confirmed) = (ctx.chance(0.5), Cell::new(false), BTreeSet::new());
        let switch = async {
            let applied = match self.apply_on(&cluster, nodes[1], NEW).await {
                Some(Ok(applied)) if undoes => {
                    let round = self.clone();
                    run_on(&cluster, nodes[2], move |node| {
                        round.clone().undo(node, applied.clone())
                    })
                    .await
                }
                other => other,
            };
            is_done.set(true);
            applied
        };
        let publishing = self.publish(ctx, client, &is_done, &mut confirmed);
        match futures::future::join(switch, publishing).await.0 {
            Some(Err(problem)) => return Some(Err(problem)),
            Some(Ok(applied)) if ctx.chance(0.2) && !ctx.oracle.is_stopping() => {
                run_on_within(&cluster, nodes[1], PRUNE_TIMEOUT, move |node| {
                    let applied = applied.clone();
                    async move {
                        Some(
                            node.admin()
                                .delete_pruned(&applied, false, &Actor::default())
                                .await,
                        )
                    }
                })
                .await;
            }
            Some(Ok(_)) | None => {}
        }
        self.check_messages(ctx, nodes[3], &confirmed).await
    }

    async fn publish(
        &self,
        ctx: &mut WorkloadContext,
        mut client: Client,
        is_done: &Cell<bool>,
        confirmed: &mut BTreeSet<MessageId>,
    ) -> Result<(), ClientError> {
        client.confirm().await?;
        while !is_done.get() && confirmed.len() < 50 {
            let id = client.next_id();
            let (is_returned, is_acked) = client.publish_and_wait(&self.0, "").await?;
            if is_returned {
                let problem = format!("exchange '{}' routed message {id} to no queue", self.0);
                ctx.oracle.report_if_failed(ATOMIC_APPLY, Err(problem));
            }
            confirmed.extend(is_acked.then_some(id));
        }
        client.close().await
    }

    /// Checks that each confirmed message is in exactly one of the two queues.
    async fn check_messages(
        &self,
        ctx: &mut WorkloadContext,
        node: usize,
        confirmed: &BTreeSet<MessageId>,
    ) -> Verdict<()> {
        let mut existing = self.existing_queues(&ctx.cluster, node).await?;
        let mut client = ctx.connect_to(node).await.ok()?;
        let mut contents = [BTreeSet::new(), BTreeSet::new()];
        let mut verdict = Ok(());
        // A get that is retried around a leader change can hide a message for a moment.
        for round in 0..3 {
            if round > 0 {
                client.next_event(Duration::from_secs(1)).await.ok()?;
                // An apply whose result is unknown may have reached the publisher's node before this one.
                existing = self.existing_queues(&ctx.cluster, node).await?;
            }
            for queue in &existing {
                let ids = &mut contents[usize::from(*queue == self.queue(NEW))];
                while let Some(got) = client.get(queue, false).await.ok()? {
                    ids.extend(MessageId::from_body(&got.message.body));
                }
            }
            let [first, second] = &contents;
            if let Some(id) = first.intersection(second).next() {
                return Some(Err(format!(
                    "exchange '{}' routed message {id} by both topologies",
                    self.0
                )));
            }
            let Some(lost) = confirmed
                .iter()
                .find(|id| !first.contains(id) && !second.contains(id))
            else {
                return Some(Ok(()));
            };
            verdict = Err(format!(
                "confirmed message {lost} is in none of the queues {existing:?}"
            ));
        }
        Some(verdict)
    }

    async fn existing_queues(&self, cluster: &Cluster, node: usize) -> Option<Vec<String>> {
        let names = [OLD, NEW].map(|suffix| self.queue(suffix));
        run_on(cluster, node, move |node| {
            let mut names = names.to_vec();
            async move {
                node.metadata().barrier(TIMEOUT).await.ok()?;
                names.retain(|name| node.metadata().table().read().queue("/", name).is_some());
                Some(names)
            }
        })
        .await
    }

    async fn apply_on(
        &self,
        cluster: &Cluster,
        node: usize,
        bound: &'static str,
    ) -> Verdict<AppliedTopology> {
        let round = self.clone();
        run_on(cluster, node, move |node| round.clone().apply(node, bound)).await
    }

    async fn apply(self, node: Arc<Node>, bound: &'static str) -> Verdict<AppliedTopology> {
        node.metadata().barrier(TIMEOUT).await.ok()?;
        let change = match self.plan(&node, bound) {
            Ok(plan) => plan.change,
            Err(problem) => return Some(Err(problem)),
        };
        match node
            .admin()
            .apply_topology(change, &Actor::default(), TIMEOUT)
            .await
        {
            Ok(applied) => Some(self.check_topology(&node, bound).map(|()| applied)),
            Err(ApplyError::Refused(refusal)) => Some(Err(refusal.text)),
            Err(ApplyError::Propose(_) | ApplyError::Read(_) | ApplyError::Unplaced) => None,
        }
    }

    async fn undo(self, node: Arc<Node>, applied: AppliedTopology) -> Verdict<AppliedTopology> {
        node.metadata().barrier(TIMEOUT).await.ok()?;
        match node
            .admin()
            .undo(
                applied.id?,
                &Actor::default(),
                |plan| async { Ok(plan) },
                |_| async {},
            )
            .await
        {
            Ok(()) => Some(self.check_topology(&node, OLD).map(|()| applied)),
            Err(UndoError::Propose(_) | UndoError::Read(_) | UndoError::Unplaced) => None,
            Err(refusal) => Some(Err(refusal.to_string())),
        }
    }

    /// Checks that only unbound queues distinguish the table from a topology.
    fn check_topology(&self, node: &Node, bound: &str) -> Result<(), String> {
        let change = self.plan(node, bound)?.change;
        match change.put.is_empty() && change.remove.len() == change.pruned_queues.len() {
            true => Ok(()),
            false => Err(format!("the {bound} topology still needs {change:?}")),
        }
    }

    /// Plans the topology that binds the queue `bound`. The topologies also differ in an idle queue,
    /// and in the arguments of a queue that both have.
    fn plan(&self, node: &Node, bound: &str) -> Result<TopologyPlan, String> {
        let queue = |suffix: &str, length_max: i64| {
            Definition::Queue(DeclareQueue {
                vhost: "/".into(),
                name: self.queue(suffix),
                durable: true,
                exclusive: false,
                auto_delete: false,
                server_named: false,
                arguments: OwnedTable::from_iter([("x-max-length", length_max)]).to_bytes(),
                session: SessionId::default(),
                location: QueueLocation::Shard(ShardId(0)),
            })
        };
        let exchange = Definition::Exchange(DeclareExchange {
            vhost: "/".into(),
            name: self.0.clone(),
            kind: "fanout".into(),
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: Vec::new(),
        });
        let binding = Definition::Binding(Binding {
            vhost: "/".into(),
            source: self.0.clone(),
            destination: Destination::Queue(self.queue(bound)),
            key: Vec::new(),
            arguments: Vec::new(),
            session: SessionId::default(),
        });
        let mut file = vec![exchange, queue(bound, 1000), binding];
        match bound {
            OLD => file.extend([queue("shared", 1), queue("idle", 1)]),
            _ => file.push(queue("shared", 2)),
        }
        let pattern = Pattern::new(&format!("^{}", self.0.replace('.', "[.]")));
        let prune = Prune {
            pattern: Some(pattern.map_err(|error| error.to_string())?),
            ..Prune::default()
        };
        plan_topology(|| node.metadata().table().read(), "/", &file, Some(&prune))
            .map_err(|error| format!("the {bound} topology has no plan: {error:?}"))
    }

    fn deletions(&self) -> Vec<Command> {
        let queues = [OLD, NEW, "shared", "idle"].map(|suffix| Command::DeleteQueue {
            vhost: "/".into(),
            name: self.queue(suffix),
            only: None,
            session: SessionId::default(),
        });
        let exchange = Command::DeleteExchange {
            vhost: "/".into(),
            name: self.0.clone(),
            if_unused: false,
        };
        queues.into_iter().chain([exchange]).collect()
    }

    fn queue(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.0)
    }
}
