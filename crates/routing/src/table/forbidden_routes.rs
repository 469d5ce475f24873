//! Finds the queues and exchanges that the messages of a user's forbidden bindings can reach.
//!
//! The walk starts at those bindings, because most users have none, and at the queues that they have
//! [reached before](super::exposures). It follows bindings, alternate exchanges and dead-letter routes.
//! A message may have any key, unless a dead-letter route fixes it.
//!
//! Cost: each of the user's bindings is judged once, and again after the user changes. While any is
//! forbidden, each change of the virtual host repeats the walk, for at most [`ROUTES_MAX`] routes.
//! Bindings with the same ends share a walk, for at most [`SHARED_MAX`] further exposures.

use crate::route::{Publish, Route};
use crate::table::Table;
use crate::table::bindings::{BindingList, DestinationSlot};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::Destination;
use warren_model::exposure::{Exposure, Holder, UserBinding};

/// The walk holds the table's lock. Beyond this many routes it therefore ends, and counts every object of the
/// virtual host as reached.
const ROUTES_MAX: usize = 10_000;

/// Each binding that shares a walk has its own exposures. Beyond this many, the result is as at [`ROUTES_MAX`].
const SHARED_MAX: usize = 25_000;

/// Limits the work of one review. The next update reports the remaining exposures.
const UNRECORDED_MAX: usize = 1024;

/// An object that messages reach, and whether they are [rekeyed](Holder::is_rekeyed).
type Arrival = (DestinationSlot, bool);

/// The forbidden bindings of one user in one virtual host, as of one version of the table.
#[derive(Debug, Default)]
pub struct ForbiddenRoutes {
    /// Identifies the table whose slots and serial numbers are meant.
    table_token: Arc<()>,
    /// The table's count of changes for the virtual host.
    changes: u64,
    access_digest: u64,
    /// The serial number of the first declaration that has not been judged.
    next_serial: u64,
    /// How many exposures the table had inserted when they were judged.
    judged_exposures: u64,
    /// The serial numbers and slots of each forbidden binding, which has none if only exposures remain.
    bindings: BTreeMap<Arc<UserBinding>, Vec<(u64, u32)>>,
    reach: Reach,
}

/// The objects that some bindings lead to, each with one such binding.
#[derive(Debug, Default)]
struct Reach {
    ends: BTreeMap<DestinationSlot, Arc<UserBinding>>,
    /// Set if messages enter the default exchange with their own keys, which can name any queue.
    every_queue: Option<Arc<UserBinding>>,
    /// Set if the walk has ended at [`ROUTES_MAX`] or [`SHARED_MAX`].
    everything: Option<Arc<UserBinding>>,
    routes: usize,
    /// The objects that bindings have reached through a shared walk.
    shared: usize,
    /// The results of the walks that no binding key has affected, by source and starting points.
    walks: BTreeMap<(String, Vec<Arrival>), Arc<BTreeSet<Arrival>>>,
    /// The dead-letter routing keys that walks have met. A binding with such a key needs its own walk.
    met_keys: BTreeSet<Vec<u8>>,
    unrecorded: Vec<Exposure>,
}

