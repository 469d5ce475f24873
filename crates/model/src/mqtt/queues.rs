//! The names of the queues that hold MQTT sessions and shared subscriptions. Those of sessions are
//! RabbitMQ's, so that imported queues, policies and permissions keep working.

use warren_amqp091::{Table, Value};

/// The start of all names.
pub const PREFIX: &str = "mqtt-subscription-";

/// The start of the names of the queues in which RabbitMQ delays wills. Warren has no such queues.
pub const RABBITMQ_WILL_PREFIX: &str = "mqtt-will-";

/// The header by which a session's queue recognizes a repeated QoS 2 publish.
pub const PUBLISH_ID_HEADER: &str = "x-mqtt-publish-id";

/// The longest client id whose queues have names of at most 255 bytes.
pub const CLIENT_ID_BYTES_MAX: usize = 255 - PREFIX.len() - QueueKind::Qos0.suffix().len();

/// The `x-expires` that RabbitMQ, and Warren before 2.0, give a session that asks for no expiry.
pub const FORMER_DEFAULT_EXPIRY_MS: i64 = 86_400_000;

/// The argument that is true if a client or an operator has asked for [`FORMER_DEFAULT_EXPIRY_MS`].
pub const EXPIRY_REQUESTED_ARGUMENT: &str = "x-expires-requested";

/// The argument that is true if a member has declared the queue of a shared subscription. Such a
/// queue ends with its last member, unlike one that an operator has declared.
pub const ENDS_WITH_MEMBERS_ARGUMENT: &str = "x-mqtt-ends-with-members";

/// How long the queue of a shared subscription outlasts its last member.
pub const GROUP_LINGER_S: u32 = 30;

/// The number of messages beyond which a QoS 0 queue drops its oldest ones by default.
pub const QOS0_MESSAGES_MAX: u32 = 65_536;

/// Like [`QOS0_MESSAGES_MAX`], for the bytes of their bodies.
pub const QOS0_BYTES_MAX: u32 = 32 << 20;

/// The start of a shared subscription's filter.
pub const SHARE_PREFIX: &str = "$share/";

/// Returns whether this is an MQTT queue whose `x-expires` is only the former default.
pub fn has_unrequested_expiry(name: &str, arguments: Table<'_>) -> bool {
    let expires_ms = || arguments.get("x-expires")?.as_integer();
    QueueKind::of(name).is_some()
        && expires_ms() == Some(FORMER_DEFAULT_EXPIRY_MS.into())
        && arguments.get(EXPIRY_REQUESTED_ARGUMENT) != Some(Value::Bool(true))
}

/// The purpose of an MQTT queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum QueueKind {
    /// A session's subscriptions at QoS 0.
    Qos0,
    /// A session's subscriptions at QoS 1 and 2.
    Qos1,
    /// One shared subscription.
    Shared,
}

impl QueueKind {
    /// Recognizes the name of an MQTT queue.
    pub fn of(queue: &str) -> Option<Self> {
        let rest = queue.strip_prefix(PREFIX)?;
        [Self::Qos0, Self::Qos1, Self::Shared]
            .into_iter()
            .find(|kind| rest.ends_with(kind.suffix()))
    }

    /// Returns the name of a queue. `owner` is a client id, or the `group/filter` of a shared
    /// subscription.
    pub fn name(self, owner: &str) -> String {
        self.name_parts(owner).concat()
    }

    /// Returns the parts of that name, for a caller that must not allocate.
    pub fn name_parts(self, owner: &str) -> [&str; 3] {
        [PREFIX, owner, self.suffix()]
    }

    /// Returns the `owner` in the name of a queue of this kind.
    pub fn owner(self, queue: &str) -> Option<&str> {
        queue.strip_prefix(PREFIX)?.strip_suffix(self.suffix())
    }

    const fn suffix(self) -> &'static str {
        match self {
            Self::Qos0 => "qos0",
            Self::Qos1 => "qos1",
            Self::Shared => "/shared",
        }
    }
}
