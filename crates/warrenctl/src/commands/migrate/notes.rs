//! The warnings of `migrate start`: everything that the links cannot move, or move only in part.

use std::collections::BTreeMap;

use serde_json::Value;

use super::links::{NAME, federates_exchanges_widely};
use super::routes::{Protocol, Routes};
use super::source::Source;
use super::topology::{Object, QueueKind, Topology};
use super::{first_and_more, items, setting, text};
use crate::client::segment;
use crate::failure::Failure;
use crate::output::count;

/// RabbitMQ's default delivery limit. A lower one is easier for a link's interruptions to reach.
const DEFAULT_DELIVERY_LIMIT: u64 = 20;
/// No list of the source shows whether its applications depend on these.
const ALWAYS: [&str; 2] = [
    "direct reply-to cannot cross, and neither can replies to temporary queues; move RPC servers together with their clients",
    "a moved message starts its TTL and delivery count again, and loses its redelivered flag and its BCC keys",
];

/// Returns the warnings. `message_max` is this cluster's limit on the size of a message.
pub(super) fn collect(
    source: &Source,
    topology: &Topology,
    definitions: &Value,
    message_max: Option<u64>,
) -> Result<Vec<String>, Failure> {
    let linked = topology
        .queues
        .iter()
        .filter(|queue| QueueKind::of(queue) == QueueKind::Linkable);
    let linked: Vec<&Value> = linked.collect();
    let mut notes = unlinked_queue_notes(&topology.queues);
    notes.extend(linked_queue_notes(&linked, &source.list("consumers")?));
    notes.extend(routing_notes(definitions));
    notes.extend(non_durable_exchange_note(topology));
    let connections = source.list("connections")?;
    notes.extend(protocol_notes(&connections));
    notes.extend(mqtt_note(&connections, &topology.queues));
    // RabbitMQ responds with 404 for a user from another backend, such as LDAP.
    let user_limits = source.get(&format!("/api/user-limits/{}", segment(source.user())));
    let mut limits = source.list("vhost-limits")?;
    limits.extend(
        user_limits
            .iter()
            .filter_map(Value::as_array)
            .flatten()
            .cloned(),
    );
    notes.extend(limits.iter().flat_map(limit_notes));
    notes.extend(
        message_max
            .iter()
            .flat_map(|max| size_notes(&topology.queues, *max)),
    );
    notes.extend(ALWAYS.map(str::to_owned));
    Ok(notes)
}

/// Says which messages the links would convert. The source does not show a message's protocol.
pub(super) fn conversions(source: &Source, topology: &Topology, routes: &Routes) -> Vec<String> {
    let named = |protocol| {
        let lasting = topology
            .queues
            .iter()
            .filter(|row| QueueKind::of(row) != QueueKind::Temporary);
        first_and_more(
            lasting
                .map(Object::queue)
                .filter(|queue| routes.protocol(queue.vhost, queue.name) == protocol),
        )
    };
    let amqp091 = named(Protocol::Amqp091).filter(|_| !source.is_before_rabbitmq_4()).map(|named| {
        format!("{named}: linked over AMQP 0-9-1, so messages that were published over AMQP 1.0 are converted; they lose their subject, footer and the types of their ids, and a UUID property halts the link; select such queues with --amqp10 PATTERN")
    });
    let amqp10 = match named(Protocol::Amqp10) {
        Some(named) => Some(format!(
            "{named}: linked over AMQP 1.0, so messages that were published over AMQP 0-9-1 are converted; they lose headers that are tables or arrays, unless the name starts with x-"
        )),
        None => routes
            .has_amqp10()
            .then(|| "--amqp10 selects no queue".to_owned()),
    };
    amqp091.into_iter().chain(amqp10).collect()
}

fn unlinked_queue_notes(queues: &[Value]) -> Vec<String> {
    let (mut notes, mut temporary) = (Vec::new(), BTreeMap::<&str, usize>::new());
    for queue in queues {
        let (vhost, name) = (text(queue, "vhost"), text(queue, "name"));
        match QueueKind::of(queue) {
            QueueKind::Linkable => {}
            QueueKind::Temporary => *temporary.entry(vhost).or_default() += 1,
            QueueKind::Stream => notes.push(format!(
                "the messages of stream '{name}' in vhost '{vhost}' are copied only if you name it to `warrenctl migrate drain` with --queue; they get new offsets and times, and stored offsets are not copied"
            )),
        }
    }
    notes.extend(temporary.into_iter().map(|(vhost, queues)| {
        format!(
            "vhost '{vhost}' has {} (exclusive, auto-delete or internal), which can be neither copied nor linked; move such consumers together with their publishers",
            count(queues, "temporary queue")
        )
    }));
    notes
}

