//! The `forced-recovery` invariant: a forced recovery keeps what its report promises, and the
//! members that it left out never serve again.
//!
//! - No node of the old cluster routes after the recovery.
//! - A queue delivers exactly as many earlier messages as the report counted.
//! - A shard that the report calls complete has every confirmed message.
//! - Any other shard that is not lost has the messages confirmed well before its survivor lost
//!   contact with the others.
//! - Nothing that the new cluster confirms is lost.

use crate::message::MessageId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use warren_node::ShardReport;

/// A follower in contact with its leader has a message this long after its confirm.
const REPLICATION_DELAY_MAX: Duration = Duration::from_secs(1);

/// The confirms of a run, and what its recovery promised.
#[derive(Debug, Default)]
pub struct ForcedRecovery {
    /// The time of each confirm, by queue.
    confirmed: BTreeMap<String, BTreeMap<MessageId, Duration>>,
    /// When the first survivor lost contact with the others.
    contact_lost_at: Option<Duration>,
    recovery: Option<Recovery>,
}

#[derive(Debug)]
struct Recovery {
    old_cluster: u128,
    shards: Vec<ShardReport>,
    /// The first publisher that connected to the new cluster.
    first_publisher: u32,
}

impl ForcedRecovery {
    /// The invariant's name.
    pub const NAME: &str = "forced-recovery";

    pub(crate) fn confirmed(&mut self, queue: &str, id: MessageId, at: Duration) {
        let confirmed = self.confirmed.entry(queue.to_owned()).or_default();
        confirmed.insert(id, at);
    }

    /// Records that a survivor has stopped receiving entries.
    pub(crate) fn contact_lost(&mut self, at: Duration) {
        self.contact_lost_at.get_or_insert(at);
    }

    /// Records the report of the recovery. Publishers from `first_publisher` on connect after it.
    pub(crate) fn recovered(
        &mut self,
        old_cluster: u128,
        shards: Vec<ShardReport>,
        first_publisher: u32,
    ) {
        self.recovery = Some(Recovery {
            old_cluster,
            shards,
            first_publisher,
        });
    }

    /// Returns whether a node has forced a new cluster.
    pub(crate) fn has_happened(&self) -> bool {
        self.recovery.is_some()
    }

    /// Checks a node that may route as a member of `cluster`.
    pub(crate) fn check_routing(&self, node: &str, cluster: Option<u128>) -> Result<(), String> {
        match &self.recovery {
            Some(recovery) if Some(recovery.old_cluster) == cluster => Err(format!(
                "split brain: {node} routes in the cluster that the recovery replaced"
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks everything that `queue` delivered at the end of the run.
    pub(crate) fn check_drained(
        &self,
        queue: &str,
        delivered: &BTreeSet<MessageId>,
    ) -> Result<(), String> {
        let recovery = self.recovery.as_ref().ok_or("there was no recovery")?;
        let (shard, report) = recovery
            .shards
            .iter()
            .find_map(|shard| Some((shard, shard.queues.iter().find(|q| q.name == queue)?)))
            .ok_or_else(|| format!("the report omits queue '{queue}'"))?;
        let is_old = |id: &MessageId| id.publisher < recovery.first_publisher;
        let old = delivered.iter().filter(|id| is_old(id)).count() as u64;
        if old != report.messages {
            return Err(format!(
                "queue '{queue}' delivered {old} messages from before the recovery, whose report counted {}",
                report.messages
            ));
        }
        let was_replicated = |at: Duration| {
            shard.source.is_some() && Some(at + REPLICATION_DELAY_MAX) < self.contact_lost_at
        };
        let mut confirmed = self.confirmed.get(queue).into_iter().flatten();
        let lost = confirmed.find(|(id, at)| {
            (!is_old(id) || shard.is_complete || was_replicated(**at)) && !delivered.contains(id)
        });
        lost.map_or(Ok(()), |(id, at)| {
            Err(format!(
                "queue '{queue}' lost message {id}, confirmed at {at:?}; the report was {shard:?}"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::command::QueueLocation;
    use warren_model::{QueueId, QueueRef, ShardId};
    use warren_node::QueueReport;

    #[test]
    fn recent_confirm_may_be_lost_only_from_incomplete_shard() {
        let ids = [1, 2].map(|number| MessageId {
            publisher: 1,
            number,
        });
        let verdict = |is_complete, delivered: MessageId| {
            let mut invariant = ForcedRecovery::default();
            invariant.confirmed("q", ids[0], Duration::from_secs(1));
            invariant.confirmed("q", ids[1], Duration::from_secs(5));
            invariant.contact_lost(Duration::from_secs(5));
            let queue = QueueReport {
                vhost: "/".into(),
                name: "q".into(),
                messages: 1,
                queue: QueueRef {
                    id: QueueId(1),
                    location: QueueLocation::Shard(ShardId(0)),
                },
            };
            let shard = ShardReport {
                shard: ShardId(0),
                source: Some("n1".into()),
                is_complete,
                queues: vec![queue],
                unreadable: Vec::new(),
            };
            invariant.recovered(7, vec![shard], 2);
            assert!(invariant.check_routing("n2", Some(7)).is_err());
            invariant.check_drained("q", &BTreeSet::from([delivered]))
        };
        assert_eq!(verdict(false, ids[0]), Ok(()));
        assert!(verdict(false, ids[1]).is_err());
        assert!(verdict(true, ids[0]).is_err());
    }
}