impl ForbiddenRoutes {
    /// Catches up with `table`, and returns whether the forbidden bindings lead to a further object.
    /// `is_forbidden` is also told whether it judges an exposure. Its result may depend only on what
    /// [`Table::access_digest`] covers.
    pub fn update(
        &mut self,
        table: &Table,
        (user, vhost): (&str, &str),
        mut is_forbidden: impl FnMut(&UserBinding, bool) -> bool,
    ) -> bool {
        let token = table.bindings.slab_token();
        let is_same_table = Arc::ptr_eq(&self.table_token, token);
        let changes = table.change_counts.of(vhost);
        if is_same_table && self.changes == changes {
            return false;
        }
        let access_digest = table.access_digest(user, vhost);
        if !is_same_table || access_digest != self.access_digest {
            *self = Self {
                table_token: token.clone(),
                access_digest,
                ..Self::default()
            };
        }
        self.changes = changes;
        let (declarers, exposures) = (&table.declarers, &table.exposures);
        let declarer = table.find_declarer(user, vhost);
        let is_visible = |number| table.bindings.try_get(number).is_some();
        self.bindings.retain(|binding, slots| {
            slots.retain(|&(serial, number)| {
                is_visible(number)
                    && declarer.and_then(|(user, _)| declarers.serial(number, user)) == Some(serial)
            });
            !slots.is_empty() || exposures.holders(binding).is_some()
        });
        let first = std::mem::replace(&mut self.next_serial, declarers.next_serial());
        let unjudged = declarer.into_iter().flat_map(|d| declarers.since(d, first));
        for (serial, number) in unjudged.filter(|&(_, number)| is_visible(number)) {
            let view = table.binding_view(number);
            let binding = UserBinding {
                user: user.to_owned(),
                vhost: vhost.to_owned(),
                source: view.source.to_owned(),
                key: view.key.to_vec(),
                destination: view.destination,
            };
            if is_forbidden(&binding, false) {
                let slots = self.bindings.entry(binding.into()).or_default();
                slots.push((serial, number));
            }
        }
        if std::mem::replace(&mut self.judged_exposures, exposures.inserted())
            != exposures.inserted()
        {
            for binding in exposures.in_vhost(user, vhost) {
                if !self.bindings.contains_key(binding) && is_forbidden(binding, true) {
                    self.bindings.insert(binding.clone().into(), Vec::new());
                }
            }
        }
        let before = std::mem::take(&mut self.reach);
        for (binding, slots) in &self.bindings {
            let destination = |&(_, number): &(u64, u32)| table.bindings.get(number).destination;
            self.reach
                .add(table, binding, slots.first().map(destination));
        }
        self.reach.exceeds(&before)
    }

    /// Returns any one forbidden binding.
    pub fn first(&self) -> Option<&UserBinding> {
        self.bindings.keys().next().map(|binding| &**binding)
    }

    /// Returns exposures that the table of the last update lacks.
    pub fn unrecorded(&self) -> &[Exposure] {
        &self.reach.unrecorded
    }

    /// Returns a forbidden binding whose messages may be at `end`. `table` must be that of the last update.
    pub fn leading_to(
        &self,
        table: &Table,
        vhost: &str,
        end: &Destination,
    ) -> Option<&UserBinding> {
        debug_assert_eq!(self.changes, table.change_counts.of(vhost));
        let (vhost, reach) = (table.find_vhost(vhost)?, &self.reach);
        let (slot, every) = match end {
            Destination::Queue(name) => (
                DestinationSlot::queue(table.find_queue(vhost, name.as_bytes())?),
                reach.every_queue.as_ref(),
            ),
            Destination::Exchange(name) => (
                DestinationSlot::exchange(table.find_exchange(vhost, name.as_bytes())?),
                None,
            ),
        };
        let binding = reach.ends.get(&slot).or(every);
        binding.or(reach.everything.as_ref()).map(|b| &**b)
    }
}

impl Reach {
    /// Walks from the destination of `origin`, if that binding exists, and from its recorded holders.
    fn add(&mut self, table: &Table, origin: &Arc<UserBinding>, first: Option<DestinationSlot>) {
        let recorded = table.exposures.holders(origin);
        if recorded.is_some_and(|holders| holders.contains(&Holder::EVERY)) {
            self.every_queue = Some(origin.clone());
        }
        let recorded = recorded.into_iter().flatten();
        let recorded = recorded.filter_map(|h| Some((table.holder_end(*h)?, h.is_rekeyed)));
        let starts = first.map(|end| (end, false)).into_iter().chain(recorded);
        let Some(reached) = self.walk_once(table, origin, starts.collect()) else {
            self.everything = Some(origin.clone());
            return self.expose(table, origin, Holder::EVERY);
        };
        for &(end, is_rekeyed) in &*reached {
            if let Some(queue) = table.held_queue(end) {
                self.expose(table, origin, Holder { queue, is_rekeyed });
            } else if end
                .as_exchange()
                .is_some_and(|slot| table.exchanges[slot].name.is_empty())
            {
                self.every_queue = Some(origin.clone());
                self.expose(table, origin, Holder::EVERY);
            }
        }
    }

    /// Returns the objects that messages reach from `starts`, or `None` at either limit.
    fn walk_once(
        &mut self,
        table: &Table,
        origin: &Arc<UserBinding>,
        starts: Vec<Arrival>,
    ) -> Option<Arc<BTreeSet<Arrival>>> {
        let walk = (origin.source.clone(), starts);
        if let Some(reached) = self
            .walks
            .get(&walk)
            .filter(|_| !self.met_keys.contains(&origin.key))
        {
            self.shared += reached.len();
            return (self.shared <= SHARED_MAX).then(|| reached.clone());
        }
        let mut visited = BTreeSet::new();
        for &start in &walk.1 {
            if !visited.contains(&start) && !self.walk(table, origin, start, &mut visited) {
                return None;
            }
        }
        let reached = Arc::new(visited);
        if !self.met_keys.contains(&origin.key) {
            self.walks.insert(walk, reached.clone());
        }
        Some(reached)
    }

