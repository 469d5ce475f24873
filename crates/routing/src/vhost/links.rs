//! The state of shovels and federation upstreams: whether they are started, which node runs them,
//! and how far a shovel with a limit has come.
//!
//! # Invariants
//!
//! - A state applies only to the parameter value that was started. A parameter that was imported,
//!   changed by an import or stored by an older release is therefore paused.
//! - The owner changes only when it is marked down or as lagging, which is after its lease has
//!   expired. Two nodes with leases never both consider themselves the owner.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record;
use crate::table::Table;
use std::collections::BTreeMap;
use warren_model::command::ParameterKey;
use warren_model::link::{LinkAction, LinkChange};
use warren_model::{NodeId, Refusal};

/// The replicated state of a shovel or federation upstream that has been started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkState {
    /// The hash of the parameter value that was started.
    pub(crate) value_hash: [u8; 32],
    /// The log index at which it was started.
    pub revision: u64,
    /// Whether an operator has paused it since.
    pub paused: bool,
    /// The node that runs it, or `None` while no node is up.
    pub owner: Option<NodeId>,
    /// The messages that a shovel with a limit had left to move when it last reported.
    pub remaining: Option<u64>,
}

fn hash_value(value: &str) -> [u8; 32] {
    blake3::hash(value.as_bytes()).into()
}

impl Table {
    /// Returns the state of a shovel or upstream, or `None` if its current value was never started.
    pub fn link_state(&self, parameter: &ParameterKey) -> Option<LinkState> {
        let state = self.links.state(parameter)?;
        (state.value_hash == hash_value(self.parameter(parameter)?)).then_some(*state)
    }

    /// Returns whether any existing shovel or upstream has ever been started.
    pub fn has_link_states(&self) -> bool {
        self.links.states().next().is_some()
    }

    pub(crate) fn change_link(
        &mut self,
        LinkChange { parameter, action }: &LinkChange,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let current = self.link_state(parameter);
        let of_revision = |revision: &u64| current.filter(|state| state.revision == *revision);
        let changed = match action {
            LinkAction::Start { value } => {
                let started = self.started_link(parameter, value)?;
                self.start_link_progress(parameter, applied);
                Some(started)
            }
            LinkAction::Resume { value } => {
                let started = self.started_link(parameter, value)?;
                self.start_link_progress(parameter, applied);
                Some(LinkState {
                    paused: false,
                    ..current.unwrap_or(started)
                })
            }
            // Also pause the state of an earlier value, which an import could restore.
            LinkAction::Pause => self.links.state(parameter).map(|state| LinkState {
                paused: true,
                ..*state
            }),
            LinkAction::Progress {
                revision,
                remaining,
            } => of_revision(revision).map(|state| LinkState {
                remaining: Some((*remaining).min(state.remaining.unwrap_or(u64::MAX))),
                ..state
            }),
            LinkAction::Finish { revision } => {
                if of_revision(revision).is_some() {
                    self.delete_parameter(parameter, applied)?;
                }
                None
            }
            LinkAction::Store { revision, change } => {
                self.store_link_progress(parameter, (*revision, change), applied);
                None
            }
            LinkAction::Restore(_) if current.is_some() => None,
            LinkAction::Restore(restored) => {
                let started = self.started_link(parameter, &restored.value)?;
                self.restore_link_progress(parameter, restored, applied);
                Some(LinkState {
                    paused: true,
                    remaining: restored.remaining,
                    ..started
                })
            }
        };
        if changed.is_some() {
            self.set_link_state(parameter, changed, applied);
        }
        Ok(())
    }

    /// Returns the state with which `value` starts.
    fn started_link(&self, parameter: &ParameterKey, value: &str) -> Result<LinkState, Refusal> {
        if self.parameter(parameter) != Some(value) {
            return Err(Refusal::precondition_failed(format!(
                "{} '{}' was changed or deleted by another request",
                parameter.component, parameter.name
            )));
        }
        let owner = self.links.state(parameter).and_then(|state| state.owner);
        Ok(LinkState {
            value_hash: hash_value(value),
            revision: self.index,
            paused: false,
            owner: owner.or_else(|| take_least_loaded(&mut self.link_loads())),
            remaining: None,
        })
    }

    /// Gives the links of nodes that are no longer up to other nodes.
    pub(crate) fn reassign_links(&mut self, applied: &mut ApplyOutput) {
        self.reassign_links_of(None, applied);
    }

    /// Like [`Self::reassign_links`], and includes the links of a node that has begun to lag.
    pub(crate) fn reassign_links_of(&mut self, lagging: Option<NodeId>, applied: &mut ApplyOutput) {
        if warren_model::mutant!(LinksNotReassigned) {
            return;
        }
        let is_up = |id| self.members.get(id).is_some_and(|node| node.up);
        let orphans: Vec<(ParameterKey, LinkState)> = self
            .links
            .states()
            .filter(|(_, state)| !state.owner.is_some_and(is_up) || state.owner == lagging)
            .map(|(parameter, state)| (parameter.clone(), *state))
            .collect();
        let mut loads = self.link_loads();
        for (parameter, state) in orphans {
            let owner = take_least_loaded(&mut loads);
            self.set_link_state(&parameter, Some(LinkState { owner, ..state }), applied);
        }
    }

    /// Returns the load of each node that is up.
    fn link_loads(&self) -> BTreeMap<NodeId, LinkLoad> {
        let up = self.members.iter().filter(|node| node.up);
        let unloaded = |node| LinkLoad {
            is_lagging: self.is_lagging(node),
            is_draining: self.is_draining(node),
            links: 0,
        };
        let mut loads: BTreeMap<_, _> = up.map(|node| (node.id, unloaded(node.id))).collect();
        for owner in self.links.states().filter_map(|(_, state)| state.owner) {
            loads.entry(owner).and_modify(|load| load.links += 1);
        }
        loads
    }

    /// Pauses the state of a value that an import has replaced together with its author. If that value
    /// were imported again, it would otherwise run without one.
    pub(crate) fn pause_replaced_link(
        &mut self,
        parameter: &ParameterKey,
        applied: &mut ApplyOutput,
    ) {
        if let (Some(&state), None) = (self.links.state(parameter), self.link_state(parameter)) {
            let paused = LinkState {
                paused: true,
                ..state
            };
            self.set_link_state(parameter, Some(paused), applied);
        }
    }

    pub(crate) fn set_link_state(
        &mut self,
        parameter: &ParameterKey,
        state: Option<LinkState>,
        applied: &mut ApplyOutput,
    ) {
        if state.is_none() {
            self.set_link_progress(parameter, crate::LinkProgress::default(), applied);
        }
        let before = self.links.set_state(parameter, state);
        if before != state {
            let [before, after] =
                [before, state].map(|state| state.as_ref().map(record::link_value));
            self.update_record(applied, record::link_key(parameter), before, after);
            applied.events.push(TableEvent::LinksChanged);
        }
    }

    pub(crate) fn link_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let all = self.links.states();
        all.map(|(parameter, state)| (record::link_key(parameter), record::link_value(state)))
    }
}

/// A node's suitability for another link. The least is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LinkLoad {
    is_lagging: bool,
    is_draining: bool,
    links: usize,
}

/// Returns the node with the lowest load, and counts one more link for it.
fn take_least_loaded(loads: &mut BTreeMap<NodeId, LinkLoad>) -> Option<NodeId> {
    let (node, load) = loads.iter_mut().min_by_key(|(_, load)| **load)?;
    load.links += 1;
    Some(*node)
}
