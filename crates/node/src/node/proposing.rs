//! Changes of the routing table that clients and operators ask for.

use super::Node;
use crate::access::audit::{Asked, Who};
use crate::node::counters::churn::Churned;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{ProposeError, Proposed};
use warren_model::{Command, Definition};

/// How long a change of the table may take.
pub(crate) const COMMAND_DEADLINE: Duration = Duration::from_secs(10);

impl Node {
    /// Proposes what somebody asks for, within the call, and records what came of it.
    pub fn propose_for(
        &self,
        who: &dyn Fn() -> Who,
        command: Command,
        deadline: Duration,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        let (metadata, counters) = (self.metadata(), &self.counters);
        let asked = Asked::of(who, &command, metadata.table());
        counters
            .churn
            .count(Churned::QueueDeclared, declared(&command));
        let since = Instant::now();
        let proposed = metadata.propose(command, deadline);
        let commits = counters.commits.clone();
        async move {
            let result = proposed.await;
            if result.is_ok() {
                commits.metadata.add(since.elapsed());
            }
            if let Some(asked) = asked {
                asked.record(&result);
            }
            result
        }
    }
}

/// How many queues a command declares.
fn declared(command: &Command) -> u64 {
    if let Command::DeclareQueue(_) = command {
        return 1;
    }
    let Command::Import { definitions } = command else {
        return 0;
    };
    let queues = definitions.iter();
    queues.filter(|d| matches!(d, Definition::Queue(_))).count() as u64
}
