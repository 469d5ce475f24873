//! [`Coverage`]: the workloads, faults and operations that runs have performed, not merely planned.
//!
//! A workload counts once one of its clients has reached a cluster at the newest feature level, a
//! fault once it has been injected, and an operation once it has completed. A [`Case`] counts when its
//! event appears in the timeline after a fault.

use crate::faults::FaultKind;
use crate::options::Options;
use crate::random_operator::Operation;
use crate::workloads::Workload;
use crate::workloads::rules::Rule;
use std::collections::BTreeMap;
use std::fmt;

/// Something that a run can cover.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Subject {
    /// A client workload.
    Workload(Workload),
    /// A kind of fault.
    Fault(FaultKind),
    /// An operation of the random operator.
    Operation(Operation),
    /// A queue setting that the `rules` workload tests, by name.
    Rule(&'static str),
    /// A state that Warren reaches because of them.
    Case(Case),
}

/// A state of the cluster that a scenario is meant to reach.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Case {
    /// A shard's leader stepped down.
    LeaderChange,
    /// The metadata leader marked a node as silent.
    Silent,
    /// The metadata leader marked a node down.
    MarkedDown,
    /// A running node learned that it was marked down.
    NewIncarnation,
    /// The metadata leader marked a node as lagging.
    Lagging,
    /// The metadata leader marked a node as absent.
    Absent,
    /// A replica installed a snapshot.
    Snapshot,
    /// A shard's leader gave up a membership change.
    AbortedChange,
    /// A node detected that its data was rolled back.
    Rollback,
    /// A node waited for all peers because its data may be a copy.
    RestoredStart,
    /// A node fetched damaged log entries from a peer.
    LogRepair,
    /// A node quarantined its data.
    Resync,
    /// The majority's new leader changed sides in a split.
    SplitSwap,
    /// A node forced a new cluster.
    ForcedCluster,
    /// A former member was fenced.
    Fence,
    /// A node closed a connection that did not read.
    FrozenClose,
    /// A shard's leader handed over because of a broken or lossy link.
    LinkHandover,
    /// A flood of publishes was confirmed after more than the timeout of a publish.
    SlowFlood,
    /// A node raised its election delay.
    ElectionDelay,
    /// A virtual host reached its `max-bytes`.
    BlockedVhost,
    /// A tenant was blocked for its share of memory or disk space. This case needs no fault.
    BlockedHoarder,
    /// A publish rate was saturated for a whole round. This case needs no fault.
    SaturatedQuota,
    /// A node paged an in-memory queue to disk.
    Paging,
    /// A publish was confirmed while a node had the disk alarm.
    ConfirmDuringAlarm,
    /// The metadata leader finished the sweep of a large deletion.
    Sweep,
    /// A node started with a table that had hidden objects.
    InterruptedSweep,
    /// A node installed a snapshot of a table that had hidden objects.
    SweepSnapshot,
    /// An MQTT session resumed on another node between a PUBREC and its PUBCOMP.
    MovedExchange,
    /// The node of an MQTT connection with a will stopped.
    OrphanedWill,
    /// An MQTT client left a node that had not answered its publish, and continued on another.
    AbandonedWrite,
    /// A STOMP client closed its socket between BEGIN and COMMIT.
    AbandonedTransaction,
    /// Retained messages were restored from a backup, and read.
    RetainedRestore,
    /// A declare succeeded for an in-memory queue on a node whose end was unnoticed.
    QueueOnDeadNode,
    /// A node noticed that its storage had stopped after a failed write.
    StorageFailure,
    /// A shovel dialled a broker that never answers.
    SilentBroker,
    /// A retry loop held each message once, in a run that forbids copies.
    ExactRetries,
    /// A node waited for a voter, because no running peer had seen it stop.
    AwaitedVoter,
    /// Routing tables differed while none had a majority.
    DisputedTable,
    /// A queue still counted a message that its node could not read.
    UnreadableMessage,
    /// A publish waited for seconds on the path to a slow leader.
    SlowLeader,
    /// A confirm waited for seconds on the path to a slow node.
    SlowConfirm,
    /// The deletion of an expired queue waited for a slow entry of the metadata log.
    SlowExpiry,
    /// A source refused a pin, because it held too many copies of the shard.
    CrowdedSource,
    /// An instant has another message than its predecessor at the same position.
    ReusedPosition,
    /// An instant has another queue than its predecessor under the same id.
    ReusedQueueId,
    /// An election lost the entry of an early delivery, and its message was stored again.
    LostEarlyDelivery,
    /// One get fetched several messages.
    BatchedGet,
    /// The final spans of some marked copies were checked.
    FinalSpans,
}

