//! Predicts whether a log entry is *large*: whether applying it visits more than a given number of
//! records. The metadata group applies such an entry to a clone of the table, on another thread.
//!
//! The prediction errs on the large side. It never affects the result of an entry, so nodes need not
//! agree on it. A deletion counts the hidden bindings of its objects too, because a declare in the same
//! entry would remove them.
//!
//! Cost: at most that number of records are visited.

use crate::policy::pattern::{literal_prefix, with_prefix};
use crate::record::kind;
use crate::table::Table;
use crate::table::bindings::{BindingList, ListHead};
use crate::table::hash::NumberSet;
use warren_model::author::AuthoredChange;
use warren_model::command::{Policy, ReplayStep};
use warren_model::ring::RingCommand;
use warren_model::{Command, Definition, QueueId};

impl Table {
    /// Returns whether applying `commands` may visit more than `records_max` records.
    pub fn is_large_entry(&self, commands: &[Command], records_max: usize) -> bool {
        let mut budget = Budget {
            table: self,
            records_max,
            left: records_max,
            sources: NumberSet::default(),
        };
        let mut results = commands.iter().map(|command| budget.spend_on(command));
        results.any(|result| result.is_err())
    }
}

/// The records that an entry may still visit.
struct Budget<'a> {
    table: &'a Table,
    records_max: usize,
    left: usize,
    /// The auto-delete exchanges that have been counted.
    sources: NumberSet,
}

/// The entry may visit more records than its budget has.
struct Exceeded;

