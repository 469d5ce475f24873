//! Records which users have declared a binding, so that a narrowed permission can distinguish their
//! bindings from those that an administrator has made for them.
//!
//! A command that declares a binding records its user, even if the binding exists. Only
//! internal users are recorded, because the rights of an external login say nothing about those of
//! the next. An administrator's command erases the binding's declarers and [exposures](super::exposures)
//! instead. The bindings of MQTT sessions have none, because they all count as their subscriber's.
//!
//! Invariant: a declarer's record is deleted with its binding, and with its user.
//!
//! Cost: a record and about 70 bytes of memory for each user of a binding.

use crate::command::apply::{ApplyOutput, TableEvent, created_definitions};
use crate::record::restore::reject_duplicate;
use crate::record::{self, BindingKey};
use crate::table::Table;
use crate::table::names::Symbol;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::change::{Origin, Via};
use warren_model::command::Binding;
use warren_model::mqtt::queues::QueueKind;
use warren_model::{Command, Definition, FeatureLevel};

/// The [`Origin::via`] of a node's local socket, whose user is an administrator.
pub const VIA_LOCAL: &str = "local";

/// The declarations of bindings. Clones of the table share them until one changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Declarers {
    /// The serial number of each pair of a binding's slot and a user's interned name.
    serials: Arc<BTreeMap<(u32, u32), u64>>,
    /// The same bindings by user, virtual host and serial number.
    by_user: Arc<BTreeMap<(u32, u32, u64), u32>>,
    /// Serial numbers grow, and are local to this table.
    next_serial: u64,
}

impl Declarers {
    fn of(&self, binding: u32) -> impl Iterator<Item = Symbol> {
        let pairs = self.serials.range((binding, 0)..=(binding, u32::MAX));
        pairs.map(|((_, user), _)| Symbol(*user))
    }

    fn bindings_of(&self, user: Symbol) -> impl Iterator<Item = u32> {
        let all = (user.0, 0, 0)..=(user.0, u32::MAX, u64::MAX);
        self.by_user.range(all).map(|(_, binding)| *binding)
    }

    /// Returns the serial numbers and bindings of a user's declarations in `vhost`, from `first` on.
    pub(super) fn since(
        &self,
        (user, vhost): (Symbol, u32),
        first: u64,
    ) -> impl Iterator<Item = (u64, u32)> {
        let later = (user.0, vhost, first)..=(user.0, vhost, u64::MAX);
        let later = self.by_user.range(later);
        later.map(|((.., serial), binding)| (*serial, *binding))
    }

    pub(super) fn next_serial(&self) -> u64 {
        self.next_serial
    }

    pub(super) fn serial(&self, binding: u32, user: Symbol) -> Option<u64> {
        self.serials.get(&(binding, user.0)).copied()
    }

    fn insert(&mut self, binding: u32, user: Symbol, vhost: u32) {
        let serial = self.next_serial;
        self.next_serial += 1;
        let before = Arc::make_mut(&mut self.serials).insert((binding, user.0), serial);
        debug_assert!(before.is_none());
        Arc::make_mut(&mut self.by_user).insert((user.0, vhost, serial), binding);
    }

    fn remove(&mut self, binding: u32, user: Symbol, vhost: u32) {
        let serial = Arc::make_mut(&mut self.serials).remove(&(binding, user.0));
        let by_user = Arc::make_mut(&mut self.by_user);
        let removed = serial.and_then(|serial| by_user.remove(&(user.0, vhost, serial)));
        debug_assert_eq!(removed, Some(binding));
    }
}

impl Table {
    /// Returns whether `user` is recorded for any binding in `vhost`, or for the messages of one.
    pub fn has_declared_bindings(&self, user: &str, vhost: &str) -> bool {
        self.find_declarer(user, vhost)
            .is_some_and(|declarer| self.declarers.since(declarer, 0).next().is_some())
            || self.exposures.in_vhost(user, vhost).next().is_some()
    }

    /// Returns the virtual hosts in which `user` may have [declared bindings](Self::has_declared_bindings).
    pub fn vhosts_of_declarer(&self, user: &str) -> BTreeSet<&str> {
        let symbol = self.names.find(user.as_bytes()).into_iter();
        let declared = symbol.flat_map(|user| self.declarers.bindings_of(user));
        let declared = declared.map(|number| &*self.vhosts[self.vhost_of(number)].name);
        let exposed = self.exposures.of_user(user).map(|binding| &*binding.vhost);
        declared.chain(exposed).collect()
    }

    pub(super) fn find_declarer(&self, user: &str, vhost: &str) -> Option<(Symbol, u32)> {
        Some((self.names.find(user.as_bytes())?, self.find_vhost(vhost)?))
    }

    /// Returns whether `user` would change the declarers of a binding by repeating it through the
    /// protocol `via`.
    pub fn changes_declarers(&self, binding: &Binding, user: &str, via: &str) -> bool {
        let number = self.find_binding(binding).ok().flatten();
        number.is_some_and(|number| match self.is_administrator(user, via) {
            true => {
                self.declarers.of(number).next().is_some()
                    || !self.exposures_lifted_by(binding).is_empty()
            }
            false => self.lacks_declarer(number, user),
        })
    }

