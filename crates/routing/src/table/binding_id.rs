//! Identifies bindings for the counters that a node keeps outside the table.
//!
//! A [`BindingId`] is cheap, and valid in one table and its clones. A restored table assigns new
//! ones. A *fingerprint* is a hash of a binding's definition, and is the same on all nodes.

use crate::table::Table;
use crate::table::binding_scan::BindingCopy;
use crate::table::bindings::DestinationSlot;
use crate::table::hash::StableHasher;

/// One binding in one table. A later binding in the same slot has another serial number, even if it
/// has the same definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BindingId {
    /// A small number that no other existing binding has.
    pub slot: u32,
    /// The low bits of [`Table::bindings_created`] just after the binding's creation. Never zero.
    pub serial: u32,
}

impl BindingCopy {
    /// Returns the hash by which nodes refer to this binding.
    pub fn fingerprint(&self) -> u64 {
        let names = [&*self.vhost, &*self.source, &*self.destination];
        fingerprint(names, self.to_exchange, [&self.key, &self.arguments])
    }
}

impl Table {
    /// Returns the number of bindings that this table has restored or created, even if they are gone.
    pub fn bindings_created(&self) -> u64 {
        self.bindings.inserted()
    }

    /// Returns the id of a binding, if it exists. The default exchange's bindings have none.
    pub fn binding_id(&self, binding: &BindingCopy) -> Option<BindingId> {
        let (vhost, name) = (
            self.find_vhost(&binding.vhost)?,
            binding.destination.as_bytes(),
        );
        let destination = match binding.to_exchange {
            true => DestinationSlot::exchange(self.find_exchange(vhost, name)?),
            false => DestinationSlot::queue(self.find_queue(vhost, name)?),
        };
        let source = self.find_exchange(vhost, binding.source.as_bytes())?;
        let (key, arguments) = (
            self.names.find(&binding.key)?,
            self.names.find(&binding.arguments)?,
        );
        let number = self.bindings.find(source, destination, key, arguments)?;
        Some(self.id_of(number))
    }

    /// Returns the [`BindingCopy::fingerprint`] of a binding, if it still exists.
    pub fn binding_fingerprint(&self, id: BindingId) -> Option<u64> {
        let binding = self.visible_binding(id.slot);
        let binding = binding.filter(|binding| binding.serial.get() == id.serial)?;
        let (source, destination) = (&self.exchanges[binding.source], binding.destination);
        Some(fingerprint(
            [
                self.vhost_name(source.vhost),
                &source.name,
                self.destination_name(destination),
            ],
            destination.as_exchange().is_some(),
            [binding.key, binding.arguments].map(|symbol| self.names.get(symbol)),
        ))
    }

    #[inline]
    pub(crate) fn id_of(&self, slot: u32) -> BindingId {
        let serial = self.bindings.get(slot).serial.get();
        BindingId { slot, serial }
    }
}

/// Nodes of different releases compare the result, so it must never change.
fn fingerprint(names: [&str; 3], to_exchange: bool, condition: [&[u8]; 2]) -> u64 {
    let mut hash = StableHasher::new();
    hash.write(&[to_exchange.into()]);
    for part in names.map(str::as_bytes).into_iter().chain(condition) {
        hash.write(&(part.len() as u32).to_be_bytes());
        hash.write(part);
    }
    hash.finish()
}

#[cfg(test)]
mod tests {
    use crate::table::bindings::Binding;

    #[test]
    fn serial_number_takes_the_place_of_a_tag() {
        assert_eq!(
            (size_of::<Binding>(), size_of::<Result<Binding, u32>>()),
            (44, 44)
        );
    }
}