impl Budget<'_> {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other commands change a few records, or one step of the sweep"
    )]
    fn spend_on(&mut self, command: &Command) -> Result<(), Exceeded> {
        let table = self.table;
        self.spend(1 + table.predecessor_records(command))?;
        let exchange = |vhost: &str, name: &str| {
            table.find_exchange(table.find_vhost(vhost)?, name.as_bytes())
        };
        match command {
            Command::DeleteQueue { vhost, name, .. } => {
                self.delete_queues(table.queue(vhost, name).map(|queue| queue.id))
            }
            Command::SessionClosed { session } => {
                self.delete_queues(table.exclusive_queues(*session).map(|queue| queue.id))
            }
            Command::ChangeMqttClient(change) => {
                let sessions = table.sessions_ended_by(change).into_iter();
                self.delete_queues(
                    sessions
                        .flat_map(|session| table.exclusive_queues(session))
                        .map(|queue| queue.id),
                )
            }
            Command::DeleteExchange { vhost, name, .. } => {
                exchange(vhost, name).map_or(Ok(()), |slot| {
                    self.spend(table.exchanges[slot].outgoing.stored_len())?;
                    self.unbind_all(table.exchanges[slot].incoming)
                })
            }
            Command::Unbind(binding) => {
                let Some(source) = exchange(&binding.vhost, &binding.source) else {
                    return Ok(());
                };
                self.cascade_from(source)?
                    .map_or(Ok(()), |incoming| self.unbind_all(incoming))
            }
            Command::DeleteVhost { name } => self.delete_vhost(name),
            Command::PutPolicy(policy) => self.change_policy(policy),
            Command::DeletePolicy {
                vhost,
                operator,
                name,
            } => {
                let policy = table.policy(vhost, *operator, name);
                policy.map_or(Ok(()), |policy| self.visit_candidates(policy))
            }
            Command::Authored(authored) => match &authored.change {
                AuthoredChange::Policy(policy) => self.change_policy(policy),
                AuthoredChange::Link(_) | AuthoredChange::Parameter(..) => Ok(()),
            },
            Command::Import { definitions } => self.change_definitions(definitions),
            Command::Apply(change) => {
                self.spend(change.expected.len())?;
                self.change_definitions(&change.put)?;
                self.change_definitions(&change.remove)
            }
            Command::Undo(undo) => {
                self.spend(undo.records.len())?;
                let mut keys = undo.records.iter().map(|record| record.key.first());
                match keys.any(|first| first == Some(&kind::POLICY)) {
                    true => self.visit_table(),
                    false => Ok(()),
                }
            }
            Command::Replay(step) => {
                let (ReplayStep::Begin(history) | ReplayStep::Finish { history, .. }) = &**step;
                self.spend(table.pending_binding_count(*history))
            }
            Command::Ring(command) => match **command {
                RingCommand::TakeOverQueue { queue, .. } => self.delete_queues([queue]),
                RingCommand::EndGracePeriod { .. } | RingCommand::Retire(_) => self.visit_table(),
                _ => Ok(()),
            },
            // These are rare, and can delete or visit the objects of all virtual hosts.
            Command::NodeUp(_)
            | Command::NodeDown { .. }
            | Command::NodeForgotten { .. }
            | Command::RaiseLevel { .. } => self.visit_table(),
            _ => Ok(()),
        }
    }

    fn change_definitions(&mut self, definitions: &[Definition]) -> Result<(), Exceeded> {
        self.spend(definitions.len())?;
        for definition in definitions {
            if let Definition::Policy(policy) = definition {
                self.change_policy(policy)?;
            }
        }
        Ok(())
    }

    fn change_policy(&mut self, new: &Policy) -> Result<(), Exceeded> {
        let old = self.table.policy(&new.vhost, new.operator, &new.name);
        let mut both = old.into_iter().chain([new]);
        both.try_for_each(|policy| self.visit_candidates(policy))
    }

    /// Counts the objects whose names a policy's pattern is tried on.
    fn visit_candidates(&mut self, policy: &Policy) -> Result<(), Exceeded> {
        let table = self.table;
        let Some(vhost) = table.find_vhost(&policy.vhost) else {
            return Ok(());
        };
        let (vhost, prefix) = (&table.vhosts[vhost], literal_prefix(&policy.pattern));
        let mut names =
            with_prefix(&vhost.queues, &prefix).chain(with_prefix(&vhost.exchanges, &prefix));
        names.try_for_each(|_| self.spend(1))
    }

    fn delete_vhost(&mut self, name: &str) -> Result<(), Exceeded> {
        let table = self.table;
        let Some(vhost) = table.find_vhost(name) else {
            return Ok(());
        };
        self.visit_objects(name)?;
        self.spend(table.accounts.iter().len())?;
        self.spend(table.parameters(name).take(self.records_max).count())?;
        self.spend(table.stored_records_in(vhost))
    }

    fn delete_queues(&mut self, ids: impl IntoIterator<Item = QueueId>) -> Result<(), Exceeded> {
        let table = self.table;
        for slot in ids.into_iter().filter_map(|id| table.find_queue_id(id)) {
            self.spend(1)?;
            self.unbind_all(table.queues[slot].incoming)?;
        }
        Ok(())
    }

    /// Counts the bindings to a destination, and those to the auto-delete exchanges that go with them.
    fn unbind_all(&mut self, incoming: ListHead) -> Result<(), Exceeded> {
        let (bindings, mut lists) = (&self.table.bindings, vec![incoming]);
        while let Some(list) = lists.pop() {
            self.spend(1 + list.stored_len())?;
            for number in bindings.iter(BindingList::Destination, list.head) {
                lists.extend(self.cascade_from(bindings.get(number).source)?);
            }
        }
        Ok(())
    }

    /// Returns the bindings to an exchange, if a small entry could delete it with its last binding.
    fn cascade_from(&mut self, source: u32) -> Result<Option<ListHead>, Exceeded> {
        let exchange = &self.table.exchanges[source];
        let may_go = exchange.auto_delete && exchange.outgoing.len as usize <= self.records_max;
        if !may_go || !self.sources.insert(source) {
            return Ok(None);
        }
        self.spend(exchange.outgoing.hidden as usize)?;
        Ok(Some(exchange.incoming))
    }

    fn visit_objects(&mut self, vhost: &str) -> Result<(), Exceeded> {
        self.spend(self.table.queue_count_of(vhost) + self.table.exchange_count_of(vhost))
    }

    fn visit_table(&mut self) -> Result<(), Exceeded> {
        let table = self.table;
        self.spend(table.queues.len() + table.exchanges.len() + table.bindings.len())
    }

    fn spend(&mut self, records: usize) -> Result<(), Exceeded> {
        self.left = self.left.checked_sub(records).ok_or(Exceeded)?;
        Ok(())
    }
}
