//! The history workload: binds queues to a private `x-recent-history` exchange through one
//! connection while another publishes to it, and then checks what each queue holds.

use super::WorkloadContext;
use crate::client::{Client, ClientError, Event};
use crate::invariants::HistoryReplay;
use crate::message::MessageId;
use std::cell::Cell;
use std::time::Duration;

/// Maximum messages per exchange, and the length of its history.
const LENGTH: i32 = 300;
/// How long before a round the last disturbance must have been for the round to count as steady.
const SETTLE_TIME: Duration = Duration::from_secs(3);

pub(super) async fn run(ctx: &mut WorkloadContext) {
    for round in 0.. {
        let (Some(publisher), Some(binder)) = (ctx.connect().await, ctx.connect().await) else {
            return;
        };
        let _ = run_round(ctx, &format!("y.{}.{round}", ctx.host), publisher, binder).await;
        ctx.think().await;
    }
}

async fn run_round(
    ctx: &mut WorkloadContext,
    exchange: &str,
    mut publisher: Client,
    mut binder: Client,
) -> Result<(), ClientError> {
    let started = ctx.oracle.now();
    binder.declare_history_exchange(exchange, LENGTH).await?;
    let (mut history, mut bound, is_done) =
        (HistoryReplay::default(), Vec::new(), Cell::new(false));
    let bind_all = async {
        for number in 0..3 {
            ctx.think().await;
            let queue = format!("{exchange}.q{number}");
            if binder.declare_queue(&queue, true, false).await.is_err()
                || binder.bind(&queue, exchange, "").await.is_err()
            {
                break;
            }
            bound.push(queue);
        }
        is_done.set(true);
        drop(binder);
    };
    let publish_all = async {
        let _ = publish(&mut publisher, exchange, &is_done, &mut history).await;
        drop(publisher);
    };
    futures::future::join(bind_all, publish_all).await;

    let Some(mut client) = ctx.connect().await else {
        return Ok(());
    };
    for queue in &bound {
        let is_steady = || ctx.oracle.last_disturbance() + SETTLE_TIME < started;
        let check = |received: &[MessageId]| history.check(queue, received, is_steady());
        let verdict = client.check_contents(queue, check).await?;
        ctx.oracle.report_if_failed(HistoryReplay::NAME, verdict);
        client.delete_queue(queue).await?;
    }
    client.delete_exchange(exchange).await?;
    client.close().await
}

/// Publishes until the bindings are done, with several messages in flight.
async fn publish(
    client: &mut Client,
    exchange: &str,
    is_done: &Cell<bool>,
    history: &mut HistoryReplay,
) -> Result<(), ClientError> {
    client.confirm().await?;
    for _ in (0..LENGTH).take_while(|_| !is_done.get()) {
        client.publish(exchange, "", false).await?;
        let next = tokio::time::Instant::now() + Duration::from_millis(15);
        let left = || next.saturating_duration_since(tokio::time::Instant::now());
        while let Some(event) = client.next_event(left()).await? {
            if let Event::Confirmed(ids, true) = event {
                history.confirmed(ids);
            }
        }
    }
    Ok(())
}
