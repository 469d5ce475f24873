//! The state that links store for their successors: a shovel's position in a stream, the name under
//! which an upstream knows this cluster, failed deliveries, and the links that have halted.
//!
//! # Invariants
//!
//! - Progress lasts as long as its parameter. An edit keeps all of it but the halts.
//! - A task of a deleted parameter cannot change the progress of a new one with the same name.
//! - Starting or resuming a parameter clears its halts, of which it has at most [`HALTS_MAX`].

use crate::command::apply::ApplyOutput;
use crate::record;
use crate::replay_rules;
use crate::table::Table;
use std::collections::BTreeMap;
use warren_model::command::ParameterKey;
use warren_model::link::{Halt, ProgressChange, RestoredLink, SourceFailures, StreamPosition};

/// Maximum number of stored halts for one parameter. Further links stay halted only until they
/// move to another node.
const HALTS_MAX: usize = 100;
/// Maximum number of links of one parameter whose failed deliveries are stored. Further links count
/// them in memory.
const FAILURES_MAX: usize = 1000;

/// The stored progress of one shovel or upstream.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LinkProgress {
    /// The revision under which the parameter first ran, or `None` if its release did not store that.
    pub first_revision: Option<u64>,
    /// Where a shovel continues in its source.
    pub position: Option<StreamPosition>,
    /// This cluster's name in the names of an upstream's queues. It never changes once it is set.
    pub downstream_name: Option<String>,
    /// The links that have halted, by their short id.
    pub halts: BTreeMap<u32, Halt>,
    /// The failed deliveries of links, by their short id.
    pub failures: BTreeMap<u32, SourceFailures>,
}

impl Table {
    /// Returns the progress of a shovel or upstream, if any is stored.
    pub fn link_progress(&self, parameter: &ParameterKey) -> Option<&LinkProgress> {
        self.links.progress(parameter)
    }

    /// Updates the progress of a parameter that is about to be started or resumed.
    pub(crate) fn start_link_progress(
        &mut self,
        parameter: &ParameterKey,
        applied: &mut ApplyOutput,
    ) {
        let mut progress = self.link_progress(parameter).cloned().unwrap_or_default();
        if replay_rules::records_first_revision(self.level())
            && self.links.state(parameter).is_none()
        {
            progress.first_revision = Some(self.index);
        }
        progress.halts.clear();
        self.set_link_progress(parameter, progress, applied);
    }

    /// Adds the progress from a backup. A position that this cluster has in the same source is more
    /// recent, and stays.
    pub(crate) fn restore_link_progress(
        &mut self,
        parameter: &ParameterKey,
        restored: &RestoredLink,
        applied: &mut ApplyOutput,
    ) {
        let live = self.link_progress(parameter).cloned().unwrap_or_default();
        let has_same_source = |live: &StreamPosition| {
            restored
                .position
                .is_none_or(|saved| saved.source[0] == live.source[0])
        };
        let progress = LinkProgress {
            // A task of the replaced value may still be stopping, and must not store its position.
            first_revision: Some(self.index),
            position: live.position.filter(has_same_source).or(restored.position),
            downstream_name: live
                .downstream_name
                .or_else(|| restored.downstream_name.clone()),
            halts: BTreeMap::new(),
            failures: live.failures,
        };
        self.set_link_progress(parameter, progress, applied);
    }

    /// Applies a change from a task that runs `revision` of the parameter.
    pub(crate) fn store_link_progress(
        &mut self,
        parameter: &ParameterKey,
        (revision, change): (u64, &ProgressChange),
        applied: &mut ApplyOutput,
    ) {
        let mut progress = self.link_progress(parameter).cloned().unwrap_or_default();
        let Some(state) = self.links.state(parameter) else {
            return;
        };
        if Some(revision) < progress.first_revision {
            return;
        }
        match change {
            ProgressChange::Position(position) => progress.position = Some(*position),
            ProgressChange::DownstreamName(name) => {
                progress.downstream_name.get_or_insert_with(|| name.clone());
            }
            ProgressChange::Halt { link, halt } => {
                if state.revision == revision && progress.halts.len() < HALTS_MAX {
                    progress.halts.insert(*link, halt.clone());
                }
            }
            ProgressChange::ClearHalt { link } => drop(progress.halts.remove(link)),
            ProgressChange::Failures { link, failures } => {
                progress.failures.remove(link);
                if *failures != SourceFailures::default() && progress.failures.len() < FAILURES_MAX
                {
                    progress.failures.insert(*link, *failures);
                }
            }
        }
        self.set_link_progress(parameter, progress, applied);
    }

    /// Replaces a parameter's progress. The default has no record.
    pub(crate) fn set_link_progress(
        &mut self,
        parameter: &ParameterKey,
        progress: LinkProgress,
        applied: &mut ApplyOutput,
    ) {
        let progress = (progress != LinkProgress::default()).then_some(progress);
        let after = progress.as_ref().map(record::link_progress_value);
        let before = self.links.set_progress(parameter, progress);
        let before = before.as_ref().map(record::link_progress_value);
        if before != after {
            self.update_record(applied, record::link_progress_key(parameter), before, after);
        }
    }

    pub(crate) fn link_progress_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.links.all_progress().map(|(parameter, progress)| {
            let value = record::link_progress_value(progress);
            (record::link_progress_key(parameter), value)
        })
    }
}
