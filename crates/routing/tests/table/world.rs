//! Test fixture: a table with one node up, and helpers to apply commands and route messages. It
//! mirrors every record change so that tests can verify that the records and the digest agree.

use std::collections::BTreeMap;
use warren_amqp091::{OwnedTable, OwnedValue, Properties, Table as FieldTable};
use warren_model::change::Attribution;
use warren_model::command::{
    Binding, DeclareExchange, DeclareQueue, Destination, NodeUp, QueueLocation,
};
use warren_model::{Command, CommandOutcome, Incarnation, NodeId, Refusal, SessionId, ShardId};
use warren_routing::{ApplyOutput, Publish, Route, RouteError, Table, TableEvent};

/// The default client session.
pub const ME: SessionId = session(1, 1);
/// A second session on the same node.
pub const OTHER: SessionId = session(1, 2);

pub const fn session(node: u64, number: u64) -> SessionId {
    SessionId {
        node: NodeId(node),
        incarnation: Incarnation(1),
        number,
    }
}

pub struct TableFixture {
    pub table: Table,
    /// A copy of the records, maintained from the reported changes as storage would be.
    pub mirror: BTreeMap<Vec<u8>, Vec<u8>>,
    pub events: Vec<TableEvent>,
}

/// Encodes key-value pairs as a raw argument table.
pub fn args<const N: usize>(entries: [(&str, OwnedValue); N]) -> Vec<u8> {
    entries.into_iter().collect::<OwnedTable>().to_bytes()
}

pub fn text(value: &str) -> OwnedValue {
    OwnedValue::from(value)
}

/// Encodes message properties that contain only the given headers.
pub fn headers(raw_table: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let properties = Properties {
        headers: Some(FieldTable::parse(raw_table).unwrap()),
        ..Properties::default()
    };
    properties.encode(&mut out);
    out
}

pub fn node_up(node: u64, incarnation: u64) -> Command {
    Command::NodeUp(NodeUp {
        node: NodeId(node),
        name: format!("n{node}"),
        address: format!("127.0.0.1:{node}"),
        amqp: String::new(),
        http: String::new(),
        incarnation: Incarnation(incarnation),
    })
}

pub fn node_down(node: u64, incarnation: u64) -> Command {
    Command::NodeDown {
        node: NodeId(node),
        incarnation: Incarnation(incarnation),
    }
}

