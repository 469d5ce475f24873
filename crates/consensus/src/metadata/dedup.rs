//! Deduplication of metadata proposals: the part of the replicated state that makes retries
//! idempotent. The state machine consults it for every proposal.
//!
//! A proposer (one incarnation of one node) numbers its proposals from 1 and resends each with its
//! original sequence number until it gets a result. The group applies a proposer's proposals
//! strictly in sequence. A number below the next expected one is a duplicate and gets the original
//! result; a higher one is rejected until the gap is filled. Sequence number 0 marks a proposal
//! that is never retried: it is always applied, and its result is not kept. Results are kept until
//! the proposer reports that it no longer needs them. A proposer has at most [`WINDOW`] proposals
//! outstanding.
//!
//! The state is stored next to the routing table, in one atomic write with the entry's changes:
//! ```text
//! proposer   'p' node (8)                      -> version (1) archived [`ProposerRecord`]
//! results    'a' node (8) first sequence (8)   -> version (1) archived [`RunRecord`]
//! ```
//! A *run* holds the results of consecutive proposals in one entry.
//!
//! Cost: one put per entry and proposer, and one delete per run that is no longer needed.

use std::collections::{BTreeMap, VecDeque};

use rkyv::rancor;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::{CommandOutcome, Incarnation, NodeId};

use crate::raft::entry::{Decision, Malformed, RecordSerializer, encode_versioned, strip_version};

/// Maximum number of proposals that a proposer may have sent without receiving a result.
pub(crate) const WINDOW: u64 = 4096;
const PROPOSER: u8 = b'p';
const RESULTS: u8 = b'a';

#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
struct ProposerRecord {
    incarnation: Incarnation,
    next: u64,
    completed_below: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
struct RunRecord {
    index: u64,
    outcomes: Vec<CommandOutcome>,
}

#[derive(Debug)]
struct ProposerState {
    record: ProposerRecord,
    /// Runs of results with their first sequence number, oldest first.
    runs: VecDeque<(u64, RunRecord)>,
    /// The number of fresh proposals in the current entry.
    fresh: usize,
    /// How many of those belong to an incarnation that a later proposal of the entry has superseded.
    superseded: usize,
}

/// Result of checking a proposal for duplicates and ordering.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DedupVerdict {
    /// The proposal is the next in sequence and must be applied.
    Fresh,
    /// The proposal must not be applied; return this decision instead.
    Decided(Decision),
}

/// A change to the stored state: a key and its new value, or `None` to delete it.
pub(crate) type KeyChange = (Vec<u8>, Option<Vec<u8>>);

/// Deduplication state of all proposers known to the group.
#[derive(Debug, Default)]
pub(crate) struct Dedup {
    proposers: BTreeMap<NodeId, ProposerState>,
}

impl Dedup {
    /// Decides whether to apply a proposal. [`DedupVerdict::Fresh`] consumes the sequence number,
    /// and the caller must pass the outcomes to [`Self::record`] before checking the next entry.
    pub(crate) fn check(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        sequence: u64,
        completed_below: u64,
        changes: &mut Vec<KeyChange>,
    ) -> DedupVerdict {
        if sequence == 0 {
            return DedupVerdict::Fresh;
        }
        let proposer = self.proposers.entry(node).or_insert_with(|| ProposerState {
            record: ProposerRecord {
                incarnation,
                next: 1,
                completed_below: 1,
            },
            runs: VecDeque::new(),
            fresh: 0,
            superseded: 0,
        });
        if incarnation < proposer.record.incarnation {
            return DedupVerdict::Decided(Decision::Late);
        }
        if incarnation > proposer.record.incarnation {
            proposer.forget_below(u64::MAX, node, changes);
            proposer.superseded = proposer.fresh;
            proposer.record = ProposerRecord {
                incarnation,
                next: 1,
                completed_below: 1,
            };
        }
        if completed_below > proposer.record.completed_below {
            proposer.record.completed_below = completed_below;
            proposer.record.next = proposer.record.next.max(completed_below);
            proposer.forget_below(completed_below, node, changes);
        }
        if sequence < proposer.record.completed_below {
            return DedupVerdict::Decided(Decision::Late);
        }
        if sequence < proposer.record.next {
            return DedupVerdict::Decided(proposer.stored_decision(sequence));
        }
        if sequence > proposer.record.next || sequence >= proposer.record.completed_below + WINDOW {
            return DedupVerdict::Decided(Decision::Early);
        }
        proposer.record.next += 1;
        proposer.fresh += 1;
        DedupVerdict::Fresh
    }

