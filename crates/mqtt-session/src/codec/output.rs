//! Encodes the packets that the server sends.

use super::properties::REASON_STRING;
use super::{Version, kind};
use crate::failure::{Failure, reason};
use warren_model::mqtt::Qos;

/// The length to which the text of a failure is cut.
const REASON_BYTES_MAX: usize = 512;
/// The largest value of a Variable Byte Integer, and thus the size of the largest body.
const VARIABLE_MAX: usize = (1 << 28) - 1;

/// A connection's output, in the version of its client.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) bytes: Vec<u8>,
    pub(crate) version: Version,
    /// The client's Maximum Packet Size.
    pub(crate) packet_bytes_max: usize,
    /// Whether the last packet of the connection has been written.
    is_shut: bool,
}

/// The fields of a PUBLISH that precede its payload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PublishHeader<'a> {
    pub(crate) qos: Qos,
    pub(crate) is_duplicate: bool,
    pub(crate) retain: bool,
    pub(crate) id: u16,
    pub(crate) topic: &'a [u8],
    pub(crate) properties: &'a [u8],
}

impl Default for Output {
    fn default() -> Self {
        Self {
            bytes: Vec::new(),
            version: Version::default(),
            packet_bytes_max: VARIABLE_MAX,
            is_shut: false,
        }
    }
}

impl Output {
    #[inline]
    pub(crate) fn is_v5(&self) -> bool {
        self.version == Version::V500
    }

    /// Fails if a CONNACK, SUBACK or UNSUBACK with these many bytes of properties and codes is too large
    /// for the client, which would otherwise wait for it forever.
    pub(crate) fn check_response(&self, properties: usize, codes: usize) -> Result<(), Failure> {
        let (len, max) = (
            packet_len(self.body_len(2 + codes, properties)),
            self.packet_bytes_max,
        );
        if len <= max {
            return Ok(());
        }
        let text = format!("a response has {len} bytes; the client's Maximum Packet Size is {max}");
        Err(Failure::new(reason::PACKET_TOO_LARGE, text))
    }

    /// Writes a CONNACK that accepts the connection.
    pub(crate) fn accept(&mut self, session_present: bool, properties: &[u8]) {
        // The flag is reserved in MQTT 3.1.
        let flags = u8::from(session_present && self.version != Version::V310);
        self.packet(
            kind::CONNACK << 4,
            &[&[flags, reason::SUCCESS]],
            properties,
            &[],
        );
    }

    /// Writes the last packet of a connection that has not been accepted.
    pub(crate) fn refuse(&mut self, failure: &Failure) {
        // A CONNACK cannot have the codes of the node's own closes.
        let code = match failure.code {
            reason::SERVER_SHUTTING_DOWN
            | reason::SESSION_TAKEN_OVER
            | reason::KEEP_ALIVE_TIMEOUT
            | reason::ADMINISTRATIVE_ACTION
            | reason::MAXIMUM_CONNECT_TIME => reason::SERVER_UNAVAILABLE,
            code => code,
        };
        let code = match self.is_v5() {
            true => Some(code),
            false => Failure::new(code, "").return_code(),
        };
        if let Some(code) = code {
            self.with_reason(kind::CONNACK, &[0, code], failure);
        }
        self.is_shut = true;
    }

    /// Writes the last packet of an accepted connection. Only MQTT 5.0 has one.
    pub(crate) fn disconnect(&mut self, failure: &Failure) {
        // Only a CONNACK can have that code.
        let code = match failure.code {
            reason::SERVER_UNAVAILABLE => reason::SERVER_BUSY,
            code => code,
        };
        if self.is_v5() {
            self.with_reason(kind::DISCONNECT, &[code], failure);
        }
        self.is_shut = true;
    }

