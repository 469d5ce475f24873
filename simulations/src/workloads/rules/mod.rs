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

use super::Worker;
use crate::client::{Client, Failure};
use crate::invariants::Verdict;
use crate::oracle::Oracle;
use cases::Case;
use std::time::Duration;
use warren_protocol::OwnedTable;

/// A time to live, a pause or a timeout.
const WAIT_MS: i32 = 1500;
const WAIT: Duration = Duration::from_millis(WAIT_MS as u64);
/// The pause between two looks for something that is to come.
const POLL: Duration = Duration::from_millis(50);

type Outcome<T = ()> = Result<T, Failure>;

#[derive(Clone, Copy, Debug)]
enum Rule {
    Journey(Case),
    SingleActive,
    ConsumerPriority,
    ConsumerTimeout,
    DelayedRetry,
    Unused,
    DirectReply,
    DisconnectedTimeout,
}

/// One try of a rule.
struct Trial {
    rule: Rule,
    queue: String,
    oracle: Oracle,
}

pub(super) async fn run(worker: &mut Worker) {
    use Rule::*;
    let mut rules = Case::ALL.map(Journey).to_vec();
    rules.extend([SingleActive, ConsumerPriority, ConsumerTimeout]);
    rules.extend([DelayedRetry, Unused, DirectReply]);
    rules.extend(std::iter::repeat_n(
        DisconnectedTimeout,
        worker.lost_node_weight,
    ));
    let mut round = 0;
    while !worker.oracle.is_stopping() {
        round += 1;
        let trial = Trial {
            rule: *worker.pick(&rules),
            queue: format!("r.{}.{round}", worker.host),
            oracle: worker.oracle.clone(),
        };
        let begins = format_args!("tries {:?} on '{}'", trial.rule, trial.queue);
        trial.oracle.note(&worker.host, begins);
        let outcome = match trial.rule {
            Journey(case) => journeys::follow(&trial, case, worker).await,
            SingleActive => consumers::single_active(&trial, worker).await,
            ConsumerPriority => consumers::priority(&trial, worker).await,
            ConsumerTimeout => consumers::timeout(&trial, worker).await,
            DelayedRetry => consumers::delayed_retry(&trial, worker).await,
            Unused => unused::expire(&trial, worker).await,
            DirectReply => replies::call(&trial, worker).await,
            DisconnectedTimeout => lost_node::hold(&trial, worker).await,
        };
        if outcome.is_err() {
            tokio::time::sleep(2 * POLL).await;
        }
    }
}

impl Trial {
    /// A client at any node that has declared the trial's queue, and gets confirms.
    async fn client(&self, worker: &mut Worker, arguments: &OwnedTable) -> Outcome<Client> {
        let node = worker.any_node();
        let mut client = worker.connect_to(node).await?;
        client.declare_with(&self.queue, arguments).await?;
        client.confirm().await?;
        Ok(client)
    }

    fn judge(&self, verdict: Verdict) {
        if let Err(mut breach) = verdict {
            breach.what = format!("{:?} on '{}': {}", self.rule, self.queue, breach.what);
            self.oracle.breached(breach);
        }
    }

    /// The same for a rule that holds while a client's node has no fault, whatever leaders do.
    fn judge_unless_faulted(&self, client: &Client, since: Duration, verdict: Verdict) {
        if !self.oracle.was_faulted_since(client.node(), since) {
            self.judge(verdict);
        }
    }
}
