//! Shows the sections of an AMQP 1.0 message as JSON, for people to read. The result omits the exact
//! types, so it cannot be converted back.
//!
//! One encoded byte can become a JSON value of a hundred, so each section has a [`Budget`].

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value as Json, json};
use time::OffsetDateTime;
use warren_amqp10::{
    Body, DeliveryCounts, Elements, SectionKind, Sections, Value, encode_delivery, read_section,
    uuid_text,
};
use warren_model::message::{Message, Origin};

/// The most values and bytes of text that are shown of one section.
const VALUES_MAX: usize = 10_000;
const TEXT_BYTES_MAX: usize = 1 << 20;
/// Stands for the omitted rest of a string, a list or a map.
const ELLIPSIS: &str = "…";
/// The AMQP 0-9-1 `type` of a message whose body consists of encoded sections.
const ENCODED_BODY_TYPE: &str = "amqp-1.0";
const PROPERTY_NAMES: [&str; 13] = [
    "message_id",
    "user_id",
    "to",
    "subject",
    "reply_to",
    "correlation_id",
    "content_type",
    "content_encoding",
    "absolute_expiry_time",
    "creation_time",
    "group_id",
    "group_sequence",
    "reply_to_group_id",
];

/// Returns the sections that an AMQP 1.0 receiver gets, if the message comes from that protocol.
/// `properties` is the JSON of its AMQP 0-9-1 properties, and `truncate` limits the body's size.
pub(crate) fn to_json(
    message: &Message<'_>,
    properties: &Json,
    truncate: Option<usize>,
) -> Option<Json> {
    let mut shown = Map::new();
    if message.native.data_of(Origin::Amqp10).is_none() {
        // The firehose has the original's properties in a header.
        let types = [
            &properties["type"],
            &properties["headers"]["properties"]["type"],
        ];
        if types
            .iter()
            .all(|kind| kind.as_str() != Some(ENCODED_BODY_TYPE))
        {
            return None;
        }
        add_body(Body::parse(message.body).ok()?, truncate, &mut shown);
        return Some(shown.into());
    }
    let mut scratch = Vec::new();
    let [head, body, footer] =
        encode_delivery(message, DeliveryCounts::default(), &mut scratch).parts();
    let head = Sections::head_of(head);
    let fields = PROPERTY_NAMES.into_iter().zip(head.properties.iter());
    let mut budget = Budget::new(None);
    let set = fields.filter(|(_, value)| *value != Value::Null);
    shown.insert(
        "properties".into(),
        set.map(|(name, value)| (name, budget.value(value)))
            .collect(),
    );
    add_map(
        "application_properties",
        head.application_properties,
        &mut shown,
    );
    add_map("message_annotations", head.annotations, &mut shown);
    // The head of any other message ends with the start of a data section, which needs no decoding.
    if head.body.encoded.is_empty()
        && let Ok(body) = Body::parse(body)
    {
        add_body(body, truncate, &mut shown);
    } else if let Ok((_, Value::Map(footer), _)) = read_section(footer) {
        add_map("footer", footer, &mut shown);
    }
    Some(shown.into())
}

fn add_map(name: &str, map: Elements<'_>, shown: &mut Map<String, Json>) {
    shown.insert(name.into(), Budget::new(None).map(map));
}

/// Adds an encoded body and its footer. Several sections become one array.
fn add_body(body: Body<'_>, truncate: Option<usize>, shown: &mut Map<String, Json>) {
    let (mut budget, mut items, mut rest) = (Budget::new(truncate), Vec::new(), body.encoded);
    while let Ok((kind, value, next)) = read_section(rest) {
        match (kind, value) {
            (SectionKind::Footer, Value::Map(footer)) => add_map("footer", footer, shown),
            _ if budget.is_exceeded => {}
            (SectionKind::Sequence, Value::List(list)) => items.extend(budget.list(list.iter())),
            _ => items.extend(budget.list(std::iter::once(value))),
        }
        rest = next;
    }
    let is_single = body.kind != SectionKind::Sequence && items.len() == 1;
    shown.insert(
        "body".into(),
        items.pop_if(|_| is_single).unwrap_or_else(|| items.into()),
    );
    shown.insert("body_truncated".into(), budget.is_exceeded.into());
}