pub fn exchange(name: &str, kind: &str) -> DeclareExchange {
    DeclareExchange {
        vhost: "/".into(),
        name: name.into(),
        kind: kind.into(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: Vec::new(),
    }
}

pub fn queue(name: &str) -> DeclareQueue {
    DeclareQueue {
        vhost: "/".into(),
        name: name.into(),
        durable: true,
        exclusive: false,
        auto_delete: false,
        server_named: false,
        arguments: Vec::new(),
        session: ME,
        location: QueueLocation::Shard(ShardId(0)),
    }
}

pub fn binding(source: &str, key: &str, queue: &str) -> Binding {
    Binding {
        vhost: "/".into(),
        source: source.into(),
        destination: Destination::Queue(queue.into()),
        key: key.into(),
        arguments: Vec::new(),
        session: ME,
    }
}

pub fn exchange_binding(source: &str, key: &str, exchange: &str) -> Binding {
    Binding {
        destination: Destination::Exchange(exchange.into()),
        ..binding(source, key, "")
    }
}

pub fn delete_queue(name: &str) -> Command {
    Command::DeleteQueue {
        vhost: "/".into(),
        name: name.into(),
        only: None,
        session: ME,
    }
}

pub fn delete_exchange(name: &str) -> Command {
    Command::DeleteExchange {
        vhost: "/".into(),
        name: name.into(),
        if_unused: false,
    }
}

impl TableFixture {
    pub fn new() -> Self {
        let mut world = Self {
            table: Table::new(),
            mirror: BTreeMap::new(),
            events: Vec::new(),
        };
        world.run_ok(Command::BootstrapCluster {
            cluster: 7,
            shards: 8,
        });
        world.run_ok(node_up(1, 1));
        world
    }

    pub fn run(&mut self, command: Command) -> CommandOutcome {
        self.run_as("", command)
    }

    pub fn run_as(&mut self, user: &str, command: Command) -> CommandOutcome {
        self.run_via(user, "", command)
    }

    pub fn run_via(&mut self, user: &str, via: &str, command: Command) -> CommandOutcome {
        let (mut applied, mut by) = (ApplyOutput::default(), Attribution::default());
        (by.origin.user, by.origin.via) = (user.into(), via.into());
        let index = self.table.index() + 1;
        let outcome = self
            .table
            .apply_attributed(index, &[command], &[Some(by)], &mut applied)
            .remove(0);
        for change in applied.changes {
            match change.value {
                Some(value) => self.mirror.insert(change.key, value),
                None => Some(self.mirror.remove(&change.key).unwrap()),
            };
        }
        self.events = applied.events;
        outcome
    }

    pub fn run_ok(&mut self, command: Command) {
        assert_eq!(self.run(command), CommandOutcome::Done);
    }

    pub fn run_refused(&mut self, command: Command) -> Refusal {
        let before = self.table.digest();
        let outcome = self.run(command);
        let CommandOutcome::Refused(refusal) = outcome else {
            panic!("{outcome:?}");
        };
        assert_eq!(
            before,
            self.table.digest(),
            "a refused command changes nothing"
        );
        assert!(self.events.is_empty());
        refusal
    }

    pub fn exchange(&mut self, name: &str, kind: &str) -> &mut Self {
        self.run_ok(Command::DeclareExchange(exchange(name, kind)));
        self
    }

    pub fn queue(&mut self, name: &str) -> &mut Self {
        let outcome = self.run(Command::DeclareQueue(queue(name)));
        assert!(
            matches!(outcome, CommandOutcome::Queue { created: true, .. }),
            "{outcome:?}"
        );
        self
    }

    pub fn queues(&mut self, names: &[&str]) -> &mut Self {
        for name in names {
            self.queue(name);
        }
        self
    }

    pub fn bind(&mut self, source: &str, key: &str, queue: &str) -> &mut Self {
        self.run_ok(Command::Bind(binding(source, key, queue)));
        self
    }

    pub fn bind_with(&mut self, source: &str, key: &str, queue: &str, arguments: Vec<u8>) {
        self.run_ok(Command::Bind(Binding {
            arguments,
            ..binding(source, key, queue)
        }));
    }

    pub fn bind_exchange(&mut self, source: &str, key: &str, exchange: &str) -> &mut Self {
        self.run_ok(Command::Bind(exchange_binding(source, key, exchange)));
        self
    }

    /// Returns the sorted names of the queues that a message is routed to.
    pub fn route(&self, exchange: &str, key: &str) -> Vec<String> {
        self.route_raw(exchange, &[key.as_bytes()], &[]).unwrap()
    }

    pub fn route_headers(&self, exchange: &str, raw_table: &[u8]) -> Vec<String> {
        self.route_raw(exchange, &[b"ignored"], &headers(raw_table))
            .unwrap()
    }

    /// Routes a message and asserts that `explain` gives the same result.
    pub fn route_raw(
        &self,
        exchange: &str,
        routing_keys: &[&[u8]],
        properties: &[u8],
    ) -> Result<Vec<String>, RouteError> {
        let publish = Publish {
            vhost: "/",
            exchange: exchange.as_bytes(),
            routing_keys,
            mqtt_topic: None,
            properties,
        };
        let mut route = Route::default();
        let explanation = self.table.explain(&publish);
        if let Err(error) = self.table.route(&publish, &mut route) {
            assert_eq!(explanation.error.as_ref(), Some(&error));
            return Err(error);
        }
        let explained: Vec<_> = explanation
            .queues
            .iter()
            .map(|(target, _)| *target)
            .collect();
        assert_eq!(explained, route.queues, "{explanation:#?}");
        let mut names: Vec<String> = explanation
            .queues
            .into_iter()
            .map(|(_, name)| name)
            .collect();
        names.sort();
        Ok(names)
    }

    pub fn cacheable(&self, exchange: &str) -> bool {
        let publish = Publish {
            vhost: "/",
            exchange: exchange.as_bytes(),
            routing_keys: &[b"k"],
            mqtt_topic: None,
            properties: &[],
        };
        let mut route = Route::default();
        self.table.route(&publish, &mut route).unwrap();
        route.cacheable
    }

    pub fn binding_count(&self) -> usize {
        self.table.bindings("/").count()
    }

    /// Asserts that the table, the mirrored records and a restored table all agree.
    pub fn assert_consistent(&self) {
        let records: Vec<_> = self.table.records().collect();
        assert!(
            records.windows(2).all(|pair| pair[0].0 < pair[1].0),
            "records are sorted by key"
        );
        assert_eq!(
            records,
            self.mirror.clone().into_iter().collect::<Vec<_>>(),
            "the reported changes reproduce the records"
        );
        let restored = Table::restore(records.iter().cloned(), self.table.index()).unwrap();
        assert_eq!(restored.digest(), self.table.digest());
        assert_eq!(restored.backup_digest(), self.table.backup_digest());
        assert_eq!(restored.epoch(), self.table.epoch());
        assert_eq!(restored.records().collect::<Vec<_>>(), records);
        let sizes = |table: &Table| {
            (0..8)
                .map(|s| table.group_size(ShardId(s)))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            sizes(&restored),
            sizes(&self.table),
            "derived values are restored"
        );
    }
}
