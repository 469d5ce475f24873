//! The publish workload: sends bursts of messages with confirms to the shared exchanges, and
//! occasionally reconnects to a random node.

use super::{WorkloadContext, traffic};
use crate::client::{Client, ClientError, Event};
use crate::oracle::STEADY_AFTER;
use std::time::Duration;

/// Minimum pause between bursts. More than a few hundred messages per second add no coverage.
const PAUSE: Duration = Duration::from_millis(10);
/// Maximum number of unconfirmed publishes.
const WINDOW: usize = 200;

pub(super) async fn run(ctx: &mut WorkloadContext) {
    while let Some(client) = ctx.connect().await {
        let bursts = ctx.below(400) + 20;
        // The client has already checked any failure. Here it only causes a reconnect.
        let _ = publish(ctx, client, bursts).await;
        ctx.think().await;
    }
}

async fn publish(
    ctx: &mut WorkloadContext,
    mut client: Client,
    bursts: usize,
) -> Result<(), ClientError> {
    traffic::declare(&ctx.oracle, &mut client).await?;
    client = ctx.pick_protocol(client).await?;
    client.confirm().await?;
    for _ in 0..bursts {
        if ctx.oracle.is_stopping() {
            break;
        }
        let burst = ctx.below(8) + 1;
        let (exchange, key) = ctx.target();
        for _ in 0..burst {
            client.publish(exchange, key, false).await?;
        }
        await_confirms(ctx, &mut client, WINDOW).await?;
        ctx.think().await;
        tokio::time::sleep(PAUSE).await;
    }
    await_confirms(ctx, &mut client, 0).await?;
    client.close().await
}

/// Waits until at most `max_unconfirmed` publishes are unconfirmed.
pub(super) async fn await_confirms(
    ctx: &WorkloadContext,
    client: &mut Client,
    max_unconfirmed: usize,
) -> Result<(), ClientError> {
    while client.unconfirmed() > max_unconfirmed || max_unconfirmed > 0 {
        let wait = if client.unconfirmed() > max_unconfirmed {
            Duration::from_secs(30)
        } else {
            Duration::ZERO
        };
        match client.next_event(wait).await? {
            Some(Event::Confirmed(ids, true)) => ctx.oracle.confirmed(&ids),
            Some(Event::Confirmed(ids, false)) => {
                ctx.oracle.refused(&ids);
                ctx.report_nacks(&ids);
                if ctx.oracle.is_steady_for(STEADY_AFTER) {
                    let description = format!(
                        "{} had {} publishes nacked, with no disturbance since {:?}",
                        ctx.host,
                        ids.len(),
                        ctx.oracle.last_disturbance()
                    );
                    ctx.oracle.report_violation("calm", description);
                }
            }
            Some(Event::Delivered(_) | Event::Returned(_) | Event::Cancelled) => {}
            None if client.unconfirmed() > max_unconfirmed => {
                // Abandon the connection. The client decides whether the timeout is a violation.
                return client.report_timeout("confirms");
            }
            None => return Ok(()),
        }
    }
    Ok(())
}
