//! Applies one log entry to the routing table and to the rest of the applied state.
//!
//! Most entries are applied in place, on the group's thread and under the table's lock. A *large* entry would
//! stop all routing and all heartbeats there. It is applied to a clone of the table on the blocking pool, and
//! the clone then replaces the table. Until that moment, readers, snapshots and digests see the state before
//! the entry, and later entries wait.
//!
//! Both ways give the same result, so each node chooses by itself.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use warren_model::change::Attribution;
use warren_model::{Command, CommandOutcome, FeatureLevel, Incarnation, NodeId, mutant};
use warren_routing::changes::{EntryChanges, LogLimits};
use warren_routing::{ApplyOutput, Table};

use super::pending_writes::TableWrites;
use super::{AppliedState, MEMBERSHIP, MetadataMachine, archive_membership};
use crate::metadata::dedup::{DedupVerdict, KeyChange};
use crate::raft::entry::{Decision, EntryResults, Malformed, MembershipRecord, ProposalBatch};
use crate::raft::{EntryPayload, LogId, Payload, StoredMembership};

/// A longer payload is decoded on the blocking pool.
const INLINE_PAYLOAD_BYTES_MAX: usize = 512 << 10;

/// Identifies a proposal for deduplication.
#[derive(Clone, Copy)]
struct ProposalId {
    node: NodeId,
    incarnation: Incarnation,
    sequence: u64,
    completed_below: u64,
}

/// The proposals of an entry, in parallel lists.
#[derive(Default)]
struct Proposals {
    ids: Vec<ProposalId>,
    commands: Vec<Command>,
    attributions: Vec<Option<Attribution>>,
}

/// An entry that has passed deduplication.
#[derive(Default)]
struct CheckedEntry {
    /// The proposals to apply.
    fresh: Proposals,
    /// Kept so that a repeated import is freed on the blocking pool, with the rest of the entry.
    duplicates: Vec<Command>,
    /// The decision on each of the entry's proposals, or `None` for a fresh one.
    decisions: Vec<Option<Decision>>,
    dedup_changes: Vec<KeyChange>,
}

/// The results of applying an entry to a table.
struct Effects {
    outcomes: Vec<CommandOutcome>,
    applied: ApplyOutput,
    history: EntryChanges,
    writes: TableWrites,
}

impl MetadataMachine {
    /// Applies one entry and returns the decisions on its proposals. Before a large entry, this reports
    /// the earlier ones to the observer if `has_unobserved` is set.
    pub(super) async fn apply_entry(
        &self,
        id: LogId,
        payload: EntryPayload,
        has_unobserved: bool,
    ) -> io::Result<EntryResults> {
        let EntryPayload::Normal(payload) = payload else {
            return self.apply_in_place(id, payload).map_err(Malformed::io);
        };
        let (bytes, level) = (payload.bytes().len(), self.max_level);
        self.entry_sizes.record(id.index, bytes as u64);
        let (mut large, is_long) = (None, bytes > INLINE_PAYLOAD_BYTES_MAX);
        let proposals = if is_long {
            large = Some(self.table.begin_large_entry());
            let decoded = self
                .blocking
                .run(move || Proposals::decode(&payload, level));
            decoded.await.map_err(io::Error::other)?
        } else {
            Proposals::decode(&payload, level)
        };
        let entry = self.check(id, proposals.map_err(Malformed::io)?);
        let is_large =
            |table: &Table| table.is_large_entry(&entry.fresh.commands, self.entry_records_max);
        if !is_long && !is_large(&self.table.read()) {
            return self.apply_checked(id, entry).map_err(Malformed::io);
        }
        let _large = large.unwrap_or_else(|| self.table.begin_large_entry());
        if has_unobserved {
            self.observe_applied().await;
        }
        let results = self.apply_to_clone(id, entry).await?;
        self.write_if_due().await?;
        Ok(results)
    }

