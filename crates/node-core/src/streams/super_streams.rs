//! Super streams. A super stream is a direct exchange with one bound stream for each partition. The
//! bindings' argument `x-stream-partition-order` orders the partitions, and clients choose the
//! partition of each message.

use crate::alarms::Alarms;
use crate::audit::Actor;
use crate::cluster::Cluster;
use crate::proposals::{COMMAND_TIMEOUT, Proposer, into_refusal_result};
use std::collections::BTreeSet;
use warren_amqp091::{OwnedValue, Table as FieldTable, TableBuilder};
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation};
use warren_model::{Command, Definition, Refusal, ShardId};
use warren_routing::{QueueView, STREAM, Table, check_exchange_deletion};

/// Maximum partitions of one super stream.
pub const PARTITIONS_MAX: usize = 1000;
const PARTITION_ORDER: &str = "x-stream-partition-order";
const LOCATOR: &str = "queue-leader-locator";
/// The arguments of a new stream, without the prefix `x-`, and whether each is a number.
const ARGUMENTS: [(&str, bool); 6] = [
    ("max-length-bytes", true),
    ("max-age", false),
    ("stream-max-segment-size-bytes", true),
    ("stream-filter-size-bytes", true),
    ("initial-cluster-size", true),
    (LOCATOR, false),
];

/// The definition of a new super stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuperStream {
    /// The virtual host.
    pub vhost: String,
    /// The exchange's name.
    pub name: String,
    /// The stream name and binding key of each partition.
    pub partitions: Vec<(String, String)>,
    /// The partitions' arguments as policy keys, such as `max-age`. Unknown keys are ignored.
    pub arguments: Vec<(String, String)>,
}

/// The reason why a super stream was not created or deleted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SuperStreamError {
    /// The exchange or a partition exists.
    #[error("the super stream or one of its partitions already exists")]
    Exists,
    /// The exchange does not exist.
    #[error("the super stream does not exist")]
    NotFound,
    /// The definition is invalid, or the cluster did not accept it.
    #[error("{}", .0.text)]
    Refused(Refusal),
}

impl From<Refusal> for SuperStreamError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Returns the streams that are bound to an exchange, in the order of their partitions. Returns
/// `None` if the exchange does not exist.
pub fn partitions<'a>(table: &'a Table, vhost: &str, name: &str) -> Option<Vec<QueueView<'a>>> {
    table.exchange(vhost, name)?;
    let partitions = table.bindings_of_source(vhost, name).filter_map(|binding| {
        let Destination::Queue(queue) = &binding.destination else {
            return None;
        };
        let stream = partition(table, vhost, queue)?;
        let order = FieldTable::parse(binding.arguments)
            .ok()?
            .get(PARTITION_ORDER);
        let order = order.and_then(|order| order.as_integer());
        Some((order.unwrap_or(i128::MAX), stream))
    });
    let mut partitions: Vec<_> = partitions.collect();
    partitions.sort_by_key(|(order, _)| *order);
    Some(partitions.into_iter().map(|(_, stream)| stream).collect())
}

/// Returns the partition that a binding to `queue` defines. Every bound stream is one, even without
/// `x-stream-partition-order`.
pub fn partition<'a>(table: &'a Table, vhost: &str, queue: &str) -> Option<QueueView<'a>> {
    table.queue(vhost, queue).filter(|view| view.kind == STREAM)
}

pub async fn create(
    proposer: &Proposer,
    alarms: &Alarms,
    actor: &Actor,
    super_stream: &SuperStream,
) -> Result<(), SuperStreamError> {
    let definitions = super_stream.definitions(&proposer.cluster)?;
    let import = Command::Import { definitions };
    alarms.admit(&import, COMMAND_TIMEOUT).await?;
    let proposed = proposer.propose_for(&|| actor.clone(), import, COMMAND_TIMEOUT);
    Ok(into_refusal_result(proposed.await)?)
}

/// Deletes the partitions and then the exchange, so that an interrupted deletion can be repeated.
pub async fn delete(
    proposer: &Proposer,
    actor: &Actor,
    vhost: &str,
    name: &str,
) -> Result<(), SuperStreamError> {
    check_exchange_deletion(vhost, name)?;
    let deletions: Vec<Command> = {
        let table = proposer.cluster.metadata().table().read();
        let partitions = partitions(&table, vhost, name).ok_or(SuperStreamError::NotFound)?;
        let deletion = |stream| stream_deletion(&proposer.cluster, stream);
        partitions.iter().map(deletion).collect()
    };
    let propose = |command| proposer.propose_for(&|| actor.clone(), command, COMMAND_TIMEOUT);
    for deleted in deletions.into_iter().map(propose).collect::<Vec<_>>() {
        into_refusal_result(deleted.await)?;
    }
    let deleted = propose(Command::DeleteExchange {
        vhost: vhost.to_owned(),
        name: name.to_owned(),
        if_unused: false,
    });
    Ok(into_refusal_result(deleted.await)?)
}

