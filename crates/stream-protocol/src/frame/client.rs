//! Decodes the frames that clients send. Bytes after the last known field are ignored, because
//! some clients send an offset with every offset type.

use super::key;
use super::publish::PublishedEntry;
use super::wire::{DecodeError, Reader, RequestId};

/// Properties or arguments, as names and values.
pub type Pairs = Vec<(String, String)>;

/// Where a subscription starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// The oldest message.
    First,
    /// The first message of the newest chunk.
    Last,
    /// The next message that is published.
    Next,
    /// This offset, or the next message if the offset is beyond the end.
    Offset(u64),
    /// The first message stored at or after this time, in milliseconds since the Unix epoch.
    Timestamp(u64),
}

/// A frame from a client.
#[derive(Debug)]
pub(crate) enum ClientFrame<'a> {
    Handshake(RequestId, HandshakeRequest<'a>),
    Request(RequestId, ClientRequest<'a>),
    Publish {
        publisher: u8,
        entries: Vec<PublishedEntry<'a>>,
    },
    Credit {
        subscription: u8,
        chunks: u16,
    },
    StoreOffset {
        name: &'a str,
        stream: &'a str,
        offset: u64,
    },
    Tune {
        frame_max: u32,
        heartbeat_s: u32,
    },
    Heartbeat,
    Close {
        request: RequestId,
        code: u16,
        reason: &'a str,
    },
    CloseResponse,
    /// Without a start, the subscription's own applies.
    ConsumerUpdateResponse {
        correlation: u32,
        start: Option<Start>,
    },
}

/// A request that belongs to the handshake.
#[derive(Debug)]
pub(crate) enum HandshakeRequest<'a> {
    PeerProperties(Pairs),
    SaslHandshake,
    SaslAuthenticate {
        mechanism: &'a str,
        response: &'a [u8],
    },
    Open {
        vhost: &'a str,
    },
}

/// A request on an open connection.
#[derive(Debug)]
pub(crate) enum ClientRequest<'a> {
    DeclarePublisher {
        id: u8,
        reference: &'a str,
        stream: &'a str,
    },
    DeletePublisher {
        id: u8,
    },
    QueryPublisherSequence {
        reference: &'a str,
        stream: &'a str,
    },
    Subscribe(Subscribe<'a>),
    Unsubscribe {
        id: u8,
    },
    QueryOffset {
        name: &'a str,
        stream: &'a str,
    },
    Create {
        stream: &'a str,
        arguments: Pairs,
    },
    Delete {
        stream: &'a str,
    },
    Metadata {
        streams: Vec<&'a str>,
    },
    Route {
        key: &'a str,
        super_stream: &'a str,
    },
    Partitions {
        super_stream: &'a str,
    },
    /// Each key that the client supports, with its newest version.
    ExchangeCommandVersions(Vec<(u16, u16)>),
    StreamStats {
        stream: &'a str,
    },
    CreateSuperStream {
        name: &'a str,
        partitions: Vec<&'a str>,
        binding_keys: Vec<&'a str>,
        arguments: Pairs,
    },
    DeleteSuperStream {
        name: &'a str,
    },
    ResolveOffsetSpec {
        stream: &'a str,
        start: Start,
    },
}

#[derive(Debug)]
pub(crate) struct Subscribe<'a> {
    pub(crate) id: u8,
    pub(crate) stream: &'a str,
    pub(crate) start: Start,
    pub(crate) credit: u16,
    pub(crate) properties: Pairs,
}

impl<'a> ClientFrame<'a> {
    /// Decodes a frame, given without its size.
    pub(crate) fn decode(frame: &'a [u8]) -> Result<Self, DecodeError> {
        const TUNE_RESPONSE: u16 = key::TUNE | key::RESPONSE;
        const CLOSE_RESPONSE: u16 = key::CLOSE | key::RESPONSE;
        const CONSUMER_UPDATE_RESPONSE: u16 = key::CONSUMER_UPDATE | key::RESPONSE;
        let fields = &mut Reader(frame);
        let (key, version) = (fields.u16()?, fields.u16()?);
        if !(1..=key::newest_version(key)).contains(&version) {
            return Err(DecodeError::UnknownCommand { key, version });
        }
        Ok(match key {
            key::PUBLISH => Self::Publish {
                publisher: fields.u8()?,
                entries: published_entries(fields, version)?,
            },
            key::CREDIT => Self::Credit {
                subscription: fields.u8()?,
                chunks: fields.u16()?,
            },
            key::STORE_OFFSET => Self::StoreOffset {
                name: fields.string()?,
                stream: fields.string()?,
                offset: fields.u64()?,
            },
            // Clients disagree on whether their Tune is a response.
            key::TUNE | TUNE_RESPONSE => Self::Tune {
                frame_max: fields.u32()?,
                heartbeat_s: fields.u32()?,
            },
            key::HEARTBEAT => Self::Heartbeat,
            CLOSE_RESPONSE => Self::CloseResponse,
            CONSUMER_UPDATE_RESPONSE => {
                let (correlation, _code) = (fields.u32()?, fields.u16()?);
                Self::ConsumerUpdateResponse {
                    correlation,
                    start: optional_start(fields)?,
                }
            }
            _ => Self::decode_request(
                RequestId {
                    key,
                    correlation: fields.u32()?,
                },
                fields,
            )?,
        })
    }