    /// Stores the outcomes of one node's fresh proposals in an entry. `results` must be in the
    /// order in which they were checked.
    pub(crate) fn record(
        &mut self,
        node: NodeId,
        index: u64,
        results: Vec<(u64, CommandOutcome)>,
        changes: &mut Vec<KeyChange>,
    ) -> Result<(), Malformed> {
        let Some(proposer) = self.proposers.get_mut(&node) else {
            return Ok(());
        };
        let mut runs: Vec<(u64, RunRecord)> = Vec::new();
        proposer.fresh = 0;
        let superseded = std::mem::take(&mut proposer.superseded);
        // The sequence numbers of an earlier incarnation would be mistaken for those of the current one.
        let numbered = results.into_iter().filter(|(sequence, _)| *sequence > 0);
        for (sequence, outcome) in numbered.skip(superseded) {
            match runs.last_mut() {
                Some((first, run)) if *first + run.outcomes.len() as u64 == sequence => {
                    run.outcomes.push(outcome)
                }
                Some(_) | None => runs.push((
                    sequence,
                    RunRecord {
                        index,
                        outcomes: vec![outcome],
                    },
                )),
            }
        }
        if runs.is_empty() && superseded == 0 {
            return Ok(());
        }
        debug_assert!(
            proposer
                .runs
                .back()
                .zip(runs.first())
                .is_none_or(|((first, run), (next, _))| first + run.outcomes.len() as u64 <= *next),
            "a node's proposals must be applied once and in order"
        );
        for (first, run) in &runs {
            changes.push((results_key(node, *first), Some(archive(run)?)));
        }
        changes.push((proposer_key(node), Some(archive(&proposer.record)?)));
        proposer.runs.extend(runs);
        Ok(())
    }

    /// Loads one stored record. The caller passes only this module's keys, in key order.
    pub(crate) fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), Malformed> {
        let bad = |reason: &str| Malformed::new("deduplication record", reason);
        let archive = strip_version(value, "deduplication record")?;
        let (kind, rest) = key.split_first().ok_or_else(|| bad("empty key"))?;
        let (node, rest) = rest
            .split_first_chunk::<8>()
            .ok_or_else(|| bad("truncated key"))?;
        let node = NodeId(u64::from_be_bytes(*node));
        // Result keys sort before proposer keys, so use a placeholder until the proposer's own
        // record is loaded.
        let proposer = self.proposers.entry(node).or_insert_with(|| ProposerState {
            record: ProposerRecord {
                incarnation: Incarnation(0),
                next: 1,
                completed_below: 1,
            },
            runs: VecDeque::new(),
            fresh: 0,
            superseded: 0,
        });
        match *kind {
            PROPOSER => {
                proposer.record = rkyv::from_bytes::<_, rancor::Error>(archive)
                    .map_err(|e| Malformed::new("proposer", e))?
            }
            RESULTS => {
                let first = rest
                    .try_into()
                    .map(u64::from_be_bytes)
                    .map_err(|_| bad("truncated key"))?;
                let run = rkyv::from_bytes::<RunRecord, rancor::Error>(archive)
                    .map_err(|e| Malformed::new("proposal results", e))?;
                proposer.runs.push_back((first, run));
            }
            _ => return Err(bad("unknown kind")),
        }
        Ok(())
    }

    /// Whether `key` belongs to this module, judging by its first byte.
    pub(crate) fn is_key(key: &[u8]) -> bool {
        matches!(key.first(), Some(&PROPOSER | &RESULTS))
    }
}

impl ProposerState {
    fn stored_decision(&self, sequence: u64) -> Decision {
        let at = self.runs.partition_point(|(first, _)| *first <= sequence);
        let found = at
            .checked_sub(1)
            .and_then(|at| self.runs.get(at))
            .and_then(|(first, run)| {
                let position = usize::try_from(sequence - first).ok()?;
                Some(Decision::Done {
                    index: run.index,
                    outcome: run.outcomes.get(position)?.clone(),
                })
            });
        // An earlier copy in the same entry has no result yet. The proposer gets it by resending.
        found.unwrap_or(Decision::Early)
    }