fn linked_queue_notes(queues: &[&Value], consumers: &[Value]) -> Vec<String> {
    let exclusive = consumers
        .iter()
        .filter(|row| row["exclusive"] == true && row["consumer_tag"] != NAME);
    let exclusive: Vec<_> = exclusive.map(|row| Object::queue(&row["queue"])).collect();
    let has_low_limit = |queue: &Value| {
        let limit = setting(queue, "delivery-limit").as_u64();
        limit.is_some_and(|limit| limit < DEFAULT_DELIVERY_LIMIT)
    };
    let note = |applies: &dyn Fn(&Value) -> bool, note: &str| {
        let matching = queues.iter().filter(|queue| applies(queue));
        let named = first_and_more(matching.map(|queue| Object::queue(queue)))?;
        Some(format!("{named}: {note}"))
    };
    let notes = [
        note(
            &|queue| exclusive.contains(&Object::queue(queue)),
            "an exclusive consumer and a link lock each other out; stop that consumer before you start it on Warren",
        ),
        note(
            &has_low_limit,
            "the delivery limit is low, and each lost connection of a link counts towards it; raise it or add a dead-letter exchange",
        ),
        note(
            &|queue| !setting(queue, "expires").is_null(),
            "the copy does not expire until the migration is finished",
        ),
        note(
            &|queue| queue["type"] == "quorum" && !setting(queue, "expires").is_null(),
            "the original can expire with its backlog while its consumers on Warren are busy; drain it as soon as they have moved",
        ),
        note(
            &|queue| queue["arguments"]["x-message-deduplication"] == true,
            "the deduplication keys of consumed messages are not copied",
        ),
    ];
    notes.into_iter().flatten().collect()
}

fn routing_notes(definitions: &Value) -> Vec<String> {
    let exchanges = items(definitions, "exchanges").filter_map(|exchange| {
        let note = match text(exchange, "type") {
            "x-consistent-hash" | "x-modulus-hash" => {
                "may map keys to other queues than on RabbitMQ; to keep their order, empty its queues before its publishers move"
            }
            "x-delayed-message" => {
                "may hold delayed messages that no queue counts; wait for the longest delay before you finish"
            }
            "x-recent-history" | "x-lvc" => "starts without the messages that it keeps for new bindings",
            _ => return None,
        };
        Some(format!("{} {note}", Object::exchange(exchange)))
    });
    let policies =
        items(definitions, "policies").filter(|policy| federates_exchanges_widely(policy));
    let policies = policies.map(|policy| {
        format!(
            "policy '{}' in vhost '{}' could federate exchanges with any new upstream, so the queues there are linked only by `warrenctl migrate drain`",
            text(policy, "name"),
            text(policy, "vhost")
        )
    });
    exchanges.chain(policies).collect()
}

fn non_durable_exchange_note(topology: &Topology) -> Option<String> {
    let lasting = topology
        .queues
        .iter()
        .filter(|row| row["durable"] == true && QueueKind::of(row) != QueueKind::Temporary);
    let upstream = topology.upstream_of(lasting.map(Object::queue));
    let non_durable = topology
        .exchanges
        .iter()
        .filter(|row| row["durable"] == false);
    let named = first_and_more(
        non_durable
            .map(Object::exchange)
            .filter(|exchange| upstream.contains(exchange)),
    )?;
    Some(format!(
        "{named}: not durable, but routes to a durable queue; a restart of all Warren nodes deletes such an exchange and its bindings, unless cluster.keep_non_durable_exchanges is set"
    ))
}

fn protocol_notes(connections: &[Value]) -> Vec<String> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for protocol in connections.iter().map(|row| text(row, "protocol")) {
        // RabbitMQ's own shovels and links report `Direct 0-9-1`.
        if !protocol.ends_with("0-9-1") && !["", "stream", "AMQP 1-0"].contains(&protocol) {
            *counts.entry(protocol).or_default() += 1;
        }
    }
    let note = |(protocol, connections): (&str, usize)| {
        let connections = count(connections, "connection");
        let listeners = [
            ("MQTT", "mqtt"),
            ("STOMP", "stomp"),
            ("Web MQTT", "web_mqtt"),
            ("Web STOMP", "web_stomp"),
        ];
        match listeners
            .iter()
            .find(|(name, _)| protocol.starts_with(name))
        {
            Some((_, section)) => format!(
                "{protocol} is the protocol of {connections}; Warren needs {section}.listen for it, and `warrenctl config from-rabbitmq` converts the plugin's settings"
            ),
            None => format!("Warren does not support {protocol}, the protocol of {connections}"),
        }
    };
    counts.into_iter().map(note).collect()
}

/// No list of the source shows retained messages, so any sign of MQTT causes this note.
fn mqtt_note(connections: &[Value], queues: &[Value]) -> Option<String> {
    let uses_mqtt = connections
        .iter()
        .any(|row| text(row, "protocol").contains("MQTT"))
        || queues
            .iter()
            .any(|row| text(row, "name").starts_with(warren_model::mqtt::queues::PREFIX));
    uses_mqtt.then(|| {
        "persistent MQTT sessions are copied and linked, but retained messages, wills and clean sessions do not move; publish retained values again on Warren".to_owned()
    })
}