    /// Applies an entry of any size under the table's lock.
    pub(super) fn apply_in_place(
        &self,
        id: LogId,
        payload: EntryPayload,
    ) -> Result<EntryResults, Malformed> {
        let membership = match payload {
            EntryPayload::Normal(payload) => {
                let proposals = Proposals::decode(&payload, self.max_level)?;
                return self.apply_checked(id, self.check(id, proposals));
            }
            EntryPayload::Blank => None,
            EntryPayload::Membership(membership) => Some(membership),
        };
        let mut position = self.position.lock();
        self.table.write(|table| table.set_index(id.index));
        if let Some(membership) = membership {
            position.membership = StoredMembership::new(Some(id), membership);
            let record = archive_membership(&MembershipRecord::stored(&position.membership))?;
            position.pending.set(vec![MEMBERSHIP], Some(record.into()));
        }
        position.advance(id, &self.table.read());
        drop(position);
        self.hooks.applied(id.index, &[]);
        Ok(EntryResults::default())
    }

    /// Separates the fresh proposals from those that have been decided before.
    fn check(&self, id: LogId, all: Proposals) -> CheckedEntry {
        let (mut entry, mut position) = (CheckedEntry::default(), self.position.lock());
        let proposals = all.ids.into_iter().zip(all.commands).zip(all.attributions);
        for ((proposal, mut command), attribution) in proposals {
            let verdict = position.dedup.check(
                proposal.node,
                proposal.incarnation,
                proposal.sequence,
                proposal.completed_below,
                &mut entry.dedup_changes,
            );
            if let DedupVerdict::Decided(decision) = verdict {
                entry.decisions.push(Some(decision));
                entry.duplicates.push(command);
                continue;
            }
            if mutant!(BindingSkipped)
                && self.me.0.is_multiple_of(3)
                && id.index.is_multiple_of(7)
                && matches!(command, Command::Bind(_))
            {
                command = Command::PutVhost { name: "/".into() };
            }
            entry.decisions.push(None);
            entry.fresh.push(proposal, command, attribution);
        }
        entry
    }

    fn apply_checked(&self, id: LogId, mut entry: CheckedEntry) -> Result<EntryResults, Malformed> {
        self.table.applying(|| {
            let (mut position, mut applied) = (self.position.lock(), ApplyOutput::default());
            let Proposals {
                commands,
                attributions,
                ..
            } = &entry.fresh;
            let outcomes = self
                .table
                .apply(id.index, commands, attributions, &mut applied);
            let limits = position.history.limits();
            let mut effects =
                Effects::new(&self.table.read(), limits, &entry.fresh, outcomes, applied);
            let results = position.commit(id, &self.table.read(), &mut entry, &mut effects)?;
            drop(position);
            self.announce(id, &effects.applied);
            self.report_changes(&entry.fresh, &effects.applied);
            Ok(results)
        })
    }

    async fn apply_to_clone(&self, id: LogId, entry: CheckedEntry) -> io::Result<EntryResults> {
        let (shared, limits) = (
            Arc::clone(&self.table),
            self.position.lock().history.limits(),
        );
        let work = self.blocking.run_long(id.index ^ self.me.0, move || {
            let (mut table, mut applied) = (shared.cloned(), ApplyOutput::default());
            let Proposals {
                commands,
                attributions,
                ..
            } = &entry.fresh;
            let outcomes = table.apply_attributed(id.index, commands, attributions, &mut applied);
            let effects = Effects::new(&table, limits, &entry.fresh, outcomes, applied);
            (table, entry, effects)
        });
        let (table, mut entry, mut effects) = work.await.map_err(io::Error::other)?;
        let (replaced, results) = {
            let mut position = self.position.lock();
            let replaced = self.table.advance_to(table, &effects.applied);
            (
                replaced,
                position.commit(id, &self.table.read(), &mut entry, &mut effects),
            )
        };
        let results = results.map_err(Malformed::io)?;
        self.announce(id, &effects.applied);
        let machine = self.clone();
        let rest = self.blocking.run(move || {
            machine.report_changes(&entry.fresh, &effects.applied);
            // Freeing a million records would delay the heartbeats too.
            drop((replaced, entry, effects));
        });
        rest.await.map_err(io::Error::other)?;
        Ok(results)
    }

    fn announce(&self, id: LogId, applied: &ApplyOutput) {
        self.access_sync.record(&applied.events, &self.table);
        self.hooks.applied(id.index, &applied.events);
    }

