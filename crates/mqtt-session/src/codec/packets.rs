//! Decodes the packets that a client sends.

use super::properties::{self as property, Properties};
use super::reader::Reader;
use super::{FixedHeader, Version, kind};
use crate::failure::{Failure, reason};
use crate::subscriptions::{Options, RetainHandling, split_shared};
use warren_model::mqtt::queues::SHARE_PREFIX;
use warren_model::mqtt::{Qos, topic};

const CONNECT_PROPERTIES: &[u8] = &[
    property::SESSION_EXPIRY,
    property::RECEIVE_MAXIMUM,
    property::MAXIMUM_PACKET_SIZE,
    property::TOPIC_ALIAS_MAXIMUM,
    property::REQUEST_RESPONSE_INFORMATION,
    property::REQUEST_PROBLEM_INFORMATION,
    property::AUTHENTICATION_METHOD,
    property::AUTHENTICATION_DATA,
];
const PUBLISH_PROPERTIES: &[u8] = &[
    property::PAYLOAD_FORMAT,
    property::MESSAGE_EXPIRY,
    property::CONTENT_TYPE,
    property::RESPONSE_TOPIC,
    property::CORRELATION_DATA,
    property::TOPIC_ALIAS,
];
const WILL_PROPERTIES: &[u8] = &[
    property::PAYLOAD_FORMAT,
    property::MESSAGE_EXPIRY,
    property::CONTENT_TYPE,
    property::RESPONSE_TOPIC,
    property::CORRELATION_DATA,
    property::WILL_DELAY,
];
const DISCONNECT_PROPERTIES: &[u8] = &[
    property::SESSION_EXPIRY,
    property::REASON_STRING,
    property::SERVER_REFERENCE,
];

/// A packet that follows CONNECT.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Packet<'a> {
    Publish(PublishPacket<'a>),
    /// PUBACK, PUBREC, PUBREL or PUBCOMP.
    Acknowledgement {
        kind: u8,
        id: u16,
        code: u8,
    },
    /// SUBSCRIBE or UNSUBSCRIBE.
    Filters {
        id: u16,
        filters: Filters<'a>,
        count: usize,
    },
    Ping,
    Disconnect {
        code: u8,
        properties: Properties<'a>,
    },
}

/// A PUBLISH, or the will of a CONNECT.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PublishPacket<'a> {
    pub(crate) qos: Qos,
    pub(crate) retain: bool,
    /// 0 at QoS 0.
    pub(crate) id: u16,
    /// Empty if the packet has an alias instead.
    pub(crate) topic: &'a str,
    pub(crate) properties: Properties<'a>,
    pub(crate) payload: &'a [u8],
}

/// The filters of a SUBSCRIBE or UNSUBSCRIBE, which are known to be valid.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filters<'a> {
    /// The filters that have not been taken.
    pub(crate) encoded: &'a [u8],
    pub(crate) is_subscribe: bool,
    pub(crate) subscription_id: Option<u32>,
}

/// A CONNECT. It has no `Debug`, because of the password.
pub(crate) struct Connect<'a> {
    /// Whether the client is another broker, which forwards messages in both directions.
    pub(crate) is_bridge: bool,
    pub(crate) clean_start: bool,
    pub(crate) keep_alive_s: u16,
    pub(crate) properties: Properties<'a>,
    pub(crate) client_id: &'a str,
    pub(crate) will: Option<PublishPacket<'a>>,
    pub(crate) user: Option<&'a str>,
    pub(crate) password: Option<&'a [u8]>,
}

