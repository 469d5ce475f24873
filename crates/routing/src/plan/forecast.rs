//! Routes keys in a private copy of the table, to compare real traffic with a plan or to record it as
//! routing tests.
//!
//! Cost: the copy shares its pages with the original until it changes them.

use super::QueueLifetime;
use crate::table::bindings::BindingList;
use crate::{ApplyOutput, Publish, Route, Table};
use std::collections::BTreeSet;
use warren_model::command::ReplayStep;
use warren_model::topology::TopologyChange;
use warren_model::{Command, CommandOutcome, QueueId};

/// A routing table that never serves clients. All its bindings are active.
#[derive(Clone, Debug)]
pub struct RoutingForecast {
    table: Table,
    /// The queues that count as deleted.
    gone: BTreeSet<QueueId>,
}

/// Where the messages with one routing key go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyDestinations {
    /// To these queues, or to some of them if an exchange chooses at random.
    Queues(BTreeSet<String>),
    /// That depends on their headers or properties.
    DependsOnMessage,
    /// Nowhere, because the exchange does not exist.
    NoExchange,
}

impl RoutingForecast {
    /// Takes over a table, and activates the bindings that wait for their exchange's history.
    pub fn new(table: Table) -> Self {
        let gone = BTreeSet::new();
        let mut forecast = Self { table, gone };
        forecast.finish_replays();
        forecast
    }

    /// Returns the table.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Returns the routing after `change`, or `None` if the table refuses it.
    pub fn after(&self, change: &TopologyChange) -> Option<Self> {
        let mut next = self.clone();
        if next.apply(Command::Apply(Box::new(change.clone())))? != CommandOutcome::Done {
            return None;
        }
        next.finish_replays();
        next.gone.extend(&change.pruned_queues);
        Some(next)
    }

    /// Removes the queues that [belong to clients](QueueLifetime::belongs_to_client) from the routing of a
    /// virtual host. Their auto-delete exchanges stay, as they do in an export.
    pub fn remove_client_queues(&mut self, vhost: &str) {
        let table = &mut self.table;
        let ids = Vec::from_iter(table.queues(vhost).map(|queue| queue.id));
        for id in ids {
            let Some(slot) = table.find_queue_id(id) else {
                continue;
            };
            let queue = &table.queues[slot];
            if QueueLifetime::of(&table.queue_declaration(slot, &queue.arguments))
                .belongs_to_client()
            {
                let bound = table
                    .bindings
                    .iter(BindingList::Destination, queue.incoming.head);
                for number in Vec::from_iter(bound) {
                    table.drop_binding(number, &mut Vec::new(), &mut ApplyOutput::default());
                }
                self.gone.insert(id);
            }
        }
    }

    /// Returns the destinations of a message that has only a routing key. The exchange may be internal.
    pub fn destinations(&self, vhost: &str, exchange: &str, key: &[u8]) -> KeyDestinations {
        let publish = Publish {
            vhost,
            exchange: exchange.as_bytes(),
            routing_keys: &[key],
            mqtt_topic: None,
            properties: &[],
        };
        let mut route = Route::of_all_candidates();
        match self.table.route_system_message(&publish, &mut route) {
            Err(_) => KeyDestinations::NoExchange,
            Ok(()) if route.reads_message => KeyDestinations::DependsOnMessage,
            Ok(()) => {
                KeyDestinations::Queues(self.queue_names(&route).map(str::to_owned).collect())
            }
        }
    }

    /// Returns the names of the queues on a route through [`Self::table`].
    pub fn queue_names<'a>(&'a self, route: &Route) -> impl Iterator<Item = &'a str> {
        let ids = route.queues.iter().map(|target| target.id);
        ids.filter(|id| !route.histories().contains(id) && !self.gone.contains(id))
            .filter_map(|id| Some(self.table.queue_by_id(id)?.name))
    }

    fn finish_replays(&mut self) {
        for history in Vec::from_iter(self.table.pending_replays()) {
            self.apply(Command::Replay(Box::new(ReplayStep::Begin(history))));
            self.apply(Command::Replay(Box::new(ReplayStep::Finish {
                history,
                round: self.table.index(),
                failed: Vec::new(),
            })));
        }
    }

    fn apply(&mut self, command: Command) -> Option<CommandOutcome> {
        let index = self.table.index() + 1;
        self.table
            .apply(index, &[command], &mut ApplyOutput::default())
            .pop()
    }
}