    /// Passes the changes that this node must report to the hooks.
    fn report_changes(&self, fresh: &Proposals, applied: &ApplyOutput) {
        let all = fresh.ids.iter().zip(&fresh.commands);
        for (position, ((proposal, command), range)) in
            all.zip(&applied.changes_by_command).enumerate()
        {
            let sequence = if matches!(command, Command::NodeDown { node, .. } if *node == proposal.node)
            {
                let first_up = self.table.read().nodes().find(|n| n.up).map(|n| n.id);
                (first_up == Some(self.me) && self.in_service()).then_some(0)
            } else {
                let is_own = proposal.node == self.me && proposal.incarnation == self.incarnation;
                is_own.then_some(proposal.sequence)
            };
            let Some(sequence) = sequence else { continue };
            // The author of a declare has not deleted its predecessor. Sequence 0 has no author.
            let (swept, own) = applied.changes[range.clone()].split_at(applied.swept_by(position));
            for (sequence, changes) in [(0, swept), (sequence, own)] {
                if !changes.is_empty() {
                    self.hooks.report_changes(sequence, changes);
                }
            }
        }
    }
}

impl Proposals {
    fn decode(payload: &Payload, max_level: FeatureLevel) -> Result<Self, Malformed> {
        let mut all = Self::default();
        for proposal in ProposalBatch::decode(payload, max_level)?.proposals {
            let id = ProposalId {
                node: proposal.node,
                incarnation: proposal.incarnation,
                sequence: proposal.sequence,
                completed_below: proposal.completed_below,
            };
            let (command, attribution) = proposal.command.split_attribution();
            all.push(id, command, attribution);
        }
        Ok(all)
    }

    fn push(&mut self, id: ProposalId, command: Command, attribution: Option<Attribution>) {
        self.ids.push(id);
        self.commands.push(command);
        self.attributions.push(attribution);
    }
}

impl Effects {
    /// Encodes the changes that `table` has just applied, for the history and for the state store.
    fn new(
        table: &Table,
        limits: LogLimits,
        fresh: &Proposals,
        outcomes: Vec<CommandOutcome>,
        applied: ApplyOutput,
    ) -> Self {
        assert_eq!(
            outcomes.len(),
            fresh.ids.len(),
            "each command has one outcome"
        );
        Self {
            history: EntryChanges::new(
                limits,
                table,
                &fresh.commands,
                &fresh.attributions,
                &applied,
            ),
            writes: TableWrites::new(&applied.changes),
            outcomes,
            applied,
        }
    }
}

impl AppliedState {
    /// Adds the effects of the entry that `table` has just applied, and returns its decisions.
    fn commit(
        &mut self,
        id: LogId,
        table: &Table,
        entry: &mut CheckedEntry,
        effects: &mut Effects,
    ) -> Result<EntryResults, Malformed> {
        let mut by_node: BTreeMap<NodeId, Vec<(u64, CommandOutcome)>> = BTreeMap::new();
        for (proposal, outcome) in entry.fresh.ids.iter().zip(&effects.outcomes) {
            let outcomes = by_node.entry(proposal.node).or_default();
            outcomes.push((proposal.sequence, outcome.clone()));
        }
        for (node, outcomes) in by_node {
            self.dedup
                .record(node, id.index, outcomes, &mut entry.dedup_changes)?;
        }
        for (key, value) in entry.dedup_changes.drain(..) {
            self.pending.set(key, value.map(Into::into));
        }
        self.pending
            .add_table_writes(std::mem::take(&mut effects.writes));
        self.history.append(&effects.history);
        self.advance(id, table);
        let (index, outcomes) = (id.index, effects.outcomes.drain(..));
        let mut done = outcomes.map(|outcome| Decision::Done { index, outcome });
        let decisions = entry.decisions.drain(..);
        let results = decisions.filter_map(|decided| decided.or_else(|| done.next()));
        Ok(EntryResults {
            results: results.collect(),
        })
    }

    fn advance(&mut self, id: LogId, table: &Table) {
        debug_assert!(self.applied.is_none_or(|last| last.index < id.index));
        self.applied = Some(id);
        self.digests.record(id, table, self.history.newest());
    }
}
