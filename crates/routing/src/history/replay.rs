//! The state of the bindings that have yet to receive their exchange's history.
//!
//! A new binding *waits*, is then *replaying* in a round, and finally becomes *live*. During a round
//! the exchange routes nothing, so its history stands still. Every message is therefore either in
//! the history that the binding receives, or routed after the binding is live. The rounds are run by
//! the `node` crate.
//!
//! A binding from an apply or an undo may replace another, so no message may pass it by. It is
//! *holding* instead of waiting: the exchange already routes nothing before its round.

use super::{History, Retention};
use crate::command::apply::{ApplyOutput, TableEvent};
use crate::exchange::{MatcherStore, NewBinding};
use crate::record::{self, BindingKey};
use crate::replay_rules;
use crate::table::Table;
use std::collections::BTreeSet;
use warren_model::command::{Binding, Destination, ReplayStep};
use warren_model::{Definition, QueueId, QueueRef};

/// The round number of a binding that waits for a round.
const WAITING: u64 = 0;
/// The round number of a binding that holds publishes while it waits.
const HOLDING: u64 = u64::MAX;

/// A round of replay that has begun.
#[derive(Clone, Debug)]
pub struct ReplayRound {
    /// The round's number.
    pub number: u64,
    /// The exchange's virtual host.
    pub vhost: String,
    /// The exchange's name.
    pub exchange: String,
    /// The history queue.
    pub history: QueueRef,
    /// The messages that the history holds.
    pub retention: Retention,
    /// The bindings that receive the history, sorted by record key.
    pub bindings: Vec<ReplayBinding>,
}

/// A binding that receives the history.
#[derive(Clone, Debug)]
pub struct ReplayBinding {
    /// Identifies the binding in [`ReplayStep::Finish`].
    pub record_key: Vec<u8>,
    /// The binding's destination.
    pub destination: Destination,
    /// The binding key.
    pub key: Vec<u8>,
}

impl History {
    /// Returns the bindings that are not live, each with its round number.
    pub(super) fn pending(&self) -> impl Iterator<Item = (u32, u64)> {
        let waiting = self.waiting.iter().map(|number| (*number, WAITING));
        let holding = self.holding.iter().map(|number| (*number, HOLDING));
        waiting
            .chain(holding)
            .chain(self.replaying.iter().map(|number| (*number, self.round)))
    }

    /// Returns the round number of a binding, or `None` if it is live.
    fn round_of(&self, number: u32) -> Option<u64> {
        if self.waiting.contains(&number) {
            Some(WAITING)
        } else if self.holding.contains(&number) {
            Some(HOLDING)
        } else {
            self.replaying.contains(&number).then_some(self.round)
        }
    }

    fn bindings_in(&mut self, round: u64) -> &mut BTreeSet<u32> {
        match round {
            WAITING => &mut self.waiting,
            HOLDING => &mut self.holding,
            _ => &mut self.replaying,
        }
    }
}

impl Table {
    /// Returns the history queues of the exchanges that have bindings which are not live yet.
    pub fn pending_replays(&self) -> impl Iterator<Item = QueueId> {
        self.pending_replays.iter().copied()
    }

    /// Returns the number of an exchange's bindings that are not live, given the id of its history queue.
    pub(crate) fn pending_binding_count(&self, id: QueueId) -> usize {
        self.history_by_id(id).map_or(0, |history| {
            history.waiting.len() + history.holding.len() + history.replaying.len()
        })
    }

    /// Returns whether the binding in slot `number` is not live yet.
    pub(crate) fn is_pending(&self, number: u32) -> bool {
        let history = self.exchanges[self.bindings.get(number).source]
            .history
            .as_ref();
        history.is_some_and(|history| history.round_of(number).is_some())
    }

    /// Returns whether the binding exists but is not live yet.
    pub fn awaits_replay(&self, binding: &Binding) -> bool {
        self.history_by_name(&binding.vhost, &binding.source)
            .is_some_and(|history| {
                matches!(self.find_binding(binding), Ok(Some(number))
                if history.round_of(number).is_some())
            })
    }

    /// Returns whether publishes to an exchange wait for a round to end, given the id of its history
    /// queue.
    pub fn holds_publishes(&self, id: QueueId) -> bool {
        self.history_by_id(id).is_some_and(History::holds_publishes)
    }

    /// Returns the current round of an exchange, given the id of its history queue.
    pub fn replay_round(&self, id: QueueId) -> Option<ReplayRound> {
        let history = self
            .history_by_id(id)
            .filter(|history| !history.replaying.is_empty())?;
        let describe = |number: &u32| {
            let view = self.binding_view(*number);
            ReplayBinding {
                record_key: self.replay_key(*number),
                key: view.key.to_vec(),
                destination: view.destination,
            }
        };
        let mut bindings: Vec<_> = history.replaying.iter().map(describe).collect();
        bindings.sort_unstable_by(|a, b| a.record_key.cmp(&b.record_key));
        let queue = self.queue_view(history.slot);
        Some(ReplayRound {
            number: history.round,
            vhost: queue.vhost.to_owned(),
            exchange: queue.name.to_owned(),
            history: QueueRef {
                id,
                location: queue.place,
            },
            retention: history.retention,
            bindings,
        })
    }

    /// Makes a new binding wait for its exchange's history, if there can be one. A history that was
    /// created by the same log entry is empty.
    pub(crate) fn require_replay(&mut self, number: u32, applied: &mut ApplyOutput) {
        let history = &self.exchanges[self.bindings.get(number).source].history;
        if history
            .as_ref()
            .is_some_and(|history| history.id.created_at() < self.index)
        {
            self.remove_from_matcher(number);
            self.put_pending(number, WAITING, applied);
            applied.events.push(TableEvent::ReplayNeeded);
        }
    }

