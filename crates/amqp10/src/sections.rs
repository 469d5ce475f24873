//! Splits an AMQP 1.0 message into its sections (part 3, section 3.2).

use crate::value::{DESCRIBED, DecodeError, Elements, Value};

/// Maximum size of the sections before the body. They are converted for each delivery, and a
/// compressed stream entry could otherwise hold 64 MiB of them.
const HEAD_BYTES_MAX: usize = 1 << 20;
/// Maximum number of sections in the body, and before it, for the same reason.
const SECTIONS_MAX: usize = 1 << 16;

/// The kind of a section. The discriminant is its descriptor code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SectionKind {
    /// Durability, priority and time to live.
    Header = 0x70,
    /// Annotations for the next hop only.
    DeliveryAnnotations = 0x71,
    /// Annotations that travel with the message.
    MessageAnnotations = 0x72,
    /// The standard properties.
    Properties = 0x73,
    /// The application's properties.
    ApplicationProperties = 0x74,
    /// A part of a binary body.
    Data = 0x75,
    /// A part of a body that is a list of values.
    Sequence = 0x76,
    /// A body that is one value.
    Value = 0x77,
    /// Annotations that follow the body.
    Footer = 0x78,
}

const SYMBOLIC_DESCRIPTORS: [(SectionKind, &[u8]); 9] = [
    (SectionKind::Header, b"amqp:header:list"),
    (
        SectionKind::DeliveryAnnotations,
        b"amqp:delivery-annotations:map",
    ),
    (
        SectionKind::MessageAnnotations,
        b"amqp:message-annotations:map",
    ),
    (SectionKind::Properties, b"amqp:properties:list"),
    (
        SectionKind::ApplicationProperties,
        b"amqp:application-properties:map",
    ),
    (SectionKind::Data, b"amqp:data:binary"),
    (SectionKind::Sequence, b"amqp:amqp-sequence:list"),
    (SectionKind::Value, b"amqp:amqp-value:*"),
    (SectionKind::Footer, b"amqp:footer:map"),
];

impl SectionKind {
    /// Returns the descriptor that introduces a section of this kind.
    #[must_use]
    pub const fn descriptor(self) -> Value<'static> {
        Value::Ulong(self as u64)
    }

    fn of(descriptor: Value<'_>) -> Option<Self> {
        let matches = |(kind, symbol): &&(Self, &[u8])| {
            descriptor == kind.descriptor() || descriptor == Value::Symbol(symbol)
        };
        SYMBOLIC_DESCRIPTORS
            .iter()
            .find(matches)
            .map(|(kind, _)| *kind)
    }
}

/// The sections of a valid message. Delivery annotations are skipped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sections<'a> {
    /// The fields of the header, if the message has one.
    pub header: Option<Elements<'a>>,
    /// The map of message annotations.
    pub annotations: Elements<'a>,
    /// The fields of the properties.
    pub properties: Elements<'a>,
    /// The map of application properties.
    pub application_properties: Elements<'a>,
    /// The body.
    pub body: Body<'a>,
}

/// The body sections of a message, with its footer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Body<'a> {
    /// [`SectionKind::Data`], [`SectionKind::Sequence`] or [`SectionKind::Value`].
    pub kind: SectionKind,
    /// The encoded sections.
    pub encoded: &'a [u8],
}

impl<'a> Sections<'a> {
    pub(crate) fn empty() -> Self {
        Self {
            header: None,
            annotations: Elements::default(),
            properties: Elements::default(),
            application_properties: Elements::default(),
            body: Body {
                kind: SectionKind::Data,
                encoded: &[],
            },
        }
    }

    /// Validates a message and locates its sections. The sections before the body may be in any
    /// order, because some stream clients write them so.
    ///
    /// # Errors
    /// Fails if a section is malformed, or if the message has no body or too much metadata.
    pub fn parse(message: &'a [u8]) -> Result<Self, DecodeError> {
        let start = &message[..message.len().min(HEAD_BYTES_MAX)];
        let head = match Self::parse_head(start) {
            Err(DecodeError::Truncated) if start.len() < message.len() => {
                Err(DecodeError::ExcessiveMetadata)
            }
            result => result,
        }?;
        Ok(Self {
            body: Body::parse(&message[start.len() - head.body.encoded.len()..])?,
            ..head
        })
    }

