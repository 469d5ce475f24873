//! The bindings and exchanges that a routed message has passed, for counters and for watching an
//! exchange. Every `route` here must come from the same version of the table.

use super::Route;
use crate::table::Table;
use crate::table::binding_id::BindingId;
use crate::table::binding_scan::BindingCopy;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::QueueId;

/// The part of a route that starts at one of its exchanges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathTaken<'a> {
    /// The first bindings that matched.
    pub bindings: Vec<BindingCopy>,
    /// The number of all bindings that matched.
    pub binding_count: usize,
    /// The queues that were reached, by name.
    pub queues: BTreeMap<&'a str, QueueId>,
}

impl Route {
    /// Returns for each of [`Table::onward_exchanges`] whether the message went on from it to a queue.
    pub fn onward_outcomes(&self) -> impl Iterator<Item = bool> {
        let onward = self.onward.iter();
        onward
            .map(|onward| onward.queues > 0 || (onward.joins_other_path && !self.queues.is_empty()))
    }
}

impl Table {
    /// Returns each binding that matched, even if another led to the same destination.
    pub fn matched_bindings<'a>(
        &'a self,
        route: &'a Route,
    ) -> impl ExactSizeIterator<Item = BindingId> {
        route.matched.iter().map(|number| self.id_of(*number))
    }

    /// Follows the route of a message with `keys` from `exchange`, which it has passed. Copies at most
    /// `bindings_max` bindings.
    pub fn path_from(
        &self,
        (vhost, exchange): (&str, &str),
        keys: &[&[u8]],
        route: &Route,
        bindings_max: usize,
    ) -> PathTaken<'_> {
        let mut by_source = BTreeMap::<u32, Vec<u32>>::new();
        for &number in &route.matched {
            let source = self.bindings.get(number).source;
            by_source.entry(source).or_default().push(number);
        }
        let vhost = self.find_vhost(vhost);
        let start = vhost.and_then(|vhost| self.find_exchange(vhost, exchange.as_bytes()));
        let (mut pending, mut visited) = (Vec::from_iter(start), BTreeSet::new());
        let (mut path, mut ends) = (PathTaken::default(), Vec::new());
        while let Some(slot) = pending.pop() {
            if !visited.insert(slot) {
                continue;
            }
            let (exchange, matched) = (&self.exchanges[slot], by_source.remove(&slot));
            if exchange.name.is_empty() {
                self.route_by_queue_name(exchange.vhost, keys, &mut ends);
            } else if matched.is_none() {
                pending.extend(self.alternate(slot));
            }
            for number in matched.unwrap_or_default() {
                let destination = self.bindings.get(number).destination;
                pending.extend(destination.as_exchange());
                ends.push(destination);
                path.binding_count += 1;
                if path.bindings.len() < bindings_max {
                    path.bindings.push(self.copy_binding(number));
                }
            }
        }
        let queues = ends.iter().filter_map(|end| end.as_queue());
        let queues = queues.map(|slot| &self.queues[slot]);
        path.queues
            .extend(queues.map(|queue| (&*queue.name, queue.id)));
        path
    }
}
