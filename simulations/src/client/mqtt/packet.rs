//! The packets of MQTT 3.1.1 and 5.0 that the simulated clients use. This codec shares no code with
//! the server's, so that their mistakes cannot cancel each other out.

use crate::client::socket::Decoded;
use bytes::{Buf as _, BufMut as _};

const SESSION_EXPIRY: u8 = 0x11;
const WILL_DELAY: u8 = 0x18;
const RECEIVE_MAXIMUM: u8 = 0x21;

/// A version of MQTT. The discriminants are the protocol levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Version {
    /// MQTT 3.1.1, which has no properties, few reason codes, and no DISCONNECT from the server.
    V3 = 4,
    V5 = 5,
}

/// An application message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Message {
    pub(crate) topic: String,
    /// The payload, in decimal. An empty payload is 0.
    pub(crate) number: u32,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
}

/// The fields of CONNECT. The client is anonymous, and has no Keep Alive. MQTT 3.1.1 omits the session
/// expiry, the Receive Maximum and the will's delay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Connect {
    pub(crate) version: Version,
    pub(crate) client_id: String,
    pub(crate) clean_start: bool,
    pub(crate) session_expiry_s: u32,
    pub(crate) receive_maximum: u16,
    /// The will, and its delay in seconds.
    pub(crate) will: Option<(Message, u32)>,
    /// Whether the client has given up an earlier CONNECT, which may still take over this connection.
    /// This is not sent.
    pub(crate) has_rival: bool,
}

/// The packets that respond to a PUBLISH or to each other. The discriminants are their types.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ack {
    Puback = 4,
    Pubrec = 5,
    Pubrel = 6,
    Pubcomp = 7,
}

/// A packet of the client.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Request<'a> {
    Connect(&'a Connect),
    Publish {
        id: u16,
        is_duplicate: bool,
        message: &'a Message,
    },
    Ack(Ack, u16),
    Subscribe {
        id: u16,
        filter: &'a str,
        qos: u8,
    },
    /// MQTT 3.1.1 has only the code 0.
    Disconnect {
        code: u8,
    },
}

/// A packet of the server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Packet {
    Connack {
        is_session_present: bool,
    },
    Publish {
        id: u16,
        is_duplicate: bool,
        message: Message,
    },
    Ack {
        kind: Ack,
        id: u16,
        code: u8,
    },
    Suback {
        id: u16,
        code: u8,
    },
    /// A DISCONNECT, or a CONNACK that refuses the client.
    Closing {
        code: u8,
        reason: String,
    },
}

impl Version {
    fn put_properties(self, out: &mut Vec<u8>, properties: &[&[u8]]) {
        if self == Self::V5 {
            let properties = properties.concat();
            out.put_u8(properties.len() as u8);
            out.extend(properties);
        }
    }

    fn take_properties<'a>(self, input: &mut &'a [u8]) -> Option<&'a [u8]> {
        match self {
            Self::V3 => Some(&[]),
            Self::V5 => take_sized(input),
        }
    }
}

impl Message {
    fn payload(&self) -> String {
        match self.number {
            0 => String::new(),
            number => number.to_string(),
        }
    }
}

impl Connect {
    /// Returns the CONNECT of a session that ends with its connection.
    pub(crate) fn clean(client_id: &str, version: Version) -> Self {
        Self {
            version,
            client_id: client_id.to_owned(),
            clean_start: true,
            session_expiry_s: 0,
            receive_maximum: u16::MAX,
            will: None,
            has_rival: false,
        }
    }

    fn encode(&self, body: &mut Vec<u8>) {
        let will_flags =
            |(will, _): &(Message, u32)| 4 | will.qos << 3 | u8::from(will.retain) << 5;
        put_text(body, "MQTT");
        body.put_u8(self.version as u8);
        body.put_u8(u8::from(self.clean_start) << 1 | self.will.as_ref().map_or(0, will_flags));
        body.put_u16(0);
        let (expiry, maximum) = (
            self.session_expiry_s.to_be_bytes(),
            self.receive_maximum.to_be_bytes(),
        );
        self.version.put_properties(
            body,
            &[&[SESSION_EXPIRY], &expiry, &[RECEIVE_MAXIMUM], &maximum],
        );
        put_text(body, &self.client_id);
        if let Some((will, delay_s)) = &self.will {
            self.version
                .put_properties(body, &[&[WILL_DELAY], &delay_s.to_be_bytes()]);
            put_text(body, &will.topic);
            put_text(body, &will.payload());
        }
    }
}

