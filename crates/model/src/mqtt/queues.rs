//! The names of the queues that hold MQTT sessions and shared subscriptions. Those of sessions are
//! RabbitMQ's, so that imported queues, policies and permissions keep working.

/// The start of all names.
pub const PREFIX: &str = "mqtt-subscription-";

/// The start of the names of the queues in which RabbitMQ delays wills. Warren has no such queues.
pub const RABBITMQ_WILL_PREFIX: &str = "mqtt-will-";

/// The header by which a session's queue recognizes a repeated QoS 2 publish.
pub const PUBLISH_ID_HEADER: &str = "x-mqtt-publish-id";

/// The longest client id whose queues have names of at most 255 bytes.
pub const CLIENT_ID_BYTES_MAX: usize = 255 - PREFIX.len() - QueueKind::Qos0.suffix().len();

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
        [PREFIX, owner, self.suffix()].concat()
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
