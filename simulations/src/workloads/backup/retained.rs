//! Backs up the retained messages while an MQTT client replaces and deletes some, and restores them to
//! a private virtual host.

use super::create::{self, SavedBackup};
use super::restore;
use crate::client::mqtt::{Ack, Connect, FAILURE, Message, MqttClient, Packet, Request};
use crate::cluster::node_task::run_on;
use crate::invariants::Backups;
use crate::workloads::stream::running_node;
use crate::workloads::{WorkloadContext, greedy, mqtt, vhost};
use std::sync::Arc;
use warren_backup::QueueInfo;
use warren_node::retained::RetainedMessages;
use warren_node::{Node, Principal};

const TOPICS: usize = 4;
/// The number of writes before the backup, and also during it.
const WRITES: usize = 8;
const PAGE_VALUES: u32 = 3;

/// A topic and its number.
type Value = (String, u32);

/// `names` are the prefix of the topics, and the target's virtual host.
pub(super) async fn run(ctx: &mut WorkloadContext, names: &[String; 2]) -> Option<()> {
    let [prefix, target] = names;
    let (node, connect) = (
        ctx.any_node(),
        Connect::clean(prefix, mqtt::any_version(ctx)),
    );
    let mut writer = Writer {
        client: mqtt::connect(ctx, node, &connect).await?,
        ctx: ctx.fork(),
        prefix: format!("{prefix}/"),
        writes: Vec::new(),
    };
    writer.write_some().await?;
    let (backup, is_written) = futures::future::join(create::run(ctx), writer.write_some()).await;
    let backup = backup?.ok()?;
    let saved = saved_values(&backup);
    let is_own = |(topic, _): &&Value| topic.starts_with(&writer.prefix);
    let own = Vec::from_iter(saved.iter().filter(is_own).cloned());
    let verdict = Backups::check_retained(&writer.writes, WRITES, &own);
    ctx.oracle.report_if_failed(Backups::NAME, verdict);
    if is_written.is_some() {
        writer.delete_all().await;
    }
    restore_to(ctx, &backup, target, &saved).await;
    let (node, name) = (running_node(ctx), target.clone());
    run_on(&ctx.cluster, node, move |node| {
        vhost::delete(node, name.clone())
    })
    .await
}

async fn restore_to(
    ctx: &mut WorkloadContext,
    backup: &SavedBackup,
    vhost: &str,
    saved: &[Value],
) -> Option<()> {
    let (node, name) = (running_node(ctx), vhost.to_owned());
    run_on(&ctx.cluster, node, move |node| {
        greedy::create_vhost(node, name.clone(), false)
    })
    .await?;
    let target = QueueInfo {
        vhost: vhost.to_owned(),
        ..backup.retained_store()?.clone()
    };
    restore::load(ctx, backup, vec![target]).await?;
    let (node, name) = (running_node(ctx), vhost.to_owned());
    let restored = run_on(&ctx.cluster, node, move |node| list(node, name.clone())).await?;
    let event = format_args!("restored retained messages to '{vhost}': {restored:?}");
    ctx.oracle.record(&ctx.host, event);
    let verdict = Backups::check_restored(vhost, saved, &restored);
    ctx.oracle.report_if_failed(Backups::NAME, verdict);
    Some(())
}

/// Returns the values of all clients, sorted by topic.
fn saved_values(backup: &SavedBackup) -> Vec<Value> {
    let store = backup.retained_store().map(|store| store.number);
    let stored = backup
        .messages()
        .filter(|message| message.placements.iter().any(|at| Some(at.queue) == store));
    let mut values = Vec::from_iter(stored.filter_map(|message| value_of(&message.record)));
    values.sort();
    values
}

async fn list(node: Arc<Node>, vhost: String) -> Option<Vec<Value>> {
    // A stale table would lack the store.
    node.metadata().may_route().then_some(())?;
    let user = Principal::internal("guest");
    let all = RetainedMessages::select(node.admin(), &user, &vhost, None)
        .await
        .ok()?;
    let (mut values, mut next) = (Vec::new(), Some(Vec::new()));
    while let Some(after) = next {
        let page = all.read(after, PAGE_VALUES).await.ok()?;
        values.extend(page.records.iter().filter_map(|record| value_of(record)));
        next = page.next;
    }
    Some(values)
}

fn value_of(record: &[u8]) -> Option<Value> {
    let message = warren_model::message::Message::read(record, 0).ok()?;
    let number = str::from_utf8(message.body).ok()?.parse().ok()?;
    Some((str::from_utf8(message.routing_key).ok()?.to_owned(), number))
}

/// The only publisher of some topics. It must stop at its first failure, which leaves a write unknown.
struct Writer {
    ctx: WorkloadContext,
    client: MqttClient,
    prefix: String,
    writes: Vec<Value>,
}

impl Writer {
    async fn write_some(&mut self) -> Option<()> {
        for _ in 0..WRITES {
            let (topic, next) = (self.ctx.below(TOPICS), self.writes.len() as u32 + 1);
            let number = *self.ctx.pick(&[0, next, next, next]);
            self.write(topic, number).await?;
        }
        Some(())
    }

    async fn delete_all(&mut self) -> Option<()> {
        for topic in 0..TOPICS {
            self.write(topic, 0).await?;
        }
        Some(())
    }

    async fn write(&mut self, topic: usize, number: u32) -> Option<()> {
        let message = Message {
            topic: format!("{}{topic}", self.prefix),
            number,
            qos: 1,
            retain: true,
        };
        self.writes.push((message.topic.clone(), number));
        let publish = Request::Publish {
            id: 1,
            is_duplicate: false,
            message: &message,
        };
        self.client.send(publish).await.ok()?;
        let response = self.client.response(self.ctx.response_limit()).await;
        let response = response.inspect_err(|error| self.client.check_error("PUBLISH", error));
        matches!(response, Ok(Packet::Ack { kind: Ack::Puback, code, .. }) if code < FAILURE)
            .then_some(())
    }
}
