//! The update workload: changes the arguments of a private queue through any node, while the queue
//! has a backlog, two consumers and unacked messages. Meanwhile it deletes and moves selected ones.

use super::select;
use crate::client::{Client, ClientError, Event};
use crate::cluster::node_task::run_on;
use crate::invariants::UPDATE;
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use crate::workloads::stream::running_node;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use warren_amqp091::{OwnedTable, PRECONDITION_FAILED, Properties, Table};
use warren_model::command::Destination;
use warren_model::{Command, CommandOutcome, Definition};
use warren_node::Node;
use warren_node::audit::Actor;
use warren_node::browse::Displacement;

/// Enough messages for the leader to log a delivery horizon.
const BACKLOG: usize = 160;
const UPDATES: usize = 8;
const TAGS: i32 = 24;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a queue whose leader responds may deliver nothing.
const SILENCE_MAX: Duration = Duration::from_secs(10);

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    for number in 0.. {
        let Some(client) = ctx.connect().await else {
            return;
        };
        let mut round = Round {
            queue: format!("updated.{}.{number}", ctx.host),
            ..Round::default()
        };
        // A lost connection may still hold messages, so its round cannot be checked further.
        let _ = round.work(ctx, client).await;
        ctx.think().await;
    }
}

/// One queue, from its declaration to its deletion.
#[derive(Default)]
struct Round {
    queue: String,
    confirmed: BTreeSet<MessageId>,
    /// The messages that a consumer has acknowledged, or that a deletion has selected.
    finished: BTreeSet<MessageId>,
    by_tag: BTreeMap<i32, Vec<MessageId>>,
    /// The messages that may have a copy at the end of the queue.
    moved: BTreeSet<MessageId>,
    /// The messages that arrived without the redelivered flag.
    unflagged: BTreeSet<MessageId>,
}

impl Round {
    async fn work(
        &mut self,
        ctx: &mut WorkloadContext,
        mut client: Client,
    ) -> Result<(), ClientError> {
        let mut versions = vec![OwnedTable::new()];
        client.declare_with(&self.queue, &versions[0]).await?;
        client.confirm().await?;
        for tag in (0..TAGS).cycle().take(BACKLOG) {
            self.by_tag.entry(tag).or_default().push(client.next_id());
            let headers = OwnedTable::from_iter([("tag", tag)]).to_bytes();
            let priority = *ctx.pick(&[None, None, None, Some(1), Some(9)]);
            let properties = Properties {
                priority,
                headers: Table::parse(&headers).ok(),
                ..Properties::default()
            };
            client
                .publish_with("", &self.queue, false, properties)
                .await?;
        }
        for tag in ["first", "second"] {
            client
                .consume_as(tag, &self.queue, 5, &OwnedTable::new())
                .await?;
        }
        while versions.len() <= UPDATES && !ctx.oracle.is_stopping() {
            let arguments = draw_arguments(ctx, versions.len());
            let (node, queue, raw) = (running_node(ctx), self.queue.clone(), arguments.to_bytes());
            let task = move |node| update(node, queue.clone(), raw.clone());
            if run_on(&ctx.cluster, node, task).await.is_none() {
                // The update may still take effect, so the queue's arguments are unknown.
                break;
            }
            ctx.oracle.trace(
                &ctx.host,
                format_args!("updated '{}' to {arguments:?}", self.queue),
            );
            versions.push(arguments);
            if let Some(other) = ctx.connect_for_topology().await {
                // The failure of this connection does not concern the consumers.
                let _ = self.check_declare(ctx, other, &versions).await;
            }
            self.remove_while_consuming(ctx, &mut client).await?;
            ctx.think().await;
        }
        self.drain(ctx, &mut client).await?;
        client.delete_queue(&self.queue).await?;
        client.close().await
    }

    /// Deletes the messages of one tag, or moves them to the end of the queue, where they must
    /// still be delivered.
    async fn remove_while_consuming(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        let (tag, selected) = self.by_tag.pop_first().unwrap_or_default();
        let queue: Arc<str> = self.queue.as_str().into();
        let target = ctx.chance(0.5).then(|| queue.clone());
        match target {
            Some(_) => self.moved.extend(selected),
            None => self.finished.extend(selected),
        }
        let target = target.map(|name| (name, Displacement::Allowed));
        let removal = select::remove(ctx, queue, select::tagged(tag), target);
        let consumption = async {
            for _ in 0..ctx.below(20) {
                self.receive(ctx, client, Duration::from_millis(50)).await?;
            }
            Ok::<(), ClientError>(())
        };
        let (outcome, consumed) = futures::future::join(removal, consumption).await;
        let event = format_args!("'{}': remove tag {tag}: {outcome:?}", self.queue);
        ctx.oracle.trace(&ctx.host, event);
        consumed
    }

