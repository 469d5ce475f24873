//! Predicts which links a set of changes would stop or remove, for previews.

use super::definitions::Definitions;
use super::link::{self, Link, LinkId, LinkKind};
use super::objects::Object;
use super::shovel_queue::{inherits_queue, queue_name};
use crate::definition::shovel::Shovel;
use crate::host::Host;
use std::collections::BTreeSet;
use warren_model::Definition;

/// The effect of the changes on a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// It keeps running.
    Unchanged,
    /// It is paused or restarted.
    Stopped,
    /// It is restarted with another queue at its source. The old one keeps its messages.
    Redirected {
        /// Whether the link still forwards those messages.
        inherits_queue: bool,
    },
    /// It no longer exists.
    Removed,
}

/// The definitions of one virtual host before and after a set of changes.
pub struct Forecast {
    before: Definitions,
    after: Definitions,
    removed_objects: BTreeSet<(LinkKind, String)>,
}

impl Forecast {
    /// Applies those changes that concern `vhost` to a copy of its definitions.
    pub fn new(host: &dyn Host, vhost: &str, put: &[Definition], remove: &[Definition]) -> Self {
        let [before, after] = {
            let table = host.table();
            [(); 2].map(|()| Definitions::copy(&table, vhost))
        };
        let mut forecast = Self {
            before,
            after,
            removed_objects: BTreeSet::new(),
        };
        for (definitions, is_put) in [(remove, false), (put, true)] {
            for definition in definitions {
                forecast.apply(vhost, definition, is_put);
            }
        }
        forecast
    }

    fn apply(&mut self, vhost: &str, definition: &Definition, is_put: bool) {
        match (definition, is_put) {
            (Definition::Parameter { parameter, value }, _) if parameter.vhost == vhost => {
                self.after
                    .import_parameter(parameter, is_put.then_some(value.as_str()));
            }
            (Definition::Policy(policy), _) if policy.vhost != vhost || policy.operator => {}
            // The table would refuse an invalid policy too.
            (Definition::Policy(policy), true) => drop(self.after.policies.put(policy.clone())),
            (Definition::Policy(policy), false) => self.after.policies.remove(&policy.name),
            (Definition::Exchange(exchange), false) if exchange.vhost == vhost => {
                self.removed_objects
                    .insert((LinkKind::Exchange, exchange.name.clone()));
            }
            (Definition::Queue(queue), false) if queue.vhost == vhost => {
                self.removed_objects
                    .insert((LinkKind::Queue, queue.name.clone()));
            }
            _ => {}
        }
    }

    /// Returns the fate of one of the virtual host's links.
    pub fn fate(&self, host: &dyn Host, id: &LinkId) -> Fate {
        if self.removed_objects.contains(&(id.kind, id.name.clone())) {
            return Fate::Removed;
        }
        let queue = host
            .table()
            .queue(&id.vhost, &id.name)
            .map(|queue| (queue.place, queue.kind));
        let object = Object {
            name: id.name.clone(),
            queue: queue.filter(|_| id.kind == LinkKind::Queue),
            can_federate: true,
        };
        match [&self.before, &self.after].map(|definitions| find(definitions, id, &object)) {
            [before, after] if before == after => Fate::Unchanged,
            [Some(before), Some(after)]
                if own_queue(id, &before).is_some_and(|old| Some(old) != own_queue(id, &after)) =>
            {
                let both = shovel(&before).zip(shovel(&after));
                let inherits_queue = both.is_some_and(|(old, new)| inherits_queue(old, new));
                Fate::Redirected { inherits_queue }
            }
            [_, Some(_)] => Fate::Stopped,
            [_, None] => Fate::Removed,
        }
    }
}

fn shovel(link: &Link) -> Option<&Shovel> {
    match &link.definition {
        Ok(link::Definition::Shovel(shovel)) => Some(shovel),
        Ok(link::Definition::Federated(_)) | Err(_) => None,
    }
}

fn own_queue(id: &LinkId, link: &Link) -> Option<String> {
    queue_name("", id, shovel(link)?)
}

fn find(definitions: &Definitions, id: &LinkId, object: &Object) -> Option<Link> {
    let policy = match (id.kind, object.queue) {
        (LinkKind::Shovel, _) => return Some(definitions.shovels.get(&id.name)?.shovel_link()),
        (_, Some((_, kind))) => definitions.policies.of_queue(&id.name, kind)?,
        (_, None) => definitions.policies.of_exchange(&id.name)?,
    };
    let selected = definitions.select(policy);
    let mut links = selected
        .iter()
        .map(|upstream| upstream.template().link(&id.vhost, object));
    links.find(|(found, _)| found == id).map(|(_, link)| link)
}
