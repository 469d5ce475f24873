//! Changes of the routing table that clients and operators ask for.

use super::Node;
use crate::access::audit::{Actor, PendingAudit};
use crate::node::counters::churn::ChurnEvent;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{ProposeError, Proposed};
use warren_model::{Command, Definition};

/// How long a change of the table may take.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    /// Proposes what somebody asks for, within the call, and records what came of it.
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

/// How many queues a command declares.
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