/// Compares the links' needs with the limits of a virtual host or of their user.
fn limit_notes(row: &Value) -> Vec<String> {
    let owner = if row["user"].is_string() {
        "user"
    } else {
        "vhost"
    };
    let needs = [
        (
            "max-connections",
            "one connection for each Warren node, virtual host and 256 queues, and one for each queue that --amqp10 selects",
        ),
        ("max-channels", "one channel for each queue"),
    ];
    let note = |(key, need): (&str, &str)| {
        let (limit, name) = (row["value"][key].as_u64()?, text(row, owner));
        Some(format!(
            "{owner} '{name}' has {key} {limit} on RabbitMQ, and the links need {need}"
        ))
    };
    needs.into_iter().filter_map(note).collect()
}

fn size_notes(queues: &[Value], message_max: u64) -> Vec<String> {
    let is_too_large = |queue: &&Value| {
        let [bytes, messages] =
            ["message_bytes", "messages"].map(|key| queue[key].as_u64().unwrap_or(0));
        bytes > message_max.saturating_mul(messages.max(1))
    };
    let certain = first_and_more(queues.iter().filter(is_too_large).map(Object::queue));
    let certain =
        certain.map(|named| format!("{named}: the average message size exceeds Warren's limit"));
    let general = format!(
        "a message above the size limit of {message_max} bytes stays on RabbitMQ and stops its link; set limits.message_bytes_max to RabbitMQ's max_message_size, whose default was 128 MiB before 4.0"
    );
    certain.into_iter().chain([general]).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use serde_json::json;

    #[test]
    fn protocols_that_need_attention_are_counted() {
        let protocols = [
            "AMQP 0-9-1",
            "Web MQTT 5-0",
            "Direct 0-9-1",
            "AMQP 1-0",
            "Web MQTT 5-0",
            "XMPP",
        ];
        let connections = protocols.map(|protocol| json!({"protocol": protocol}));
        let notes = protocol_notes(&connections);
        assert!(
            notes[0].contains("2 connections; Warren needs web_mqtt.listen"),
            "{notes:?}"
        );
        assert_eq!(
            notes[1..],
            ["Warren does not support XMPP, the protocol of 1 connection"]
        );
        assert!(mqtt_note(&connections, &[]).is_some());
        assert!(mqtt_note(&[], &[json!({"name": "mqtt-subscription-aqos1"})]).is_some());
        assert!(mqtt_note(&connections[..1], &[json!({"name": "a"})]).is_none());
    }

    #[test]
    fn queue_is_named_only_if_it_must_have_an_oversized_message() {
        let queue = |name, messages| json!({"vhost": "/", "name": name, "message_bytes": 201, "messages": messages});
        let notes = size_notes(&[queue("small", 3), queue("large", 2)], 100);
        assert!(
            notes[0].starts_with("queue 'large' in vhost '/': "),
            "{notes:?}"
        );
    }

    #[test]
    fn non_durable_exchange_is_named_if_it_leads_to_a_durable_queue() {
        let object = |name, durable| json!({"vhost": "/", "name": name, "durable": durable});
        let bind = |source, kind, to| json!({"vhost": "/", "source": source, "destination_type": kind, "destination": to});
        let topology = Topology {
            queues: vec![object("billing", true), object("screen", false)],
            exchanges: vec![
                object("news", false),
                object("inner", true),
                object("shop", false),
            ],
            bindings: vec![
                bind("news", "queue", "screen"),
                bind("shop", "exchange", "inner"),
                bind("inner", "queue", "billing"),
            ],
        };
        let note = non_durable_exchange_note(&topology).unwrap();
        assert!(note.starts_with("exchange 'shop' in vhost '/': "), "{note}");
    }

    #[test]
    fn expiring_quorum_queue_must_be_drained_early() {
        let queue = json!({"name": "q", "type": "quorum", "arguments": {"x-expires": 1000}});
        let notes = linked_queue_notes(&[&queue], &[]);
        assert!(notes[1].contains("the original can expire"), "{notes:?}");
    }

    #[test]
    fn exclusive_consumers_and_low_delivery_limits_are_named() {
        let locked = json!({"vhost": "/", "name": "locked", "arguments": {"x-delivery-limit": -1}});
        let fragile = json!({"vhost": "/", "name": "fragile", "effective_policy_definition": {"delivery-limit": 0}});
        let notes = linked_queue_notes(
            &[&locked, &fragile],
            &[json!({"queue": locked, "exclusive": true})],
        );
        assert!(notes[0].starts_with("queue 'locked' in vhost '/': an exclusive"));
        assert!(notes[1].starts_with("queue 'fragile' in vhost '/': the delivery limit"));
    }
}
