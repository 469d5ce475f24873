//! Finds the queues that dead letters may reach when their routing keys and headers are unknown.

use super::ChangeSet;
use crate::api::definitions::proposed::ProposedTopology;
use crate::api::topology::queues;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::Destination;
use warren_model::queue_settings::DeadLetterTarget;
use warren_node::Node;
use warren_routing::{Publish, Route};

/// The routes of one virtual host after a set of changes, which may be empty.
pub(super) struct Reach<'a> {
    node: &'a Node,
    vhost: &'a str,
    /// `None` once the routes have too many bindings to copy.
    topology: Option<ProposedTopology<'a>>,
    by_exchange: BTreeMap<String, Reached>,
    all_queues: Option<Arc<BTreeSet<String>>>,
}

/// The objects that a dead letter may pass or reach.
#[derive(Clone, Default)]
pub(super) struct Reached {
    pub(super) exchanges: Arc<BTreeSet<String>>,
    pub(super) queues: Arc<BTreeSet<String>>,
}

impl<'a> Reach<'a> {
    pub(super) async fn after(node: &'a Node, vhost: &'a str, changes: ChangeSet<'_>) -> Self {
        let topology = ProposedTopology::after(node, vhost, changes.put, changes.remove).await;
        Self {
            node,
            vhost,
            topology: Some(topology),
            by_exchange: BTreeMap::new(),
            all_queues: None,
        }
    }

    /// Returns every object that some dead letter for `target` reaches.
    pub(super) async fn of(&mut self, target: &DeadLetterTarget) -> Reached {
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        let key = target.routing_key.as_deref();
        if target.exchange.is_empty() {
            return match key {
                Some(key) => Reached {
                    queues: Arc::new([text(key)].into()),
                    ..Reached::default()
                },
                None => self.any_queue().await,
            };
        }
        let mut reached = self.behind(text(&target.exchange)).await;
        if let Some(queues) = key.and_then(|key| self.route_key(&target.exchange, key)) {
            reached.queues = Arc::new(queues);
        }
        reached
    }

    async fn behind(&mut self, exchange: String) -> Reached {
        if let Some(known) = self.by_exchange.get(&exchange) {
            return known.clone();
        }
        let start = Destination::Exchange(exchange.clone());
        let objects = match &mut self.topology {
            Some(topology) => topology.reach(start).await.ok(),
            None => None,
        };
        let Some(objects) = objects else {
            let reached = self.any_queue().await;
            self.topology = None;
            return reached;
        };
        let (mut exchanges, mut queues) = (BTreeSet::new(), BTreeSet::new());
        for object in objects {
            match object {
                Destination::Exchange(name) => exchanges.insert(name),
                Destination::Queue(name) => queues.insert(name),
            };
        }
        let reached = Reached {
            exchanges: Arc::new(exchanges),
            queues: Arc::new(queues),
        };
        self.by_exchange.insert(exchange, reached.clone());
        reached
    }

    /// Returns `None` if the route depends on more than the key.
    fn route_key(&self, exchange: &[u8], key: &[u8]) -> Option<BTreeSet<String>> {
        let table = &self.topology.as_ref()?.table;
        let publish = Publish {
            vhost: self.vhost,
            exchange,
            routing_keys: &[key],
            mqtt_topic: None,
            properties: &[],
        };
        let mut route = Route::of_all_candidates();
        table.route_internally(&publish, &mut route).ok()?;
        let queues = route.queues.iter();
        let names = queues.filter_map(|queue| Some(table.queue_by_id(queue.id)?.name.to_owned()));
        route.cacheable.then(|| names.collect())
    }

    async fn any_queue(&mut self) -> Reached {
        if self.all_queues.is_none() {
            let mut names = BTreeSet::new();
            if let Some(topology) = &self.topology {
                let proposed = topology.table.queues(self.vhost);
                names.extend(proposed.map(|queue| queue.name.to_owned()));
            }
            queues::for_each(self.node, self.vhost, |queue| {
                names.insert(queue.name.to_owned());
            })
            .await;
            self.all_queues = Some(Arc::new(names));
        }
        Reached {
            queues: self.all_queues.clone().unwrap_or_default(),
            ..Reached::default()
        }
    }
}