impl Case {
    /// Each case, with its name and with text from the event that shows it.
    const ALL: [(Self, &'static str, &'static str); 48] = [
        (
            Self::LeaderChange,
            "leader-change",
            "no longer shard leader",
        ),
        (Self::Silent, "silent", "marking node as silent"),
        (Self::MarkedDown, "marked-down", "marking node down"),
        (
            Self::NewIncarnation,
            "new-incarnation",
            "as a new incarnation",
        ),
        (Self::Lagging, "lagging", "marking node as lagging"),
        (Self::Absent, "absent", "restoring its replicas"),
        (Self::Snapshot, "snapshot", "peer installed the snapshot"),
        (
            Self::AbortedChange,
            "aborted-change",
            "failed to change shard membership",
        ),
        (Self::Rollback, "rollback", "data rollback detected"),
        (Self::RestoredStart, "restored-start", "data may be a copy"),
        (Self::LogRepair, "log-repair", "repaired damaged Raft log"),
        (Self::Resync, "resync", "quarantines its data"),
        (Self::SplitSwap, "split-swap", "split changes to"),
        (
            Self::ForcedCluster,
            "forced-cluster",
            "forces a new cluster",
        ),
        (Self::Fence, "fence", "this node is fenced"),
        (Self::FrozenClose, "frozen-close", "has read nothing"),
        (Self::LinkHandover, "link-handover", "is broken or lossy"),
        (
            Self::SlowFlood,
            "slow-flood",
            "outlasted the publish timeout",
        ),
        (Self::ElectionDelay, "election-delay", "delaying elections"),
        (Self::BlockedVhost, "blocked-vhost", "reached its max-bytes"),
        (
            Self::BlockedHoarder,
            "blocked-hoarder",
            "the hoarder was blocked",
        ),
        (
            Self::SaturatedQuota,
            "saturated-quota",
            "a quota was saturated",
        ),
        (Self::Paging, "paging", "has paged"),
        (Self::SweepSnapshot, "sweep-snapshot", "is_sweeping=true"),
        (Self::Sweep, "sweep", "records of a large deletion"),
        (
            Self::InterruptedSweep,
            "interrupted-sweep",
            "starts during a sweep",
        ),
        (
            Self::ConfirmDuringAlarm,
            "confirm-during-alarm",
            "confirmed during a disk alarm",
        ),
        (Self::MovedExchange, "moved-exchange", "unfinished QoS 2"),
        (Self::OrphanedWill, "orphaned-will", "has lost its node"),
        (
            Self::AbandonedWrite,
            "abandoned-write",
            "leaving a stalled node",
        ),
        (
            Self::AbandonedTransaction,
            "abandoned-transaction",
            "leaves an open transaction",
        ),
        (
            Self::RetainedRestore,
            "retained-restore",
            "restored retained messages",
        ),
        (
            Self::QueueOnDeadNode,
            "queue-on-dead-node",
            "on a dead node",
        ),
        (
            Self::StorageFailure,
            "storage-failure",
            "storage failed; not participating",
        ),
        (Self::SilentBroker, "silent-broker", "the silent broker"),
        (Self::ExactRetries, "exact-retries", "each message once"),
        (Self::AwaitedVoter, "awaited-voter", "saw this node stop"),
        (Self::DisputedTable, "disputed-table", "none has a majority"),
        (
            Self::UnreadableMessage,
            "unreadable-message",
            "keeps an unreadable message",
        ),
        (Self::SlowLeader, "slow-leader", "path to a slow leader"),
        (Self::SlowConfirm, "slow-confirm", "path to a slow node"),
        (Self::SlowExpiry, "slow-expiry", "waits for a slow entry"),
        (
            Self::CrowdedSource,
            "crowded-source",
            "too many backups are",
        ),
        (Self::ReusedPosition, "reused-position", "reuses a position"),
        (Self::ReusedQueueId, "reused-queue-id", "reuses a queue id"),
        (
            Self::LostEarlyDelivery,
            "lost-early-delivery",
            "lost the early delivery",
        ),
        (Self::BatchedGet, "batched-get", "several messages at once"),
        (Self::FinalSpans, "final-spans", "have one final span"),
    ];

    /// Returns the case that a timeline event shows, if any.
    pub(crate) fn shown_by(event: &str) -> Option<Self> {
        let found = Self::ALL.iter().find(|(_, _, text)| event.contains(text));
        found.map(|(case, _, _)| *case)
    }

    fn name(self) -> &'static str {
        let found = Self::ALL.iter().find(|(case, _, _)| *case == self);
        found.map_or("", |(_, name, _)| name)
    }
}

impl Subject {
    /// Returns every workload, fault and operation.
    #[must_use]
    pub fn drawable() -> Vec<Self> {
        let workloads = Workload::ALL.map(Self::Workload);
        let (faults, operations) = (
            FaultKind::ALL.map(Self::Fault),
            Operation::ALL.map(Self::Operation),
        );
        [&workloads[..], &faults, &operations].concat()
    }