    /// Makes the waiting bindings among `definitions` hold publishes from this log entry on. A round in
    /// progress continues, because its bindings would get the history twice if it started over.
    pub(crate) fn hold_until_replayed(
        &mut self,
        definitions: &[Definition],
        applied: &mut ApplyOutput,
    ) {
        if self.pending_replays.is_empty() || !replay_rules::holds_until_replayed(self.level()) {
            return;
        }
        for definition in definitions {
            if let Definition::Binding(binding) = definition
                && let Some(history) = self.history_by_name(&binding.vhost, &binding.source)
                && let Ok(Some(number)) = self.find_binding(binding)
                && history.waiting.contains(&number)
            {
                self.erase_pending(number, applied);
                self.put_pending(number, HOLDING, applied);
            }
        }
    }

    /// Applies a step. It has no effect if its exchange is gone or its round is over.
    pub(crate) fn apply_replay_step(&mut self, step: &ReplayStep, applied: &mut ApplyOutput) {
        let (ReplayStep::Begin(id) | ReplayStep::Finish { history: id, .. }) = step;
        let pending = self
            .history_by_id(*id)
            .into_iter()
            .flat_map(History::pending);
        // Slot numbers differ between nodes, so go by record key.
        let mut pending: Vec<_> = pending
            .map(|(n, round)| (self.replay_key(n), n, round))
            .collect();
        pending.sort_unstable();
        match step {
            ReplayStep::Begin(_) => {
                for (_, number, _) in &pending {
                    self.erase_pending(*number, applied);
                }
                for (_, number, _) in pending {
                    self.put_pending(number, self.index, applied);
                }
            }
            ReplayStep::Finish { round, failed, .. } => {
                let failed: BTreeSet<&Vec<u8>> = failed.iter().collect();
                for (key, number, _) in pending.into_iter().filter(|(_, _, own)| own == round) {
                    self.erase_pending(number, applied);
                    if failed.contains(&key) {
                        self.put_pending(number, WAITING, applied);
                    } else {
                        self.add_to_matcher(number);
                    }
                }
            }
        }
    }

    /// Restores the state of a binding that is not live. Returns `None` if the record does not fit
    /// the table.
    pub(crate) fn load_replay(&mut self, key: &BindingKey<'_>, round: u64) -> Option<()> {
        let name = key.destination.to_string();
        let destination = match key.to_exchange {
            true => Destination::Exchange(name),
            false => Destination::Queue(name),
        };
        let owner = match &destination {
            Destination::Queue(name) => self.queue(&key.vhost, name)?.exclusive,
            Destination::Exchange(_) => None,
        };
        let binding = Binding {
            vhost: key.vhost.to_string(),
            source: key.source.to_string(),
            destination,
            key: key.key.to_vec(),
            arguments: key.arguments.to_vec(),
            session: owner.unwrap_or_default(),
        };
        let number = self.find_binding(&binding).ok()??;
        if !self.has_history(&key.vhost, &key.source) || self.awaits_replay(&binding) {
            return None;
        }
        self.remove_from_matcher(number);
        self.index_pending(number, round);
        Some(())
    }

    fn put_pending(&mut self, number: u32, round: u64, applied: &mut ApplyOutput) {
        self.index_pending(number, round);
        self.put(
            applied,
            self.replay_key(number),
            record::number_value(round),
        );
    }

    fn index_pending(&mut self, number: u32, round: u64) {
        let Some(history) = &mut self.exchanges[self.bindings.get(number).source].history else {
            unreachable!("only an exchange with a history has pending bindings");
        };
        history.bindings_in(round).insert(number);
        if !matches!(round, WAITING | HOLDING) {
            history.round = round;
        }
        self.pending_replays.insert(history.id);
    }

    /// Erases the pending state of a binding. Returns false if the binding is live.
    pub(crate) fn erase_pending(&mut self, number: u32, applied: &mut ApplyOutput) -> bool {
        let Some(history) = &mut self.exchanges[self.bindings.get(number).source].history else {
            return false;
        };
        let Some(round) = history.round_of(number) else {
            return false;
        };
        history.bindings_in(round).remove(&number);
        if history.pending().next().is_none() {
            self.pending_replays.remove(&history.id);
        }
        self.erase(
            applied,
            self.replay_key(number),
            &record::number_value(round),
        );
        true
    }

    fn add_to_matcher(&mut self, number: u32) {
        let binding = self.bindings.get(number).clone();
        let key = self.names.get(binding.key).to_vec();
        let arguments = self.names.get(binding.arguments).to_vec();
        let added = NewBinding {
            number,
            destination: binding.destination,
            destination_name: &self.destination_name(binding.destination).clone(),
            key: &key,
            arguments: warren_amqp091::Table::parse(&arguments).unwrap_or_default(),
        };
        let mut store = MatcherStore {
            bindings: &mut self.bindings,
            names: &mut self.names,
        };
        self.exchanges[binding.source]
            .matcher
            .add(&mut store, &added);
    }

    pub(crate) fn remove_from_matcher(&mut self, number: u32) {
        let source = self.bindings.get(number).source;
        let mut store = MatcherStore {
            bindings: &mut self.bindings,
            names: &mut self.names,
        };
        self.exchanges[source].matcher.remove(&mut store, number);
    }

    pub(super) fn replay_key(&self, number: u32) -> Vec<u8> {
        record::replay_key(self.binding_record_key(number))
    }
}
