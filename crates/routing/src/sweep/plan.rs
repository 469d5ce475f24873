//! Chooses the records of the sweep's next step. Only the metadata leader does so, because the order of a
//! binding list differs between nodes.
//!
//! Cost: proportional to the step.

use super::EndKind;
use crate::record;
use crate::table::Table;
use warren_model::sweep::SweepCommand;

/// A step ends once its keys have so many bytes, so that its log entry is decoded in place.
const STEP_BYTES_MAX: usize = 256 << 10;

/// The keys of a step, and the room that is left in it.
struct Step {
    keys: Vec<Vec<u8>>,
    records_left: usize,
    bytes: usize,
}

/// The step has no room for the next object.
struct Full;

impl Step {
    fn push(&mut self, key: Vec<u8>, records: usize) -> Result<(), Full> {
        if self.bytes >= STEP_BYTES_MAX {
            return Err(Full);
        }
        self.records_left = self.records_left.checked_sub(records).ok_or(Full)?;
        self.bytes += key.len();
        self.keys.push(key);
        Ok(())
    }
}

impl Table {
    /// Returns the next step of the sweep, or `None` if nothing is hidden.
    pub fn next_sweep(&self) -> Option<SweepCommand> {
        let mut step = Step {
            keys: Vec::new(),
            records_left: self.hidden.step? as usize,
            bytes: 0,
        };
        let (Ok(()) | Err(Full)) = self.fill(&mut step);
        (!step.keys.is_empty()).then_some(SweepCommand::Remove(step.keys))
    }

    fn fill(&self, step: &mut Step) -> Result<(), Full> {
        // Virtual hosts go last: they can take minutes, and clients may be waiting for the other names.
        for ((kind, vhost), names) in &self.hidden.ends {
            for slot in names.values() {
                self.add_end(step, *kind, *vhost, *slot)?;
            }
        }
        for &number in &self.hidden.vhosts {
            let vhost = &self.vhosts[number];
            for slot in vhost.queues.values() {
                self.add_end(step, EndKind::Queue, number, *slot)?;
            }
            for slot in vhost.exchanges.values() {
                self.add_end(step, EndKind::Exchange, number, *slot)?;
            }
            step.push(record::vhost_key(&vhost.name), 1)?;
        }
        Ok(())
    }

    /// Adds an exchange or a queue. If it is larger than a whole step, adds some of its bindings.
    fn add_end(&self, step: &mut Step, kind: EndKind, vhost: u32, slot: u32) -> Result<(), Full> {
        let records = self.stored_records_of(kind, slot);
        if !self.hidden.exceeds_step(records) {
            let name = self.destination_name(kind.slot(slot));
            return step.push(kind.record_key(self.vhost_name(vhost), name), records);
        }
        for (list, chain) in self.lists_of(kind, slot) {
            for number in self.bindings.iter_stored(list, chain.head) {
                step.push(self.binding_record_key(number), 1)?;
            }
        }
        Err(Full)
    }
}
