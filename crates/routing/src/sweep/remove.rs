//! Removes hidden records: in the steps of the sweep, and before a command that needs their name.
//!
//! A step may be outdated or repeated, so it checks that each of its objects is hidden.

use super::EndKind;
use crate::command::apply::{ApplyOutput, created_definitions};
use crate::record::{self, BindingKey, Reader, Record, kind};
use crate::table::Table;
use warren_model::sweep::SweepCommand;
use warren_model::{Command, Definition, Refusal};

/// No command removes a predecessor of a virtual host with more records, because each node holds an entry's
/// changes in memory. The largest import has about as many.
const VHOST_RECORDS_MAX: usize = 250_000;

/// A hidden object whose name a command declares, or that it deletes by id.
#[derive(Clone, Copy)]
enum Predecessor {
    Vhost(u32),
    End(EndKind, u32),
}

impl Table {
    /// Returns whether `command` declares names that still have more hidden records than a step. Its
    /// proposer should wait, because all other changes would wait while the command removes them.
    pub fn awaits_sweep(&self, command: &Command) -> bool {
        self.hidden.exceeds_step(self.predecessor_records(command))
    }

    /// Counts the records that [`Self::remove_predecessors`] would remove.
    pub(crate) fn predecessor_records(&self, command: &Command) -> usize {
        let records = |predecessor| match predecessor {
            Predecessor::Vhost(number) => self.stored_records_in(number),
            Predecessor::End(kind, slot) => self.stored_records_of(kind, slot),
        };
        self.predecessors(command).into_iter().map(records).sum()
    }

