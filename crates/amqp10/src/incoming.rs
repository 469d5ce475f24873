//! Validates a message from an AMQP 1.0 sender, and converts it to the parts of a record: AMQP 0-9-1
//! properties, a body and a [native part](crate::native).

use crate::encode::Encoder;
use crate::headers::{Dialect, HeaderWriter};
use crate::names::{self, property};
use crate::native::{self, NativeSections};
use crate::sections::{SectionKind, Sections};
use crate::to_amqp091::{append_record, encode_properties, to_amqp091};
use crate::value::{DecodeError, Elements, Value};
use std::borrow::Cow;
use warren_amqp091::{ShortStr, header_frame_len};
use warren_model::message::Native;

/// Maximum size of a message's annotations, properties, footer and section headers together.
pub const METADATA_BYTES_MAX: usize = 128 << 10;
/// Room in the content header for the delay that the node derives from `x-opt-delivery-time`.
const DELAY_HEADER_BYTES: usize = 32;
/// The number of fields in a properties section.
const ALL_PROPERTIES: usize = 13;

/// The reason why a message is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MessageError {
    /// The bytes are not a message.
    #[error("failed to decode the message: {0}")]
    Decode(#[from] DecodeError),
    /// The additional routing keys are malformed.
    #[error("the annotation x-cc must be a list of strings of at most 255 bytes")]
    InvalidCc,
    /// An annotation has a key that the standard reserves.
    #[error("the key of a message annotation must begin with 'x-'")]
    InvalidAnnotationKey,
    /// The metadata is too large, as received or after its conversion to AMQP 0-9-1.
    #[error("the message's annotations and properties exceed {max} bytes")]
    MetadataTooLarge {
        /// The limit in bytes.
        max: usize,
    },
}

/// A valid message that is ready to be published.
#[derive(Clone, Debug)]
pub struct IncomingMessage<'a> {
    /// The `to` property.
    pub to: Option<&'a [u8]>,
    /// The `subject` property.
    pub subject: Option<&'a [u8]>,
    /// The `user-id` property, unless it is empty. The caller must check it against the sender.
    pub user_id: Option<&'a [u8]>,
    properties: Vec<u8>,
    body: Cow<'a, [u8]>,
    native: Vec<u8>,
}

impl<'a> IncomingMessage<'a> {
    /// Validates and converts a message. The body is copied only if it has several data sections.
    ///
    /// AMQP 0-9-1 consumers receive the properties in one frame, so they must fit in `frame_max`
    /// bytes unless that is 0.
    ///
    /// # Errors
    /// See [`MessageError`].
    pub fn parse(payload: &'a [u8], frame_max: u32) -> Result<Self, MessageError> {
        let sections = match Sections::parse(payload) {
            Err(DecodeError::ExcessiveMetadata) => {
                let max = METADATA_BYTES_MAX;
                return Err(MessageError::MetadataTooLarge { max });
            }
            result => result?,
        };
        let native = native::encode(payload, &sections)?;
        check_size(native.len(), METADATA_BYTES_MAX)?;
        check_annotations(sections.annotations)?;
        let mut headers = HeaderWriter::for_link(&sections);
        let properties = encode_properties(&sections, &mut headers);
        if let Some(max) = headers.exceeded_limit() {
            return Err(MessageError::MetadataTooLarge { max });
        }
        if frame_max != 0 {
            let overhead = header_frame_len(DELAY_HEADER_BYTES);
            check_size(
                properties.len(),
                (frame_max as usize).saturating_sub(overhead),
            )?;
        }
        let fields: [_; property::SUBJECT + 1] = sections.properties.fields();
        Ok(Self {
            to: fields[property::TO].as_text(),
            subject: fields[property::SUBJECT].as_text(),
            user_id: user_id(fields[property::USER_ID])?,
            properties,
            body: join(sections.body.parts()),
            native,
        })
    }

    /// Returns the AMQP 0-9-1 property list.
    #[must_use]
    pub fn properties(&self) -> &[u8] {
        &self.properties
    }

    /// Returns the body as an AMQP 0-9-1 consumer receives it.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// Returns the part from which a delivery restores the sections.
    #[must_use]
    pub fn native(&self) -> Native<'_> {
        Native::from_bytes(&self.native)
    }
}

/// Like [`to_amqp091`], but the record also has a native part, so that an AMQP 1.0 receiver gets
/// the bare message of a stream entry. That is unchanged, except for its `user-id`.
pub fn to_native_record(encoded: &[u8], default_routing_key: &[u8], out: &mut Vec<u8>) {
    append_with_native(encoded, default_routing_key, Dialect::Link, out);
}

