//! Records the queues that may hold the messages of a user's forbidden binding. The messages outlive
//! their route, so the user's bar must too.
//!
//! Nodes propose what [`ForbiddenRoutes`](crate::ForbiddenRoutes) finds. A record bars its user only
//! while the binding is forbidden, which the table does not judge.
//!
//! Invariant: a record is erased with its queue, its user and its virtual host.
//!
//! Cost: at most [`RECORDS_MAX`] records, and one more for each forbidden binding. The first record of a
//! binding that has arguments, or is gone, scans the bindings of one end.

use crate::command::apply::ApplyOutput;
use crate::record::restore::reject_duplicate;
use crate::record::{self, BindingKey};
use crate::table::Table;
use crate::table::bindings::DestinationSlot;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::sync::Arc;
use warren_model::QueueId;
use warren_model::command::{Binding, Destination};
use warren_model::exposure::{Exposure, Holder, UserBinding};

/// Beyond this many records, a new one covers every queue of its virtual host.
const RECORDS_MAX: usize = 100_000;

/// The records. Clones of the table share them until one changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exposures {
    by_binding: Arc<BTreeMap<UserBinding, BTreeSet<Holder>>>,
    by_holder: Arc<BTreeSet<(Holder, UserBinding)>>,
    /// Counts the insertions into this table.
    inserted: u64,
}

impl Exposures {
    pub(super) fn inserted(&self) -> u64 {
        self.inserted
    }

    pub(super) fn holders(&self, binding: &UserBinding) -> Option<&BTreeSet<Holder>> {
        self.by_binding.get(binding)
    }

    /// Returns whether a record makes one of `holder` unnecessary.
    pub(super) fn covers(&self, binding: &UserBinding, holder: Holder) -> bool {
        self.holders(binding).is_some_and(|all| {
            all.contains(&holder) || self.is_full() && all.contains(&Holder::EVERY)
        })
    }

    fn is_full(&self) -> bool {
        self.by_holder.len() >= RECORDS_MAX
    }

    pub(super) fn of_user(&self, user: &str) -> impl Iterator<Item = &UserBinding> {
        self.starting_at(lowest(user, ""))
            .take_while(move |binding| binding.user == user)
    }

    pub(super) fn in_vhost(&self, user: &str, vhost: &str) -> impl Iterator<Item = &UserBinding> {
        self.starting_at(lowest(user, vhost))
            .take_while(move |binding| binding.user == user && binding.vhost == vhost)
    }

    fn starting_at(&self, first: UserBinding) -> impl Iterator<Item = &UserBinding> {
        self.by_binding.range(first..).map(|(binding, _)| binding)
    }

    /// Returns the bindings of all users that have the source and the key of `wanted`.
    fn like(&self, wanted: &Binding) -> impl Iterator<Item = &UserBinding> {
        let users = successors(self.by_binding.keys().next(), |before| {
            let next_name = format!("{}\0", before.user);
            self.starting_at(lowest(&next_name, "")).next()
        });
        users.flat_map(move |UserBinding { user, .. }| {
            let first = UserBinding {
                source: wanted.source.clone(),
                key: wanted.key.clone(),
                ..lowest(user, &wanted.vhost)
            };
            self.starting_at(first).take_while(move |binding| {
                (&binding.user, &binding.vhost, &binding.source, &binding.key)
                    == (user, &wanted.vhost, &wanted.source, &wanted.key)
            })
        })
    }

    fn records_of<'a>(&self, bindings: impl Iterator<Item = &'a UserBinding>) -> Vec<Exposure> {
        Vec::from_iter(bindings.flat_map(|binding| {
            let holders = self.holders(binding).into_iter().flatten();
            holders.map(move |&holder| Exposure {
                binding: binding.clone(),
                holder,
            })
        }))
    }

    fn insert(&mut self, Exposure { binding, holder }: Exposure) -> bool {
        self.inserted += 1;
        let by_binding = Arc::make_mut(&mut self.by_binding);
        let holders = by_binding.entry(binding.clone()).or_default();
        holders.insert(holder);
        Arc::make_mut(&mut self.by_holder).insert((holder, binding))
    }

    fn remove(&mut self, Exposure { binding, holder }: Exposure) {
        let by_binding = Arc::make_mut(&mut self.by_binding);
        if let Some(holders) = by_binding.get_mut(&binding)
            && holders.remove(&holder)
            && holders.is_empty()
        {
            by_binding.remove(&binding);
        }
        let was_present = Arc::make_mut(&mut self.by_holder).remove(&(holder, binding));
        debug_assert!(was_present);
    }
}

/// Returns a value that sorts before all bindings of a user in a virtual host.
fn lowest(user: &str, vhost: &str) -> UserBinding {
    UserBinding {
        user: user.to_owned(),
        vhost: vhost.to_owned(),
        source: String::new(),
        key: Vec::new(),
        destination: Destination::Queue(String::new()),
    }
}

