//! Describes a stored record as a kind and named fields, for operators who compare the tables of
//! two nodes. Password hashes are omitted.

use crate::record::{QueueValue, Record, RoutingRecordError};
use warren_model::command::{Destination, QueueLocation};
use warren_model::exposure::Exposure;
use warren_model::{NodeId, redact};

/// A human-readable description of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordDescription {
    /// `vhost`, `user`, `exchange`, `queue`, `binding` and so on.
    pub kind: &'static str,
    /// The name and value of each field, except password hashes.
    pub fields: Vec<(&'static str, String)>,
    /// The raw argument table, if this kind of record has one.
    pub arguments: Option<Vec<u8>>,
}

/// Describes a record returned by [`Table::records`](crate::Table::records).
///
/// # Errors
/// If the record is corrupt or has an unknown version.
pub fn describe_record(key: &[u8], value: &[u8]) -> Result<RecordDescription, RoutingRecordError> {
    Ok(describe(Record::decode(key, value)?))
}

fn describe(record: Record<'_>) -> RecordDescription {
    let mut arguments = None;
    let (kind, fields) = match record {
        Record::Cluster { id, shards } => (
            "cluster",
            vec![("id", format!("{id:032x}")), ("shards", shards.to_string())],
        ),
        Record::Epoch(epoch) => ("ring_epoch", vec![("epoch", epoch.to_string())]),
        Record::Level(level) => ("level", vec![("level", level.0.to_string())]),
        Record::Node(node) => (
            "node",
            vec![
                ("name", node.name),
                ("node", node.id.to_string()),
                ("address", node.address),
                ("amqp", node.amqp),
                ("http", node.http),
                ("incarnation", node.incarnation.0.to_string()),
                (
                    "up",
                    if node.is_silent {
                        "silent".into()
                    } else {
                        node.up.to_string()
                    },
                ),
            ],
        ),
        Record::Shard(shard, node) => (
            "shard_given",
            vec![("shard", shard.0.to_string()), ("node", node.to_string())],
        ),
        Record::Placement(shard, placed) => (
            "shard_placement",
            vec![
                ("shard", shard.0.to_string()),
                ("founders", format_nodes(&placed.bootstrap_members)),
                ("replicas", format_nodes(&placed.replicas)),
            ],
        ),
        Record::Ring(record) => record.describe(),
        Record::LinkProgress(parameter, progress) => {
            let number = |number: Option<u64>| number.map(|n| n.to_string()).unwrap_or_default();
            let offset = progress.position.and_then(|position| position.offset);
            let name = progress.downstream_name.unwrap_or_default();
            let fields = vec![
                ("vhost", parameter.vhost),
                ("component", parameter.component),
                ("name", parameter.name),
                ("first_revision", number(progress.first_revision)),
                ("offset", number(offset)),
                ("downstream_name", name),
                ("halted", progress.halts.len().to_string()),
            ];
            ("link progress", fields)
        }
        Record::MqttClient(session, client) => {
            let delay = client.will.map(|will| will.delay_s.to_string());
            let fields = vec![
                ("session", session.to_string()),
                ("vhost", client.vhost.to_string()),
                ("client_id", client.client_id.to_string()),
                ("state", format!("{:?}", client.state).to_lowercase()),
                ("will_delay_s", delay.unwrap_or_default()),
            ];
            ("mqtt_client", fields)
        }
        Record::ConsumerGroup(group) => {
            let members = group.members.iter().map(|member| {
                let mark = if group.active == Some(*member) {
                    "*"
                } else {
                    ""
                };
                format!("{}/{}{mark}", member.session, member.subscription)
            });
            let members = members.collect::<Vec<_>>().join(",");
            let partition = group.partition.map(|index| index.to_string());
            let fields = vec![
                ("stream", group.stream.0.to_string()),
                ("name", group.name),
                ("partition", partition.unwrap_or_default()),
                ("members", members),
            ];
            ("consumer_group", fields)
        }
        Record::Hidden(vhost, end) => {
            let mut fields = vec![("vhost", vhost)];
            fields.extend(end.map(|end| match end {
                Destination::Exchange(name) => ("exchange", name),
                Destination::Queue(name) => ("queue", name),
            }));
            ("deleted", fields)
        }
        Record::SweepStep(step) => ("sweep_step", vec![("records", step.to_string())]),
        Record::Draining(node) => ("draining", vec![("node", node.to_string())]),
        Record::User(user) => (
            "user",
            vec![("name", user.name), ("tags", user.tags.join(","))],
        ),
        Record::Vhost(name) => ("vhost", vec![("name", name)]),
        Record::Permission(permission) => (
            "permission",
            vec![
                ("user", permission.user),
                ("vhost", permission.vhost),
                ("configure", permission.configure),
                ("write", permission.write),
                ("read", permission.read),
            ],
        ),
        Record::Exchange(exchange) => {
            arguments = Some(exchange.arguments);
            let fields = vec![
                ("vhost", exchange.vhost),
                ("name", exchange.name),
                ("type", exchange.kind),
                ("durable", exchange.durable.to_string()),
                ("auto_delete", exchange.auto_delete.to_string()),
                ("internal", exchange.internal.to_string()),
            ];
            ("exchange", fields)
        }
        Record::Queue { vhost, name, queue } => {
            arguments = Some(queue.arguments.to_vec());
            let mut fields = vec![("vhost", vhost.into_owned()), ("name", name)];
            fields.extend(queue_fields(&queue));
            ("queue", fields)
        }
        Record::Binding(binding) => {
            arguments = Some(binding.arguments.into_owned());
            let kind = if binding.to_exchange {
                "exchange"
            } else {
                "queue"
            };
            let key = String::from_utf8_lossy(&binding.key).into_owned();
            let fields = vec![
                ("vhost", binding.vhost.into_owned()),
                ("source", binding.source.into_owned()),
                ("destination_type", kind.to_owned()),
                ("destination", binding.destination.into_owned()),
                ("routing_key", key),
            ];
            ("binding", fields)
        }
        Record::History {
            vhost,
            exchange,
            id,
            shard,
        } => (
            "history",
            vec![
                ("vhost", vhost.into_owned()),
                ("exchange", exchange.into_owned()),
                ("id", id.0.to_string()),
                ("shard", shard.0.to_string()),
            ],
        ),
        Record::Store {
            vhost,
            store,
            id,
            shard,
        } => (
            "store",
            vec![
                ("vhost", vhost.into_owned()),
                ("name", store.name().to_owned()),
                ("id", id.0.to_string()),
                ("shard", shard.0.to_string()),
            ],
        ),
        Record::Declarer(binding, user) => {
            let mut binding = describe(Record::Binding(binding));
            binding.fields.push(("user", user.into_owned()));
            arguments = binding.arguments;
            ("declarer", binding.fields)
        }
        Record::Exposure(Exposure { binding, holder }) => {
            let (Destination::Queue(name) | Destination::Exchange(name)) = binding.destination;
            let fields = vec![
                ("vhost", binding.vhost),
                ("source", binding.source),
                ("destination", name),
                ("key", binding.key.escape_ascii().to_string()),
                ("user", binding.user),
                ("queue_id", holder.queue.0.to_string()),
                ("rekeyed", holder.is_rekeyed.to_string()),
            ];
            ("exposure", fields)
        }
        Record::Replay(binding, round) => {
            let mut binding = describe(Record::Binding(binding));
            binding.fields.push(("round", round.to_string()));
            arguments = binding.arguments;
            ("replay", binding.fields)
        }
        Record::Policy(policy) => {
            arguments = Some(policy.definition);
            let kind = if policy.operator {
                "operator_policy"
            } else {
                "policy"
            };
            let fields = vec![
                ("vhost", policy.vhost),
                ("name", policy.name),
                ("pattern", policy.pattern),
                ("apply-to", format!("{:?}", policy.apply_to)),
                ("priority", policy.priority.to_string()),
            ];
            (kind, fields)
        }
        Record::Global { name, value } => {
            ("global_parameter", vec![("name", name), ("value", value)])
        }
        Record::TopicPermission(permission) => (
            "topic_permission",
            vec![
                ("user", permission.user),
                ("vhost", permission.vhost),
                ("exchange", permission.exchange),
                ("write", permission.write),
                ("read", permission.read),
            ],
        ),
        Record::VhostLimits(vhost, limits) => (
            "vhost_limits",
            vec![("vhost", vhost), ("limits", format!("{limits:?}"))],
        ),
        Record::UserLimits(user, limits) => (
            "user_limits",
            vec![("user", user), ("limits", format!("{limits:?}"))],
        ),
        Record::VhostDetails(vhost, details) => (
            "vhost_details",
            vec![
                ("vhost", vhost),
                ("description", details.description),
                ("tags", details.tags.join(",")),
                (
                    "default_queue_type",
                    details.default_queue_type.unwrap_or_default(),
                ),
            ],
        ),
        Record::PreviousArguments(vhost, target, previous) => {
            arguments = Some(previous.to_vec());
            let object = match target {
                Destination::Queue(name) => ("queue", name),
                Destination::Exchange(name) => ("exchange", name),
            };
            ("previous_arguments", vec![("vhost", vhost), object])
        }
        Record::Exemption(queue, bytes) => (
            "exemption",
            vec![
                ("queue_id", queue.0.to_string()),
                ("bytes", bytes.to_string()),
            ],
        ),
        Record::VhostCreation(vhost, index) => (
            "vhost_creation",
            vec![("vhost", vhost), ("index", index.to_string())],
        ),
        Record::Link(parameter, state) => (
            "link",
            vec![
                ("vhost", parameter.vhost),
                ("component", parameter.component),
                ("name", parameter.name),
                ("revision", state.revision.to_string()),
                ("paused", state.paused.to_string()),
                ("owner", format_nodes(state.owner.as_slice())),
                (
                    "remaining",
                    state.remaining.map(|n| n.to_string()).unwrap_or_default(),
                ),
            ],
        ),
        Record::Author(key, authorship) => (
            "author",
            vec![
                ("vhost", key.vhost),
                ("component", key.component),
                ("name", key.name),
                ("author", format!("{:?}", authorship.author)),
                ("is_deleted", authorship.is_deleted.to_string()),
            ],
        ),
        // The value may contain passwords.
        Record::Parameter(parameter, value) => {
            let is_link = warren_model::link::is_startable(&parameter.component);
            let mut fields = vec![
                ("vhost", parameter.vhost),
                ("component", parameter.component),
                ("name", parameter.name),
            ];
            if !is_link {
                fields.push(("value", redact::value(&value).into_owned()));
            }
            ("parameter", fields)
        }
    };
    RecordDescription {
        kind,
        fields,
        arguments,
    }
}

