//! Proposes routing table changes on behalf of clients and operators, with auditing and metrics.

use super::Node;
use crate::auth::audit::{Actor, PendingAudit};
use crate::stats::churn::ChurnEvent;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{ProposeError, Proposed};
use warren_model::{Command, Definition};

/// How long to wait for a routing table change to commit.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    /// Proposes a command on behalf of `actor` and records the outcome in the audit log. The
    /// command is submitted during this call, not when the future is first polled.
    pub fn propose_for(
        &self,
        actor: &dyn Fn() -> Actor,
        command: Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        let (metadata, counters) = (self.metadata(), &self.counters);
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
