//! The log index at which a virtual host was created, which tells it from an earlier one with the
//! same name. The dead letters of a deleted queue must not reach a later virtual host.
//!
//! Early releases did not store the index. A restored virtual host without one counts as older than all
//! queues.

use crate::command::apply::ApplyOutput;
use crate::record::{self, restore::reject_duplicate};
use crate::replay_rules;
use crate::table::Table;
use warren_model::QueueId;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VhostCreation {
    index: u64,
    is_stored: bool,
}

impl VhostCreation {
    fn value(self) -> Option<Vec<u8>> {
        self.is_stored.then(|| record::number_value(self.index))
    }
}

impl Table {
    /// Whether the virtual host `name` is still the one in which `queue` was declared. The queue
    /// itself may be deleted.
    pub fn has_vhost_of(&self, name: &str, queue: QueueId) -> bool {
        self.find_vhost(name)
            .is_some_and(|number| self.vhosts[number].creation.index <= queue.created_at())
    }

    pub(crate) fn record_vhost_creation(&mut self, number: u32, applied: &mut ApplyOutput) {
        let creation = VhostCreation {
            index: self.index,
            is_stored: replay_rules::records_vhost_creation(self.level()),
        };
        self.vhosts[number].creation = creation;
        let key = record::vhost_creation_key(self.vhost_name(number));
        self.update_record(applied, key, None, creation.value());
    }

    pub(crate) fn erase_vhost_creation(&mut self, number: u32, applied: &mut ApplyOutput) {
        let key = record::vhost_creation_key(self.vhost_name(number));
        let before = std::mem::take(&mut self.vhosts[number].creation);
        self.update_record(applied, key, before.value(), None);
    }

    pub(crate) fn load_vhost_creation(
        &mut self,
        vhost: &str,
        index: u64,
    ) -> Result<(), &'static str> {
        let number = self.loaded_vhost(vhost)?;
        let creation = &mut self.vhosts[number].creation;
        reject_duplicate(creation.is_stored)?;
        (creation.index, creation.is_stored) = (index, true);
        Ok(())
    }

    pub(crate) fn vhost_creation_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.vhost_numbers.iter().filter_map(|(name, number)| {
            let value = self.vhosts[*number].creation.value()?;
            Some((record::vhost_creation_key(name), value))
        })
    }
}
