//! MQTT's packets. Decoding borrows from the input, allocates nothing and takes linear time.

mod output;
mod packets;
pub(crate) mod properties;
mod reader;
#[cfg(test)]
mod tests;

pub(crate) use output::{Output, PublishHeader, put_binary, put_variable};
pub(crate) use packets::{Connect, Filters, Packet, PublishPacket};
pub(crate) use properties::Properties;

use crate::failure::Failure;
use reader::Reader;

/// The version of MQTT that a client speaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Version {
    /// MQTT 3.1.
    V310,
    /// MQTT 3.1.1.
    #[default]
    V311,
    /// MQTT 5.0.
    V500,
}

impl Version {
    /// Returns RabbitMQ's name for the version.
    pub fn name(self) -> &'static str {
        match self {
            Self::V310 => "MQTT 3-1",
            Self::V311 => "MQTT 3-1-1",
            Self::V500 => "MQTT 5-0",
        }
    }
}

/// The packet types, which are the upper half of a packet's first byte.
pub(crate) mod kind {
    pub(crate) const CONNECT: u8 = 1;
    pub(crate) const CONNACK: u8 = 2;
    pub(crate) const PUBLISH: u8 = 3;
    pub(crate) const PUBACK: u8 = 4;
    pub(crate) const PUBREC: u8 = 5;
    pub(crate) const PUBREL: u8 = 6;
    pub(crate) const PUBCOMP: u8 = 7;
    pub(crate) const SUBSCRIBE: u8 = 8;
    pub(crate) const SUBACK: u8 = 9;
    pub(crate) const UNSUBSCRIBE: u8 = 10;
    pub(crate) const UNSUBACK: u8 = 11;
    pub(crate) const PINGREQ: u8 = 12;
    pub(crate) const PINGRESP: u8 = 13;
    pub(crate) const DISCONNECT: u8 = 14;
}

/// The start of a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FixedHeader {
    first_byte: u8,
    header_len: usize,
    /// The length of the whole packet.
    pub(crate) packet_len: usize,
}

impl FixedHeader {
    /// Decodes the header at the start of `input`. Returns `None` if it is incomplete.
    #[inline]
    pub(crate) fn read(input: &[u8]) -> Result<Option<Self>, Failure> {
        let Some((&first_byte, rest)) = input.split_first() else {
            return Ok(None);
        };
        if rest.len() < 4 && rest.iter().all(|byte| byte & 0x80 != 0) {
            return Ok(None);
        }
        let mut reader = Reader(rest);
        let body_len = reader.variable()? as usize;
        let header_len = input.len() - reader.0.len();
        Ok(Some(Self {
            first_byte,
            header_len,
            packet_len: header_len + body_len,
        }))
    }

    #[inline]
    pub(crate) fn kind(self) -> u8 {
        self.first_byte >> 4
    }

    /// Returns whether this is a PUBLISH at QoS 2 with the DUP flag.
    pub(crate) fn is_qos2_resend(self) -> bool {
        self.first_byte & !1 == kind::PUBLISH << 4 | 0b1100
    }
}
