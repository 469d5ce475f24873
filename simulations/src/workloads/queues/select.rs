//! The selection workload: publishes tagged messages to a private queue, and deletes or moves those
//! with one tag through changing nodes. It calls the same functions as the HTTP API.
//!
//! This queue has no consumers, so its contents are known exactly. The [update](super::update)
//! workload removes selected messages while consumers run.
//!
//! In half of the runs the target has a length limit, so its leader must refuse the moves that would
//! displace earlier ones.

use super::cancel::find;
use crate::client::{Client, ClientError, Event};
use crate::cluster::node_task::run_on;
use crate::invariants::Selections;
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use crate::workloads::stream::running_node;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_amqp091::{OwnedTable, Properties, Table};
use warren_model::message::Message;
use warren_node::Node;
use warren_node::browse::{Bookmark, Displacement, QueueBrowser, ReadyId, Selection};
use warren_queue::protocol::MessageSet;
use warren_queue::protocol::search::SearchPurpose;

/// The client stops publishing while it has this many messages.
const KEPT_MAX: usize = 20;

/// The length limit of a bounded target. One move may exceed it.
const TARGET_LENGTH_MAX: i32 = 1;

struct Operator {
    source: Arc<str>,
    target: Arc<str>,
    arguments: OwnedTable,
    is_target_bounded: bool,
    /// Each round has new tags, so an operation that runs late cannot select newer messages.
    tags: BTreeMap<MessageId, i32>,
    model: Selections,
}

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let mut arguments = OwnedTable::new();
    let variant = ctx.below(4);
    match variant {
        0 => arguments.put("x-max-priority", 5),
        1 => arguments.put("x-queue-type", "quorum"),
        2 => arguments.put("x-group-by", "header:tag"),
        _ => arguments.put("x-max-length-bytes", i32::MAX),
    };
    let mut operator = Operator {
        source: format!("select.{}", ctx.host).into(),
        target: format!("selected.{}", ctx.host).into(),
        arguments,
        is_target_bounded: variant % 2 == 1,
        tags: BTreeMap::new(),
        model: Selections::default(),
    };
    while !ctx.oracle.is_stopping() {
        if operator.model.kept.len() < KEPT_MAX
            && let Some(client) = ctx.connect().await
        {
            // A message without a confirm may or may not be listed.
            let _ = operator.publish(ctx, client).await;
        }
        operator.check_and_remove(ctx).await;
        ctx.think().await;
    }
    operator.check_and_remove(ctx).await;
}

impl Operator {
    async fn publish(
        &mut self,
        ctx: &mut WorkloadContext,
        mut client: Client,
    ) -> Result<(), ClientError> {
        let limit = self
            .is_target_bounded
            .then_some(("x-max-length", TARGET_LENGTH_MAX));
        client
            .declare_with(&self.target, &OwnedTable::from_iter(limit))
            .await?;
        client.declare_with(&self.source, &self.arguments).await?;
        client = ctx.pick_protocol(client).await?;
        client.confirm().await?;
        let first_tag = self.tags.len() as i32;
        for number in 0..6 {
            let tag = first_tag + number % 3;
            let headers = OwnedTable::from_iter([("tag", tag)]).to_bytes();
            let properties = Properties {
                headers: Table::parse(&headers).ok(),
                priority: *ctx.pick(&[None, None, Some(9)]),
                ..Properties::default()
            };
            self.tags.insert(client.next_id(), tag);
            client
                .publish_with("", &self.source, false, properties)
                .await?;
        }
        while client.unconfirmed() > 0 || client.has_events() {
            match client.next_event(Duration::from_secs(30)).await? {
                Some(Event::Confirmed(ids, true)) => self.model.kept.extend(ids),
                Some(_) => {}
                None => return client.report_timeout("publish"),
            }
        }
        client.close().await
    }

    async fn check_and_remove(&mut self, ctx: &mut WorkloadContext) -> Option<()> {
        let (source, _) = list(ctx, self.source.clone()).await?;
        let (target, ids) = list(ctx, self.target.clone()).await?;
        let verdict = self.model.check(&source, &target);
        let verdict = verdict.map_err(|error| format!("'{}': {error}", self.source));
        ctx.oracle.report_if_failed(Selections::NAME, verdict);
        if ctx.oracle.is_stopping() || source.is_empty() {
            return None;
        }
        let tag = *self.tags.get(ctx.pick(&source))?;
        self.remove_tagged(ctx, tag).await?;
        for (message, id) in target.into_iter().zip(ids).take(2) {
            self.model.moving.remove(&message);
            let selection = Selection {
                id: Some(id),
                ..Selection::default()
            };
            remove(ctx, self.target.clone(), selection, None).await?;
        }
        Some(())
    }

