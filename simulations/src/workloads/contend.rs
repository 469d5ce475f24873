//! Changes a few names that all clients of this sort share, in conflict with each other: only how it is refused is known, not whether.

use super::WorkloadContext;
use crate::client::{Client, ClientError};

const NAMES: usize = 4;
/// Refusals that a conflict may end in: something is gone (404), or is another's (405), or is different (406).
const CONFLICTS: [u16; 3] = [404, 405, 406];

pub(super) async fn run(ctx: &mut WorkloadContext) {
    while let Some(mut client) = ctx.connect().await {
        for _ in 0..ctx.below(200) + 10 {
            if ctx.oracle.is_stopping() {
                break;
            }
            match random_change(ctx, &mut client).await {
                Ok(()) => {}
                Err(ClientError::ChannelClosed(code, text)) if !CONFLICTS.contains(&code) => {
                    ctx.oracle.report_violation(
                        "no-internal-error",
                        format_args!("a conflict over a name ended in {code} {text}"),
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
