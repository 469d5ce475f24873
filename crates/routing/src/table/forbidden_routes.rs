//! Finds the queues and exchanges that the messages of a user's forbidden bindings can reach.
//!
//! The walk starts at those bindings, because most users have none. It follows bindings, alternate
//! exchanges and dead-letter routes. A message may have any key, unless a dead-letter route fixes it.
//!
//! Cost: each of the user's bindings is judged once, and again after the user changes. While any is
//! forbidden, each new version of the table repeats the walk, for at most [`ROUTES_MAX`] routes.

use crate::route::{Publish, Route};
use crate::table::Table;
use crate::table::bindings::{BindingList, DestinationSlot};
use crate::table::view::BindingView;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::Destination;

/// The walk holds the table's lock. Beyond this many routes it therefore ends, and counts every object of the
/// virtual host as reached.
const ROUTES_MAX: usize = 10_000;

/// The forbidden bindings of one user in one virtual host, as of one version of the table.
#[derive(Debug, Default)]
pub struct ForbiddenRoutes {
    /// Identifies the table whose slots and serial numbers are meant.
    table_token: Arc<()>,
    index: u64,
    access_digest: u64,
    /// The serial number of the first declaration that has not been judged.
    next_serial: u64,
    /// The serial number and the slot of each forbidden binding.
    bindings: Vec<(u64, u32)>,
    reach: Reach,
}

/// The objects that some bindings lead to, each with the slot of one such binding.
#[derive(Debug, Default)]
struct Reach {
    ends: BTreeMap<DestinationSlot, u32>,
    /// Set if messages enter the default exchange with their own keys, which can name any queue.
    every_queue: Option<u32>,
    /// Set if the walk has ended at [`ROUTES_MAX`].
    everything: Option<u32>,
}

impl ForbiddenRoutes {
    /// Catches up with `table`, and returns whether the forbidden bindings lead to a further object.
    /// The result of `is_forbidden` may depend only on what [`Table::access_digest`] covers.
    pub fn update(
        &mut self,
        table: &Table,
        (user, vhost): (&str, &str),
        mut is_forbidden: impl FnMut(&BindingView<'_>) -> bool,
    ) -> bool {
        let token = table.bindings.slab_token();
        let is_same_table = Arc::ptr_eq(&self.table_token, token);
        if is_same_table && self.index == table.index() {
            return false;
        }
        let access_digest = table.access_digest(user, vhost);
        let declarer = table.find_declarer(user, vhost);
        if !is_same_table || access_digest != self.access_digest || declarer.is_none() {
            *self = Self {
                table_token: token.clone(),
                access_digest,
                ..Self::default()
            };
        }
        self.index = table.index();
        let Some(declarer) = declarer else {
            return false;
        };
        let declarers = &table.declarers;
        let first = std::mem::replace(&mut self.next_serial, declarers.next_serial());
        let is_visible = |number| table.bindings.try_get(number).is_some();
        self.bindings.retain(|&(serial, number)| {
            is_visible(number) && declarers.serial(number, declarer.0) == Some(serial)
        });
        let unjudged = declarers.since(declarer, first);
        self.bindings.extend(unjudged.filter(|&(_, number)| {
            is_visible(number) && is_forbidden(&table.binding_view(number))
        }));
        let reach = Reach::of(table, self.bindings.iter().map(|(_, number)| *number));
        let before = std::mem::replace(&mut self.reach, reach);
        self.reach.exceeds(&before)
    }

    /// Returns whether no binding is forbidden.
    pub fn is_empty(&self) -> bool {
        self.bindings.is_empty()
    }

    /// Returns a forbidden binding that leads to `end`. `table` must be that of the last update.
    pub fn leading_to<'a>(
        &self,
        table: &'a Table,
        vhost: &str,
        end: &Destination,
    ) -> Option<BindingView<'a>> {
        debug_assert_eq!(self.index, table.index());
        let vhost = table.find_vhost(vhost)?;
        let reached = |slot| {
            self.reach
                .ends
                .get(&slot)
                .copied()
                .or(self.reach.everything)
        };
        let number = match end {
            Destination::Queue(name) => {
                let slot = table.find_queue(vhost, name.as_bytes())?;
                reached(DestinationSlot::queue(slot)).or(self.reach.every_queue)
            }
            Destination::Exchange(name) => reached(DestinationSlot::exchange(
                table.find_exchange(vhost, name.as_bytes())?,
            )),
        };
        Some(table.binding_view(number?))
    }
}

impl Reach {
    fn of(table: &Table, bindings: impl Iterator<Item = u32>) -> Self {
        let (mut reach, mut visited) = (Self::default(), BTreeSet::new());
        let mut routes = 0;
        for origin in bindings {
            let mut pending = vec![table.bindings.get(origin).destination];
            while let Some(end) = pending.pop() {
                routes += 1;
                if routes + pending.len() > ROUTES_MAX {
                    reach.everything = Some(origin);
                    return reach;
                }
                if !visited.insert(end) {
                    continue;
                }
                reach.ends.entry(end).or_insert(origin);
                if let Some(queue) = end.as_queue() {
                    reach.follow_dead_letters(table, queue, origin, &mut pending);
                } else if let Some(slot) = end.as_exchange() {
                    let exchange = &table.exchanges[slot];
                    if exchange.name.is_empty() {
                        reach.every_queue = Some(origin);
                    }
                    let bound = table
                        .bindings
                        .iter(BindingList::Source, exchange.outgoing.head);
                    let bound = bound.take(ROUTES_MAX);
                    pending.extend(bound.map(|number| table.bindings.get(number).destination));
                    pending.extend(table.alternate(slot).map(DestinationSlot::exchange));
                }
            }
        }
        reach
    }

    /// Adds the objects that receive the dead letters of the queue in `slot` to `pending`.
    fn follow_dead_letters(
        &mut self,
        table: &Table,
        slot: u32,
        origin: u32,
        pending: &mut Vec<DestinationSlot>,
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
        let route = target.routing_key.as_deref().and_then(|key| {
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
            return pending.extend(find(&target.exchange));
        };
        // The other bindings of these exchanges get no message with that key.
        let onward = table
            .onward_exchanges(&route)
            .map(|(name, _)| name.as_bytes());
        for exchange in onward.chain([&target.exchange[..]]).filter_map(find) {
            self.ends.entry(exchange).or_insert(origin);
        }
        let queues = route
            .queues
            .iter()
            .filter_map(|queue| table.find_queue_id(queue.id));
        pending.extend(queues.map(DestinationSlot::queue));
    }

    fn exceeds(&self, other: &Self) -> bool {
        other.everything.is_none()
            && (self.everything.is_some()
                || self.every_queue.is_some() && other.every_queue.is_none()
                || self.ends.keys().any(|end| !other.ends.contains_key(end)))
    }
}
