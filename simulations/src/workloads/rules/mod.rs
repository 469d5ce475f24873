//! The workload that tests queue settings. It runs one random scenario after another, each on new
//! queues.
//!
//! Most scenarios trace messages to their final queue, reconnecting as often as necessary; `Case`
//! lists them. The other scenarios end when their connection fails.

mod cases;
mod consumers;
mod deleted_source;
mod lost_node;
mod queue_expiry;
mod replies;
mod trace;

use super::WorkloadContext;
use crate::client::{Client, ClientError};
use crate::invariants::Verdict;
use crate::oracle::Oracle;
use cases::Case;
use std::time::Duration;
use warren_protocol::OwnedTable;

/// The duration that scenarios use for TTLs, delays and timeouts.
const WAIT_MS: i32 = 1500;
const WAIT: Duration = Duration::from_millis(WAIT_MS as u64);
/// Interval for polling a queue.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type ScenarioResult<T = ()> = Result<T, ClientError>;

#[derive(Clone, Copy, Debug)]
enum ScenarioKind {
    Trace(Case),
    SingleActive,
    ConsumerPriority,
    ConsumerTimeout,
    DelayedRetry,
    Unused,
    DirectReply,
    DisconnectedTimeout,
    DeletedSource,
}

/// One execution of a scenario.
struct Scenario {
    kind: ScenarioKind,
    queue: String,
    oracle: Oracle,
}

pub(super) async fn run(ctx: &mut WorkloadContext) {
    use ScenarioKind::*;
    let mut kinds = Case::ALL.map(Trace).to_vec();
    kinds.extend([SingleActive, ConsumerPriority, ConsumerTimeout]);
    kinds.extend([DelayedRetry, Unused, DirectReply]);
    kinds.extend(std::iter::repeat_n(
        DisconnectedTimeout,
        ctx.lost_node_weight,
    ));
    kinds.extend(std::iter::repeat_n(
        DeletedSource,
        ctx.deleted_source_weight,
    ));
    let mut round = 0;
    while !ctx.oracle.is_stopping() {
        round += 1;
        let scenario = Scenario {
            kind: *ctx.pick(&kinds),
            queue: format!("r.{}.{round}", ctx.host),
            oracle: ctx.oracle.clone(),
        };
        let begins = format_args!(
            "starts scenario {:?} on '{}'",
            scenario.kind, scenario.queue
        );
        scenario.oracle.record(&ctx.host, begins);
        let outcome = match scenario.kind {
            Trace(case) => trace::run(&scenario, case, ctx).await,
            SingleActive => consumers::single_active(&scenario, ctx).await,
            ConsumerPriority => consumers::priority(&scenario, ctx).await,
            ConsumerTimeout => consumers::timeout(&scenario, ctx).await,
            DelayedRetry => consumers::delayed_retry(&scenario, ctx).await,
            Unused => queue_expiry::run(&scenario, ctx).await,
            DeletedSource => deleted_source::run(&scenario, ctx).await,
            DirectReply => replies::run(&scenario, ctx).await,
            DisconnectedTimeout => lost_node::run(&scenario, ctx).await,
        };
        if outcome.is_err() {
            tokio::time::sleep(2 * POLL_INTERVAL).await;
        }
    }
}

impl Scenario {
    /// Connects to a random node, declares the scenario's queue and enables confirms.
    async fn client(
        &self,
        ctx: &mut WorkloadContext,
        arguments: &OwnedTable,
    ) -> ScenarioResult<Client> {
        let node = ctx.any_node();
        let mut client = ctx.connect_to(node).await?;
        client.declare_with(&self.queue, arguments).await?;
        client.confirm().await?;
        Ok(client)
    }

    fn report(&self, verdict: Verdict) {
        if let Err(mut breach) = verdict {
            breach.description = format!(
                "{:?} on '{}': {}",
                self.kind, self.queue, breach.description
            );
            self.oracle.report_breach(breach);
        }
    }

    /// Reports a breach unless the client's node has been faulted since `since`. This is for
    /// guarantees that must survive leader changes.
    fn report_unless_faulted(&self, client: &Client, since: Duration, verdict: Verdict) {
        if !self.oracle.was_faulted_since(client.node(), since) {
            self.report(verdict);
        }
    }
}
