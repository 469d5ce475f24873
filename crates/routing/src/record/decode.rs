//! Decodes records, and rejects any bytes that [`super::encode`] would not produce.

use std::borrow::Cow;
use warren_model::author::{Author, ExternalAuthor, ExternalRights};
use warren_model::command::{
    ApplyTo, DeclareExchange, Destination, ParameterKey, PasswordHashing, Permission, Policy,
    QueueLocation, TopicPermission, User, UserLimit, VhostDetails, VhostLimit,
};
use warren_model::exposure::{Exposure, Holder, UserBinding};
use warren_model::link::{Halt, RequeueCause, SourceFailures, StreamPosition};
use warren_model::mqtt::Store;
use warren_model::{FeatureLevel, Incarnation, NodeId, QueueId, SessionId, ShardId};

use super::ring::RingRecord;
use super::{BindingKey, QueueValue, Record, RoutingRecordError, VERSION, kind};
use crate::command::members::{NodeRecord, PlacementRecord};
use crate::table::ring::ShardOptions;
use crate::vhost::authors::Authorship;
use crate::vhost::limits::Limits;
use warren_model::ring::{NodeProfile, Pool, RecoveryEpoch, RingSettings, ShardRecovery};

impl<'a> Record<'a> {
    /// Decodes one record. References to other records are not checked.
    pub fn decode(key: &'a [u8], value: &'a [u8]) -> Result<Self, RoutingRecordError> {
        let corrupt = |reason| RoutingRecordError::Corrupt {
            key: key.escape_ascii().to_string(),
            reason,
        };
        match value.first() {
            None => return Err(corrupt("it has no value")),
            Some(&VERSION) => {}
            Some(&version) => {
                return Err(RoutingRecordError::Version {
                    key: key.escape_ascii().to_string(),
                    version,
                });
            }
        }
        let (mut k, mut v) = (Reader(key), Reader(&value[1..]));
        let record = read(&mut k, &mut v)
            .ok_or_else(|| corrupt("it is truncated or contains an unknown code"))?;
        if !k.0.is_empty() || !v.0.is_empty() {
            return Err(corrupt("it has trailing bytes"));
        }
        Ok(record)
    }
}

