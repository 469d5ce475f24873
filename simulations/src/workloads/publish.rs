//! Publishes to the shared traffic in bursts, with confirms, and moves on to another node now and then.

use super::{WorkloadContext, traffic};
use crate::client::{Client, ClientError, Event};
use std::time::Duration;

/// After so long without a disturbance, no publish is refused.
const STEADY_AFTER: Duration = Duration::from_secs(22);
/// Between bursts at least: more than a few hundred messages a second show nothing new.
const PAUSE: Duration = Duration::from_millis(10);
/// Publishes without a confirm at most.
const WINDOW: usize = 200;

pub(super) async fn run(ctx: &mut WorkloadContext) {
    while let Some(client) = ctx.connect().await {
        let bursts = ctx.below(400) + 20;
        // Failures are judged where they happen; here they only mean another connection.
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

/// Waits until at most so many publishes are unconfirmed.
async fn await_confirms(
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
                if ctx.oracle.is_steady_for(STEADY_AFTER) {
                    let description = format!(
                        "{} had {} publishes refused, although nothing has happened since {:?}",
                        ctx.host,
                        ids.len(),
                        ctx.oracle.last_disturbance()
                    );
                    ctx.oracle.report_violation("calm", description);
                }
            }
            Some(Event::Delivered(_) | Event::Returned(_) | Event::Cancelled) => {}
            None if client.unconfirmed() > max_unconfirmed => {
                // A connection that says nothing for so long is given up; whether it may is judged by what was asked for.
                return client.report_timeout("confirms");
            }
            None => return Ok(()),
        }
    }
    Ok(())
}
