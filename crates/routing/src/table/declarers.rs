//! Records which users have declared a binding, so that a narrowed permission can tell their
//! bindings from those that an administrator has made for them.
//!
//! Only a [`Command::Bind`](warren_model::Command::Bind) has a declarer, even if it repeats a binding.
//! Administrators are not recorded. Nor are the bindings of exclusive queues and MQTT sessions,
//! which all count as their subscriber's.
//!
//! Invariant: a declarer's record is deleted with its binding.
//!
//! Cost: a record and about 16 bytes of memory for each user of a binding.

use crate::command::apply::ApplyOutput;
use crate::record::restore::reject_duplicate;
use crate::record::{self, BindingKey};
use crate::table::Table;
use crate::table::bindings::BindingList;
use crate::table::names::Symbol;
use crate::table::view::BindingView;
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::FeatureLevel;
use warren_model::command::Binding;
use warren_model::mqtt::queues::QueueKind;

/// Pairs of a binding's slot and a user's interned name. Clones of the table share them until one changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Declarers(Arc<BTreeSet<(u32, u32)>>);

impl Declarers {
    fn of(&self, binding: u32) -> impl Iterator<Item = Symbol> {
        let pairs = self.0.range((binding, 0)..=(binding, u32::MAX));
        pairs.map(|(_, user)| Symbol(*user))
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

    /// Returns whether repeating an existing binding would record `user` as one of its declarers.
    pub fn lacks_declarer(&self, binding: &Binding, user: &str) -> bool {
        self.binding_without_declarer(binding, user).is_some()
    }

    /// Records that `user` has declared `binding`.
    pub(crate) fn record_declarer(
        &mut self,
        binding: &Binding,
        user: &str,
        applied: &mut ApplyOutput,
    ) {
        if let Some(number) = self.binding_without_declarer(binding, user) {
            let user = self.names.acquire(user.as_bytes());
            self.declarers.insert(number, user);
            self.put(
                applied,
                self.declarer_key(number, user),
                record::empty_value(),
            );
        }
    }

    /// Returns the slot of `binding` if it exists, and `user` has yet to be recorded for it.
    fn binding_without_declarer(&self, binding: &Binding, user: &str) -> Option<u32> {
        let mut tags = self.user(user).into_iter().flat_map(|user| &user.tags);
        // The broker's own commands have no user.
        if self.level() < FeatureLevel::SAFE_DEFAULTS
            || user.is_empty()
            || tags.any(|tag| tag == "administrator")
        {
            return None;
        }
        let number = self.find_binding(binding).ok()??;
        let queue = self.bindings.get(number).destination.as_queue();
        let is_subscription = queue
            .map(|slot| &self.queues[slot])
            .is_some_and(|queue| queue.exclusive.is_some() || QueueKind::of(&queue.name).is_some());
        (!is_subscription && !self.has_declarer(number, user)).then_some(number)
    }

    fn has_declarer(&self, number: u32, user: &str) -> bool {
        let user = self.names.find(user.as_bytes());
        user.is_some_and(|user| self.declarers.contains(number, user))
    }

    /// Erases the declarers of the binding in slot `number`, which is about to be removed.
    pub(crate) fn erase_declarers(&mut self, number: u32, applied: &mut ApplyOutput) {
        for user in Vec::from_iter(self.declarers.of(number)) {
            self.erase(
                applied,
                self.declarer_key(number, user),
                &record::empty_value(),
            );
            self.declarers.remove(number, user);
            self.names.release(user);
        }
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
