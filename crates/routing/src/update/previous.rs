//! The arguments that a queue or an exchange had before its last update. A declaration with them is
//! equivalent, so that an application can be deployed after the update.
//!
//! They have a record of their own, whose key contains that of the object.

use super::changed_arguments;
use crate::command::aliases::ALTERNATE;
use crate::command::apply::ApplyOutput;
use crate::policy::queue_arguments::compared_arguments;
use crate::record::{self, kind, restore::reject_duplicate};
use crate::table::Table;
use warren_model::command::Destination;
use warren_model::update::ArgumentUpdate;

/// Returns the key of the object to which a record of previous arguments belongs.
pub(crate) fn owner_key(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&[kind::PREVIOUS_ARGUMENTS])
}

fn object_key(vhost: &str, target: &Destination) -> Vec<u8> {
    match target {
        Destination::Queue(name) => record::queue_key(vhost, name),
        Destination::Exchange(name) => record::exchange_key(vhost, name),
    }
}

impl Table {
    /// Returns the raw arguments that an object had before its last update, if it was updated.
    pub fn previous_arguments(&self, vhost: &str, target: &Destination) -> Option<&[u8]> {
        self.previous_arguments
            .get(&object_key(vhost, target))
            .map(Vec::as_slice)
    }

    /// Returns the previous arguments of an update's target, if it would refuse them afterwards.
    pub fn arguments_ended_by(&self, update: &ArgumentUpdate) -> Option<&[u8]> {
        let previous = self.previous_arguments(&update.vhost, &update.target)?;
        let refuses = |stored: &[u8]| {
            let compared = match update.target {
                Destination::Queue(_) => compared_arguments(stored, self.level()),
                Destination::Exchange(_) => vec![ALTERNATE.native],
            };
            let changed = changed_arguments(previous, stored);
            compared.into_iter().any(|name| changed.contains(name))
        };
        (refuses(&update.expected) && refuses(&update.arguments)).then_some(previous)
    }

    /// Returns an object's last update, which gives a copy of the object the same previous arguments.
    pub fn last_update(&self, vhost: &str, target: Destination) -> Option<ArgumentUpdate> {
        Some(ArgumentUpdate {
            expected: self.previous_arguments(vhost, &target)?.to_vec(),
            arguments: self
                .arguments_of(self.find_target(vhost, &target).ok()?)
                .to_vec(),
            vhost: vhost.to_owned(),
            target,
        })
    }

    /// Sets or erases the previous arguments of the object with the record key `owner`.
    pub(crate) fn set_previous_arguments(
        &mut self,
        owner: &[u8],
        arguments: Option<Vec<u8>>,
        applied: &mut ApplyOutput,
    ) {
        let value = arguments.as_deref().map(record::previous_arguments_value);
        let before = match arguments {
            Some(arguments) => self.previous_arguments.insert(owner.to_vec(), arguments),
            None => self.previous_arguments.remove(owner),
        };
        let before = before.as_deref().map(record::previous_arguments_value);
        if before != value {
            self.update_record(
                applied,
                record::previous_arguments_key(owner),
                before,
                value,
            );
        }
    }

    /// Gives an object that an undo has brought back its previous arguments.
    pub(crate) fn revive_previous_arguments(
        &mut self,
        vhost: &str,
        target: &Destination,
        arguments: &[u8],
        applied: &mut ApplyOutput,
    ) {
        if self.find_target(vhost, target).is_ok() {
            self.set_previous_arguments(
                &object_key(vhost, target),
                Some(arguments.to_vec()),
                applied,
            );
        }
    }

    pub(crate) fn load_previous_arguments(
        &mut self,
        vhost: &str,
        target: &Destination,
        arguments: &[u8],
    ) -> Result<(), &'static str> {
        self.find_target(vhost, target)
            .map_err(|_| "its queue or exchange is missing")?;
        let before = self
            .previous_arguments
            .insert(object_key(vhost, target), arguments.to_vec());
        reject_duplicate(before.is_some())
    }

    pub(crate) fn previous_argument_records(
        &self,
    ) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.previous_arguments.iter().map(|(owner, arguments)| {
            (
                record::previous_arguments_key(owner),
                record::previous_arguments_value(arguments),
            )
        })
    }
}
