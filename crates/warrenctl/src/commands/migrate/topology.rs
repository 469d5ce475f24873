//! The source's queues, exchanges and bindings, and queries on the graph that they form.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use warren_definitions::dependent_exchanges;
use warren_model::mqtt::queues::RABBITMQ_WILL_PREFIX;

use super::source::Source;
use super::{setting, text};
use crate::failure::Failure;

/// How a migration treats a queue of the source.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum QueueKind {
    #[default]
    Linkable,
    /// The queue belongs to a client, which declares it again after it has moved. It is neither
    /// copied nor linked: a link would delete an auto-delete queue by disconnecting.
    Temporary,
    /// Consuming does not remove a stream's messages.
    Stream,
}

impl QueueKind {
    pub(super) fn of(queue: &Value) -> Self {
        match text(queue, "type") {
            "stream" => Self::Stream,
            warren_definitions::objects::MQTT => Self::Temporary,
            _ if text(queue, "name").starts_with(RABBITMQ_WILL_PREFIX)
                && !queue["arguments"]["x-dead-letter-exchange"].is_null() =>
            {
                Self::Temporary
            }
            _ if queue["exclusive"] == true
                || queue["auto_delete"] == true
                || is_internal(queue) =>
            {
                Self::Temporary
            }
            _ => Self::Linkable,
        }
    }
}

/// Whether a downstream broker's federation link has declared the queue or exchange.
fn is_internal(row: &Value) -> bool {
    !row["arguments"]["x-internal-purpose"].is_null()
}

/// A queue or exchange.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Object<'a> {
    /// `queue` or `exchange`.
    pub(super) kind: &'a str,
    pub(super) vhost: &'a str,
    pub(super) name: &'a str,
}

impl<'a> Object<'a> {
    pub(super) fn queue(row: &'a Value) -> Self {
        Self::new("queue", row, text(row, "name"))
    }

    pub(super) fn exchange(row: &'a Value) -> Self {
        Self::new("exchange", row, text(row, "name"))
    }

    /// Returns the source and the destination of a binding.
    pub(super) fn ends(binding: &'a Value) -> [Self; 2] {
        [
            Self::new("exchange", binding, text(binding, "source")),
            Self::new(
                text(binding, "destination_type"),
                binding,
                text(binding, "destination"),
            ),
        ]
    }

    fn new(kind: &'a str, row: &'a Value, name: &'a str) -> Self {
        let vhost = text(row, "vhost");
        Self { kind, vhost, name }
    }
}

impl std::fmt::Display for Object<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} '{}' in vhost '{}'", self.kind, self.name, self.vhost)
    }
}

/// The rows of the source's lists.
pub(super) struct Topology {
    pub(super) queues: Vec<Value>,
    pub(super) exchanges: Vec<Value>,
    /// Without the implicit bindings of the default exchange.
    pub(super) bindings: Vec<Value>,
}

impl Topology {
    pub(super) fn read(source: &Source) -> Result<Self, Failure> {
        let mut bindings = source.list("bindings")?;
        bindings.retain(|binding| binding["source"] != "");
        Ok(Self {
            bindings,
            exchanges: source.list("exchanges")?,
            queues: source.list("queues")?,
        })
    }