/// The amounts that may still be shown.
struct Budget {
    values: usize,
    text_bytes: usize,
    is_exceeded: bool,
}

impl Budget {
    fn new(bytes: Option<usize>) -> Self {
        let text_bytes = bytes.unwrap_or(usize::MAX).min(TEXT_BYTES_MAX);
        Self {
            values: text_bytes.min(VALUES_MAX),
            text_bytes,
            is_exceeded: false,
        }
    }

    fn value(&mut self, value: Value<'_>) -> Json {
        match value {
            Value::Null => Json::Null,
            Value::Bool(flag) => flag.into(),
            Value::Ubyte(number) => number.into(),
            Value::Ushort(number) => number.into(),
            Value::Uint(number) => number.into(),
            Value::Ulong(number) => number.into(),
            Value::Byte(number) => number.into(),
            Value::Short(number) => number.into(),
            Value::Int(number) => number.into(),
            Value::Long(number) => number.into(),
            Value::Float(number) => float(format!("{number:?}")),
            Value::Double(number) if number.is_finite() => number.into(),
            Value::Double(number) => number.to_string().into(),
            Value::Decimal(bytes) => json!({"decimal_base64": STANDARD.encode(bytes)}),
            Value::Char(code) => char::from_u32(code).map_or(code.into(), |c| c.to_string().into()),
            Value::Timestamp(ms) => date(ms).map_or(ms.into(), Json::String),
            Value::Uuid(uuid) => uuid_text(uuid).into(),
            Value::Binary(bytes)
                if bytes
                    .iter()
                    .any(|b| b.is_ascii_control() && !b.is_ascii_whitespace()) =>
            {
                self.base64(bytes)
            }
            Value::Binary(bytes) | Value::String(bytes) | Value::Symbol(bytes) => {
                match str::from_utf8(bytes) {
                    Ok(text) => self.text(text).into(),
                    Err(_) => self.base64(bytes),
                }
            }
            Value::List(items) | Value::Array(items) => self.list(items.iter()).into(),
            Value::Map(map) => self.map(map),
            Value::Described(described) => {
                let parts = self.list([described.descriptor(), described.value()].into_iter());
                ["descriptor", "value"].into_iter().zip(parts).collect()
            }
        }
    }

    fn list<'a>(&mut self, items: impl Iterator<Item = Value<'a>>) -> Vec<Json> {
        let mut shown = Vec::new();
        for item in items {
            if !self.take_value() {
                shown.push(ELLIPSIS.into());
                break;
            }
            shown.push(self.value(item));
        }
        shown
    }

    fn map(&mut self, map: Elements<'_>) -> Json {
        let mut shown = Map::new();
        for (key, value) in map.pairs() {
            if !self.take_value() {
                shown.insert(ELLIPSIS.into(), ELLIPSIS.into());
                break;
            }
            let key = self.value(key);
            // The text of other keys is charged again, because each nested key doubles its escapes.
            let key = key
                .as_str()
                .map_or_else(|| self.text(&key.to_string()), str::to_owned);
            shown.insert(key, self.value(value));
        }
        shown.into()
    }

    fn text(&mut self, text: &str) -> String {
        let end = text.floor_char_boundary(self.take_bytes(text.len()));
        [&text[..end], if end < text.len() { ELLIPSIS } else { "" }].concat()
    }

    fn base64(&mut self, bytes: &[u8]) -> Json {
        let shown = &bytes[..self.take_bytes(bytes.len())];
        json!({"base64": STANDARD.encode(shown)})
    }

    fn take_value(&mut self) -> bool {
        self.is_exceeded |= self.values == 0;
        self.values = self.values.saturating_sub(1);
        !self.is_exceeded
    }

    fn take_bytes(&mut self, wanted: usize) -> usize {
        let taken = wanted.min(self.text_bytes);
        self.text_bytes -= taken;
        self.is_exceeded |= taken < wanted;
        taken
    }
}

/// Parses the digits of a float, whose widening would add more. NaN and the infinities stay text.
fn float(digits: String) -> Json {
    digits.parse::<Json>().unwrap_or(Json::String(digits))
}

fn date(ms: i64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000).ok()?;
    let (hour, minute, second, ms) = time.to_hms_milli();
    Some(format!(
        "{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z",
        time.date()
    ))
}
