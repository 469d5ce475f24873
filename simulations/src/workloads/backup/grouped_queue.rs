//! Backs up a grouped queue with deduplication, whose messages are ready, delayed, returned or
//! acknowledged. The restored queue must drop a duplicate of each, and a backup of it must equal the first.

use super::create::{self, SavedBackup};
use super::{declare, read_back, restore};
use crate::client::{Client, Event, OPERATION_TIMEOUT};
use crate::invariants::Backups;
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use warren_amqp091::{OwnedTable, Properties, Table};
use warren_backup::{Frame, Phase};

const MESSAGES: usize = 9;
const GROUPS: usize = 3;
/// The duration of delays and keys, which outlasts every run and its clock jumps.
const WEEK_MS: i32 = 7 * 86_400_000;

/// `names` are those of the original and of the target.
pub(super) async fn run(ctx: &mut WorkloadContext, names: &[String; 2]) -> Option<()> {
    let [original, target] = names;
    let mut arguments = OwnedTable::from_iter([("x-group-by", "header:group")]);
    arguments
        .put("x-queue-type", *ctx.pick(&["classic", "quorum"]))
        .put("x-message-deduplication", true)
        .put("x-cache-ttl", WEEK_MS);
    let client = declare(ctx, names, &arguments).await?;
    let mut client = ctx.pick_protocol(client).await.ok()?;
    let published = publish(ctx, &mut client, original, 0.3).await?;
    let acked = ack_one_and_return_one(client, original).await?;
    let backup = create::run(ctx).await?.ok()?;
    ctx.oracle.report_if_failed(
        Backups::NAME,
        check_saved(&backup, original, published, acked),
    );

    restore::run(ctx, &backup, &names[..1], &names[1..]).await?;
    let mut client = ctx.connect().await?;
    // A delayed duplicate would only be dropped when it is due.
    publish(ctx, &mut client, target, 0.0).await?;
    client.close().await.ok()?;
    let second = create::run(ctx).await?.ok()?;
    ctx.oracle.record(
        &ctx.host,
        format_args!("restored the grouped queue '{target}'"),
    );
    let verdict = Backups::check_restored(
        target,
        &describe(&backup, original),
        &describe(&second, target),
    );
    ctx.oracle.report_if_failed(Backups::NAME, verdict);
    read_back(ctx, &names[1..]).await
}

/// Publishes a message for each key. If all are confirmed, returns them and whether each is delayed.
async fn publish(
    ctx: &mut WorkloadContext,
    client: &mut Client,
    queue: &str,
    delayed_share: f64,
) -> Option<Vec<(MessageId, bool)>> {
    client.confirm().await.ok()?;
    let mut published = Vec::new();
    for key in 0..MESSAGES {
        let (mut headers, is_delayed) = (OwnedTable::new(), ctx.chance(delayed_share));
        headers
            .put("x-deduplication-header", key.to_string().as_str())
            .put("group", ctx.below(GROUPS).to_string().as_str());
        if is_delayed {
            headers.put("x-delivery-delay", WEEK_MS);
        }
        let headers = headers.to_bytes();
        let properties = Properties {
            headers: Table::parse(&headers).ok(),
            ..Properties::default()
        };
        let id = client.publish_with("", queue, false, properties).await;
        published.push((id.ok()?, is_delayed));
    }
    while client.unconfirmed() > 0 || client.has_events() {
        if let Event::Confirmed(_, false) = client.next_event(OPERATION_TIMEOUT).await.ok()?? {
            return None;
        }
    }
    Some(published)
}

/// Returns the acknowledged message. There is none if delays block all groups.
async fn ack_one_and_return_one(mut client: Client, queue: &str) -> Option<MessageId> {
    let got = client.get(queue, false).await.ok()??;
    client.ack(got.tag, false).await.ok()?;
    client.get(queue, false).await.ok()?;
    client.close().await.ok()?;
    MessageId::from_body(&got.message.body)
}

/// Checks the order and the delays. The acknowledgement may or may not have been committed.
fn check_saved(
    backup: &SavedBackup,
    queue: &str,
    mut published: Vec<(MessageId, bool)>,
    acked: MessageId,
) -> Result<(), String> {
    published.retain(|(id, _)| *id != acked);
    let saved = backup
        .placements_of(queue)
        .filter(|(id, _)| *id != acked)
        .map(|(id, at)| {
            (
                id,
                at.state.is_some_and(|state| state.phase == Phase::Delayed),
            )
        });
    Backups::check_restored(queue, &Vec::from_iter(saved), &published)
}

/// Describes a queue's messages and keys, without the positions, which a restore changes.
fn describe(backup: &SavedBackup, queue: &str) -> Vec<String> {
    let messages = backup.placements_of(queue);
    let mut lines =
        Vec::from_iter(messages.map(|(id, at)| format!("{id} {:?} {:?}", at.state, at.key)));
    for frame in backup.states_of(queue) {
        if let Frame::Keys(_, keys) = frame {
            lines.extend(keys.iter().map(|detached| format!("{:?}", detached.key)));
        }
    }
    lines
}