    /// Declares one of the last three versions. Only the last two are equivalent.
    async fn check_declare(
        &self,
        ctx: &mut WorkloadContext,
        mut client: Client,
        versions: &[OwnedTable],
    ) -> Result<(), ClientError> {
        let age = ctx.below(versions.len().min(3));
        let is_accepted = match client
            .declare_with(&self.queue, &versions[versions.len() - 1 - age])
            .await
        {
            Ok(()) => true,
            Err(ClientError::ChannelClosed(PRECONDITION_FAILED, _)) => false,
            Err(error) => return Err(error),
        };
        if is_accepted != (age < 2) {
            let verb = if is_accepted { "accepted" } else { "refused" };
            self.report(ctx, &format!("{verb} its arguments of {age} updates ago"));
        }
        client.close().await
    }

    async fn drain(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        let mut silences = 0;
        while client.unconfirmed() > 0
            || client.has_events()
            || !self.confirmed.is_subset(&self.finished)
        {
            if self.receive(ctx, client, SILENCE_MAX).await? {
                silences = 0;
                continue;
            }
            let (ready, _) = client.count(&self.queue).await?;
            silences += 1;
            if silences == 3 {
                let missing = self.confirmed.difference(&self.finished).count();
                self.report(
                    ctx,
                    &format!("has not delivered {missing} confirmed messages; {ready} are ready"),
                );
                break;
            }
        }
        Ok(())
    }

    /// Handles one event. Returns false if none arrives in time.
    async fn receive(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
        timeout: Duration,
    ) -> Result<bool, ClientError> {
        match client.next_event(timeout).await? {
            None => return Ok(false),
            Some(Event::Cancelled) => return Err(ClientError::Disconnected),
            Some(Event::Confirmed(ids, true)) => self.confirmed.extend(ids),
            Some(Event::Confirmed(_, false) | Event::Returned(_)) => {}
            Some(Event::Delivered(got)) => {
                let id = MessageId::from_body(&got.message.body);
                if let Some(id) = id
                    && !got.redelivered
                    && !self.moved.contains(&id)
                    && !self.unflagged.insert(id)
                {
                    self.report(
                        ctx,
                        &format!("delivered {id} twice without the redelivered flag"),
                    );
                }
                if ctx.chance(0.1) {
                    client.requeue(got.tag).await?;
                } else {
                    self.finished.extend(id);
                    client.ack(got.tag, false).await?;
                }
            }
        }
        Ok(true)
    }

    fn report(&self, ctx: &WorkloadContext, problem: &str) {
        ctx.oracle
            .report_if_failed(UPDATE, Err(format!("queue '{}' {problem}", self.queue)));
    }
}

/// Draws arguments that remove no message, and differ from those of every other `version`.
fn draw_arguments(ctx: &mut WorkloadContext, version: usize) -> OwnedTable {
    let mut arguments = OwnedTable::from_iter([("x-max-length", (10 * BACKLOG + version) as i64)]);
    if ctx.chance(0.3) {
        arguments.put("x-queue-type", "quorum");
        arguments.put("x-delivery-limit", -1_i64);
    } else if ctx.chance(0.5) {
        arguments.put("x-max-priority", *ctx.pick(&[1_i64, 9]));
    } else if ctx.chance(0.4) {
        arguments.put("x-group-by", "routing-key");
    }
    if ctx.chance(0.4) {
        arguments.put("x-single-active-consumer", true);
    }
    if ctx.chance(0.3) {
        arguments.put("x-max-length-bytes", 1_i64 << 40);
        arguments.put("x-overflow", "reject-publish");
    }
    if ctx.chance(0.3) {
        arguments.put("x-message-ttl", 1_i64 << 35);
        arguments.put("x-dead-letter-exchange", "");
    }
    arguments
}

/// Replaces all arguments of a queue, with the functions that the HTTP API calls.
async fn update(node: Arc<Node>, queue: String, arguments: Vec<u8>) -> Option<()> {
    let update = {
        let table = node.metadata().table().read();
        let mut wanted = table
            .edited_definition("/", &Destination::Queue(queue), &[], &[])
            .ok()?;
        if let Definition::Queue(queue) = &mut wanted {
            queue.arguments = arguments;
        }
        table.plan_update(&wanted).ok()??
    };
    // The update proceeds even after a refusal, because a leader can also fail just after the check.
    let put = [Definition::Arguments(update.clone().into())];
    let _ = tokio::time::timeout(PROPOSAL_TIMEOUT / 4, node.admin().check_reordering(&put)).await;
    let proposed = node.propose_for(
        &Actor::default,
        Command::UpdateArguments(update.into()),
        PROPOSAL_TIMEOUT,
    );
    (proposed.await.ok()?.outcome == CommandOutcome::Done).then_some(())
}
