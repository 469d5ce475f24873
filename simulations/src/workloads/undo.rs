//! The undo workload: changes private objects through one node, and undoes that through two others at
//! once. After each round it compares the routing histories of all nodes.

use super::WorkloadContext;
use crate::cluster::node_task::run_on;
use crate::invariants::{HistorySample, RoutingHistories};
use crate::options::node_name;
use std::sync::Arc;
use std::time::Duration;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation};
use warren_model::{Command, CommandOutcome, Definition, SessionId, ShardId};
use warren_node::audit::Actor;
use warren_node::{Node, UndoError};

/// The invariant that a change is recorded, and that its undo takes effect exactly once.
pub(crate) const UNDO: &str = "undo";
const TIMEOUT: Duration = Duration::from_secs(2);

/// One change to an exchange and a queue that are bound to each other.
#[derive(Clone)]
struct Round {
    /// The name of both objects, and of the user who changes them.
    name: String,
    change: Command,
    /// Whether the queue and the exchange are declared again before the undo.
    redeclares: bool,
}

/// The cluster's id and shard count. A forced recovery changes the first and the retirement of a shard
/// the second, and either may lose a round's objects.
type ClusterShape = (u128, u16);

pub(super) async fn run(ctx: &mut WorkloadContext) {
    let mut histories = RoutingHistories::default();
    for number in 0.. {
        let name = format!("u.{}.{number}", ctx.host);
        let [delete_queue, delete_exchange] = deletions(&name);
        let changes = [
            delete_queue,
            delete_exchange,
            Command::Unbind(binding(&name, "old")),
            Command::Bind(binding(&name, "new")),
        ];
        let change = ctx.pick(&changes).clone();
        let redeclares = ctx.chance(0.5);
        let verdict = change_and_undo(
            ctx,
            Round {
                name: name.clone(),
                change,
                redeclares,
            },
        )
        .await;
        if verdict.is_some() {
            ctx.cover_workload();
        }
        ctx.oracle.report_if_failed(UNDO, verdict.unwrap_or(Ok(())));
        let node = ctx.any_node();
        run_on(&ctx.cluster, node, move |node| {
            let deleted = node
                .metadata()
                .propose_all(deletions(&name).into(), TIMEOUT);
            async { deleted.await.ok() }
        })
        .await;
        for node in ctx.cluster.members() {
            if ctx.oracle.routes(node)
                && let Some(sample) = run_on(&ctx.cluster, node, HistorySample::read).await
            {
                let verdict = histories.observe(&node_name(node), sample);
                ctx.oracle.report_if_failed(RoutingHistories::NAME, verdict);
            }
        }
        if ctx.oracle.is_stopping() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Returns `None` if a fault has left the result unknown.
async fn change_and_undo(ctx: &mut WorkloadContext, round: Round) -> Option<Result<(), String>> {
    let (changer, undoers) = (ctx.any_node(), [ctx.any_node(), ctx.any_node()]);
    let copy = round.clone();
    let (cluster, id) = run_on(&ctx.cluster, changer, move |node| copy.clone().make(node)).await?;
    let Some(id) = id else {
        return Some(Err(format!("{:?} was not recorded", round.change)));
    };
    let [first, second] = undoers.map(|node| {
        let round = round.clone();
        run_on(&ctx.cluster, node, move |node| {
            round.clone().undo(node, cluster, id)
        })
    });
    let problem = match futures::future::join(first, second).await {
        (Some(Ok(false)), _) | (_, Some(Ok(false))) => {
            "did not restore the earlier state".to_owned()
        }
        (Some(Ok(_)), Some(Ok(_))) => "succeeded twice".to_owned(),
        (Some(Err(error)), Some(Err(_))) => format!("failed twice: {error}"),
        _ => return Some(Ok(())),
    };
    Some(Err(format!("the undo of {:?} {problem}", round.change)))
}

impl Round {
    /// Creates the objects and changes them. Also returns the id of the change.
    async fn make(self, node: Arc<Node>) -> Option<(ClusterShape, Option<u64>)> {
        let metadata = node.metadata();
        let cluster = metadata.table().read().cluster()?;
        let definitions = self.definitions(&node)?;
        let ends = definitions[..2].to_vec();
        let created = metadata.propose(Command::Import { definitions }, TIMEOUT);
        (created.await.ok()?.outcome == CommandOutcome::Done).then_some(())?;
        let actor = Actor {
            user: self.name.clone(),
            ..Actor::default()
        };
        let changed = node.propose_for(&|| actor.clone(), self.change, TIMEOUT);
        changed.await.ok()?;
        if self.redeclares {
            metadata
                .propose(Command::Import { definitions: ends }, TIMEOUT)
                .await
                .ok()?;
        }
        let id = metadata.read_changes(move |history| {
            history.find_map(0..u64::MAX, |id, change| {
                (change.header.user == actor.user).then_some(id)
            })
        });
        let id = id.await.ok()?;
        (metadata.table().read().cluster()? == cluster).then_some((cluster, id))
    }

    /// Undoes the change. Returns whether the objects are then as they were created, or the refusal.
    async fn undo(
        self,
        node: Arc<Node>,
        cluster: ClusterShape,
        id: u64,
    ) -> Option<Result<bool, UndoError>> {
        let metadata = node.metadata();
        metadata.barrier(TIMEOUT).await.ok()?;
        (metadata.table().read().cluster()? == cluster).then_some(())?;
        let undone = node
            .admin()
            .undo(
                id,
                &Actor::default(),
                |plan| async { Ok(plan) },
                |_| async {},
            )
            .await;
        let table = metadata.table().read();
        (table.cluster()? == cluster).then_some(())?;
        match undone {
            Ok(()) => {}
            Err(UndoError::Propose(_) | UndoError::Read(_) | UndoError::Unplaced) => return None,
            Err(refusal) => return Some(Err(refusal)),
        }
        let bindings = table
            .bindings("/")
            .filter(|binding| binding.source == self.name);
        Some(Ok(bindings.map(|binding| binding.key).eq([b"old"])))
    }

    fn definitions(&self, node: &Node) -> Option<Vec<Definition>> {
        let mut queue = DeclareQueue {
            vhost: "/".into(),
            name: self.name.clone(),
            durable: true,
            exclusive: false,
            auto_delete: false,
            server_named: false,
            arguments: Vec::new(),
            session: node.own_session(),
            location: QueueLocation::Shard(ShardId(0)),
        };
        queue.location = node.locate_new_queue(&node.metadata().table().read(), &queue)?;
        let exchange = DeclareExchange {
            vhost: "/".into(),
            name: self.name.clone(),
            kind: "direct".into(),
            durable: true,
            auto_delete: true,
            internal: false,
            arguments: Vec::new(),
        };
        Some(vec![
            Definition::Queue(queue),
            Definition::Exchange(exchange),
            Definition::Binding(binding(&self.name, "old")),
        ])
    }
}

fn binding(name: &str, key: &str) -> Binding {
    Binding {
        vhost: "/".into(),
        source: name.into(),
        destination: Destination::Queue(name.into()),
        key: key.into(),
        arguments: Vec::new(),
        session: SessionId::default(),
    }
}

fn deletions(name: &str) -> [Command; 2] {
    [
        Command::DeleteQueue {
            vhost: "/".into(),
            name: name.into(),
            only: None,
            session: SessionId::default(),
        },
        Command::DeleteExchange {
            vhost: "/".into(),
            name: name.into(),
            if_unused: false,
        },
    ]
}
