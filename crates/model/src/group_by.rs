//! The setting that selects a message's group: the queue argument `x-group-by`, or the policy key
//! `group-by`.

use std::fmt;

/// The part of a message that holds the key of its group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupBy {
    /// The routing key.
    RoutingKey,
    /// The header with this name.
    Header(Box<str>),
    /// A basic property.
    Property(GroupProperty),
}

/// A basic property that can hold a group's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupProperty {
    MessageId,
    CorrelationId,
    Timestamp,
    Type,
    ReplyTo,
    UserId,
    AppId,
}

const PROPERTIES: [(&str, GroupProperty); 7] = [
    ("message_id", GroupProperty::MessageId),
    ("correlation_id", GroupProperty::CorrelationId),
    ("timestamp", GroupProperty::Timestamp),
    ("type", GroupProperty::Type),
    ("reply_to", GroupProperty::ReplyTo),
    ("user_id", GroupProperty::UserId),
    ("app_id", GroupProperty::AppId),
];

impl GroupBy {
    /// The queue argument.
    pub const ARGUMENT: &str = "x-group-by";
    /// The policy key.
    pub const POLICY_KEY: &str = "group-by";

    /// Parses the setting's value. Returns `None` if it is invalid.
    pub fn parse(value: &[u8]) -> Option<Self> {
        if value == b"routing-key" {
            return Some(Self::RoutingKey);
        }
        match std::str::from_utf8(value).ok()?.split_once(':')? {
            ("header", name) if (1..=255).contains(&name.len()) => Some(Self::Header(name.into())),
            ("property", name) => {
                let (_, property) = PROPERTIES.iter().find(|(known, _)| *known == name)?;
                Some(Self::Property(*property))
            }
            _ => None,
        }
    }

    /// Describes the valid values. The text leaves room for a queue's name in an AMQP reply.
    pub fn accepted_values() -> String {
        let properties = PROPERTIES.map(|(name, _)| name).join(", ");
        format!("routing-key, header:NAME or property:NAME ({properties})")
    }
}

impl fmt::Display for GroupBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RoutingKey => f.write_str("routing-key"),
            Self::Header(name) => write!(f, "header:{name}"),
            Self::Property(property) => {
                let found = PROPERTIES.iter().find(|(_, known)| known == property);
                write!(f, "property:{}", found.map_or("", |(name, _)| name))
            }
        }
    }
}