fn read<'a>(k: &mut Reader<'a>, v: &mut Reader<'a>) -> Option<Record<'a>> {
    let record = match k.u8()? {
        kind::CLUSTER => Record::Cluster {
            id: u128::from_be_bytes(v.array()?),
            shards: v.u16()?,
        },
        kind::EPOCH => Record::Epoch(v.u64()?),
        kind::LEVEL => Record::Level(FeatureLevel(v.u8()?)),
        kind::NODE => Record::Node(read_node(NodeId(k.u64()?), v)?),
        kind::SHARD => Record::Shard(ShardId(k.u16()?), NodeId(v.u64()?)),
        kind::PLACEMENT => {
            let mut nodes = || {
                (0..v.u16()?)
                    .map(|_| v.u64().map(NodeId))
                    .collect::<Option<_>>()
            };
            let (bootstrap_members, replicas) = (nodes()?, nodes()?);
            Record::Placement(
                ShardId(k.u16()?),
                PlacementRecord {
                    bootstrap_members,
                    replicas,
                },
            )
        }
        kind::NODE_PROFILE => Record::Ring(RingRecord::Profile(
            NodeId(k.u64()?),
            NodeProfile {
                weight: v.u16()?,
                zone: Some(v.sized_text()?).filter(|zone| !zone.is_empty()),
            },
        )),
        kind::RING_SETTINGS => Record::Ring(RingRecord::Settings(RingSettings {
            replicas: v.u8()?,
            shards_per_node: v.u16()?,
            initial_shards: v.u16()?,
        })),
        kind::SHARD_OPTIONS => Record::Ring(RingRecord::Options(
            ShardId(k.u16()?),
            ShardOptions {
                pool: Pool::from_code(v.u8()?),
                pinned_to: Some(v.sized_text()?).filter(|name| !name.is_empty()),
            },
        )),
        kind::ABSENT_NODE => Record::Ring(RingRecord::Absent(NodeId(k.u64()?))),
        kind::KEEPS_EXCHANGES => Record::Ring(RingRecord::KeepsExchanges(NodeId(k.u64()?))),
        kind::LAGGING_NODE => Record::Ring(RingRecord::Lagging(NodeId(k.u64()?))),
        kind::FORMER_MEMBER => Record::Ring(RingRecord::FormerMember {
            name: k.text()?.into_owned(),
            address: v.sized_text()?,
        }),
        kind::SHARD_RECOVERY => Record::Ring(RingRecord::Recovery(
            ShardId(k.u16()?),
            ShardRecovery {
                epoch: RecoveryEpoch(v.u16()?),
                survivor: match v.u8()? {
                    0 => None,
                    1 => Some(NodeId(v.u64()?)),
                    _ => return None,
                },
            },
        )),
        kind::DRAINING => Record::Draining(NodeId(k.u64()?)),
        kind::USER => Record::User(read_user(k.text()?.into_owned(), v)?),
        kind::VHOST => Record::Vhost(k.text()?.into_owned()),
        kind::PERMISSION => Record::Permission(Permission {
            user: k.text()?.into_owned(),
            vhost: k.text()?.into_owned(),
            configure: v.sized_text()?,
            write: v.sized_text()?,
            read: v.sized_text()?,
        }),
        kind::EXCHANGE => {
            let [durable, auto_delete, internal] = v.flags()?;
            Record::Exchange(DeclareExchange {
                vhost: k.text()?.into_owned(),
                name: k.text()?.into_owned(),
                kind: v.sized_text()?,
                durable,
                auto_delete,
                internal,
                arguments: v.rest().to_vec(),
            })
        }
        kind::QUEUE => Record::Queue {
            vhost: k.text()?,
            name: k.text()?.into_owned(),
            queue: read_queue(v)?,
        },
        kind::BINDING => Record::Binding(read_binding(k)?),
        kind::HISTORY => Record::History {
            vhost: k.text()?,
            exchange: k.text()?,
            id: QueueId(v.u64()?),
            shard: ShardId(v.u16()?),
        },
        kind::STORE => Record::Store {
            vhost: k.text()?,
            store: read_store(k)?,
            id: QueueId(v.u64()?),
            shard: ShardId(v.u16()?),
        },
        kind::REPLAY => Record::Replay(read_binding(k)?, v.u64()?),
        kind::DECLARER => Record::Declarer(read_binding(k)?, k.text()?),
        kind::EXPOSURE => Record::Exposure(read_exposure(k)?),
        kind::EXEMPTION => Record::Exemption(QueueId(k.u64()?), v.u64()?),
        kind::LINK_PROGRESS => Record::LinkProgress(read_parameter_key(k)?, read_link_progress(v)?),
        kind::MQTT_CLIENT => read_mqtt_client(k, v)?,
        kind::CONSUMER_GROUP => Record::ConsumerGroup(read_consumer_group(k, v)?),
        kind::POLICY => Record::Policy(read_policy(k, v)?),
        kind::TOPIC_PERMISSION => Record::TopicPermission(TopicPermission {
            user: k.text()?.into_owned(),
            vhost: k.text()?.into_owned(),
            exchange: k.text()?.into_owned(),
            write: v.sized_text()?,
            read: v.sized_text()?,
        }),
        kind::VHOST_LIMITS => Record::VhostLimits(
            k.text()?.into_owned(),
            read_limits(v, |code| match code {
                1 => Some(VhostLimit::MaxConnections),
                2 => Some(VhostLimit::MaxQueues),
                3 => Some(VhostLimit::MaxBytes),
                4 => Some(VhostLimit::MaxPublishRate),
                5 => Some(VhostLimit::MaxPublishByteRate),
                _ => None,
            })?,
        ),
        kind::USER_LIMITS => Record::UserLimits(
            k.text()?.into_owned(),
            read_limits(v, |code| match code {
                1 => Some(UserLimit::MaxConnections),
                2 => Some(UserLimit::MaxChannels),
                _ => None,
            })?,
        ),
        kind::VHOST_DETAILS => Record::VhostDetails(k.text()?.into_owned(), read_vhost_details(v)?),
        kind::VHOST_CREATION => Record::VhostCreation(k.text()?.into_owned(), v.u64()?),
        kind::PREVIOUS_ARGUMENTS => read_previous_arguments(k, v)?,
        kind::HIDDEN => read_hidden(k)?,
        kind::SWEEP_STEP => Record::SweepStep(u32::from_be_bytes(v.array()?)),
        kind::PARAMETER => Record::Parameter(read_parameter_key(k)?, v.sized_text()?),
        kind::LINK => Record::Link(read_parameter_key(k)?, read_link(v)?),
        kind::AUTHOR => Record::Author(
            read_parameter_key(k)?,
            Authorship {
                value_hash: v.array()?,
                author: read_author(v)?,
                // The mark is an optional last byte.
                is_deleted: !v.0.is_empty() && v.u8().filter(|mark| *mark == 1).map(|_| true)?,
            },
        ),
        kind::GLOBAL => Record::Global {
            name: k.text()?.into_owned(),
            value: v.sized_text()?,
        },
        _ => return None,
    };
    Some(record)
}