impl<'a> Connect<'a> {
    /// Decodes a whole packet. `version` is set as soon as it is known, because it decides the form of a
    /// refusal.
    pub(crate) fn decode(
        header: FixedHeader,
        packet: &'a [u8],
        version: &mut Version,
    ) -> Result<Self, Failure> {
        let mut body = Reader(&packet[header.header_len..]);
        expect_flags(header, 0)?;
        let (name, level) = (body.text()?, body.u8()?);
        *version = match (name, level) {
            ("MQIsdp", 3 | 0x83) => Version::V310,
            ("MQTT", 4 | 0x84) => Version::V311,
            ("MQTT", 5) => Version::V500,
            ("MQTT" | "MQIsdp", _) => {
                // Clients of any version understand this refusal, and may fall back to another level.
                *version = Version::V311;
                let text = format!("protocol level {level} is not supported");
                return Err(Failure::new(reason::UNSUPPORTED_PROTOCOL_VERSION, text));
            }
            _ => return Err(Failure::malformed("the protocol name is not MQTT")),
        };
        let flags = body.u8()?;
        let has = |bit: u8| flags & (1 << bit) != 0;
        let has_stray_will_flags = !has(2) && flags & 0b0011_1000 != 0;
        let lacks_user = has(6) && !has(7) && *version != Version::V500;
        if has(0) || has_stray_will_flags || lacks_user {
            return Err(Failure::malformed("the flags of CONNECT are invalid"));
        }
        let keep_alive_s = body.u16()?;
        let properties = read_properties(&mut body, *version, CONNECT_PROPERTIES)?;
        let client_id = body.text()?;
        let will = has(2)
            .then(|| read_will(&mut body, *version, flags))
            .transpose()?;
        let user = has(7).then(|| body.text()).transpose()?;
        let password = has(6).then(|| body.binary()).transpose()?;
        body.expect_end()?;
        Ok(Self {
            // Mosquitto's bridges set this bit, which the standard does not define.
            is_bridge: level & 0x80 != 0,
            clean_start: has(1),
            keep_alive_s,
            properties,
            client_id,
            will,
            user,
            password,
        })
    }
}

impl<'a> Packet<'a> {
    /// Decodes a whole packet.
    #[inline]
    pub(crate) fn decode(
        header: FixedHeader,
        packet: &'a [u8],
        version: Version,
    ) -> Result<Self, Failure> {
        let mut body = Reader(&packet[header.header_len..]);
        let kind = header.kind();
        if kind == kind::PUBLISH {
            return read_publish(header.first_byte, body, version).map(Self::Publish);
        }
        // MQTT 3.1 sets DUP in these packets too.
        if version != Version::V310 {
            let is_acknowledged =
                matches!(kind, kind::PUBREL | kind::SUBSCRIBE | kind::UNSUBSCRIBE);
            expect_flags(header, u8::from(is_acknowledged) << 1)?;
        }
        match kind {
            kind::PUBACK..=kind::PUBCOMP => {
                let id = body.packet_id()?;
                let (code, _) = read_reason(body, version, &[property::REASON_STRING])?;
                Ok(Self::Acknowledgement { kind, id, code })
            }
            kind::SUBSCRIBE | kind::UNSUBSCRIBE => {
                let id = body.packet_id()?;
                let filters = Filters::read(body, version, kind == kind::SUBSCRIBE)?;
                let count = filters.validate(version)?;
                Ok(Self::Filters { id, filters, count })
            }
            kind::PINGREQ => body.expect_end().map(|()| Self::Ping),
            kind::DISCONNECT => {
                let (code, properties) = read_reason(body, version, DISCONNECT_PROPERTIES)?;
                Ok(Self::Disconnect { code, properties })
            }
            _ => {
                let text = format!("a packet of type {kind} is not allowed after CONNECT");
                Err(Failure::new(reason::PROTOCOL_ERROR, text))
            }
        }
    }
}

impl<'a> Filters<'a> {
    fn read(mut body: Reader<'a>, version: Version, is_subscribe: bool) -> Result<Self, Failure> {
        let allowed: &[u8] = if is_subscribe {
            &[property::SUBSCRIPTION_ID]
        } else {
            &[]
        };
        let properties = read_properties(&mut body, version, allowed)?;
        if body.0.is_empty() {
            return Err(Failure::protocol_error("the packet has no topic filter"));
        }
        Ok(Self {
            encoded: body.0,
            is_subscribe,
            subscription_id: properties.number(property::SUBSCRIPTION_ID),
        })
    }

    /// Returns the number of filters.
    fn validate(mut self, version: Version) -> Result<usize, Failure> {
        let mut count = 0;
        while !self.encoded.is_empty() {
            let (filter, options) = self.take_first(version)?;
            check_filter(filter, options)?;
            count += 1;
        }
        Ok(count)
    }

