use super::*;
use crate::failure::reason;
use warren_model::mqtt::Qos;
use warren_test_support::Rng;

fn decode(packet: &[u8], version: Version) -> Result<Packet<'_>, Failure> {
    let header = FixedHeader::read(packet)?.unwrap();
    assert_eq!(header.packet_len, packet.len());
    Packet::decode(header, packet, version)
}

#[test]
fn incomplete_header_waits_and_endless_length_fails() {
    for input in [&b""[..], b"\x30", b"\x30\x80", b"\x30\xff\xff\xff"] {
        assert_eq!(FixedHeader::read(input), Ok(None));
    }
    let largest = FixedHeader::read(b"\x30\xff\xff\xff\x7f").unwrap().unwrap();
    assert_eq!(largest.packet_len, 5 + 268_435_455);
    assert!(FixedHeader::read(b"\x30\xff\xff\xff\xff").is_err());
}

#[test]
fn invalid_packets_get_their_reason_codes() {
    for (packet, code) in [
        (&b"\x30\x04\x00\x01+\x00"[..], reason::TOPIC_NAME_INVALID),
        (b"\x30\x03\x00\x00\x00", reason::TOPIC_NAME_INVALID),
        (b"\x30\x04\x00\x01\xff\x00", reason::MALFORMED_PACKET),
        (b"\x30\x04\x00\x01\x00\x00", reason::MALFORMED_PACKET),
        (b"\x36\x06\x00\x01a\x00\x01\x00", reason::MALFORMED_PACKET),
        (b"\x32\x06\x00\x01a\x00\x00\x00", reason::PROTOCOL_ERROR),
        (
            b"\x30\x08\x00\x01a\x04\x01\x01\x01\x01",
            reason::PROTOCOL_ERROR,
        ),
        (b"\x30\x06\x00\x01a\x02\x0b\x01", reason::PROTOCOL_ERROR),
        (
            b"\x82\x08\x00\x01\x00\x00\x02+a\x00",
            reason::TOPIC_FILTER_INVALID,
        ),
        (
            b"\x82\x07\x00\x01\x00\x00\x01a\x30",
            reason::MALFORMED_PACKET,
        ),
        (
            b"\x82\x10\x00\x01\x00\x00\x0a$share/g/t\x04",
            reason::PROTOCOL_ERROR,
        ),
        (
            b"\x82\x0e\x00\x01\x00\x00\x08$share/g\x00",
            reason::TOPIC_FILTER_INVALID,
        ),
        (
            b"\x80\x07\x00\x01\x00\x00\x01a\x00",
            reason::MALFORMED_PACKET,
        ),
        (b"\x82\x03\x00\x01\x00", reason::PROTOCOL_ERROR),
        (b"\xc0\x01\x00", reason::MALFORMED_PACKET),
        (b"\x10\x00", reason::PROTOCOL_ERROR),
    ] {
        let failure = decode(packet, Version::V500).unwrap_err();
        assert_eq!(failure.code, code, "{packet:?}: {failure}");
    }
}

#[test]
fn publish_of_any_length_survives_encoding() {
    for len in [0, 119, 120, 121, 122, 16_376, 16_377, 2_100_000] {
        let (mut output, payload) = (Output::default(), vec![7; len]);
        output.version = Version::V500;
        let header = PublishHeader {
            qos: Qos::AtLeastOnce,
            is_duplicate: false,
            retain: true,
            id: 9,
            topic: b"a",
            properties: &[],
        };
        assert!(output.publish(header, &payload));
        let Packet::Publish(publish) = decode(&output.bytes, Version::V500).unwrap() else {
            panic!("not a publish");
        };
        assert_eq!((publish.id, publish.topic, publish.retain), (9, "a", true));
        assert_eq!(publish.payload, payload);
        output.packet_bytes_max = output.bytes.len();
        assert!(output.publish(header, &payload));
        output.packet_bytes_max -= 1;
        assert!(!output.publish(header, &payload));
    }
}

#[test]
fn mutated_packets_are_decoded_or_refused() {
    let originals: [&[u8]; 4] = [
        b"\x10\x23\x00\x04MQTT\x05\xee\x00\x3c\x05\x11\x00\x00\x00\x09\x00\x01c\x00\x00\x01w\x00\x01m\x00\x01u\x00\x04pass",
        b"\x34\x16\x00\x03a/b\x00\x07\x0c\x02\x00\x00\x00\x05\x26\x00\x01k\x00\x01vhi",
        b"\x82\x0f\x00\x01\x02\x0b\x05\x00\x03a/#\x2d\x00\x01+\x00",
        b"\xe0\x07\x04\x05\x11\x00\x00\x00\x01",
    ];
    let (mut rng, mut decoded, mut refused) = (Rng::new(1), 0, 0);
    for round in 0..40_000 {
        let input = rng.mutate(originals[round % originals.len()]);
        let Ok(Some(header)) = FixedHeader::read(&input) else {
            continue;
        };
        let Some(packet) = input.get(..header.packet_len) else {
            continue;
        };
        let mut version = [Version::V310, Version::V311, Version::V500][rng.below_usize(3)];
        let is_valid = match header.kind() {
            kind::CONNECT => Connect::decode(header, packet, &mut version).is_ok(),
            _ => Packet::decode(header, packet, version).is_ok(),
        };
        decoded += u32::from(is_valid);
        refused += u32::from(!is_valid);
    }
    assert!(decoded > 100 && refused > 100, "{decoded} and {refused}");
}