impl Request<'_> {
    pub(super) fn encode(self, version: Version) -> Vec<u8> {
        let mut body = Vec::new();
        let first_byte = match self {
            Self::Connect(connect) => {
                connect.encode(&mut body);
                0x10
            }
            Self::Publish {
                id,
                is_duplicate,
                message,
            } => {
                put_text(&mut body, &message.topic);
                if message.qos > 0 {
                    body.put_u16(id);
                }
                version.put_properties(&mut body, &[]);
                body.extend(message.payload().bytes());
                0x30 | u8::from(is_duplicate) << 3 | message.qos << 1 | u8::from(message.retain)
            }
            Self::Ack(kind, id) => {
                body.put_u16(id);
                (kind as u8) << 4 | u8::from(kind == Ack::Pubrel) << 1
            }
            Self::Subscribe { id, filter, qos } => {
                body.put_u16(id);
                version.put_properties(&mut body, &[]);
                put_text(&mut body, filter);
                body.put_u8(qos);
                0x82
            }
            Self::Disconnect { code } => {
                body.extend((code != 0).then_some(code));
                0xE0
            }
        };
        assert!(body.len() < 0x80, "the length of {self:?} needs two bytes");
        [&[first_byte, body.len() as u8], &body[..]].concat()
    }
}

impl Packet {
    pub(super) fn decode(input: &[u8], version: Version) -> Decoded<Self> {
        let mut rest = input;
        let (Ok(first_byte), Some(body)) = (rest.try_get_u8(), take_sized(&mut rest)) else {
            return Ok(None);
        };
        let packet = Self::decode_body(first_byte, body, version);
        let packet = packet.ok_or_else(|| format!("the packet {first_byte:#x} {body:x?}"))?;
        Ok(Some((packet, input.len() - rest.len())))
    }

    fn decode_body(first_byte: u8, mut body: &[u8], version: Version) -> Option<Self> {
        let ack = |kind, mut body: &[u8]| {
            let (id, code) = (body.try_get_u16().ok()?, body.try_get_u8().unwrap_or(0));
            Some(Self::Ack { kind, id, code })
        };
        match (first_byte, body) {
            (0xE0, _) | (0x20 | 0x40 | 0x50 | 0x62 | 0x70, [_, _, _, ..])
                if version == Version::V3 =>
            {
                None
            }
            (0x20, [flags @ (0 | 1), 0, ..]) => Some(Self::Connack {
                is_session_present: *flags == 1,
            }),
            (0x20, [0, code, rest @ ..]) | (0xE0, [code, rest @ ..]) => {
                // The only property is the Reason String.
                let text = version
                    .take_properties(&mut &rest[..])?
                    .get(3..)
                    .unwrap_or_default();
                let (code, reason) = (*code, String::from_utf8_lossy(text).into_owned());
                Some(Self::Closing { code, reason })
            }
            (0x30..=0x3D, _) => Self::decode_publish(first_byte, body, version),
            (0x40, _) => ack(Ack::Puback, body),
            (0x50, _) => ack(Ack::Pubrec, body),
            (0x62, _) => ack(Ack::Pubrel, body),
            (0x70, _) => ack(Ack::Pubcomp, body),
            (0x90, _) => {
                let id = body.try_get_u16().ok()?;
                version.take_properties(&mut body)?;
                (body.len() == 1).then(|| Self::Suback { id, code: body[0] })
            }
            _ => None,
        }
    }

    fn decode_publish(first_byte: u8, mut body: &[u8], version: Version) -> Option<Self> {
        let (qos, topic_len) = (first_byte >> 1 & 3, body.try_get_u16().ok()?);
        let topic = str::from_utf8(body.split_off(..usize::from(topic_len))?).ok()?;
        let id = match qos {
            0 => 0,
            _ => body.try_get_u16().ok().filter(|id| *id != 0)?,
        };
        version.take_properties(&mut body)?;
        let number = match str::from_utf8(body).ok()? {
            "" => 0,
            digits => digits.parse().ok()?,
        };
        Some(Self::Publish {
            id,
            is_duplicate: first_byte & 8 != 0,
            message: Message {
                topic: topic.to_owned(),
                number,
                qos,
                retain: first_byte & 1 != 0,
            },
        })
    }
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    out.put_u16(text.len() as u16);
    out.extend(text.bytes());
}

/// Takes a Variable Byte Integer, and returns that many of the following bytes.
fn take_sized<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut len = 0;
    for shift in [0, 7, 14, 21] {
        let byte = input.try_get_u8().ok()?;
        len |= usize::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return input.split_off(..len);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publish_has_the_standard_layout_and_is_decoded_only_when_whole() {
        let message = Message {
            topic: "a/b".to_owned(),
            number: 42,
            qos: 2,
            retain: true,
        };
        let (id, is_duplicate) = (10, true);
        let request = Request::Publish {
            id,
            is_duplicate,
            message: &message,
        };
        let packet = Packet::Publish {
            id,
            is_duplicate,
            message: message.clone(),
        };
        for (version, bytes) in [
            (Version::V3, &b"\x3d\x09\0\x03a/b\0\x0a42"[..]),
            (Version::V5, &b"\x3d\x0a\0\x03a/b\0\x0a\x0042"[..]),
        ] {
            let decode = |len| Packet::decode(&bytes[..len], version);
            assert_eq!(request.encode(version), bytes);
            assert!((0..bytes.len()).all(|len| decode(len) == Ok(None)));
            assert_eq!(decode(bytes.len()), Ok(Some((packet.clone(), bytes.len()))));
        }
    }
}
