//! Records which users have declared a binding, so that a narrowed permission can distinguish their
//! bindings from those that an administrator has made for them.
//!
//! A bind records its user, even if it repeats a binding, and so does an applied topology file. Only
//! internal users are recorded, because the rights of an external login say nothing about those of
//! the next. An administrator's bind erases the binding's declarers instead. The bindings of exclusive
//! queues and MQTT sessions have none, because they all count as their subscriber's.
//!
//! Invariant: a declarer's record is deleted with its binding, and with its user.
//!
//! Cost: a record and about 16 bytes of memory for each user of a binding. Deleting a user takes
//! one pass over all of them.

use crate::command::apply::ApplyOutput;
use crate::record::restore::reject_duplicate;
use crate::record::{self, BindingKey};
use crate::table::Table;
use crate::table::bindings::BindingList;
use crate::table::names::Symbol;
use crate::table::view::BindingView;
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::change::Origin;
use warren_model::command::Binding;
use warren_model::mqtt::queues::QueueKind;
use warren_model::{Command, Definition, FeatureLevel};

/// The [`Origin::via`] of a node's local socket, whose user is an administrator.
pub const VIA_LOCAL: &str = "local";

/// Pairs of a binding's slot and a user's interned name. Clones of the table share them until one changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Declarers(Arc<BTreeSet<(u32, u32)>>);

impl Declarers {
    fn of(&self, binding: u32) -> impl Iterator<Item = Symbol> {
        let pairs = self.0.range((binding, 0)..=(binding, u32::MAX));
        pairs.map(|(_, user)| Symbol(*user))
    }

    fn bindings_of(&self, user: Symbol) -> impl Iterator<Item = u32> {
        let pairs = self.0.iter().filter(move |(_, other)| *other == user.0);
        pairs.map(|(binding, _)| *binding)
    }

    fn contains(&self, binding: u32, user: Symbol) -> bool {
        self.0.contains(&(binding, user.0))
    }

    fn insert(&mut self, binding: u32, user: Symbol) {
        let is_new = Arc::make_mut(&mut self.0).insert((binding, user.0));
        debug_assert!(is_new);
    }

    fn remove(&mut self, binding: u32, user: Symbol) {
        let was_present = Arc::make_mut(&mut self.0).remove(&(binding, user.0));
        debug_assert!(was_present);
    }
}

impl Table {
    /// Returns the bindings that `user` has declared and that lead to `queue`, directly or through
    /// other exchanges. It visits every binding that leads there.
    pub fn bindings_declared_by(
        &self,
        user: &str,
        vhost: &str,
        queue: &str,
    ) -> Vec<BindingView<'_>> {
        let user = self.names.find(user.as_bytes());
        let queue = || self.find_queue(self.find_vhost(vhost)?, queue.as_bytes());
        let Some((user, queue)) = user.and_then(|user| Some((user, queue()?))) else {
            return Vec::new();
        };
        let (mut declared, mut visited) = (Vec::new(), BTreeSet::new());
        let mut heads = vec![self.queues[queue].incoming.head];
        while let Some(head) = heads.pop() {
            for number in self.bindings.iter(BindingList::Destination, head) {
                let source = self.bindings.get(number).source;
                if visited.insert(source) {
                    heads.push(self.exchanges[source].incoming.head);
                }
                if self.declarers.contains(number, user) {
                    declared.push(self.binding_view(number));
                }
            }
        }
        declared
    }

    /// Returns whether the internal `user` would change the declarers of a binding by repeating it.
    pub fn changes_declarers(&self, binding: &Binding, user: &str) -> bool {
        let number = self.find_binding(binding).ok().flatten();
        number.is_some_and(|number| match self.is_administrator(user) {
            true => self.declarers.of(number).next().is_some(),
            false => self.lacks_declarer(number, user),
        })
    }

    /// Updates the declarers of the bindings that a successful command has declared.
    pub(crate) fn record_declarer(
        &mut self,
        command: &Command,
        origin: &Origin,
        applied: &mut ApplyOutput,
    ) {
        if let Command::Bind(binding) = command {
            self.update_declarers(binding, origin, applied);
        } else if let Command::Apply(change) = command {
            for definition in &change.put {
                if let Definition::Binding(binding) = definition {
                    self.update_declarers(binding, origin, applied);
                }
            }
        }
    }

    fn update_declarers(&mut self, binding: &Binding, origin: &Origin, applied: &mut ApplyOutput) {
        let Ok(Some(number)) = self.find_binding(binding) else {
            return;
        };
        if origin.via == VIA_LOCAL || self.is_administrator(&origin.user) {
            self.erase_declarers(number, applied);
        } else if self.lacks_declarer(number, &origin.user) {
            let user = self.names.acquire(origin.user.as_bytes());
            self.declarers.insert(number, user);
            let key = self.declarer_key(number, user);
            self.put(applied, key, record::empty_value());
        }
    }

    fn is_administrator(&self, user: &str) -> bool {
        let mut tags = self.user(user).into_iter().flat_map(|user| &user.tags);
        tags.any(|tag| tag == "administrator")
    }

    /// Returns whether `user` has yet to be recorded for the binding in slot `number`.
    fn lacks_declarer(&self, number: u32, user: &str) -> bool {
        let queue = self.bindings.get(number).destination.as_queue();
        let is_subscription = queue
            .map(|slot| &self.queues[slot])
            .is_some_and(|queue| queue.exclusive.is_some() || QueueKind::of(&queue.name).is_some());
        self.level() >= FeatureLevel::SAFE_DEFAULTS
            && self.user(user).is_some()
            && !is_subscription
            && !self.has_declarer(number, user)
    }

    fn has_declarer(&self, number: u32, user: &str) -> bool {
        let user = self.names.find(user.as_bytes());
        user.is_some_and(|user| self.declarers.contains(number, user))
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
        self.declarers.remove(number, user);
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
        self.declarers
            .insert(number, self.names.acquire(user.as_bytes()));
        Ok(())
    }

    /// Returns the records, sorted by key.
    pub(crate) fn declarer_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        // Sorting the bindings again is slow.
        let bindings = (!self.declarers.0.is_empty()).then(|| self.stored_bindings());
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