    /// Returns the sections before the body, at any size, for a filter. They are empty if one is
    /// malformed. Takes linear time, and does not check the body.
    #[must_use]
    pub fn head_of(message: &'a [u8]) -> Self {
        Self::parse_head(message).unwrap_or_else(|_| Self::empty())
    }

    /// Parses the sections before the body. The remaining bytes, if any, become the body unchecked.
    pub(crate) fn parse_head(mut rest: &'a [u8]) -> Result<Self, DecodeError> {
        let (mut head, mut count) = (Self::empty(), 0);
        while !rest.is_empty() {
            let (kind, contents) = read_descriptor(rest)?;
            if let SectionKind::Data | SectionKind::Sequence | SectionKind::Value = kind {
                break;
            }
            count += 1;
            if count > SECTIONS_MAX {
                return Err(DecodeError::ExcessiveMetadata);
            }
            let (value, next) = Value::decode_in_section(contents)?;
            match (kind, value) {
                (SectionKind::Header, Value::List(fields)) => head.header = Some(fields),
                (SectionKind::MessageAnnotations, Value::Map(map)) => head.annotations = map,
                (SectionKind::Properties, Value::List(fields)) => head.properties = fields,
                (SectionKind::ApplicationProperties, Value::Map(map)) => {
                    head.application_properties = map;
                }
                (SectionKind::DeliveryAnnotations, Value::Map(_)) | (_, Value::Null) => {}
                _ => return Err(DecodeError::InvalidSection),
            }
            rest = next;
        }
        head.body.encoded = rest;
        Ok(head)
    }
}

impl<'a> Body<'a> {
    /// Validates body sections of one kind, followed by an optional footer.
    ///
    /// # Errors
    /// Fails if `encoded` holds anything else, or too many sections.
    pub fn parse(encoded: &'a [u8]) -> Result<Self, DecodeError> {
        let (mut body_kind, mut rest, mut count) = (None, encoded, 0);
        while !rest.is_empty() {
            count += 1;
            if count > SECTIONS_MAX {
                return Err(DecodeError::ExcessiveMetadata);
            }
            let (kind, value, next) = read_section(rest)?;
            match (kind, value, body_kind) {
                (SectionKind::Data, Value::Binary(_), None | Some(SectionKind::Data))
                | (SectionKind::Sequence, Value::List(_), None | Some(SectionKind::Sequence))
                | (SectionKind::Value, _, None) => body_kind = Some(kind),
                (SectionKind::Footer, Value::Map(_), Some(_)) if next.is_empty() => {}
                _ => return Err(DecodeError::InvalidSection),
            }
            rest = next;
        }
        let kind = body_kind.ok_or(DecodeError::MissingBody)?;
        Ok(Self { kind, encoded })
    }

    /// Iterates the parts of the body that an AMQP 0-9-1 consumer receives.
    pub(crate) fn parts(self) -> impl Iterator<Item = &'a [u8]> {
        let still_encoded = (self.kind != SectionKind::Data).then_some(self.encoded);
        self.data().chain(still_encoded)
    }

    /// Iterates the contents of the data sections.
    pub fn data(self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = self.encoded;
        std::iter::from_fn(move || {
            let (_, contents) = read_descriptor(rest)
                .ok()
                .filter(|(kind, _)| *kind == SectionKind::Data)?;
            let Ok((Value::Binary(bytes), next)) = Value::decode_in_section(contents) else {
                return None;
            };
            rest = next;
            Some(bytes)
        })
    }
}

/// Decodes the section at the start of `input`. Returns its kind, its value and the remaining bytes.
///
/// # Errors
/// Fails if the section is malformed or unknown.
pub fn read_section(input: &[u8]) -> Result<(SectionKind, Value<'_>, &[u8]), DecodeError> {
    let (kind, contents) = read_descriptor(input)?;
    let (value, rest) = Value::decode_in_section(contents)?;
    Ok((kind, value, rest))
}

/// Returns the kind of the section at the start of `input`, and the bytes after its descriptor.
fn read_descriptor(input: &[u8]) -> Result<(SectionKind, &[u8]), DecodeError> {
    let described = input.strip_prefix(&[DESCRIBED]);
    let (descriptor, rest) = Value::decode(described.ok_or(DecodeError::InvalidSection)?)?;
    let kind = SectionKind::of(descriptor).ok_or(DecodeError::InvalidSection)?;
    Ok((kind, rest))
}
