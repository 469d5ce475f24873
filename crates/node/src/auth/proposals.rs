//! Proposes routing table changes on behalf of clients and operators, with auditing and metrics.

use crate::auth::audit::{Actor, PendingAudit};
use crate::cluster::Cluster;
use crate::stats::Counters;
use crate::stats::churn::ChurnEvent;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{ProposeError, Proposed};
use warren_model::{Command, CommandOutcome, Definition, Refusal};

/// How long to wait for a routing table change to commit.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Proposes changes to the metadata group, and audits and counts them.
#[derive(Clone)]
pub(crate) struct Proposer {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) counters: Arc<Counters>,
}

impl Proposer {
    /// Proposes a command on behalf of `actor` and records the outcome in the audit log. The
    /// command is submitted during this call, not when the future is first polled.
    pub(crate) fn propose_for(
        &self,
        actor: &dyn Fn() -> Actor,
        command: Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        let (metadata, counters) = (self.cluster.metadata(), &self.counters);
        let audit = PendingAudit::start(actor, &command, metadata.table());
        counters
            .churn
            .count(ChurnEvent::QueueDeclared, declared_queue_count(&command));
        let since = Instant::now();
        let proposed = metadata.propose(command, timeout);
        let commits = counters.commits.clone();
        async move {
            let result = proposed.await;
            if result.is_ok() {
                commits.metadata.add(since.elapsed());
            }
            if let Some(audit) = audit {
                audit.record(&result);
            }
            result
        }
    }
}

/// Returns the number of queues that a command declares.
fn declared_queue_count(command: &Command) -> u64 {
    if let Command::DeclareQueue(_) = command {
        return 1;
    }
    let Command::Import { definitions } = command else {
        return 0;
    };
    let queues = definitions.iter();
    queues.filter(|d| matches!(d, Definition::Queue(_))).count() as u64
}

/// Reduces the result of a proposal to success or a refusal.
pub(crate) fn into_refusal_result(result: Result<Proposed, ProposeError>) -> Result<(), Refusal> {
    match result.map(|proposed| proposed.outcome) {
        Ok(CommandOutcome::Refused(refusal)) => Err(refusal),
        Ok(CommandOutcome::Done | CommandOutcome::Queue { .. } | CommandOutcome::Retry) => Ok(()),
        Err(error) => Err(refusal_for(&error)),
    }
}

/// Converts a failed proposal into a refusal. If the outcome is unknown, the connection is closed
/// (320), as for publishes without an outcome, because a channel error would imply that the command
/// was rejected.
pub(crate) fn refusal_for(error: &ProposeError) -> Refusal {
    if error.changed_nothing() {
        return Refusal::new(
            506,
            format!("the cluster could not agree on the change: {error}"),
        );
    }
    Refusal::new(320, format!("{error}; connect to another node to check"))
}