/// Like [`to_native_record`], but with exactly the properties of [`to_amqp091`].
pub fn to_browsed_record(encoded: &[u8], default_routing_key: &[u8], out: &mut Vec<u8>) {
    append_with_native(encoded, default_routing_key, Dialect::Stream, out);
}

fn append_with_native(
    encoded: &[u8],
    default_routing_key: &[u8],
    dialect: Dialect,
    out: &mut Vec<u8>,
) {
    let parsed = Sections::parse(encoded)
        .and_then(|sections| Ok((sections, native::encode(encoded, &sections)?)));
    let Ok((mut sections, mut native)) = parsed else {
        return to_amqp091(encoded, default_routing_key, out);
    };
    let anonymous = without_user_id(sections.properties);
    if let Some(properties) = &anonymous {
        let replace = |[annotations, _, application]: [&[u8]; 3]| {
            [
                annotations.to_vec(),
                properties.clone(),
                application.to_vec(),
            ]
        };
        let decoded = NativeSections::decode(Native::from_bytes(&native));
        let Some(replaced) = decoded.and_then(|native| native.replace_head(replace)) else {
            return to_amqp091(encoded, default_routing_key, out);
        };
        (sections.properties, native) = (Sections::head_of(properties).properties, replaced);
    }
    let headers = match dialect {
        Dialect::Link => HeaderWriter::for_link(&sections),
        Dialect::Stream => {
            HeaderWriter::for_input(dialect, encoded.len() - sections.body.encoded.len())
        }
    };
    let start = out.len();
    append_record(&sections, headers, default_routing_key, out);
    Native::from_bytes(&native).append(out, start);
}

/// Returns a properties section without the `user-id`, or `None` if there is none to remove.
fn without_user_id(properties: Elements<'_>) -> Option<Vec<u8>> {
    let mut fields: [_; ALL_PROPERTIES] = properties.fields();
    if std::mem::take(&mut fields[property::USER_ID]) == Value::Null {
        return None;
    }
    let mut section = Vec::new();
    Encoder::new(&mut section)
        .descriptor(SectionKind::Properties.descriptor())
        .fields(&fields);
    Some(section)
}

/// Returns the `x-opt-delivery-time` of a message from an AMQP 1.0 sender, in Unix milliseconds.
#[must_use]
pub fn delivery_time_ms(native: Native<'_>) -> Option<u64> {
    let native = NativeSections::decode(native).filter(|native| native.has_annotations())?;
    delivery_time(native.sections().annotations)
}

/// Validates the keys and `x-cc`.
fn check_annotations(annotations: Elements<'_>) -> Result<(), MessageError> {
    let is_key = |key| matches!(key, Value::String(key) if key.len() <= ShortStr::MAX);
    let mut has_cc = false;
    for (key, value) in annotations.pairs() {
        match (annotation_name(key)?, value) {
            (names::CC, Value::List(keys)) if !has_cc && keys.iter().all(is_key) => has_cc = true,
            (names::CC, _) => return Err(MessageError::InvalidCc),
            _ => {}
        }
    }
    Ok(())
}

pub(crate) fn annotation_name(key: Value<'_>) -> Result<&[u8], MessageError> {
    let name = key.as_text().filter(|name| name.starts_with(b"x-"));
    name.ok_or(MessageError::InvalidAnnotationKey)
}

/// Any other type is refused, because it would reach the receiver unchecked.
fn user_id(field: Value<'_>) -> Result<Option<&[u8]>, DecodeError> {
    if let Value::Binary(id) | Value::String(id) | Value::Symbol(id) = field {
        return Ok(Some(id).filter(|id| !id.is_empty()));
    }
    (field == Value::Null)
        .then_some(None)
        .ok_or(DecodeError::InvalidSection)
}

pub(crate) fn delivery_time(annotations: Elements<'_>) -> Option<u64> {
    let time = annotations.get(names::DELIVERY_TIME)?;
    if let Value::Timestamp(ms) = time {
        return ms.try_into().ok();
    }
    time.as_integer()?.min(i64::MAX.into()).try_into().ok()
}

fn check_size(bytes: usize, max: usize) -> Result<(), MessageError> {
    (bytes <= max)
        .then_some(())
        .ok_or(MessageError::MetadataTooLarge { max })
}

fn join<'a>(mut parts: impl Iterator<Item = &'a [u8]>) -> Cow<'a, [u8]> {
    let mut joined = Cow::Borrowed(parts.next().unwrap_or_default());
    parts.for_each(|part| joined.to_mut().extend_from_slice(part));
    joined
}