fn read_previous_arguments<'a>(k: &mut Reader<'a>, v: &mut Reader<'a>) -> Option<Record<'a>> {
    let (owner, vhost, name) = (k.u8()?, k.text()?.into_owned(), k.text()?.into_owned());
    let target = match owner {
        kind::EXCHANGE => Destination::Exchange(name),
        kind::QUEUE => Destination::Queue(name),
        _ => return None,
    };
    Some(Record::PreviousArguments(vhost, target, v.rest()))
}

fn read_hidden<'a>(k: &mut Reader<'a>) -> Option<Record<'a>> {
    let (object, vhost) = (k.u8()?, k.text()?.into_owned());
    let end = match object {
        kind::VHOST => None,
        kind::EXCHANGE => Some(Destination::Exchange(k.text()?.into_owned())),
        kind::QUEUE => Some(Destination::Queue(k.text()?.into_owned())),
        _ => return None,
    };
    Some(Record::Hidden(vhost, end))
}

fn read_store(k: &mut Reader<'_>) -> Option<Store> {
    let name = k.text()?;
    Store::ALL.into_iter().find(|store| store.name() == name)
}

fn read_binding<'a>(k: &mut Reader<'a>) -> Option<BindingKey<'a>> {
    Some(BindingKey {
        vhost: k.text()?,
        source: k.text()?,
        to_exchange: k.bool()?,
        destination: k.text()?,
        key: k.name()?,
        arguments: k.name()?,
    })
}

fn read_exposure(k: &mut Reader<'_>) -> Option<Exposure> {
    let mut text = || k.text().map(Cow::into_owned);
    let (user, vhost, source, name) = (text()?, text()?, text()?, text()?);
    let binding = UserBinding {
        user,
        vhost,
        source,
        key: k.name()?.into_owned(),
        destination: match k.bool()? {
            true => Destination::Exchange(name),
            false => Destination::Queue(name),
        },
    };
    let holder = Holder {
        queue: QueueId(k.u64()?),
        is_rekeyed: k.bool()?,
    };
    Some(Exposure { binding, holder })
}

fn read_node(id: NodeId, v: &mut Reader<'_>) -> Option<NodeRecord> {
    let state = v.u8().filter(|state| *state <= 2)?;
    Some(NodeRecord {
        id,
        up: state == 1,
        is_silent: state == 2,
        incarnation: Incarnation(v.u64()?),
        name: v.sized_text()?,
        address: v.sized_text()?,
        amqp: v.sized_text()?,
        http: v.sized_text()?,
    })
}

fn read_policy(k: &mut Reader<'_>, v: &mut Reader<'_>) -> Option<Policy> {
    let (vhost, operator) = (k.text()?.into_owned(), k.bool()?);
    let name = k.text()?.into_owned();
    let apply_to = match v.u8()? {
        0 => ApplyTo::All,
        1 => ApplyTo::Exchanges,
        2 => ApplyTo::Queues,
        3 => ApplyTo::ClassicQueues,
        4 => ApplyTo::QuorumQueues,
        5 => ApplyTo::Streams,
        _ => return None,
    };
    Some(Policy {
        vhost,
        operator,
        name,
        apply_to,
        priority: i64::from_be_bytes(v.array()?),
        pattern: v.sized_text()?,
        definition: v.rest().to_vec(),
    })
}

/// Reads one or more limits, which must be in ascending order of their codes.
fn read_limits<L: Ord + Copy>(
    v: &mut Reader<'_>,
    limit: impl Fn(u8) -> Option<L>,
) -> Option<Limits<L>> {
    let mut limits = Limits::new();
    let mut last = 0;
    while !v.0.is_empty() {
        let code = v.u8()?;
        if code <= last {
            return None;
        }
        last = code;
        limits.insert(limit(code)?, i64::from_be_bytes(v.array()?));
    }
    (!limits.is_empty()).then_some(limits)
}