    /// Returns the objects that disappear with the source's clients: temporary queues, the exchanges
    /// of federation links, and auto-delete exchanges that are bound only to such objects.
    pub(super) fn temporary_objects(&self) -> BTreeSet<Object<'_>> {
        let queues = self
            .queues
            .iter()
            .filter(|row| QueueKind::of(row) == QueueKind::Temporary);
        let internal = self.exchanges.iter().filter(|row| is_internal(row));
        let mut temporary: BTreeSet<_> = queues.map(Object::queue).collect();
        temporary.extend(internal.map(Object::exchange));
        let auto_delete = self
            .exchanges
            .iter()
            .filter(|row| row["auto_delete"] == true);
        let auto_delete: BTreeSet<_> = auto_delete.map(Object::exchange).collect();
        let bindings = self.bindings.iter().map(Object::ends);
        let bindings = bindings.filter(|[source, _]| auto_delete.contains(source));
        let dependent = dependent_exchanges(&temporary, bindings);
        temporary.extend(dependent);
        temporary
    }

    /// Returns the lasting objects that have a binding which is not among `copied`.
    pub(super) fn lacking_bindings<'a>(&'a self, copied: &'a [Value]) -> BTreeSet<Object<'a>> {
        // The brokers may format equal arguments differently, so bindings are only counted.
        let key = |binding| (Object::ends(binding), text(binding, "routing_key"));
        let mut counts = BTreeMap::<_, usize>::new();
        for binding in &self.bindings {
            *counts.entry(key(binding)).or_default() += 1;
        }
        for binding in copied {
            counts
                .entry(key(binding))
                .and_modify(|count| *count = count.saturating_sub(1));
        }
        let temporary = self.temporary_objects();
        // The system exchanges depend on each broker's configuration.
        let is_lasting =
            |end: &Object<'_>| !temporary.contains(end) && !end.name.starts_with("amq.rabbitmq.");
        let missing = counts
            .into_iter()
            .filter(|((ends, _), count)| *count > 0 && ends.iter().all(is_lasting));
        missing
            .map(|(([_, destination], _), _)| destination)
            .collect()
    }

    /// Returns the objects from which a message may reach one of `queues` through a dead-letter
    /// exchange or a binding. Binding keys are not considered, so the result may be too large.
    pub(super) fn upstream_of<'a>(
        &'a self,
        queues: impl Iterator<Item = Object<'a>>,
    ) -> BTreeSet<Object<'a>> {
        let mut feeders = BTreeMap::<Object<'a>, Vec<Object<'a>>>::new();
        let mut keys = BTreeMap::<Object<'a>, Vec<&str>>::new();
        for binding in &self.bindings {
            let [source, destination] = Object::ends(binding);
            feeders.entry(destination).or_default().push(source);
            keys.entry(destination)
                .or_default()
                .push(text(binding, "routing_key"));
        }
        for row in &self.exchanges {
            if let Some(name) = row["arguments"]["alternate-exchange"].as_str() {
                let alternate = Object::new("exchange", row, name);
                feeders
                    .entry(alternate)
                    .or_default()
                    .push(Object::exchange(row));
            }
        }
        for row in &self.queues {
            let queue = Object::queue(row);
            let key = setting(row, "dead-letter-routing-key").as_str();
            let (kind, names) = match (setting(row, "dead-letter-exchange").as_str(), key) {
                (None, _) => continue,
                (Some(""), Some(key)) => ("queue", vec![key]),
                (Some(""), None) => ("queue", keys.remove(&queue).unwrap_or_default()),
                (Some(exchange), _) => ("exchange", vec![exchange]),
            };
            for name in names {
                feeders
                    .entry(Object::new(kind, row, name))
                    .or_default()
                    .push(queue);
            }
        }
        let (mut found, mut pending) = (BTreeSet::new(), queues.collect::<Vec<_>>());
        while let Some(object) = pending.pop() {
            let next = feeders.remove(&object).unwrap_or_default();
            found.extend(&next);
            pending.extend(next);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn binding(source: &str, kind: &str, destination: &str) -> Value {
        json!({"source": source, "destination_type": kind, "destination": destination, "routing_key": "k"})
    }

    fn names<'a>(objects: BTreeSet<Object<'a>>) -> Vec<&'a str> {
        objects.iter().map(|object| object.name).collect()
    }

    #[test]
    fn auto_delete_exchange_is_temporary_if_all_its_destinations_are() {
        let exchange = |name| json!({"name": name, "auto_delete": true});
        let topology = Topology {
            queues: vec![
                json!({"name": "reply", "exclusive": true}),
                json!({"name": "kept"}),
            ],
            exchanges: ["first", "mixed", "second", "unbound"].map(exchange).into(),
            bindings: vec![
                binding("first", "exchange", "second"),
                binding("second", "queue", "reply"),
                binding("mixed", "queue", "reply"),
                binding("mixed", "queue", "kept"),
            ],
        };
        assert_eq!(
            names(topology.temporary_objects()),
            ["first", "second", "reply"]
        );
        assert_eq!(names(topology.lacking_bindings(&[])), ["kept"]);
        assert!(
            topology
                .lacking_bindings(&topology.bindings[3..])
                .is_empty()
        );
    }

    #[test]
    fn dead_letters_are_followed_through_exchanges_and_queues() {
        let by_key = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "wait"});
        let topology = Topology {
            queues: vec![
                json!({"name": "work"}),
                json!({"name": "wait", "effective_policy_definition": {"dead-letter-exchange": "retry"}}),
                json!({"name": "wait longer", "arguments": by_key}),
                json!({"name": "other", "arguments": {"x-dead-letter-exchange": "elsewhere"}}),
            ],
            exchanges: Vec::new(),
            bindings: vec![binding("retry", "queue", "work")],
        };
        let work = std::iter::once(Object::queue(&topology.queues[0]));
        assert_eq!(
            names(topology.upstream_of(work)),
            ["retry", "wait", "wait longer"]
        );
    }
}
