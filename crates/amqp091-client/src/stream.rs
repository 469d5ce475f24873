//! The frames that a minimal client of the stream protocol sends and receives. The client has one
//! publisher and one subscription, and one request in flight.

mod connection;

pub use connection::{StreamConnection, StreamError};

/// The response code for success.
pub const OK: u16 = 1;
/// The response code for a stream that exists.
pub const EXISTS: u16 = 5;
const RESPONSE: u16 = 0x8000;
/// The largest frame that the client accepts.
const FRAME_MAX: usize = 64 << 20;

/// A frame from the server is truncated or too large.
#[derive(Debug, thiserror::Error)]
#[error("malformed frame of the stream protocol")]
pub struct Malformed;

/// A frame from the server.
#[derive(Debug)]
pub enum Frame<'a> {
    /// The response to a request, with its code.
    Response(u16),
    /// This many entries were confirmed.
    Confirmed(u32),
    /// Entries were refused.
    Refused,
    /// A chunk of messages.
    Chunk(Messages<'a>),
    /// The subscription's group has activated or deactivated it.
    ConsumerUpdate {
        /// The id for [`answer_update`].
        correlation: u32,
        /// Whether the subscription is now active.
        is_active: bool,
    },
    /// The server has closed the connection, or removed its publisher and subscription.
    Ended,
    /// A frame that needs no handling.
    Other,
}

/// Iterates the bodies of a chunk's messages, which [`publish`] must have encoded.
#[derive(Debug)]
pub struct Messages<'a>(&'a [u8]);

impl<'a> Iterator for Messages<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let len = u32::from_be_bytes(take(&mut self.0).ok()?);
        self.0.split_off(..len as usize)?.get(8..)
    }
}

/// Parses the frame at the start of `input`, and returns it with its size. Returns `None` if the
/// frame is incomplete.
///
/// # Errors
/// If the frame is malformed.
pub fn parse(input: &[u8]) -> Result<Option<(Frame<'_>, usize)>, Malformed> {
    let Some((size, rest)) = input.split_first_chunk() else {
        return Ok(None);
    };
    let size = u32::from_be_bytes(*size) as usize;
    let Some(mut fields) = rest.get(..size) else {
        return (size <= FRAME_MAX).then_some(None).ok_or(Malformed);
    };
    let fields = &mut fields;
    let (key, _version) = (u16::from_be_bytes(take(fields)?), take::<2>(fields)?);
    let frame = match key {
        3 => take::<1>(fields).and(take(fields).map(u32::from_be_bytes).map(Frame::Confirmed))?,
        4 => Frame::Refused,
        // The subscription id and the chunk's header precede the entries.
        8 => Frame::Chunk(Messages(fields.get(49..).ok_or(Malformed)?)),
        16 | 22 => Frame::Ended,
        26 => Frame::ConsumerUpdate {
            correlation: u32::from_be_bytes(take(fields)?),
            is_active: take::<2>(fields)?[1] == 1,
        },
        // Credit for an inactive subscription.
        0x8009 => Frame::Other,
        RESPONSE.. => {
            take::<4>(fields).and(take(fields).map(u16::from_be_bytes).map(Frame::Response))?
        }
        _ => Frame::Other,
    };
    Ok(Some((frame, size + 4)))
}

fn take<const N: usize>(fields: &mut &[u8]) -> Result<[u8; N], Malformed> {
    let (head, rest) = fields.split_first_chunk().ok_or(Malformed)?;
    *fields = rest;
    Ok(*head)
}

/// Returns the requests that open a connection without heartbeats. Each needs its response first.
pub fn handshake(user: &str, password: &str, vhost: &str) -> [Vec<u8>; 4] {
    let secret = format!("\0{user}\0{password}");
    let tune = frame(20, &[&(1u32 << 20).to_be_bytes(), &[0; 4]]);
    [
        request(17, &[&pairs(&[])]),
        request(18, &[]),
        request(
            19,
            &[&text("PLAIN"), &count(secret.len()), secret.as_bytes()],
        ),
        [tune, request(21, &[&text(vhost)])].concat(),
    ]
}

/// Returns the request that creates a stream.
pub fn create(stream: &str) -> Vec<u8> {
    request(13, &[&text(stream), &pairs(&[])])
}

/// Returns the request that deletes a stream.
pub fn delete(stream: &str) -> Vec<u8> {
    request(14, &[&text(stream)])
}

/// Returns the request that creates a super stream, whose binding keys are the partitions' names.
pub fn create_super_stream(name: &str, partitions: &[&str]) -> Vec<u8> {
    let mut names = count(partitions.len()).to_vec();
    names.extend(partitions.iter().copied().flat_map(text));
    request(29, &[&text(name), &names, &names, &pairs(&[])])
}

/// Returns the request that declares the publisher, without deduplication.
pub fn declare_publisher(stream: &str) -> Vec<u8> {
    declare_named_publisher(stream, "")
}

/// Returns the request that declares the publisher, whose messages are deduplicated under `name`.
pub fn declare_named_publisher(stream: &str, name: &str) -> Vec<u8> {
    request(1, &[&[0], &text(name), &text(stream)])
}

/// Appends a frame with one message for each publishing id. A body has `size` bytes, at least 8,
/// and starts with its id.
pub fn publish(out: &mut Vec<u8>, ids: std::ops::Range<u64>, size: usize) {
    let entries = (ids.end - ids.start) as usize;
    out.extend(count(9 + entries * (20 + size)));
    out.extend([0, 2, 0, 1, 0]);
    out.extend(count(entries));
    for id in ids {
        out.extend(id.to_be_bytes());
        out.extend(count(8 + size));
        // An AMQP 1.0 data section.
        out.extend([0x00, 0x53, 0x75, 0xb0]);
        out.extend(count(size));
        out.extend(id.to_be_bytes());
        out.resize(out.len() + size - 8, 0);
    }
}

/// Returns the publishing id in a body that [`publish`] has encoded.
#[inline]
pub fn id_of(body: &[u8]) -> Option<u64> {
    body.first_chunk().copied().map(u64::from_be_bytes)
}

/// Returns the request that subscribes at the first message.
pub fn subscribe(stream: &str, credit: u16, properties: &[(&str, &str)]) -> Vec<u8> {
    let (credit, properties) = (credit.to_be_bytes(), pairs(properties));
    request(7, &[&[0], &text(stream), &[0, 1], &credit, &properties])
}

/// Returns the frame that grants credit for more chunks.
pub fn credit(chunks: u16) -> Vec<u8> {
    frame(9, &[&[0], &chunks.to_be_bytes()])
}

/// Returns the response to a ConsumerUpdate. An active subscription starts at the next message.
pub fn answer_update(correlation: u32) -> Vec<u8> {
    frame(
        26 | RESPONSE,
        &[&correlation.to_be_bytes(), &OK.to_be_bytes(), &[0, 3]],
    )
}

fn request(key: u16, fields: &[&[u8]]) -> Vec<u8> {
    frame(key, &[&1u32.to_be_bytes(), &fields.concat()])
}

fn frame(key: u16, fields: &[&[u8]]) -> Vec<u8> {
    let fields = fields.concat();
    [
        &count(4 + fields.len())[..],
        &key.to_be_bytes(),
        &[0, 1],
        &fields,
    ]
    .concat()
}

fn count(count: usize) -> [u8; 4] {
    (count as u32).to_be_bytes()
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<u8> {
    let texts = pairs
        .iter()
        .flat_map(|(key, value)| [text(key), text(value)]);
    count(pairs.len())
        .into_iter()
        .chain(texts.flatten())
        .collect()
}