fn read_parameter_key(k: &mut Reader<'_>) -> Option<ParameterKey> {
    Some(ParameterKey {
        vhost: k.text()?.into_owned(),
        component: k.text()?.into_owned(),
        name: k.text()?.into_owned(),
    })
}

fn read_link(v: &mut Reader<'_>) -> Option<crate::LinkState> {
    let optional = |v: &mut Reader<'_>| Some(if v.bool()? { Some(v.u64()?) } else { None });
    Some(crate::LinkState {
        value_hash: v.array()?,
        revision: v.u64()?,
        paused: v.bool()?,
        owner: optional(v)?.map(NodeId),
        remaining: optional(v)?,
    })
}

fn read_author(v: &mut Reader<'_>) -> Option<Author> {
    let mut rights = match v.u8()? {
        1 => return Some(Author::Administrator),
        2 => return Some(Author::Internal(v.sized_text()?)),
        3 => ExternalRights::Remote,
        4 => ExternalRights::LookedUp,
        5 => ExternalRights::Scopes(Vec::new()),
        _ => return None,
    };
    let tag_count = v.u64()?;
    let (name, backend, address) = (v.sized_text()?, v.sized_text()?, v.sized_text()?);
    let tags = (0..tag_count)
        .map(|_| v.sized_text())
        .collect::<Option<_>>()?;
    while let ExternalRights::Scopes(scopes) = &mut rights
        && !v.0.is_empty()
    {
        scopes.push(v.sized_text()?);
    }
    Some(Author::External(Box::new(ExternalAuthor {
        name,
        backend,
        address,
        tags,
        rights,
    })))
}

fn read_link_progress(v: &mut Reader<'_>) -> Option<crate::LinkProgress> {
    let optional = |v: &mut Reader<'_>| Some(if v.bool()? { Some(v.u64()?) } else { None });
    let mut progress = crate::LinkProgress {
        first_revision: optional(v)?,
        ..crate::LinkProgress::default()
    };
    if v.bool()? {
        progress.position = Some(StreamPosition {
            source: [v.u64()?, v.u64()?],
            offset: optional(v)?,
        });
    }
    if v.bool()? {
        progress.downstream_name = Some(v.sized_text()?);
    }
    while !v.0.is_empty() {
        let link = u32::from_be_bytes(v.array()?);
        match v.u8()? {
            end @ (0 | 1)
                if progress.failures.is_empty()
                    && progress.halts.keys().next_back() < Some(&link) =>
            {
                let halt = Halt {
                    is_at_source: end == 1,
                    reason: v.sized_text()?,
                };
                progress.halts.insert(link, halt);
            }
            2 if progress.failures.keys().next_back() < Some(&link) => {
                progress.failures.insert(link, read_source_failures(v)?);
            }
            _ => return None,
        }
    }
    (progress != crate::LinkProgress::default()).then_some(progress)
}

fn read_source_failures(v: &mut Reader<'_>) -> Option<SourceFailures> {
    Some(SourceFailures {
        streak: v.u8()?,
        cause: match v.u8()? {
            0 => None,
            1 => Some(RequeueCause::Closed),
            2 => Some(RequeueCause::Lost),
            3 => Some(RequeueCause::InternalError),
            4 => Some(RequeueCause::Stalled),
            _ => return None,
        },
        count: u32::from_be_bytes(v.array()?),
    })
}

fn read_vhost_details(v: &mut Reader<'_>) -> Option<VhostDetails> {
    let (default, description) = (v.sized_text()?, v.sized_text()?);
    let mut tags = Vec::new();
    while !v.0.is_empty() {
        tags.push(v.sized_text()?);
    }
    Some(VhostDetails {
        description,
        tags,
        default_queue_type: (!default.is_empty()).then_some(default),
    })
}

fn read_user(name: String, v: &mut Reader<'_>) -> Option<User> {
    let hashing = match v.u8()? {
        1 => PasswordHashing::SaltedSha256,
        2 => PasswordHashing::SaltedSha512,
        3 => PasswordHashing::Argon2id,
        _ => return None,
    };
    let password_hash = v.sized()?.to_vec();
    let mut tags = Vec::new();
    while !v.0.is_empty() {
        tags.push(v.sized_text()?);
    }
    Some(User {
        name,
        password_hash,
        hashing,
        tags,
    })
}

