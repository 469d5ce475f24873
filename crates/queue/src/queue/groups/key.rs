//! Finds the key of a message's group in its record.

use std::borrow::Cow;
use warren_amqp091::{Properties, Value};
use warren_model::group_by::{GroupBy, GroupProperty};
use warren_model::link::ORIGINAL_ROUTING_KEY;
use warren_model::long_id::LongId;
use warren_model::message::Message;

/// Returns a message's key, or `None` if it is missing or empty.
pub(super) fn group_key<'a>(record: &'a [u8], group_by: &GroupBy) -> Option<Cow<'a, [u8]>> {
    let message = Message::read(record, 0).ok()?;
    let properties = || Properties::parse(message.properties).ok();
    let key = match group_by {
        GroupBy::RoutingKey => key_before_federation(&message)
            .unwrap_or(message.routing_key)
            .into(),
        GroupBy::Header(name) => header_key(properties()?.headers?.get(name)?)?,
        GroupBy::Property(property) => property_key(&properties()?, *property)?,
    };
    (!key.is_empty()).then_some(key)
}

/// A federated queue's link gives every message the queue's name as its routing key, which would
/// merge all groups.
fn key_before_federation<'a>(message: &Message<'a>) -> Option<&'a [u8]> {
    if !message.exchange.is_empty() {
        return None;
    }
    let headers = Properties::parse(message.properties).ok()?.headers?;
    let Value::LongStr(key) = headers.get(ORIGINAL_ROUTING_KEY)? else {
        return None;
    };
    headers.get("x-received-from").map(|_| key)
}

/// Client libraries differ in the types that they choose, so a scalar equals its text.
fn header_key(value: Value<'_>) -> Option<Cow<'_, [u8]>> {
    Some(match value {
        Value::Void => return None,
        Value::LongStr(bytes) | Value::Bytes(bytes) => bytes.into(),
        Value::I8(_)
        | Value::U8(_)
        | Value::I16(_)
        | Value::U16(_)
        | Value::I32(_)
        | Value::U32(_)
        | Value::I64(_)
        | Value::L64(_) => text(value.as_integer()?),
        Value::Bool(flag) => text(flag),
        Value::F32(number) => text(number),
        Value::F64(number) => text(number),
        Value::Timestamp(seconds) => text(seconds),
        Value::Decimal { .. } | Value::Array(_) | Value::Table(_) => {
            let mut encoded = Vec::new();
            value.encode(&mut encoded);
            encoded.into()
        }
    })
}

fn property_key<'a>(properties: &Properties<'a>, property: GroupProperty) -> Option<Cow<'a, [u8]>> {
    let value = match property {
        GroupProperty::Timestamp => return properties.timestamp.map(text),
        GroupProperty::MessageId => return LongId::Message.read(properties).map(Cow::from),
        GroupProperty::CorrelationId => return LongId::Correlation.read(properties).map(Cow::from),
        GroupProperty::Type => properties.kind,
        GroupProperty::ReplyTo => properties.reply_to,
        GroupProperty::UserId => properties.user_id,
        GroupProperty::AppId => return LongId::Group.read(properties).map(Cow::from),
    };
    Some(value?.as_bytes().into())
}

fn text<'a>(value: impl ToString) -> Cow<'a, [u8]> {
    value.to_string().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_amqp091::ShortStr;

    #[test]
    fn header_types_of_different_clients_give_one_key() {
        let values = [
            Value::LongStr(b"42"),
            Value::Bytes(b"42"),
            Value::U8(42),
            Value::I64(42),
            Value::F64(42.0),
        ];
        for value in values {
            assert_eq!(header_key(value).unwrap(), &b"42"[..], "{value:?}");
        }
        assert_eq!(header_key(Value::Void), None);
    }

    #[test]
    fn each_setting_selects_its_part_of_the_message() {
        let short = |text: &'static str| Some(ShortStr::new(text.as_bytes()).unwrap());
        let (mut properties, mut record) = (Vec::new(), Vec::new());
        let list = Properties {
            message_id: short("m"),
            correlation_id: short("c"),
            timestamp: Some(7),
            kind: short("t"),
            reply_to: short("r"),
            user_id: short("u"),
            app_id: short("a"),
            ..Properties::default()
        };
        list.encode(&mut properties);
        let message = Message {
            exchange: b"x",
            routing_key: b"",
            properties: &properties,
            body: b"",
            persistent: true,
            native: warren_model::message::Native::NONE,
        };
        message.append(&mut record);
        for (setting, key) in [
            ("routing-key", None),
            ("header:missing", None),
            ("property:message_id", Some("m")),
            ("property:correlation_id", Some("c")),
            ("property:timestamp", Some("7")),
            ("property:type", Some("t")),
            ("property:reply_to", Some("r")),
            ("property:user_id", Some("u")),
            ("property:app_id", Some("a")),
        ] {
            let group_by = GroupBy::parse(setting.as_bytes()).unwrap();
            assert_eq!(group_by.to_string(), setting);
            assert_eq!(
                group_key(&record, &group_by).as_deref(),
                key.map(str::as_bytes)
            );
        }
    }
}