    /// Returns false at [`ROUTES_MAX`].
    fn walk(
        &mut self,
        table: &Table,
        origin: &Arc<UserBinding>,
        start: Arrival,
        visited: &mut BTreeSet<Arrival>,
    ) -> bool {
        let mut pending = vec![start];
        while let Some((end, is_rekeyed)) = pending.pop() {
            self.routes += 1;
            if self.routes + pending.len() > ROUTES_MAX {
                return false;
            }
            // The source has routed these keys before, so a retry shows its other queues nothing new.
            let is_source = |slot| *table.exchanges[slot].name == *origin.source;
            if !is_rekeyed && end.as_exchange().is_some_and(is_source)
                || !visited.insert((end, is_rekeyed))
            {
                continue;
            }
            self.ends.entry(end).or_insert_with(|| origin.clone());
            if let Some(queue) = end.as_queue() {
                self.follow_dead_letters(table, (queue, is_rekeyed), origin, &mut pending);
            } else if let Some(slot) = end.as_exchange() {
                let exchange = &table.exchanges[slot];
                let bound = table
                    .bindings
                    .iter(BindingList::Source, exchange.outgoing.head);
                let bound = bound.take(ROUTES_MAX);
                let onward = bound.map(|number| table.bindings.get(number).destination);
                let onward = onward.chain(table.alternate(slot).map(DestinationSlot::exchange));
                pending.extend(onward.map(|next| (next, is_rekeyed)));
            }
        }
        true
    }

    /// Adds the objects that receive the dead letters of the queue in `slot` to `pending`.
    fn follow_dead_letters(
        &mut self,
        table: &Table,
        (slot, was_rekeyed): (u32, bool),
        origin: &Arc<UserBinding>,
        pending: &mut Vec<Arrival>,
    ) {
        let queue = table.queue_view(slot);
        let Some(target) = table.queue_settings(&queue).dead_letters else {
            return;
        };
        let vhost = table.queues[slot].vhost;
        let find = |name| {
            table
                .find_exchange(vhost, name)
                .map(DestinationSlot::exchange)
        };
        let key = target.routing_key.as_deref();
        self.met_keys.extend(key.map(<[u8]>::to_vec));
        let is_rekeyed = key.map_or(was_rekeyed, |key| *key != *origin.key);
        let is_retry = !is_rekeyed && target.exchange[..] == *origin.source.as_bytes();
        let route = key.filter(|_| !is_retry).and_then(|key| {
            let letter = Publish {
                vhost: queue.vhost,
                exchange: &target.exchange,
                routing_keys: &[key],
                mqtt_topic: None,
                properties: &[],
            };
            let mut route = Route::of_all_candidates();
            let is_routed = table.route_internally(&letter, &mut route).is_ok();
            (is_routed && !route.reads_message).then_some(route)
        });
        let Some(route) = route else {
            return pending.extend(find(&target.exchange).map(|end| (end, is_rekeyed)));
        };
        // The other bindings of these exchanges get no message with that key.
        let onward = table
            .onward_exchanges(&route)
            .map(|(name, _)| name.as_bytes());
        for exchange in onward.chain([&target.exchange[..]]).filter_map(find) {
            self.ends.entry(exchange).or_insert_with(|| origin.clone());
        }
        let queues = route
            .queues
            .iter()
            .filter_map(|queue| table.find_queue_id(queue.id));
        pending.extend(queues.map(|slot| (DestinationSlot::queue(slot), is_rekeyed)));
    }

    fn expose(&mut self, table: &Table, origin: &UserBinding, holder: Holder) {
        if self.unrecorded.len() < UNRECORDED_MAX && !table.exposures.covers(origin, holder) {
            let binding = origin.clone();
            self.unrecorded.push(Exposure { binding, holder });
        }
    }

    fn exceeds(&self, other: &Self) -> bool {
        other.everything.is_none()
            && (self.everything.is_some()
                || self.every_queue.is_some() && other.every_queue.is_none()
                || self.ends.keys().any(|end| !other.ends.contains_key(end)))
    }
}