fn queue_fields(queue: &QueueValue<'_>) -> Vec<(&'static str, String)> {
    let place = match queue.place {
        QueueLocation::Shard(shard) => format!("shard {}", shard.0),
        QueueLocation::Node(node, incarnation) => {
            format!("node {node}, incarnation {}", incarnation.0)
        }
    };
    vec![
        ("id", queue.id.0.to_string()),
        ("place", place),
        ("durable", queue.durable.to_string()),
        ("auto_delete", queue.auto_delete.to_string()),
        ("exclusive", queue.exclusive.is_some().to_string()),
    ]
}

fn format_nodes(nodes: &[NodeId]) -> String {
    let names: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    names.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ApplyOutput, Table};
    use warren_model::Command;
    use warren_model::command::{PasswordHashing, User};

    #[test]
    fn descriptions_cover_all_records_and_omit_password_hashes() {
        let mut table = Table::new();
        let user = User {
            name: "someone".into(),
            password_hash: b"a secret hash".to_vec(),
            hashing: PasswordHashing::Argon2id,
            tags: vec!["management".into()],
        };
        let commands = [
            Command::BootstrapCluster {
                cluster: 1,
                shards: 1,
            },
            Command::PutVhost { name: "v".into() },
            Command::PutUser(user),
        ];
        table.apply(1, &commands, &mut ApplyOutput::default());
        let all: Vec<RecordDescription> = table
            .records()
            .map(|(key, value)| describe_record(&key, &value).unwrap())
            .collect();
        let fields = vec![("name", "someone".into()), ("tags", "management".into())];
        assert!(all.contains(&RecordDescription {
            kind: "user",
            fields,
            arguments: None,
        }));
        let vhosts = all.iter().filter(|one| one.kind == "vhost").count();
        let exchanges = all.iter().filter(|one| one.kind == "exchange").count();
        assert_eq!((vhosts, exchanges), (2, 12));
        assert!(!format!("{all:?}").contains("secret"));
        assert!(describe_record(b"\xff", b"\x01").is_err());
    }
}