    fn decode_request(request: RequestId, fields: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let step = match request.key {
            key::CLOSE => {
                return Ok(Self::Close {
                    request,
                    code: fields.u16()?,
                    reason: fields.string()?,
                });
            }
            key::PEER_PROPERTIES => HandshakeRequest::PeerProperties(pairs(fields)?),
            key::SASL_HANDSHAKE => HandshakeRequest::SaslHandshake,
            key::SASL_AUTHENTICATE => HandshakeRequest::SaslAuthenticate {
                mechanism: fields.string()?,
                response: fields.bytes()?,
            },
            key::OPEN => HandshakeRequest::Open {
                vhost: fields.string()?,
            },
            key => return Ok(Self::Request(request, ClientRequest::decode(key, fields)?)),
        };
        Ok(Self::Handshake(request, step))
    }
}

impl<'a> ClientRequest<'a> {
    fn decode(key: u16, fields: &mut Reader<'a>) -> Result<Self, DecodeError> {
        // Struct fields are evaluated in source order, which must match the wire order.
        Ok(match key {
            key::DECLARE_PUBLISHER => Self::DeclarePublisher {
                id: fields.u8()?,
                reference: fields.string()?,
                stream: fields.string()?,
            },
            key::DELETE_PUBLISHER => Self::DeletePublisher { id: fields.u8()? },
            key::QUERY_PUBLISHER_SEQUENCE => Self::QueryPublisherSequence {
                reference: fields.string()?,
                stream: fields.string()?,
            },
            key::SUBSCRIBE => Self::Subscribe(Subscribe {
                id: fields.u8()?,
                stream: fields.string()?,
                start: start(fields)?,
                credit: fields.u16()?,
                properties: pairs(fields)?,
            }),
            key::UNSUBSCRIBE => Self::Unsubscribe { id: fields.u8()? },
            key::QUERY_OFFSET => Self::QueryOffset {
                name: fields.string()?,
                stream: fields.string()?,
            },
            key::CREATE => Self::Create {
                stream: fields.string()?,
                arguments: pairs(fields)?,
            },
            key::DELETE => Self::Delete {
                stream: fields.string()?,
            },
            key::METADATA => Self::Metadata {
                streams: fields.array(Reader::string)?,
            },
            key::ROUTE => Self::Route {
                key: fields.string()?,
                super_stream: fields.string()?,
            },
            key::PARTITIONS => Self::Partitions {
                super_stream: fields.string()?,
            },
            key::EXCHANGE_COMMAND_VERSIONS => {
                Self::ExchangeCommandVersions(fields.array(|fields| {
                    let (key, _oldest, newest) = (fields.u16()?, fields.u16()?, fields.u16()?);
                    Ok((key, newest))
                })?)
            }
            key::STREAM_STATS => Self::StreamStats {
                stream: fields.string()?,
            },
            key::CREATE_SUPER_STREAM => Self::CreateSuperStream {
                name: fields.string()?,
                partitions: fields.array(Reader::string)?,
                binding_keys: fields.array(Reader::string)?,
                arguments: pairs(fields)?,
            },
            key::DELETE_SUPER_STREAM => Self::DeleteSuperStream {
                name: fields.string()?,
            },
            key::RESOLVE_OFFSET_SPEC => Self::ResolveOffsetSpec {
                stream: fields.string()?,
                start: start(fields)?,
            },
            _ => return Err(DecodeError::UnknownCommand { key, version: 1 }),
        })
    }
}

/// Reads entries up to the end of the frame, as RabbitMQ does. The .NET client states too low a
/// count after its filter function has thrown.
fn published_entries<'a>(
    fields: &mut Reader<'a>,
    version: u16,
) -> Result<Vec<PublishedEntry<'a>>, DecodeError> {
    let mut entries = fields.array(|fields| PublishedEntry::decode(fields, version))?;
    while !fields.0.is_empty() {
        entries.push(PublishedEntry::decode(fields, version)?);
    }
    Ok(entries)
}

/// Reads a map, which clients may omit at the end of a frame.
fn pairs(fields: &mut Reader<'_>) -> Result<Pairs, DecodeError> {
    if fields.0.is_empty() {
        return Ok(Pairs::new());
    }
    fields.array(|fields| Ok((fields.string()?.to_owned(), fields.string()?.to_owned())))
}

fn start(fields: &mut Reader<'_>) -> Result<Start, DecodeError> {
    optional_start(fields)?.ok_or(DecodeError::UnknownOffsetType(0))
}

fn optional_start(fields: &mut Reader<'_>) -> Result<Option<Start>, DecodeError> {
    Ok(Some(match fields.u16()? {
        0 => return Ok(None),
        1 => Start::First,
        2 => Start::Last,
        3 => Start::Next,
        4 => Start::Offset(fields.u64()?),
        5 => Start::Timestamp(fields.u64()?.cast_signed().try_into().unwrap_or(0)),
        unknown => return Err(DecodeError::UnknownOffsetType(unknown)),
    }))
}
