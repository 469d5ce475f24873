//! The message properties that a shovel replaces.

use super::DefinitionError;
use super::fields::{Fields, is_empty_list};
use serde_json::Value;
use warren_amqp091::{Properties, ShortStr};

/// An encoded property list whose properties replace those of each message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PropertyOverrides(Vec<u8>);

impl PropertyOverrides {
    /// Returns `None` if the value replaces no property.
    pub(super) fn parse(value: &Value) -> Result<Option<Self>, DefinitionError> {
        if is_empty_list(value) {
            return Ok(None);
        }
        let mut fields = Fields::new(value)?;
        let [
            content_type,
            content_encoding,
            correlation_id,
            reply_to,
            expiration,
        ] = [
            "content_type",
            "content_encoding",
            "correlation_id",
            "reply_to",
            "expiration",
        ]
        .map(|key| fields.name(key));
        let [message_id, kind, user_id, app_id, cluster_id] =
            ["message_id", "type", "user_id", "app_id", "cluster_id"].map(|key| fields.name(key));
        let properties = Properties {
            content_type: short(&content_type)?,
            content_encoding: short(&content_encoding)?,
            headers: None,
            delivery_mode: fields.integer("delivery_mode", 1..=2)?,
            priority: fields.integer("priority", 0..=u8::MAX)?,
            correlation_id: short(&correlation_id)?,
            reply_to: short(&reply_to)?,
            expiration: short(&expiration)?,
            message_id: short(&message_id)?,
            timestamp: fields.integer("timestamp", 0..=u64::MAX)?,
            kind: short(&kind)?,
            user_id: short(&user_id)?,
            app_id: short(&app_id)?,
            cluster_id: short(&cluster_id)?,
        };
        fields.finish()?;
        let mut encoded = Vec::new();
        properties.encode(&mut encoded);
        Ok((properties != Properties::default()).then_some(Self(encoded)))
    }

    fn properties(&self) -> Properties<'_> {
        Properties::parse(&self.0).unwrap_or_default()
    }

    pub(crate) fn sets_user_id(&self) -> bool {
        self.properties().user_id.is_some()
    }

    pub(crate) fn apply<'a>(&'a self, message: Properties<'a>) -> Properties<'a> {
        let new = self.properties();
        Properties {
            content_type: new.content_type.or(message.content_type),
            content_encoding: new.content_encoding.or(message.content_encoding),
            headers: message.headers,
            delivery_mode: new.delivery_mode.or(message.delivery_mode),
            priority: new.priority.or(message.priority),
            correlation_id: new.correlation_id.or(message.correlation_id),
            reply_to: new.reply_to.or(message.reply_to),
            expiration: new.expiration.or(message.expiration),
            message_id: new.message_id.or(message.message_id),
            timestamp: new.timestamp.or(message.timestamp),
            kind: new.kind.or(message.kind),
            user_id: new.user_id.or(message.user_id),
            app_id: new.app_id.or(message.app_id),
            cluster_id: new.cluster_id.or(message.cluster_id),
        }
    }
}

fn short(
    field: &Result<Option<String>, DefinitionError>,
) -> Result<Option<ShortStr<'_>>, DefinitionError> {
    let text = field.as_ref().map_err(Clone::clone)?;
    Ok(text.as_deref().map(ShortStr::truncated))
}
