//! The `discards` invariant: a node counts discarded messages only under reasons whose conditions can hold
//! in the run. The workloads check for each of their own messages that its discard was due.

use crate::options::Options;
use crate::workloads::Workload;
use warren_queue::discard::{DiscardCounts, DiscardReason};

pub(crate) const NAME: &str = "discards";

/// Checks the counts of one node.
pub(crate) fn check(counts: DiscardCounts, options: &Options) -> Result<(), String> {
    let mut counted = counts.nonzero();
    match counted.find(|(reason, _)| !may_occur(*reason, options)) {
        None => Ok(()),
        Some((reason, messages)) => Err(format!(
            "{messages} messages were discarded as '{}', which nothing in this run can cause",
            reason.name()
        )),
    }
}

fn may_occur(reason: DiscardReason, options: &Options) -> bool {
    use Workload::*;
    let runs = |causes: &[Workload]| causes.iter().any(|cause| options.workloads.contains(cause));
    match reason {
        // Most workloads delete their queues, and the availability probe has a length limit.
        DiscardReason::QueueDeleted | DiscardReason::Maxlen => true,
        DiscardReason::NodeLost | DiscardReason::Damaged => {
            !options.faults.is_empty() || options.operator.is_some()
        }
        DiscardReason::Expired => runs(&[Rules, MessageGroups]),
        DiscardReason::Rejected => runs(&[AwaitSettled, MessageGroups]),
        DiscardReason::DeadLetterFailed => runs(&[Rules, MessageGroups, DeadLetter, Hoarder]),
        DiscardReason::Duplicate => runs(&[Deduplicate, Stream, Backup, MqttFleet]),
        DiscardReason::ReplyDropped => runs(&[Rules]),
        DiscardReason::Retention => runs(&[Stream]),
        DiscardReason::Purged => runs(&[Inspect, Stream, Backup]),
        DiscardReason::Deleted => runs(&[Cancel, Select, Update]),
        // No workload builds a cycle, or parks more messages than a queue keeps.
        DiscardReason::Cycle | DiscardReason::DeliveryLimit => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discard_needs_a_workload_that_can_cause_it() {
        let (mut options, mut counts) = (Options::from_seed(1, None), DiscardCounts::default());
        counts.record(DiscardReason::Purged, 1);
        options.workloads = vec![Workload::Inspect];
        assert_eq!(check(counts, &options), Ok(()));
        options.workloads = vec![Workload::Publish, Workload::Consume];
        assert!(check(counts, &options).unwrap_err().contains("purged"));
    }
}