    fn forget_below(&mut self, sequence: u64, node: NodeId, changes: &mut Vec<KeyChange>) {
        while let Some((first, run)) = self.runs.front()
            && first + run.outcomes.len() as u64 <= sequence
        {
            changes.push((results_key(node, *first), None));
            self.runs.pop_front();
        }
    }
}

fn archive(record: &impl for<'a> Serialize<RecordSerializer<'a>>) -> Result<Vec<u8>, Malformed> {
    encode_versioned(record, "deduplication record")
}

fn proposer_key(node: NodeId) -> Vec<u8> {
    [&[PROPOSER][..], &node.0.to_be_bytes()].concat()
}

fn results_key(node: NodeId, first: u64) -> Vec<u8> {
    [&[RESULTS][..], &node.0.to_be_bytes(), &first.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(5);

    fn check(
        dedup: &mut Dedup,
        incarnation: u64,
        sequence: u64,
        completed_below: u64,
    ) -> DedupVerdict {
        dedup.check(
            NODE,
            Incarnation(incarnation),
            sequence,
            completed_below,
            &mut Vec::new(),
        )
    }

    fn done(index: u64) -> DedupVerdict {
        DedupVerdict::Decided(Decision::Done {
            index,
            outcome: CommandOutcome::Done,
        })
    }

    #[test]
    fn entry_with_two_incarnations_keeps_only_the_results_of_the_later_one() {
        let (mut dedup, mut changes) = (Dedup::default(), Vec::new());
        for (incarnation, sequence) in [(1, 7), (2, 1)] {
            let verdict = dedup.check(
                NODE,
                Incarnation(incarnation),
                sequence,
                sequence,
                &mut changes,
            );
            assert_eq!(verdict, DedupVerdict::Fresh);
        }
        let results = vec![(7, CommandOutcome::Retry), (1, CommandOutcome::Done)];
        dedup.record(NODE, 5, results, &mut changes).unwrap();
        let keys = Vec::from_iter(changes.into_iter().map(|(key, _)| key));
        assert_eq!(keys, [results_key(NODE, 1), proposer_key(NODE)]);
    }

    #[test]
    fn duplicate_proposal_gets_original_result() {
        let mut dedup = Dedup::default();
        assert_eq!(check(&mut dedup, 1, 1, 1), DedupVerdict::Fresh);
        assert_eq!(check(&mut dedup, 1, 2, 1), DedupVerdict::Fresh);
        dedup
            .record(
                NODE,
                10,
                vec![(1, CommandOutcome::Done), (2, CommandOutcome::Retry)],
                &mut Vec::new(),
            )
            .unwrap();
        assert_eq!(check(&mut dedup, 1, 3, 1), DedupVerdict::Fresh);
        dedup
            .record(NODE, 11, vec![(3, CommandOutcome::Done)], &mut Vec::new())
            .unwrap();
        assert_eq!(check(&mut dedup, 1, 1, 1), done(10));
        assert_eq!(
            check(&mut dedup, 1, 2, 1),
            DedupVerdict::Decided(Decision::Done {
                index: 10,
                outcome: CommandOutcome::Retry
            })
        );
        assert_eq!(check(&mut dedup, 1, 3, 1), done(11));
    }

    #[test]
    fn second_copy_in_one_entry_is_not_reported_as_refused() {
        let mut dedup = Dedup::default();
        assert_eq!(check(&mut dedup, 1, 1, 1), DedupVerdict::Fresh);
        assert_eq!(
            check(&mut dedup, 1, 1, 1),
            DedupVerdict::Decided(Decision::Early)
        );
    }

    #[test]
    fn proposals_apply_in_order_and_skip_abandoned_numbers() {
        let mut dedup = Dedup::default();
        assert_eq!(
            check(&mut dedup, 1, 2, 1),
            DedupVerdict::Decided(Decision::Early)
        );
        assert_eq!(check(&mut dedup, 1, 2, 2), DedupVerdict::Fresh);
        dedup
            .record(NODE, 4, vec![(2, CommandOutcome::Done)], &mut Vec::new())
            .unwrap();
        assert_eq!(
            check(&mut dedup, 1, 1, 1),
            DedupVerdict::Decided(Decision::Late)
        );
        // One entry can contain a gap in the sequence if the proposer abandoned proposals in the
        // meantime.
        assert_eq!(check(&mut dedup, 1, 3, 2), DedupVerdict::Fresh);
        assert_eq!(
            check(&mut dedup, 1, 6, 3),
            DedupVerdict::Decided(Decision::Early)
        );
        assert_eq!(check(&mut dedup, 1, 6, 6), DedupVerdict::Fresh);
        dedup
            .record(
                NODE,
                5,
                vec![(3, CommandOutcome::Done), (6, CommandOutcome::Done)],
                &mut Vec::new(),
            )
            .unwrap();
        assert_eq!(check(&mut dedup, 1, 6, 6), done(5));
        assert_eq!(
            check(&mut dedup, 1, 7 + WINDOW, 7),
            DedupVerdict::Decided(Decision::Early)
        );
    }

    #[test]
    fn unnumbered_proposal_is_always_fresh_and_not_stored() {
        let mut dedup = Dedup::default();
        let mut changes = Vec::new();
        assert_eq!(check(&mut dedup, 3, 1, 1), DedupVerdict::Fresh);
        dedup
            .record(NODE, 4, vec![(1, CommandOutcome::Done)], &mut Vec::new())
            .unwrap();
        for incarnation in [1, 3] {
            assert_eq!(
                dedup.check(NODE, Incarnation(incarnation), 0, 0, &mut changes),
                DedupVerdict::Fresh
            );
            dedup
                .record(NODE, 5, vec![(0, CommandOutcome::Retry)], &mut changes)
                .unwrap();
        }
        assert_eq!(changes, vec![]);
        assert_eq!(check(&mut dedup, 3, 1, 1), done(4));
    }

    #[test]
    fn new_incarnation_resets_sequence_and_rejects_old_one() {
        let mut dedup = Dedup::default();
        let mut changes = Vec::new();
        assert_eq!(check(&mut dedup, 1, 1, 1), DedupVerdict::Fresh);
        dedup
            .record(NODE, 4, vec![(1, CommandOutcome::Done)], &mut changes)
            .unwrap();
        changes.clear();
        assert_eq!(
            dedup.check(NODE, Incarnation(2), 1, 1, &mut changes),
            DedupVerdict::Fresh
        );
        assert_eq!(changes, vec![(results_key(NODE, 1), None)]);
        assert_eq!(
            check(&mut dedup, 1, 2, 1),
            DedupVerdict::Decided(Decision::Late)
        );
    }

    #[test]
    fn restored_state_equals_in_memory_state() {
        let mut dedup = Dedup::default();
        let mut stored = BTreeMap::new();
        for round in 0..50u64 {
            let mut changes = Vec::new();
            let completed_below = if round > 10 { round * 2 - 10 } else { 1 };
            for sequence in [round * 2 + 1, round * 2 + 2] {
                assert_eq!(
                    dedup.check(
                        NODE,
                        Incarnation(1),
                        sequence,
                        completed_below,
                        &mut changes
                    ),
                    DedupVerdict::Fresh
                );
            }
            dedup
                .record(
                    NODE,
                    100 + round,
                    vec![
                        (round * 2 + 1, CommandOutcome::Done),
                        (round * 2 + 2, CommandOutcome::Retry),
                    ],
                    &mut changes,
                )
                .unwrap();
            for (key, value) in changes {
                match value {
                    Some(value) => stored.insert(key, value),
                    None => stored.remove(&key),
                };
            }
        }
        let mut restored = Dedup::default();
        for (key, value) in &stored {
            assert!(Dedup::is_key(key));
            restored.restore(key, value).unwrap();
        }
        assert_eq!(format!("{restored:?}"), format!("{dedup:?}"));
        assert_eq!(check(&mut restored, 1, 99, 1), done(149));
        assert_eq!(check(&mut restored, 1, 101, 1), DedupVerdict::Fresh);
    }
}