impl SuperStream {
    fn definitions(&self, cluster: &Cluster) -> Result<Vec<Definition>, SuperStreamError> {
        let Self { vhost, name, .. } = self;
        check_name(name)?;
        let names: BTreeSet<&String> = self.partitions.iter().map(|(name, _)| name).collect();
        if names.len() != self.partitions.len() || !(1..=PARTITIONS_MAX).contains(&names.len()) {
            let text = format!("a super stream needs 1 to {PARTITIONS_MAX} distinct partitions");
            return Err(Refusal::precondition_failed(text).into());
        }
        let table = cluster.metadata().table().read();
        let exists = |stream: &&String| table.queue(vhost, stream).is_some();
        if table.exchange(vhost, name).is_some() || names.iter().any(exists) {
            return Err(SuperStreamError::Exists);
        }
        let mut definitions = vec![Definition::Exchange(DeclareExchange {
            vhost: vhost.clone(),
            name: name.clone(),
            kind: "direct".to_owned(),
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: single_argument("x-super-stream", &OwnedValue::Bool(true)),
        })];
        // The first value of a key counts, so this is a default.
        let balanced = (LOCATOR.to_owned(), "balanced".to_owned());
        let known = self.arguments.iter().chain([&balanced]);
        let arguments = stream_arguments(known)?;
        for (order, (stream, key)) in (0..).zip(&self.partitions) {
            if key.len() > 255 {
                return Err(
                    Refusal::precondition_failed("a binding key has over 255 bytes").into(),
                );
            }
            let declare = stream_declaration(cluster, &table, (vhost, stream), arguments.clone())?;
            definitions.push(Definition::Queue(declare));
            definitions.push(Definition::Binding(Binding {
                vhost: vhost.clone(),
                source: name.clone(),
                destination: Destination::Queue(stream.clone()),
                key: key.clone().into_bytes(),
                arguments: single_argument(PARTITION_ORDER, &OwnedValue::I64(order)),
                session: cluster.local.own_session(),
            }));
        }
        Ok(definitions)
    }
}

/// Converts policy keys with values as text into the arguments of a stream.
pub fn stream_arguments<'a>(
    keys: impl Iterator<Item = &'a (String, String)> + Clone,
) -> Result<Vec<u8>, Refusal> {
    let mut arguments = TableBuilder::new();
    arguments.put("x-queue-type", &OwnedValue::LongStr(STREAM.into()));
    for (key, is_number) in ARGUMENTS {
        let Some((_, text)) = keys.clone().find(|(name, _)| name == key) else {
            continue;
        };
        let value = if is_number {
            let not_a_number = |_| Refusal::precondition_failed(format!("{key} is not a number"));
            // Clients send the largest unsigned number for "no limit", but AMQP's integers are signed.
            let beyond_signed = |_| text.parse::<u64>().map(|_| i64::MAX);
            OwnedValue::I64(
                text.parse::<i64>()
                    .or_else(beyond_signed)
                    .map_err(not_a_number)?,
            )
        } else {
            OwnedValue::LongStr(text.clone().into_bytes())
        };
        arguments.put(&format!("x-{key}"), &value);
    }
    Ok(arguments.into_bytes())
}

/// Returns the declaration of a stream, with the location that it gets if it is new.
pub fn stream_declaration(
    cluster: &Cluster,
    table: &Table,
    (vhost, name): (&str, &str),
    arguments: Vec<u8>,
) -> Result<DeclareQueue, Refusal> {
    check_name(name)?;
    let mut declare = DeclareQueue {
        vhost: vhost.to_owned(),
        name: name.to_owned(),
        durable: true,
        exclusive: false,
        auto_delete: false,
        server_named: false,
        arguments,
        session: cluster.local.own_session(),
        location: QueueLocation::Shard(ShardId(0)),
    };
    declare.location = cluster
        .locate_new_queue(table, &declare)
        .unwrap_or(declare.location);
    Ok(declare)
}

/// Returns the command that deletes a stream, but no later one of the same name.
pub fn stream_deletion(cluster: &Cluster, stream: &QueueView<'_>) -> Command {
    Command::DeleteQueue {
        vhost: stream.vhost.to_owned(),
        name: stream.name.to_owned(),
        only: Some(stream.id),
        session: cluster.local.own_session(),
    }
}

/// AMQP 0-9-1 cannot express a longer name, and removes line breaks from names.
fn check_name(name: &str) -> Result<(), Refusal> {
    if (1..=255).contains(&name.len()) && !name.contains(['\r', '\n']) {
        return Ok(());
    }
    Err(Refusal::precondition_failed(
        "a name needs 1 to 255 bytes and no line break",
    ))
}

fn single_argument(key: &str, value: &OwnedValue) -> Vec<u8> {
    let mut arguments = TableBuilder::new();
    arguments.put(key, value);
    arguments.into_bytes()
}