impl Table {
    /// Stores the records that are new. The objects of some may be gone by now.
    pub(crate) fn record_exposures(&mut self, proposed: &[Exposure], applied: &mut ApplyOutput) {
        for exposure in proposed {
            // An administrator may have removed or repeated the binding since it was reviewed.
            let is_current =
                |binding| self.exposures.holders(binding).is_some() || self.is_declared(binding);
            if self.has_objects_of(exposure)
                && !self.exposures.covers(&exposure.binding, exposure.holder)
                && is_current(&exposure.binding)
            {
                let mut new = exposure.clone();
                if self.exposures.is_full() {
                    new.holder = Holder::EVERY;
                }
                self.put(applied, record::exposure_key(&new), record::empty_value());
                self.exposures.insert(new);
            }
        }
    }

    /// Returns whether the user is a declarer of this binding, with any arguments.
    fn is_declared(&self, wanted: &UserBinding) -> bool {
        let UserBinding {
            user,
            vhost,
            source,
            key,
            destination,
        } = wanted;
        let (Destination::Queue(name) | Destination::Exchange(name)) = destination;
        // Most bindings have no arguments, and a scan for each of them would take quadratic time.
        let plain = BindingKey {
            vhost: vhost.into(),
            source: source.into(),
            to_exchange: matches!(destination, Destination::Exchange(_)),
            destination: name.into(),
            key: key.into(),
            arguments: Cow::default(),
        };
        let found = self
            .find_vhost(vhost)
            .and_then(|vhost| self.stored_binding(vhost, &plain));
        (found
            .filter(|&number| !self.bindings.is_hidden(number))
            .into_iter())
        .chain(self.bindings_between(vhost, source, destination, key))
        .any(|number| self.has_declarer(number, user))
    }

    fn has_objects_of(&self, Exposure { binding, holder }: &Exposure) -> bool {
        let queue = self.find_queue_id(holder.queue);
        self.user(&binding.user).is_some()
            && self.find_vhost(&binding.vhost).is_some_and(|vhost| {
                *holder == Holder::EVERY || queue.is_some_and(|q| self.queues[q].vhost == vhost)
            })
    }

    /// Returns the queue that keeps the messages of `end`. An exchange keeps only its history.
    pub(super) fn held_queue(&self, end: DestinationSlot) -> Option<QueueId> {
        match end.as_queue() {
            Some(slot) => Some(self.queues[slot].id),
            None => Some(self.exchanges[end.as_exchange()?].history.as_ref()?.id),
        }
    }

    /// Reverses [`Self::held_queue`]. Returns `None` for [`Holder::EVERY`].
    pub(super) fn holder_end(&self, holder: Holder) -> Option<DestinationSlot> {
        match self.histories.get(&holder.queue) {
            Some(exchange) => Some(DestinationSlot::exchange(*exchange)),
            None => self.find_queue_id(holder.queue).map(DestinationSlot::queue),
        }
    }

    /// Returns the records that an administrator lifts by declaring or removing `binding`: those of the
    /// same binding, and those of its source and key that cover its destination.
    pub(super) fn exposures_lifted_by(&self, binding: &Binding) -> Vec<Exposure> {
        let mut lifted = self.exposures.records_of(self.exposures.like(binding));
        lifted.retain(|exposure| {
            exposure.binding.destination == binding.destination
                || (self.holder_end(exposure.holder))
                    .is_some_and(|end| self.destination(end) == binding.destination)
        });
        lifted
    }

    pub(crate) fn erase_exposures_of_queue(&mut self, queue: QueueId, applied: &mut ApplyOutput) {
        let is_rekeyed = false;
        let first = (Holder { queue, is_rekeyed }, lowest("", ""));
        let held = self.exposures.by_holder.range(first..);
        let held = held.take_while(|(holder, _)| holder.queue == queue);
        let held = held
            .cloned()
            .map(|(holder, binding)| Exposure { binding, holder });
        self.erase_exposures(held.collect(), applied);
    }

    pub(crate) fn erase_exposures_if(
        &mut self,
        is_erased: impl Fn(&UserBinding) -> bool,
        applied: &mut ApplyOutput,
    ) {
        let bindings = self.exposures.by_binding.keys();
        let erased = self.exposures.records_of(bindings.filter(|b| is_erased(b)));
        self.erase_exposures(erased, applied);
    }

    pub(super) fn erase_exposures(&mut self, erased: Vec<Exposure>, applied: &mut ApplyOutput) {
        for exposure in erased {
            let key = record::exposure_key(&exposure);
            self.erase(applied, key, &record::empty_value());
            self.exposures.remove(exposure);
        }
    }

    pub(crate) fn load_exposure(&mut self, exposure: Exposure) -> Result<(), &'static str> {
        if !self.has_objects_of(&exposure) {
            return Err("its user, virtual host or queue is missing");
        }
        reject_duplicate(!self.exposures.insert(exposure))
    }

    /// Returns the records, sorted by key.
    pub(crate) fn exposure_records(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let all = self.exposures.records_of(self.exposures.by_binding.keys());
        BTreeMap::from_iter((all.iter()).map(|e| (record::exposure_key(e), record::empty_value())))
    }
}
