//! The workload that tests queue settings. It runs one random scenario after another, each on new
//! queues.
//!
//! Most scenarios trace messages to their final queue, reconnecting as often as necessary; `Case`
//! lists them. The other scenarios end when their connection fails.

mod cases;
mod consumers;
mod deleted_source;
mod failed_commit;
mod lost_node;
mod queue_expiry;
mod replies;
mod trace;
mod turns;

use super::WorkloadContext;
use crate::client::{Client, ClientError};
use crate::coverage::Subject;
use crate::invariants::Verdict;
use crate::oracle::Oracle;
use cases::Case;
use std::time::Duration;
use warren_amqp091::OwnedTable;

/// The duration that scenarios use for TTLs, delays and timeouts.
const WAIT_MS: i32 = 1500;
const WAIT: Duration = Duration::from_millis(WAIT_MS as u64);
/// Interval for polling a queue.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type ScenarioResult<T = ()> = Result<T, ClientError>;

/// The setting that a scenario tests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rule {
    Trace(Case),
    SingleActive,
    ConsumerPriority,
    ConsumerTimeout,
    DelayedRetry,
    Unused,
    /// A variant of `Unused` whose rounds are too long for random runs.
    UsedAgain,
    DirectReply,
    DisconnectedTimeout,
    DeletedSource,
}

impl Rule {
    /// Returns the rules to draw from. Those that need a well-timed fault appear twice.
    pub(crate) fn weighted() -> Vec<Self> {
        use Rule::*;
        let mut rules = Case::ALL.map(Trace).to_vec();
        rules.extend([SingleActive, ConsumerPriority, ConsumerTimeout]);
        rules.extend([DelayedRetry, Unused, DirectReply]);
        rules.extend([[DisconnectedTimeout; 2], [DeletedSource; 2]].concat());
        rules
    }

    /// Returns the name used in output.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Trace(case) => case.name(),
            Self::SingleActive => "single-active",
            Self::ConsumerPriority => "consumer-priority",
            Self::ConsumerTimeout => "consumer-timeout",
            Self::DelayedRetry => "delayed-retry",
            Self::Unused | Self::UsedAgain => "unused",
            Self::DirectReply => "direct-reply",
            Self::DisconnectedTimeout => "disconnected-timeout",
            Self::DeletedSource => "deleted-source",
        }
    }
}

/// One execution of a scenario.
struct Scenario {
    kind: Rule,
    queue: String,
    oracle: Oracle,
}

pub(super) async fn run(ctx: &mut WorkloadContext) {
    use Rule::*;
    let mut round = 0;
    while !ctx.oracle.is_stopping() {
        round += 1;
        let rules = ctx.habits.rules.clone();
        let scenario = Scenario {
            kind: *ctx.pick(&rules),
            queue: format!("r.{}.{round}", ctx.host),
            oracle: ctx.oracle.clone(),
        };
        let begins = format_args!(
            "starts scenario {:?} on '{}'",
            scenario.kind, scenario.queue
        );
        scenario.oracle.record(&ctx.host, begins);
        scenario.oracle.cover(Subject::Rule(scenario.kind.name()));
        let outcome = match scenario.kind {
            Trace(case) if case.is_transacted() => {
                let failed = failed_commit::run(&scenario, ctx).await;
                trace::run(&scenario, case, ctx).await.and(failed)
            }
            Trace(case) => trace::run(&scenario, case, ctx).await,
            SingleActive => consumers::single_active(&scenario, ctx).await,
            ConsumerPriority => turns::run(&scenario, ctx).await,
            ConsumerTimeout => consumers::timeout(&scenario, ctx).await,
            DelayedRetry => consumers::delayed_retry(&scenario, ctx).await,
            Unused => queue_expiry::run(&scenario, ctx).await,
            UsedAgain => queue_expiry::use_again(&scenario, ctx).await,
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
