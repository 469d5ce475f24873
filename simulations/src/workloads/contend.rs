//! The contend workload: all its clients make conflicting changes to a few shared names.
//!
//! Whether a request succeeds is unpredictable, so the workload checks only that a refusal has an
//! expected reply code.

use super::WorkloadContext;
use crate::client::{Client, ClientError};

const NAMES: usize = 4;
/// Reply codes that a conflict can cause: NOT_FOUND, RESOURCE_LOCKED and PRECONDITION_FAILED.
const CONFLICTS: [u16; 3] = [404, 405, 406];

pub(super) async fn run(ctx: &mut WorkloadContext) {
    while let Some(mut client) = ctx.connect_for_topology().await {
        for _ in 0..ctx.below(200) + 10 {
            if ctx.oracle.is_stopping() {
                break;
            }
            match random_change(ctx, &mut client).await {
                Ok(()) => {}
                Err(ClientError::ChannelClosed(code, text)) if !CONFLICTS.contains(&code) => {
                    ctx.oracle.report_violation(
                        "no-internal-error",
                        format_args!(
                            "a conflicting change failed with unexpected code {code} {text}"
                        ),
                    );
                }
                Err(failure) if failure.is_fatal() => break,
                Err(_) => {}
            }
            ctx.think().await;
        }
    }
}

async fn random_change(ctx: &mut WorkloadContext, client: &mut Client) -> Result<(), ClientError> {
    let (queue, exchange) = (
        format!("s.q{}", ctx.below(NAMES)),
        format!("s.x{}", ctx.below(NAMES)),
    );
    let key = (*ctx.pick(&["a", "b", "#"])).to_owned();
    match ctx.below(10) {
        0 | 1 => {
            let (durable, exclusive) = (ctx.chance(0.7), ctx.chance(0.2));
            client
                .declare_queue(&queue, durable && !exclusive, exclusive)
                .await
        }
        2 | 3 => {
            let kind = *ctx.pick(&["direct", "fanout", "topic"]);
            client
                .declare_exchange(&exchange, kind, ctx.chance(0.7))
                .await
        }
        4..=6 => client.bind(&queue, &exchange, &key).await,
        7 => client.unbind(&queue, &exchange, &key).await,
        8 => client.delete_queue(&queue).await,
        _ => client.delete_exchange(&exchange).await,
    }
}
