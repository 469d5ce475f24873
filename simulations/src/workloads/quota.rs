//! The quota workload: publishers on all nodes saturate a virtual host that has got its publish rate from the
//! default limits. Another virtual host's publisher runs beside them.
//!
//! The messages are unroutable, so only the rate decides when they are confirmed.

use super::greedy::create_vhost;
use super::stream::running_node;
use super::{WorkloadContext, vhost};
use crate::client::{Client, ClientError, Event};
use crate::cluster::node_task::run_on;
use crate::invariants::Breach;
use std::sync::Arc;
use std::time::Duration;
use warren_model::Command;
use warren_model::command::VhostLimit;
use warren_model::global_parameter::DEFAULT_VHOST_LIMITS;
use warren_node::Node;

const RATE: u64 = 40;
/// The length of a round that neither a fault nor the end of the run interrupts.
const ROUND: Duration = Duration::from_secs(30);
/// The confirms may differ from the rate by a tenth of a whole round.
const TOLERANCE: u64 = RATE * ROUND.as_secs() / 10;
const PUBLISHERS_MAX: usize = 5;
/// The unconfirmed publishes of each client. With the two intervals, one client can exceed the rate.
const WINDOW: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const PAUSE: Duration = Duration::from_millis(25);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(ctx: &mut WorkloadContext) {
    for number in 1.. {
        if ctx.oracle.is_stopping() {
            return;
        }
        let began = ctx.oracle.now();
        let vhosts = ["limited", "unlimited"].map(|kind| format!("{kind}.{}.{number}", ctx.host));
        let (node, names) = (running_node(ctx), vhosts.clone());
        let created = run_on(&ctx.cluster, node, move |node| create(node, names.clone()));
        if created.await.is_some() {
            check_defaults(ctx, &vhosts[0], began);
            // The client has already checked its failures.
            let _ = saturate(ctx, &vhosts, began).await;
        }
        for name in vhosts {
            let (node, task) = (running_node(ctx), move |node| {
                vhost::delete(node, name.clone())
            });
            run_on(&ctx.cluster, node, task).await;
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

async fn create(node: Arc<Node>, vhosts: [String; 2]) -> Option<()> {
    let defaults = Command::PutGlobalParameter {
        name: DEFAULT_VHOST_LIMITS.to_owned(),
        value: format!(r#"[{{"pattern":"^limited","max-publish-rate":{RATE}}}]"#),
    };
    let proposed = node.metadata().propose(defaults, PROPOSAL_TIMEOUT);
    proposed.await.ok()?;
    for vhost in vhosts {
        create_vhost(node.clone(), vhost, false).await?;
    }
    Some(())
}

fn check_defaults(ctx: &WorkloadContext, vhost: &str, began: Duration) {
    for (_, node) in ctx.oracle.running() {
        let table = node.metadata().table().read();
        let rate = table.effective_vhost_limit(vhost, VhostLimit::MaxPublishRate);
        if table.vhost_exists(vhost) && rate != Some(RATE) {
            report(ctx, began, format!("'{vhost}' lacks its default limits"));
        }
    }
}

async fn saturate(
    ctx: &mut WorkloadContext,
    [limited, unlimited]: &[String; 2],
    began: Duration,
) -> Result<(), ClientError> {
    let mut publishers = Vec::new();
    for node in ctx.cluster.client_nodes().into_iter().take(PUBLISHERS_MAX) {
        publishers.push(Publisher::connect(ctx, limited, node).await?);
    }
    let node = ctx.any_node();
    let mut neighbour = Publisher::connect(ctx, unlimited, node).await?;
    let started = ctx.oracle.now();
    while !ctx.oracle.is_stopping() && ctx.oracle.now() < started + ROUND {
        for publisher in publishers.iter_mut().chain([&mut neighbour]) {
            publisher.advance(ctx, began).await?;
        }
        tokio::time::sleep(PAUSE).await;
    }
    let elapsed = ctx.oracle.now().saturating_sub(started);
    let expected = RATE * elapsed.as_millis() as u64 / 1000;
    let confirmed: u64 = publishers.iter().map(|publisher| publisher.confirmed).sum();
    let counts = format!(
        "in {elapsed:?}, '{limited}' had {confirmed} confirms at a rate of {RATE}, and '{unlimited}' had {}",
        neighbour.confirmed
    );
    // Only runs without overload are this long.
    let is_whole = elapsed >= ROUND;
    if is_whole {
        ctx.oracle
            .record(&ctx.host, format_args!("a quota was saturated: {counts}"));
    }
    let is_slow = confirmed + TOLERANCE < expected || neighbour.confirmed < 2 * expected;
    if confirmed > expected + TOLERANCE || (is_whole && is_slow) {
        report(ctx, began, counts);
    }
    for publisher in publishers.into_iter().chain([neighbour]) {
        publisher.client.close().await?;
    }
    Ok(())
}

/// Reports a breach, unless a fault explains it. Nodes without a link each admit the whole rate.
fn report(ctx: &WorkloadContext, began: Duration, description: String) {
    ctx.oracle.report_breach(Breach {
        description,
        steady_from: Some(began),
    });
}

struct Publisher {
    client: Client,
    confirmed: u64,
}

impl Publisher {
    async fn connect(
        ctx: &mut WorkloadContext,
        vhost: &str,
        node: usize,
    ) -> Result<Self, ClientError> {
        let mut client = ctx.connect_in(vhost, node).await?;
        client.confirm().await?;
        Ok(Self {
            client,
            confirmed: 0,
        })
    }

    /// Reads the confirms, and fills the window again.
    async fn advance(&mut self, ctx: &WorkloadContext, began: Duration) -> Result<(), ClientError> {
        while let Some(event) = self.client.next_event(POLL_INTERVAL).await? {
            match event {
                Event::Confirmed(ids, true) => self.confirmed += ids.len() as u64,
                Event::Confirmed(ids, false) => {
                    report(
                        ctx,
                        began,
                        format!("{} unroutable publishes were nacked", ids.len()),
                    );
                }
                Event::Delivered(_) | Event::Returned(_) | Event::Cancelled => {}
            }
        }
        while self.client.unconfirmed() < WINDOW {
            self.client.skip_bodies_above(200);
            self.client.publish("", "no queue", false).await?;
        }
        Ok(())
    }
}