    /// Returns the subject that is displayed as `text`, such as `fault:kill`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let cases = Case::ALL.map(|(case, _, _)| Self::Case(case));
        let rules = Rule::weighted().into_iter().map(Rule::name).map(Self::Rule);
        let special = [Workload::Quota, Workload::Hoarder, Workload::Modest(0)].map(Self::Workload);
        let all = Self::drawable().into_iter().chain(special);
        let mut all = all.chain(cases).chain(rules);
        all.find(|subject| text.split_once(':') == Some(subject.kind_and_name()))
    }

    /// Returns the two parts of the subject's text.
    #[must_use]
    pub fn kind_and_name(self) -> (&'static str, &'static str) {
        match self {
            Self::Workload(workload) => ("workload", workload.name()),
            Self::Fault(kind) => ("fault", kind.name()),
            Self::Operation(operation) => ("operation", operation.name()),
            Self::Rule(name) => ("rule", name),
            Self::Case(case) => ("case", case.name()),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = self.kind_and_name();
        write!(f, "{kind}:{name}")
    }
}

/// The number of runs that have covered each subject.
#[derive(Clone, Default, Debug)]
pub struct Coverage(BTreeMap<Subject, u64>);

impl Coverage {
    /// Returns the subjects that a run with these options may cover, without running it.
    #[must_use]
    pub fn planned(options: &Options) -> Self {
        let workloads = options.workloads.iter().copied().map(Subject::Workload);
        let operations = options.operations().iter().copied();
        let damage = operations.clone().flat_map(Operation::destructive_faults);
        let faults = options.fault_kinds().into_iter().chain(damage.copied());
        let others = faults
            .map(Subject::Fault)
            .chain(operations.map(Subject::Operation));
        let has_rules = options.workloads.contains(&Workload::Rules);
        let rules = options.habits.rules.iter().filter(|_| has_rules);
        let rules = rules.map(|rule| Subject::Rule(rule.name()));
        workloads.chain(others).chain(rules).collect()
    }

    /// Records that one run has covered `subject`, however often.
    pub(crate) fn record(&mut self, subject: Subject) {
        // A cluster also changes its leaders and members while it forms.
        let has_fault = || {
            self.subjects()
                .any(|other| matches!(other, Subject::Fault(_)))
        };
        let needs_fault = matches!(subject, Subject::Case(case) if !matches!(case, Case::BlockedHoarder | Case::SaturatedQuota));
        if !needs_fault || has_fault() {
            self.0.insert(subject, 1);
        }
    }

    /// Adds the counts of other runs.
    pub fn add(&mut self, other: &Self) {
        for (subject, runs) in &other.0 {
            *self.0.entry(*subject).or_default() += runs;
        }
    }

    /// Returns whether a run has covered `subject`.
    #[must_use]
    pub fn has(&self, subject: Subject) -> bool {
        self.0.contains_key(&subject)
    }

    /// Returns the covered subjects.
    pub fn subjects(&self) -> impl Iterator<Item = Subject> {
        self.0.keys().copied()
    }

    /// Returns those of `required` that no run has covered.
    #[must_use]
    pub fn missing(&self, required: &[Subject]) -> Vec<Subject> {
        let required = required.iter().copied();
        required.filter(|subject| !self.has(*subject)).collect()
    }
}

impl FromIterator<Subject> for Coverage {
    fn from_iter<I: IntoIterator<Item = Subject>>(subjects: I) -> Self {
        Self(subjects.into_iter().map(|subject| (subject, 1)).collect())
    }
}

/// One line for each kind of subject, with the number of runs after each name.
impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line = None;
        for (subject, runs) in &self.0 {
            let (kind, name) = subject.kind_and_name();
            match line.replace(kind) {
                Some(before) if before == kind => write!(f, ", {name} {runs}")?,
                Some(_) => write!(f, "\nruns per {kind}: {name} {runs}")?,
                None => write!(f, "runs per {kind}: {name} {runs}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_subject_is_parsed_from_its_text() {
        let cases = Case::ALL.map(|(case, _, _)| Subject::Case(case));
        for subject in Subject::drawable().into_iter().chain(cases) {
            assert_eq!(Subject::parse(&subject.to_string()), Some(subject));
        }
        assert_eq!(Subject::parse("workload:kill"), None);
    }

    #[test]
    fn case_counts_only_after_a_fault() {
        let (mut coverage, case) = (Coverage::default(), Subject::Case(Case::LeaderChange));
        coverage.record(case);
        coverage.record(Subject::Fault(FaultKind::Kill));
        assert!(!coverage.has(case));
        coverage.record(case);
        assert!(coverage.has(case));
    }

    #[test]
    fn subject_counts_once_per_run() {
        let (kill, stop) = (
            Subject::Fault(FaultKind::Kill),
            Subject::Fault(FaultKind::Stop),
        );
        let mut all = Coverage::from_iter([kill, kill, Subject::Workload(Workload::Hash)]);
        all.add(&Coverage::from_iter([kill]));
        assert_eq!(
            all.to_string(),
            "runs per workload: hash 1\nruns per fault: kill 2"
        );
        assert_eq!(all.missing(&[kill, stop]), [stop]);
    }
}
