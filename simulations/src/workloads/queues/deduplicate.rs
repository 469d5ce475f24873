//! The deduplication workload: publishes to a private queue with keys that repeat, through changing
//! nodes, and then checks what the queue holds.

use crate::client::{Client, ClientError, Event};
use crate::invariants::Deduplication;
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use std::time::Duration;
use warren_amqp091::{OwnedTable, Properties, Table};

/// How long a queue is published to. It is long enough to include changes of leader.
const ROUND: Duration = Duration::from_secs(5);

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    for round in 0.. {
        let queue = format!("d.{}.{round}", ctx.host);
        let mut arguments = OwnedTable::new();
        arguments.put("x-message-deduplication", true);
        if ctx.chance(0.5) {
            arguments.put("x-cache-ttl", 3_600_000);
        }
        let header = if round % 4 == 3 {
            arguments.put("x-deduplication-header", "job");
            "job"
        } else {
            "x-deduplication-header"
        };
        let (mut history, end) = (Deduplication::default(), ctx.oracle.now() + ROUND);
        let mut key_count = 1;
        while ctx.oracle.now() < end {
            let Some(mut client) = ctx.connect().await else {
                return;
            };
            if client.declare_with(&queue, &arguments).await.is_ok() {
                let _ = publish(ctx, client, &queue, header, &mut key_count, &mut history).await;
            }
            ctx.think().await;
        }
        let Some(mut client) = ctx.connect().await else {
            return;
        };
        let check = |received: &[MessageId]| history.check(&queue, received);
        if let Ok(verdict) = client.check_contents(&queue, check).await {
            ctx.oracle.report_if_failed(Deduplication::NAME, verdict);
            let _ = client.delete_queue(&queue).await;
        }
    }
}

/// Publishes a few bursts over one connection. Most keys have been used before.
async fn publish(
    ctx: &mut WorkloadContext,
    mut client: Client,
    queue: &str,
    header: &str,
    key_count: &mut usize,
    history: &mut Deduplication,
) -> Result<(), ClientError> {
    client = ctx.pick_protocol(client).await?;
    client.confirm().await?;
    for _ in 0..8 {
        *key_count += 1;
        for key in [
            *key_count,
            ctx.below(*key_count + 1),
            ctx.below(*key_count + 1),
        ] {
            let headers = [(header, key.to_string().as_str())]
                .into_iter()
                .collect::<OwnedTable>()
                .to_bytes();
            let properties = Properties {
                headers: Table::parse(&headers).ok(),
                ..Properties::default()
            };
            history.published(client.next_id(), key);
            client.publish_with("", queue, false, properties).await?;
        }
        while client.unconfirmed() > 0 || client.has_events() {
            match client.next_event(Duration::from_secs(30)).await? {
                Some(Event::Confirmed(ids, true)) => {
                    ids.into_iter().for_each(|id| history.confirmed(id));
                }
                Some(_) => {}
                None => return client.report_timeout("publish"),
            }
        }
        ctx.think().await;
    }
    client.close().await
}
