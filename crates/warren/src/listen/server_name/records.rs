//! Reads the plaintext TLS records of one handshake message, and no byte beyond them.

use super::hello;
use std::cmp::Ordering;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The content type of a handshake record.
pub const HANDSHAKE: u8 = 22;
/// The largest payload of a TLS 1.3 record.
const PAYLOAD_BYTES_MAX: usize = (1 << 14) + 256;
/// The limit on a message with its record headers. It is also the limit of rustls's buffer.
const BUFFER_BYTES_MAX: usize = 0xffff;

/// A record's content type, version and payload length.
type Header = [u8; 5];

/// The kind of data in [`Records`].
#[derive(Debug, PartialEq)]
pub enum Content {
    /// Exactly one handshake message.
    Message,
    /// One record of another type, such as ChangeCipherSpec.
    Other,
    /// Malformed or oversized input. The last record may lack its payload.
    Malformed,
}

/// Consecutive records with their payloads joined.
#[derive(Default)]
pub struct Records {
    headers: Vec<Header>,
    /// The joined payloads. A change must keep the length.
    pub payload: Vec<u8>,
}

impl Records {
    /// Reads records until their content is known.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Content, Self)> {
        let mut records = Self::default();
        loop {
            if let Some(content) = records.read_one(stream).await? {
                return Ok((content, records));
            }
        }
    }

    async fn read_one(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Option<Content>> {
        let mut header = Header::default();
        stream.read_exact(&mut header).await?;
        self.headers.push(header);
        let [content_type, major_version, ..] = header;
        let (start, length) = (self.payload.len(), payload_length(header));
        if major_version != 3
            || (content_type != HANDSHAKE && start > 0)
            || !(1..=PAYLOAD_BYTES_MAX).contains(&length)
            || self.headers.as_flattened().len() + start + length > BUFFER_BYTES_MAX
        {
            return Ok(Some(Content::Malformed));
        }
        // The buffer grows with the bytes received, not with the announced length.
        let mut payload = stream.take(length as u64);
        if payload.read_to_end(&mut self.payload).await? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if content_type != HANDSHAKE {
            return Ok(Some(Content::Other));
        }
        let Some(expected) = hello::message_length(&self.payload) else {
            return Ok(None);
        };
        Ok(match self.payload.len().cmp(&expected) {
            Ordering::Less if expected <= BUFFER_BYTES_MAX => None,
            Ordering::Equal => Some(Content::Message),
            Ordering::Less | Ordering::Greater => Some(Content::Malformed),
        })
    }

    /// Encodes the records with their original boundaries.
    pub fn into_bytes(self) -> Vec<u8> {
        let mut payload = self.payload.into_iter();
        let mut bytes = Vec::new();
        for header in self.headers {
            bytes.extend(header);
            bytes.extend(payload.by_ref().take(payload_length(header)));
        }
        bytes
    }
}

fn payload_length([.., high, low]: Header) -> usize {
    u16::from_be_bytes([high, low]).into()
}