    /// Removes the hidden objects whose names `command` declares.
    pub(crate) fn remove_predecessors(
        &mut self,
        command: &Command,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        // A command may list a name twice. No slot is reused in this loop.
        for predecessor in self.predecessors(command) {
            match predecessor {
                Predecessor::Vhost(number) if self.hidden.has_vhost(number) => {
                    if self.stored_records_in(number) > VHOST_RECORDS_MAX {
                        return Err(Refusal::precondition_failed(format!(
                            "the contents of the deleted vhost '{}' are still being removed; retry later",
                            self.vhost_name(number)
                        )));
                    }
                    self.remove_vhost(number, applied);
                }
                Predecessor::End(kind, slot) if self.is_occupied(kind, slot) => {
                    self.remove_end(kind, slot, applied);
                }
                Predecessor::Vhost(_) | Predecessor::End(..) => {}
            }
        }
        Ok(())
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "nothing else declares a virtual host, an exchange or a queue"
    )]
    fn predecessors(&self, command: &Command) -> Vec<Predecessor> {
        if self.hidden.is_empty() {
            return Vec::new();
        }
        let vhost = |name: &str| self.find_hidden_vhost(name).map(Predecessor::Vhost);
        let end = |kind, vhost: &str, name: &str| {
            let slot = self.hidden.find(kind, self.find_vhost(vhost)?, name)?;
            Some(Predecessor::End(kind, slot))
        };
        let of_definition = |definition: &Definition| match definition {
            Definition::Vhost { name } => vhost(name),
            Definition::Exchange(new) => end(EndKind::Exchange, &new.vhost, &new.name),
            Definition::Queue(new) => end(EndKind::Queue, &new.vhost, &new.name),
            _ => None,
        };
        Vec::from_iter(match command {
            Command::PutVhost { name } => vhost(name),
            Command::DeclareExchange(new) => end(EndKind::Exchange, &new.vhost, &new.name),
            Command::DeclareQueue(new) => end(EndKind::Queue, &new.vhost, &new.name),
            // A queue of a hidden virtual host may expire. Its leader would repeat a deletion without effect.
            Command::DeleteQueue { only: Some(id), .. } => self
                .find_queue_id(*id)
                .filter(|slot| self.hidden.has_vhost(self.queues[*slot].vhost))
                .map(|slot| Predecessor::End(EndKind::Queue, slot)),
            _ => {
                let definitions = created_definitions(command).unwrap_or_default();
                return definitions.iter().filter_map(of_definition).collect();
            }
        })
    }

    pub(crate) fn apply_sweep(&mut self, command: &SweepCommand, applied: &mut ApplyOutput) {
        match command {
            SweepCommand::SetStep(step) => {
                let after = Some(*step.max(&1));
                let values = [self.hidden.replace_step(after), after];
                let [before, after] = values.map(|step| step.map(record::sweep_step_value));
                self.update_record(applied, vec![kind::SWEEP_STEP], before, after);
            }
            SweepCommand::Remove(keys) => {
                for key in keys {
                    self.remove_if_hidden(key, applied);
                }
            }
        }
    }

    fn remove_if_hidden(&mut self, key: &[u8], applied: &mut ApplyOutput) -> Option<()> {
        let mut reader = Reader(key);
        let (record_kind, vhost) = (reader.u8()?, self.stored_vhost(&reader.text()?)?);
        let is_vhost_hidden = self.hidden.has_vhost(vhost);
        let kind = match record_kind {
            kind::EXCHANGE => EndKind::Exchange,
            kind::QUEUE => EndKind::Queue,
            kind::VHOST => {
                let is_empty = is_vhost_hidden && self.stored_records_in(vhost) == 1;
                return is_empty.then(|| self.remove_vhost(vhost, applied));
            }
            _ => {
                let Ok(Record::Binding(binding)) = Record::decode(key, &[record::VERSION]) else {
                    return None;
                };
                let number = self.stored_binding(vhost, &binding)?;
                let is_hidden = is_vhost_hidden || self.bindings.is_hidden(number);
                return is_hidden.then(|| self.drop_binding(number, &mut Vec::new(), applied));
            }
        };
        let name = reader.text()?;
        let slot = match is_vhost_hidden {
            true => self.stored_end(kind, vhost, &name)?,
            false => self.hidden.find(kind, vhost, &name)?,
        };
        let fits = !self.hidden.exceeds_step(self.stored_records_of(kind, slot));
        fits.then(|| self.remove_end(kind, slot, applied))
    }

    fn remove_vhost(&mut self, number: u32, applied: &mut ApplyOutput) {
        for kind in [EndKind::Queue, EndKind::Exchange] {
            for slot in Vec::from_iter(self.stored_ends(kind, number).map(|(_, slot)| *slot)) {
                self.remove_end(kind, slot, applied);
            }
        }
        self.hidden.vhosts.remove(&number);
        let mark = record::hidden_key(&record::vhost_key(self.vhost_name(number)));
        self.erase(applied, mark, &record::empty_value());
        self.erase_vhost(number, applied);
    }

    /// Auto-delete exchanges need no attention: they are gone already, or go with their virtual host.
    fn remove_end(&mut self, kind: EndKind, slot: u32, applied: &mut ApplyOutput) {
        match kind {
            EndKind::Exchange => self.erase_exchange(slot, &mut Vec::new(), applied),
            EndKind::Queue => self.erase_queue(slot, &mut Vec::new(), applied),
        }
    }

    fn is_occupied(&self, kind: EndKind, slot: u32) -> bool {
        match kind {
            EndKind::Exchange => self.exchanges.get(slot).is_some(),
            EndKind::Queue => self.queues.get(slot).is_some(),
        }
    }

    fn find_hidden_vhost(&self, name: &str) -> Option<u32> {
        self.stored_vhost(name)
            .filter(|number| self.hidden.has_vhost(*number))
    }

    /// Counts the records of a virtual host itself, and of its exchanges, queues and bindings.
    pub(crate) fn stored_records_in(&self, vhost: u32) -> usize {
        let exchanges = self.stored_ends(EndKind::Exchange, vhost);
        let exchanges = exchanges.map(|(_, slot)| 1 + self.exchanges[*slot].outgoing.stored_len());
        let hidden_queues = self.hidden.ends.get(&(EndKind::Queue, vhost));
        let queues = self.vhosts[vhost].queues.len() + hidden_queues.map_or(0, |names| names.len());
        1 + queues + exchanges.sum::<usize>()
    }

    pub(crate) fn stored_binding(&self, vhost: u32, binding: &BindingKey<'_>) -> Option<u32> {
        let kind = match binding.to_exchange {
            true => EndKind::Exchange,
            false => EndKind::Queue,
        };
        self.bindings.find(
            self.stored_end(EndKind::Exchange, vhost, &binding.source)?,
            kind.slot(self.stored_end(kind, vhost, &binding.destination)?),
            self.names.find(&binding.key)?,
            self.names.find(&binding.arguments)?,
        )
    }
}