    /// Writes a PUBLISH. Returns false, and writes nothing, if it is too large for the client.
    #[inline]
    pub(crate) fn publish(&mut self, header: PublishHeader<'_>, payload: &[u8]) -> bool {
        let first_byte = kind::PUBLISH << 4
            | u8::from(header.is_duplicate) << 3
            | (header.qos as u8) << 1
            | u8::from(header.retain);
        let id = header.id.to_be_bytes();
        let id: &[u8] = if header.qos == Qos::AtMostOnce {
            &[]
        } else {
            &id
        };
        let topic_len = (header.topic.len() as u16).to_be_bytes();
        self.packet(
            first_byte,
            &[&topic_len, header.topic, id],
            header.properties,
            payload,
        )
    }

    /// Writes a PUBACK, PUBREC, PUBREL or PUBCOMP.
    #[inline]
    pub(crate) fn acknowledge(&mut self, kind: u8, id: u16, code: u8) {
        if self.is_shut {
            return;
        }
        let first_byte = kind << 4 | u8::from(kind == kind::PUBREL) << 1;
        let [high, low] = id.to_be_bytes();
        match code != reason::SUCCESS && self.is_v5() {
            true => self
                .bytes
                .extend_from_slice(&[first_byte, 3, high, low, code]),
            false => self.bytes.extend_from_slice(&[first_byte, 2, high, low]),
        }
    }

    /// Writes a SUBACK or an UNSUBACK, with one code for each filter.
    pub(crate) fn acknowledge_filters(&mut self, kind: u8, id: u16, mut codes: Vec<u8>) {
        if !self.is_v5() {
            codes.truncate(if kind == kind::SUBACK { codes.len() } else { 0 });
            for code in &mut codes {
                *code = (*code).min(reason::UNSPECIFIED_ERROR);
            }
        }
        self.packet(kind << 4, &[&id.to_be_bytes()], &[], &codes);
    }

    /// Discards all further packets.
    pub(crate) fn shut(&mut self) {
        self.is_shut = true;
    }

    pub(crate) fn ping_response(&mut self) {
        if !self.is_shut {
            self.bytes.extend_from_slice(&[kind::PINGRESP << 4, 0]);
        }
    }

    /// Writes a packet with the text of `failure`, or without it if that is too large for the client.
    fn with_reason(&mut self, kind: u8, head: &[u8], failure: &Failure) {
        let text = &failure.text[..failure.text.floor_char_boundary(REASON_BYTES_MAX)];
        let mut properties = vec![REASON_STRING];
        put_binary(
            &mut properties,
            text.replace(char::is_control, " ").as_bytes(),
        );
        if !self.packet(kind << 4, &[head], &properties, &[]) {
            self.packet(kind << 4, &[head], &[], &[]);
        }
    }

    /// Writes a packet, unless it is too large for the client. Only MQTT 5.0 gets the properties.
    #[inline]
    fn packet(
        &mut self,
        first_byte: u8,
        head: &[&[u8]],
        properties: &[u8],
        payload: &[u8],
    ) -> bool {
        let head_len = head.iter().map(|part| part.len()).sum::<usize>();
        let len = self.body_len(head_len + payload.len(), properties.len());
        let packet_len = packet_len(len);
        if self.is_shut || len > VARIABLE_MAX || packet_len > self.packet_bytes_max {
            return false;
        }
        self.bytes.reserve(packet_len);
        self.bytes.push(first_byte);
        put_variable(&mut self.bytes, len as u32);
        for part in head {
            self.bytes.extend_from_slice(part);
        }
        if self.is_v5() {
            put_variable(&mut self.bytes, properties.len() as u32);
            self.bytes.extend_from_slice(properties);
        }
        self.bytes.extend_from_slice(payload);
        true
    }

    #[inline]
    fn body_len(&self, fields_len: usize, properties_len: usize) -> usize {
        fields_len + usize::from(self.is_v5()) * (variable_len(properties_len) + properties_len)
    }
}

/// Appends a Variable Byte Integer.
#[inline]
pub(crate) fn put_variable(out: &mut Vec<u8>, mut value: u32) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a string or binary data of at most 65,535 bytes.
pub(crate) fn put_binary(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u16).to_be_bytes());
    out.extend_from_slice(bytes);
}

#[inline]
fn packet_len(body_len: usize) -> usize {
    1 + variable_len(body_len) + body_len
}

#[inline]
fn variable_len(value: usize) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}