fn read_mqtt_client<'a>(k: &mut Reader<'_>, v: &mut Reader<'_>) -> Option<Record<'a>> {
    use crate::ClientState::{Connected, Ended, Replaced};
    let session = SessionId {
        node: NodeId(k.u64()?),
        incarnation: Incarnation(k.u64()?),
        number: k.u64()?,
    };
    let mut client = crate::MqttClient {
        state: *[Connected, Replaced, Ended].get(usize::from(v.u8()?))?,
        claimed_at: v.u64()?,
        vhost: v.sized_text()?.into(),
        client_id: v.sized_text()?.into(),
        will: None,
    };
    if !v.0.is_empty() {
        client.will = Some(Box::new(warren_model::mqtt_client::Will {
            delay_s: u32::from_be_bytes(v.array()?),
            internal_user: match v.bool()? {
                true => Some(v.sized_text()?),
                false => None,
            },
            record: v.rest().to_vec(),
        }));
    }
    Some(Record::MqttClient(session, client))
}

fn read_consumer_group(k: &mut Reader<'_>, v: &mut Reader<'_>) -> Option<crate::ConsumerGroup> {
    let mut group = crate::ConsumerGroup {
        stream: QueueId(k.u64()?),
        name: k.text()?.into_owned(),
        partition: match v.bool()? {
            true => Some(u32::from_be_bytes(v.array()?)),
            false => None,
        },
        members: Vec::new(),
        active: None,
    };
    while !v.0.is_empty() {
        let member = warren_model::consumer_group::GroupMember {
            session: SessionId {
                node: NodeId(v.u64()?),
                incarnation: Incarnation(v.u64()?),
                number: v.u64()?,
            },
            serial: v.u64()?,
            subscription: v.u8()?,
        };
        if v.bool()? && group.active.replace(member).is_some() {
            return None;
        }
        group.members.push(member);
    }
    group.active.is_some().then_some(group)
}

fn read_queue<'a>(v: &mut Reader<'a>) -> Option<QueueValue<'a>> {
    let [durable, auto_delete, exclusive] = v.flags()?;
    let id = QueueId(v.u64()?);
    let place = match v.u8()? {
        0 => QueueLocation::Shard(ShardId(v.u16()?)),
        1 => QueueLocation::Node(NodeId(v.u64()?), Incarnation(v.u64()?)),
        _ => return None,
    };
    let exclusive = match exclusive {
        false => None,
        true => Some(SessionId {
            node: NodeId(v.u64()?),
            incarnation: Incarnation(v.u64()?),
            number: v.u64()?,
        }),
    };
    Some(QueueValue {
        id,
        place,
        durable,
        auto_delete,
        exclusive,
        arguments: v.rest(),
    })
}

/// The unread part of a key or a value.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    pub(crate) fn bool(&mut self) -> Option<bool> {
        match self.u8()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    /// Three flags in one octet, lowest bit first.
    fn flags(&mut self) -> Option<[bool; 3]> {
        let flags = self.u8()?;
        (flags < 8).then_some([flags & 1 != 0, flags & 2 != 0, flags & 4 != 0])
    }

    fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    pub(crate) fn sized(&mut self) -> Option<&'a [u8]> {
        let len = u32::from_be_bytes(self.array()?) as usize;
        let (bytes, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(bytes)
    }

    pub(crate) fn sized_text(&mut self) -> Option<String> {
        String::from_utf8(self.sized()?.to_vec()).ok()
    }

    /// Reads an escaped name from a key, up to and including its terminator.
    fn name(&mut self) -> Option<Cow<'a, [u8]>> {
        let bytes = self.0;
        let first = bytes.iter().position(|byte| *byte == 0)?;
        if *bytes.get(first + 1)? == 0 {
            self.0 = &bytes[first + 2..];
            return Some(Cow::Borrowed(&bytes[..first]));
        }
        let mut name = Vec::new();
        let mut at = 0;
        loop {
            match (*bytes.get(at)?, bytes.get(at + 1)) {
                (0, Some(0)) => break,
                (0, Some(0xff)) => {
                    name.push(0);
                    at += 2;
                }
                (0, _) => return None,
                (byte, _) => {
                    name.push(byte);
                    at += 1;
                }
            }
        }
        self.0 = &bytes[at + 2..];
        Some(Cow::Owned(name))
    }

    pub(crate) fn text(&mut self) -> Option<Cow<'a, str>> {
        match self.name()? {
            Cow::Borrowed(bytes) => std::str::from_utf8(bytes).ok().map(Cow::Borrowed),
            Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::Owned),
        }
    }
}
