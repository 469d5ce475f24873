//! Proposes routing table changes on behalf of clients and operators, with auditing and metrics.

use crate::audit::{Actor, PendingAudit};
use crate::cluster::Cluster;
use crate::cluster::pending_changes::PendingChange;
use crate::stats::Counters;
use crate::stats::churn::ChurnEvent;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{ProposalTimeout, ProposeError, Proposed};
use warren_model::command::Binding;
use warren_model::{Command, CommandOutcome, Definition, Refusal};
use warren_routing::created_definitions;

/// How long to wait for a routing table change to commit.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Proposes changes to the metadata group, and audits and counts them.
#[derive(Clone)]
pub struct Proposer {
    pub cluster: Arc<Cluster>,
    pub counters: Arc<Counters>,
}

impl Proposer {
    /// Proposes a command on behalf of `actor` and records the outcome in the audit log. The
    /// command is submitted during this call, not when the future is first polled.
    pub fn propose_for(
        &self,
        actor: &dyn Fn() -> Actor,
        command: Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        let actor = actor();
        let tracking = self.track(&actor, &command);
        let metadata = self.cluster.metadata();
        let origin = actor.into_origin(self.cluster.level());
        let proposed = metadata.propose_as(&origin, command, timeout);
        tracking.complete(proposed, timeout)
    }

    /// Like [`Self::propose_for`], for the independent commands of a session, which are submitted
    /// together. Their timeout is [extensible](ProposalTimeout::extensible).
    pub fn propose_each_for(
        &self,
        actor: Actor,
        commands: Vec<Command>,
        timeout: Duration,
    ) -> Vec<impl Future<Output = Result<Proposed, ProposeError>> + Send + use<>> {
        let trackings = Vec::from_iter(commands.iter().map(|command| self.track(&actor, command)));
        let metadata = self.cluster.metadata();
        let extensible = ProposalTimeout::extensible(timeout);
        let origin = actor.into_origin(self.cluster.level());
        let each = metadata.propose_each_as(&origin, commands, extensible);
        let pairs = trackings.into_iter().zip(each);
        pairs
            .map(|(tracking, proposed)| tracking.complete(proposed, timeout))
            .collect()
    }

    fn track(&self, actor: &Actor, command: &Command) -> Tracking {
        let declared = declared_queue_count(command);
        self.counters
            .churn
            .count(ChurnEvent::QueueDeclared, declared);
        let audit = PendingAudit::start(actor, command, self.cluster.metadata().table());
        Tracking {
            audit: audit.map(Box::new),
            since: Instant::now(),
            history_bindings: self.history_bindings(command),
            pending: PendingChange::new(&self.cluster, command),
            proposer: self.clone(),
        }
    }

    /// Returns the command's bindings whose source has a history.
    fn history_bindings(&self, command: &Command) -> Vec<Binding> {
        let has_history = |binding: &&Binding| {
            let table = self.cluster.metadata().table().read();
            table.has_history(&binding.vhost, &binding.source)
        };
        let mut bindings = Vec::new();
        if let Command::Bind(binding) = command {
            bindings.extend(Some(binding).filter(has_history).cloned());
        } else if let Some(definitions) = created_definitions(command) {
            for definition in &*definitions {
                if let Definition::Binding(binding) = definition {
                    bindings.extend(Some(binding).filter(has_history).cloned());
                }
            }
        }
        bindings
    }
}

/// The state that is needed to record and audit a proposal's result.
struct Tracking {
    proposer: Proposer,
    /// Most declares have no audit record, and their futures should not carry the room for one.
    audit: Option<Box<PendingAudit>>,
    since: Instant,
    history_bindings: Vec<Binding>,
    pending: PendingChange,
}

impl Tracking {
    async fn complete(
        self,
        proposed: impl Future<Output = Result<Proposed, ProposeError>>,
        timeout: Duration,
    ) -> Result<Proposed, ProposeError> {
        let Proposer { cluster, counters } = self.proposer;
        let result = self.pending.complete(proposed).await;
        if result.is_ok() {
            counters.commits.metadata.add(self.since.elapsed());
        }
        if let Some(audit) = self.audit {
            audit.record(&result);
        }
        if result.is_ok() {
            wait_until_live(&cluster, self.history_bindings, timeout).await?;
        }
        result
    }
}

/// Waits until the bindings have received their exchange's history and get live messages.
async fn wait_until_live(
    cluster: &Cluster,
    bindings: Vec<Binding>,
    timeout: Duration,
) -> Result<(), ProposeError> {
    // The time of the proposal does not count, because it may have waited for a large entry.
    let since = Instant::now();
    for binding in bindings {
        let left = timeout.saturating_sub(since.elapsed());
        if !cluster
            .metadata()
            .wait_until(left, |table| !table.awaits_replay(&binding))
            .await
        {
            return Err(ProposeError::TimedOut { waited: timeout });
        }
    }
    Ok(())
}

/// Returns the number of queues that a command declares.
fn declared_queue_count(command: &Command) -> u64 {
    if let Command::DeclareQueue(_) = command {
        return 1;
    }
    let Some(definitions) = created_definitions(command) else {
        return 0;
    };
    let queues = definitions.iter();
    queues.filter(|d| matches!(d, Definition::Queue(_))).count() as u64
}

/// Reduces the result of a proposal to success or a refusal.
pub fn into_refusal_result(result: Result<Proposed, ProposeError>) -> Result<(), Refusal> {
    match result.map(|proposed| proposed.outcome) {
        Ok(CommandOutcome::Refused(refusal)) => Err(refusal),
        Ok(CommandOutcome::Done | CommandOutcome::Queue { .. } | CommandOutcome::Retry) => Ok(()),
        Err(error) => Err(refusal_for(&error)),
    }
}

/// Converts a failed proposal into a refusal. If the outcome is unknown, the connection is closed
/// (320), as for publishes without an outcome, because a channel error would imply that the command
/// was rejected.
pub fn refusal_for(error: &ProposeError) -> Refusal {
    if error.changed_nothing() {
        return Refusal::new(
            506,
            format!("the cluster could not agree on the change: {error}"),
        );
    }
    Refusal::new(320, format!("{error}; connect to another node to check"))
}