    /// Updates the declarers of the bindings that a successful command has declared or removed.
    pub(crate) fn record_declarer(
        &mut self,
        command: &Command,
        origin: &Origin,
        applied: &mut ApplyOutput,
    ) {
        // An internal user or administrator may have the same name.
        if Via::parse(&origin.via).is_external() {
            return;
        }
        if let Command::Unbind(binding) = command {
            self.lift_exposures(binding, origin, applied);
        } else if let Command::Apply(change) = command {
            for definition in &change.remove {
                if let Definition::Binding(binding) = definition {
                    self.lift_exposures(binding, origin, applied);
                }
            }
        }
        if let Command::Bind(binding) = command {
            self.update_declarers(binding, origin, applied);
        } else if let Some(definitions) = created_definitions(command) {
            for definition in &*definitions {
                if let Definition::Binding(binding) = definition {
                    self.update_declarers(binding, origin, applied);
                }
            }
        }
    }

    fn lift_exposures(&mut self, binding: &Binding, origin: &Origin, applied: &mut ApplyOutput) {
        if self.is_administrator(&origin.user, &origin.via) {
            self.erase_exposures(self.exposures_lifted_by(binding), applied);
        }
    }

    fn update_declarers(&mut self, binding: &Binding, origin: &Origin, applied: &mut ApplyOutput) {
        self.lift_exposures(binding, origin, applied);
        let Ok(Some(number)) = self.find_binding(binding) else {
            return;
        };
        if self.is_administrator(&origin.user, &origin.via) {
            self.erase_declarers(number, applied);
        } else if self.lacks_declarer(number, &origin.user) {
            let user = self.names.acquire(origin.user.as_bytes());
            self.declarers.insert(number, user, self.vhost_of(number));
            let key = self.declarer_key(number, user);
            self.put(applied, key, record::empty_value());
            let event = TableEvent::BindingDeclared {
                user: origin.user.clone(),
                vhost: binding.vhost.clone(),
            };
            if applied.events.last() != Some(&event) {
                applied.events.push(event);
            }
        }
    }

    fn vhost_of(&self, binding: u32) -> u32 {
        self.exchanges[self.bindings.get(binding).source].vhost
    }

    fn is_administrator(&self, user: &str, via: &str) -> bool {
        let mut tags = self.user(user).into_iter().flat_map(|user| &user.tags);
        via == VIA_LOCAL || tags.any(|tag| tag == "administrator")
    }

    /// Returns whether `user` has yet to be recorded for the binding in slot `number`.
    fn lacks_declarer(&self, number: u32, user: &str) -> bool {
        let queue = self.bindings.get(number).destination.as_queue();
        let is_mqtt = queue.is_some_and(|slot| QueueKind::of(&self.queues[slot].name).is_some());
        self.level() >= FeatureLevel::SAFE_DEFAULTS
            && self.user(user).is_some()
            && !is_mqtt
            && !self.has_declarer(number, user)
    }

    pub(super) fn has_declarer(&self, number: u32, user: &str) -> bool {
        let user = self.names.find(user.as_bytes());
        user.is_some_and(|user| self.declarers.serial(number, user).is_some())
    }

    /// Erases the declarers of the binding in slot `number`.
    pub(crate) fn erase_declarers(&mut self, number: u32, applied: &mut ApplyOutput) {
        for user in Vec::from_iter(self.declarers.of(number)) {
            self.erase_declarer(number, user, applied);
        }
    }

    /// Erases the deleted user `name` from the declarers of all bindings.
    pub(crate) fn erase_deleted_declarer(&mut self, name: &str, applied: &mut ApplyOutput) {
        let Some(user) = self.names.find(name.as_bytes()) else {
            return;
        };
        for number in Vec::from_iter(self.declarers.bindings_of(user)) {
            self.erase_declarer(number, user, applied);
        }
    }

    fn erase_declarer(&mut self, number: u32, user: Symbol, applied: &mut ApplyOutput) {
        let key = self.declarer_key(number, user);
        self.erase(applied, key, &record::empty_value());
        self.declarers.remove(number, user, self.vhost_of(number));
        self.names.release(user);
    }

    pub(crate) fn load_declarer(
        &mut self,
        binding: &BindingKey<'_>,
        user: &str,
    ) -> Result<(), &'static str> {
        // The binding or its virtual host may be hidden.
        let vhost = self.stored_vhost(&binding.vhost);
        let number = vhost.and_then(|vhost| self.stored_binding(vhost, binding));
        let number = number.ok_or("its binding is missing")?;
        reject_duplicate(self.has_declarer(number, user))?;
        let user = self.names.acquire(user.as_bytes());
        self.declarers.insert(number, user, self.vhost_of(number));
        Ok(())
    }

    /// Returns the records, sorted by key.
    pub(crate) fn declarer_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        // Sorting the bindings again is slow.
        let bindings = (!self.declarers.serials.is_empty()).then(|| self.stored_bindings());
        bindings.into_iter().flatten().flat_map(move |number| {
            let keys = self
                .declarers
                .of(number)
                .map(|user| self.declarer_key(number, user));
            BTreeSet::from_iter(keys)
                .into_iter()
                .map(|key| (key, record::empty_value()))
        })
    }

    fn declarer_key(&self, number: u32, user: Symbol) -> Vec<u8> {
        record::declarer_key(self.binding_record_key(number), self.names.get(user))
    }
}
