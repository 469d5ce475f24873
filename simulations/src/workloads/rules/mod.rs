//! Tries one rule after the other, each on queues of its own.
//!
//! Most rules are tried by following messages to their end, over as many connections as that takes
//! (`journeys`, with the table in `cases`). The other trials end with their connection.

mod cases;
mod consumers;
mod journeys;
mod lost_node;
mod replies;
mod unused;

use super::WorkloadContext;
use crate::client::{Client, ClientError};
use crate::invariants::Verdict;
use crate::oracle::Oracle;
use cases::Case;
use std::time::Duration;
use warren_protocol::OwnedTable;

/// A time to live, a pause or a timeout.
const WAIT_MS: i32 = 1500;
const WAIT: Duration = Duration::from_millis(WAIT_MS as u64);
/// The pause between two looks for something that is to come.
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
}

/// One try of a rule.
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
    let mut round = 0;
    while !ctx.oracle.is_stopping() {
        round += 1;
        let scenario = Scenario {
            kind: *ctx.pick(&kinds),
            queue: format!("r.{}.{round}", ctx.host),
            oracle: ctx.oracle.clone(),
        };
        let begins = format_args!("tries {:?} on '{}'", scenario.kind, scenario.queue);
        scenario.oracle.record(&ctx.host, begins);
        let outcome = match scenario.kind {
            Trace(case) => journeys::run(&scenario, case, ctx).await,
            SingleActive => consumers::single_active(&scenario, ctx).await,
            ConsumerPriority => consumers::priority(&scenario, ctx).await,
            ConsumerTimeout => consumers::timeout(&scenario, ctx).await,
            DelayedRetry => consumers::delayed_retry(&scenario, ctx).await,
            Unused => unused::run(&scenario, ctx).await,
            DirectReply => replies::run(&scenario, ctx).await,
            DisconnectedTimeout => lost_node::run(&scenario, ctx).await,
        };
        if outcome.is_err() {
            tokio::time::sleep(2 * POLL_INTERVAL).await;
        }
    }
}

impl Scenario {
    /// A client at any node that has declared the trial's queue, and gets confirms.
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

    /// The same for a rule that holds while a client's node has no fault, whatever leaders do.
    fn report_unless_faulted(&self, client: &Client, since: Duration, verdict: Verdict) {
        if !self.oracle.was_faulted_since(client.node(), since) {
            self.report(verdict);
        }
    }
}