    async fn remove_tagged(&mut self, ctx: &mut WorkloadContext, tag: i32) -> Option<()> {
        let has_tag = |message: &MessageId| self.tags.get(message) == Some(&tag);
        let selected: Vec<MessageId> = self.model.kept.extract_if(.., has_tag).collect();
        let target = ctx.chance(0.5).then(|| self.target.clone());
        match target {
            Some(_) => self.model.moving.extend(&selected),
            None => self.model.moving.retain(|message| !has_tag(message)),
        }
        let displacement = match self.is_target_bounded {
            true => Displacement::Forbidden,
            false => Displacement::Allowed,
        };
        let target = target.map(|name| (name, displacement));
        let outcome = remove(ctx, self.source.clone(), tagged(tag), target).await;
        let event = format_args!("'{}': remove tag {tag}: {outcome:?}", self.source);
        ctx.oracle.record(&ctx.host, event);
        outcome.map(|()| self.model.removed.extend(selected))
    }
}

/// Selects the messages with this `tag` header.
pub(super) fn tagged(tag: i32) -> Selection {
    let mut selection = Selection::default();
    selection.selector.headers =
        OwnedTable::from_iter([("tag", tag.to_string().as_str())]).to_bytes();
    selection
}

/// Returns the ready messages in order, and their ids.
async fn list(ctx: &mut WorkloadContext, name: Arc<str>) -> Option<(Vec<MessageId>, Vec<ReadyId>)> {
    let node = running_node(ctx);
    run_on(&ctx.cluster, node, move |node| list_on(node, name.clone())).await
}

async fn list_on(node: Arc<Node>, name: Arc<str>) -> Option<(Vec<MessageId>, Vec<ReadyId>)> {
    let mut browser = open(&node, &name).await?;
    let (all, mut messages, mut ids) = (Selection::default(), Vec::new(), Vec::new());
    loop {
        let step = browser.search(&all, SearchPurpose::Read, 8).await.ok()?;
        for found in &step.messages {
            messages.push(MessageId::from_body(
                Message::read(&found.record, 0).ok()?.body,
            )?);
            ids.push(browser.id_of(found));
        }
        if step.is_complete {
            return Some((messages, ids));
        }
    }
}

/// Moves the selected messages to `target`, or deletes them if there is none. The future does not
/// borrow `ctx`, so that consumers can run beside it.
pub(super) fn remove(
    ctx: &mut WorkloadContext,
    name: Arc<str>,
    selection: Selection,
    target: Option<(Arc<str>, Displacement)>,
) -> impl Future<Output = Option<()>> + use<> {
    let (node, cluster) = (running_node(ctx), ctx.cluster.clone());
    let task = move |node| remove_on(node, name.clone(), selection.clone(), target.clone());
    async move { run_on(&cluster, node, task).await }
}

async fn remove_on(
    node: Arc<Node>,
    name: Arc<str>,
    selection: Selection,
    target: Option<(Arc<str>, Displacement)>,
) -> Option<()> {
    let mut browser = open(&node, &name).await?;
    let (target, purpose) = match target {
        Some((name, displacement)) => {
            let target = find(&node, &name).await?;
            (Some((target, displacement)), SearchPurpose::Move)
        }
        None => (None, SearchPurpose::Delete),
    };
    loop {
        let step = browser.search(&selection, purpose, 8).await.ok()?;
        let found = step.messages.into_iter();
        if let Some((target, displacement)) = target {
            let batch = found
                .map(|m| (m.cursor.position, m.record.into(), target))
                .collect();
            browser
                .move_messages(batch, displacement, &mut 0)
                .await
                .ok()?;
        } else {
            let positions = found.map(|m| m.cursor.position).collect();
            browser.remove(positions).await.ok()?;
        }
        if step.is_complete {
            return Some(());
        }
    }
}

async fn open(node: &Node, name: &str) -> Option<QueueBrowser> {
    let queue = find(node, name).await?;
    Some(QueueBrowser::new(
        node.admin(),
        queue,
        MessageSet::Ready,
        Bookmark::START,
    ))
}