    /// Removes the first filter. The options of an UNSUBSCRIBE are the defaults.
    pub(crate) fn take_first(&mut self, version: Version) -> Result<(&'a str, Options), Failure> {
        let mut reader = Reader(self.encoded);
        let filter = reader.text()?;
        let flags = if self.is_subscribe { reader.u8()? } else { 0 };
        self.encoded = reader.0;
        let reserved = if version == Version::V500 {
            0b1100_0000
        } else {
            0b1111_1100
        };
        let retain_handling =
            RetainHandling::from_number(flags >> 4).filter(|_| flags & reserved == 0);
        let invalid = || Failure::malformed("the options of a subscription are invalid");
        let options = Options {
            qos: read_qos(flags)?,
            no_local: flags & 0b100 != 0,
            retain_as_published: flags & 0b1000 != 0,
            retain_handling: retain_handling.ok_or_else(invalid)?,
            id: self.subscription_id,
        };
        Ok((filter, options))
    }
}

fn check_filter(filter: &str, options: Options) -> Result<(), Failure> {
    let is_valid = match split_shared(filter) {
        Some(_) if options.no_local => {
            return Err(Failure::protocol_error(
                "a shared subscription cannot have No Local",
            ));
        }
        Some((group, filter)) => {
            !group.is_empty() && !group.contains(['+', '#']) && topic::is_valid_filter(filter)
        }
        None => !filter.starts_with(SHARE_PREFIX) && topic::is_valid_filter(filter),
    };
    let text = "a topic filter is empty, has a wildcard that is not a whole level, or is not $share/GROUP/FILTER";
    is_valid
        .then_some(())
        .ok_or_else(|| Failure::new(reason::TOPIC_FILTER_INVALID, text))
}

#[inline]
fn read_publish(
    first_byte: u8,
    mut body: Reader<'_>,
    version: Version,
) -> Result<PublishPacket<'_>, Failure> {
    let qos = read_qos(first_byte >> 1)?;
    let topic = body.text()?;
    let id = match qos {
        Qos::AtMostOnce => 0,
        Qos::AtLeastOnce | Qos::ExactlyOnce => body.packet_id()?,
    };
    let properties = read_properties(&mut body, version, PUBLISH_PROPERTIES)?;
    if !topic.is_empty() || properties.number(property::TOPIC_ALIAS).is_none() {
        check_topic(topic)?;
    }
    Ok(PublishPacket {
        qos,
        retain: first_byte & 1 != 0,
        id,
        topic,
        properties,
        payload: body.0,
    })
}

fn read_will<'a>(
    body: &mut Reader<'a>,
    version: Version,
    flags: u8,
) -> Result<PublishPacket<'a>, Failure> {
    let properties = read_properties(body, version, WILL_PROPERTIES)?;
    let topic = body.text()?;
    check_topic(topic)?;
    Ok(PublishPacket {
        qos: read_qos(flags >> 3)?,
        retain: flags & 0b10_0000 != 0,
        id: 0,
        topic,
        properties,
        payload: body.binary()?,
    })
}

/// A topic that begins like a shared subscription would match the binding that records a membership.
#[inline]
fn check_topic(name: &str) -> Result<(), Failure> {
    if topic::is_valid_topic(name) && !name.starts_with(SHARE_PREFIX) {
        return Ok(());
    }
    let text = "a topic must have 1 to 255 bytes and no wildcard, and must not begin with $share/";
    Err(Failure::new(reason::TOPIC_NAME_INVALID, text))
}

/// Reads the end of a packet whose reason code and properties are both optional.
fn read_reason<'a>(
    mut body: Reader<'a>,
    version: Version,
    allowed: &[u8],
) -> Result<(u8, Properties<'a>), Failure> {
    let (mut code, mut properties) = (reason::SUCCESS, Properties::default());
    if version == Version::V500 && !body.0.is_empty() {
        code = body.u8()?;
        if !body.0.is_empty() {
            properties = Properties::read(&mut body, allowed)?;
        }
    }
    body.expect_end().map(|()| (code, properties))
}

#[inline]
fn read_properties<'a>(
    body: &mut Reader<'a>,
    version: Version,
    allowed: &[u8],
) -> Result<Properties<'a>, Failure> {
    match version {
        Version::V500 => Properties::read(body, allowed),
        Version::V310 | Version::V311 => Ok(Properties::default()),
    }
}

/// Reads the two lowest bits of `flags`.
#[inline]
fn read_qos(flags: u8) -> Result<Qos, Failure> {
    Qos::from_number(flags & 0b11).ok_or_else(|| Failure::malformed("QoS 3 does not exist"))
}

fn expect_flags(header: FixedHeader, flags: u8) -> Result<(), Failure> {
    (header.first_byte & 0x0F == flags)
        .then_some(())
        .ok_or_else(|| Failure::malformed("the flags of a fixed header are invalid"))
}
