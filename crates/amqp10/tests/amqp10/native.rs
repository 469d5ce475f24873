//! Tests the path of a message from an AMQP 1.0 sender, through its record, to a receiver.

use allocation_counter::measure;
use warren_amqp10::{
    DecodeError, DeliveryCounts, Elements, Encoder, IncomingMessage, METADATA_BYTES_MAX,
    MessageError, ModifiedAnnotations, SectionKind, Sections, Value, delivery_time_ms,
    encode_delivery, filter_sections, from_amqp091, has_valid_native_part, to_native_record,
};
use warren_amqp091::{OwnedTable, OwnedValue, Properties, Table, Value as Field};
use warren_model::message::{Message, Native};
use warren_test_support::Rng;

const DATA: &[u8] = b"\0\x53\x75\xa0\x02hi";
const DURABLE: &[u8] = b"\0\x53\x70\xc0\x02\x01\x41";
/// Properties with the subject `s`, in needlessly long encodings.
const SUBJECT: &[u8] = b"\0\x53\x73\xd0\0\0\0\x0d\0\0\0\x04\x40\x40\x40\xb1\0\0\0\x01s";
const FOOTER: &[u8] = b"\0\x53\x78\xc1\x08\x02\xa3\x03x-f\x55\x01";

fn map(entries: &[(&str, Value<'_>)]) -> Vec<u8> {
    let mut out = Vec::new();
    Encoder::new(&mut out).map(|map| {
        for (key, value) in entries {
            map.value(Value::Symbol(key.as_bytes())).value(*value);
        }
    });
    out
}

fn annotations(entries: &[(&str, Value<'_>)]) -> Vec<u8> {
    [b"\0\x53\x72", &map(entries)[..]].concat()
}

fn application(entries: &[(&str, Value<'_>)]) -> Vec<u8> {
    [b"\0\x53\x74", &map(entries)[..]].concat()
}

fn with_user_id(id: Value<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    Encoder::new(&mut out)
        .descriptor(SectionKind::Properties.descriptor())
        .fields(&[Value::Null, id]);
    out
}

fn value(encoded: &[u8]) -> Value<'_> {
    Value::decode(encoded).unwrap().0
}

fn elements(encoded: &[u8]) -> Elements<'_> {
    let Value::Map(map) = value(encoded) else {
        panic!("not a map")
    };
    map
}

fn stored<'a>(incoming: &'a IncomingMessage<'_>) -> Message<'a> {
    Message {
        exchange: b"orders",
        routing_key: b"paid",
        properties: incoming.properties(),
        body: incoming.body(),
        persistent: false,
        native: incoming.native(),
    }
}

fn deliver(message: &Message<'_>) -> Vec<u8> {
    encode_delivery(message, DeliveryCounts::default(), &mut vec![9]).to_vec()
}

fn headers_of<'a>(incoming: &'a IncomingMessage<'_>) -> Table<'a> {
    Properties::parse(incoming.properties())
        .unwrap()
        .headers
        .unwrap_or_default()
}

fn with_headers(headers: &OwnedTable) -> Vec<u8> {
    let (headers, mut list) = (headers.to_bytes(), Vec::new());
    let headers = Table::parse(&headers).ok();
    Properties {
        headers,
        ..Properties::default()
    }
    .encode(&mut list);
    list
}

#[test]
fn native_part_keeps_its_encoding() {
    let annotations = b"\0\x53\x72\xc1\x07\x02\xa3\x03x-a\x41";
    let for_next_hop = b"\0\x53\x71\xc1\x01\0";
    let second = b"\0\x53\x75\xb0\0\0\0\x01!";
    let sent = [
        DURABLE,
        for_next_hop,
        annotations,
        SUBJECT,
        DATA,
        second,
        FOOTER,
    ]
    .concat();
    let incoming = IncomingMessage::parse(&sent, 0).unwrap();
    let framing = b"\0\x53\x75\xa0\x02\0\x53\x75\xb0\0\0\0\x01";
    let golden = [
        &b"\x01\x0c\0\0\0\x15\0\0\0"[..],
        annotations,
        SUBJECT,
        framing,
        FOOTER,
    ];
    assert_eq!(incoming.native().as_bytes(), golden.concat());
    assert_eq!(
        (incoming.body(), incoming.subject),
        (&b"hi!"[..], Some(&b"s"[..]))
    );
    assert!(deliver(&stored(&incoming)).ends_with(&[SUBJECT, DATA, second, FOOTER].concat()));
}

fn random_bare_message(rng: &mut Rng) -> Vec<u8> {
    let values = [
        Value::Uuid([7; 16]),
        Value::Double(f64::NAN),
        Value::Ulong(rng.next_u64()),
    ];
    let key = ["k", "x-k", "CC", "x-death"][rng.below_usize(4)];
    let optional = [SUBJECT, &application(&[(key, values[rng.below_usize(3)])])];
    let mut bare = optional
        .map(|section| section.repeat(rng.below_usize(2)))
        .concat();
    match rng.below(4) {
        0 => bare.extend(b"\0\x53\x77\xa0\x01v"),
        1 => bare.extend(b"\0\x53\x76\x45\0\x53\x76\xc0\x02\x01\x41"),
        _ => (0..=rng.below(3)).for_each(|_| append_random_data(rng, &mut bare)),
    }
    bare.extend(FOOTER.repeat(rng.below_usize(2)));
    bare
}

/// The contents look like data sections themselves.
fn append_random_data(rng: &mut Rng, out: &mut Vec<u8>) {
    let descriptors: [&[u8]; 3] = [
        b"\0\x53\x75",
        b"\0\x80\0\0\0\0\0\0\0\x75",
        b"\0\xa3\x10amqp:data:binary",
    ];
    out.extend(descriptors[rng.below_usize(3)]);
    Encoder::new(out).value(Value::Binary(&DATA.repeat([0, 1, 40][rng.below_usize(3)])));
}

#[test]
fn random_bare_messages_keep_their_bytes() {
    let mut rng = Rng::new(1);
    for _ in 0..1000 {
        let bare = random_bare_message(&mut rng);
        let sent = [DURABLE, &bare].concat();
        let (mut record, mut entry) = (Vec::new(), Vec::new());
        stored(&IncomingMessage::parse(&sent, 4096).unwrap()).append(&mut record);
        to_native_record(&sent, b"log", &mut entry);
        for record in [record, entry] {
            let message = Message::read(&record, 0).unwrap();
            let (mut scratch, mut received, mut streamed) = (Vec::new(), Vec::new(), Vec::new());
            let mut payload = encode_delivery(&message, DeliveryCounts::default(), &mut scratch);
            while !payload.is_empty() {
                let (max, before) = (rng.below_usize(99), payload.len());
                payload.write_next(max, &mut received);
                assert_eq!(payload.len(), before.saturating_sub(max));
            }
            let after_header = Value::decode(&received).unwrap().1;
            assert_eq!(Value::decode(after_header).unwrap().1, bare);
            assert_eq!(
                Sections::parse(&received)
                    .unwrap()
                    .annotations
                    .pairs()
                    .count(),
                2
            );
            from_amqp091(&message, &mut streamed);
            assert_eq!(streamed, received);
        }
    }
}

#[test]
fn mutated_messages_are_refused_or_delivered_intact() {
    let (mut rng, mut accepted) = (Rng::new(2), 0);
    let head = annotations(&[("x-a", Value::Timestamp(5)), ("x-cc", value(b"\x45"))]);
    for _ in 0..5000 {
        let original = [DURABLE, &head, &random_bare_message(&mut rng)].concat();
        let sent = rng.mutate(&original);
        let Ok(incoming) = IncomingMessage::parse(&sent, 4096) else {
            continue;
        };
        accepted += 1;
        let message = stored(&incoming);
        assert!(Properties::parse(message.properties).is_ok() && has_valid_native_part(&message));
        let received = deliver(&message);
        let [sent, received] = [&sent, &received].map(|bytes| {
            let sections = Sections::parse(bytes).unwrap();
            (
                sections.properties,
                sections.application_properties,
                sections.body,
            )
        });
        assert_eq!(sent, received);
        // An import can supply any native part.
        let damaged = rng.mutate(message.native.as_bytes());
        let imported = Message {
            native: Native::from_bytes(&damaged),
            ..message
        };
        assert!(Sections::parse(&deliver(&imported)).is_ok() || !has_valid_native_part(&imported));
    }
    assert!(accepted > 200, "{accepted}");
}

#[test]
fn large_body_is_not_copied() {
    let sent = [&b"\0\x53\x75\xb0\0\x10\0\0"[..], &vec![7; 1 << 20], FOOTER].concat();
    let allocated = measure(|| {
        let incoming = IncomingMessage::parse(&sent, 0).unwrap();
        for native in [incoming.native(), Native::NONE] {
            let message = Message {
                native,
                ..stored(&incoming)
            };
            assert!(
                encode_delivery(&message, DeliveryCounts::default(), &mut Vec::new()).len()
                    > 1 << 20
            );
        }
    });
    assert!(allocated.bytes_total < 4096, "{allocated:?}");
}

#[test]
fn only_changed_headers_replace_annotations() {
    let kept = [
        ("x-time", Value::Timestamp(1234)),
        ("x-symbol", Value::Symbol(b"s")),
        ("x-infinite", Value::Float(f32::INFINITY)),
    ];
    let replaced = [
        "x-step",
        "x-exchange",
        "x-acquired-count",
        "x-delivery-count",
        "x-opt-deaths",
    ]
    .map(|key| (key, Value::Int(9)));
    let sent = [&annotations(&[&kept[..], &replaced].concat()), DATA].concat();
    let incoming = IncomingMessage::parse(&sent, 0).unwrap();
    let mut headers = headers_of(&incoming).to_owned_table();
    let death = OwnedTable::from_iter([("reason", OwnedValue::from("expired"))]);
    headers
        .put("x-step", "second")
        .put("timestamp_in_ms", 77_i64)
        .put("x-death", vec![OwnedValue::from(death)]);
    let message = Message {
        properties: &with_headers(&headers),
        ..stored(&incoming)
    };
    let counts = DeliveryCounts {
        is_first_acquirer: false,
        failures: 2,
        returns: 3,
    };
    let received = encode_delivery(&message, counts, &mut Vec::new()).to_vec();
    let Sections {
        header,
        annotations,
        ..
    } = Sections::parse(&received).unwrap();
    assert_eq!(
        header.unwrap().fields::<5>()[3..],
        [Value::Bool(false), Value::Uint(2)]
    );
    let from_broker = [
        ("x-step", Value::String(b"second")),
        ("x-exchange", Value::String(b"orders")),
        ("x-routing-key", Value::String(b"paid")),
        ("x-acquired-count", Value::Long(3)),
        ("x-delivery-count", Value::Long(2)),
        ("x-opt-rabbitmq-received-time", Value::Timestamp(77)),
    ];
    for (key, expected) in kept.into_iter().chain(from_broker) {
        assert_eq!(annotations.get(key.as_bytes()), Some(expected), "{key}");
    }
    assert!(matches!(
        annotations.get(b"x-opt-deaths"),
        Some(Value::Array(_))
    ));
    assert_eq!(
        annotations.pairs().count(),
        kept.len() + from_broker.len() + 1
    );
}

#[test]
fn properties_for_amqp091_omit_values_without_a_counterpart() {
    let annotations = annotations(&[
        ("x-both", Value::Int(1)),
        ("x-basic-other", Value::Null),
        ("x-cc", value(b"\xc0\x04\x01\xa1\x01c")),
        ("x-opt-rabbitmq-received-time", Value::Timestamp(1234)),
        ("x-opt-delivery-time", Value::Timestamp(5678)),
    ]);
    let application = application(&[
        ("x-both", Value::Int(2)),
        ("CC", Value::Null),
        ("BCC", Value::Null),
        ("nan", Value::Double(f64::NAN)),
    ]);
    let transient = b"\0\x53\x70\x45";
    let sent = [
        &transient[..],
        &annotations,
        &with_user_id(Value::Binary(b"\xff")),
        &application,
        DATA,
    ]
    .concat();
    let incoming = IncomingMessage::parse(&sent, 0).unwrap();
    let (properties, headers) = (
        Properties::parse(incoming.properties()).unwrap(),
        headers_of(&incoming),
    );
    assert_eq!((properties.delivery_mode, properties.user_id), (None, None));
    assert_eq!(incoming.user_id, Some(&b"\xff"[..]));
    let names: Vec<_> = headers.iter().map(|(name, _)| name).collect();
    assert_eq!(
        names,
        ["x-both", "CC", "timestamp_in_ms", "x-opt-delivery-time"]
    );
    assert_eq!(
        ["x-both", "timestamp_in_ms"].map(|name| headers.get(name)),
        [Some(Field::I32(1)), Some(Field::I64(1234))]
    );
    assert_eq!(delivery_time_ms(incoming.native()), Some(5678));
}

#[test]
fn invalid_or_oversized_metadata_is_refused() {
    let invalid = MessageError::Decode(DecodeError::InvalidSection);
    let too_large = |max| MessageError::MetadataTooLarge { max };
    let many_nulls = value(b"\xf0\0\0\0\x05\xff\xff\xff\xff\x40");
    let cases = [
        (
            [&with_user_id(Value::Binary(b"admin")), SUBJECT].concat(),
            invalid,
        ),
        (with_user_id(value(b"\0\x44\xa0\x05admin")), invalid),
        (
            annotations(&[("plain", Value::Null)]),
            MessageError::InvalidAnnotationKey,
        ),
        (
            annotations(&[("x-cc", Value::String(b"k"))]),
            MessageError::InvalidCc,
        ),
        (
            annotations(&[("x-cc", value(b"\xc0\x02\x01\x41"))]),
            MessageError::InvalidCc,
        ),
        (
            application(&[("k", Value::Binary(&[0; 8192]))]),
            too_large(8140),
        ),
        (application(&[("k", many_nulls)]), too_large(4226)),
        (DATA.repeat(30_000), too_large(METADATA_BYTES_MAX)),
    ];
    for (head, expected) in cases {
        assert_eq!(
            IncomingMessage::parse(&[&head, DATA].concat(), 8192).err(),
            Some(expected)
        );
    }
    assert_eq!(
        IncomingMessage::parse(SUBJECT, 0).err(),
        Some(DecodeError::MissingBody.into())
    );
}

/// rhea reads the contents of an array without regard to its size.
#[test]
fn empty_array_cannot_hide_a_user_id() {
    let hidden = with_user_id(Value::Binary(b"admin"));
    let in_body = [
        &[0, 0x53, 0x77, 0xe0, hidden.len() as u8 + 2, 0, 0x40][..],
        &hidden,
    ]
    .concat();
    let after_constructor = b"\0\x53\x73\xc0\x0d\x02\xe0\x09\0\x40\xa0\x05admin\x40";
    let without_constructor = b"\0\x53\x73\xc0\x0c\x03\xe0\x01\0\x40\xa0\x05admin";
    for (sent, expected) in [
        (in_body, DecodeError::CountMismatch),
        (
            [after_constructor, DATA].concat(),
            DecodeError::CountMismatch,
        ),
        ([without_constructor, DATA].concat(), DecodeError::Truncated),
    ] {
        assert!(Value::decode(&sent).is_ok());
        assert_eq!(
            IncomingMessage::parse(&sent, 0).err(),
            Some(expected.into())
        );
    }
    assert!(IncomingMessage::parse(b"\0\x53\x77\xe0\x02\0\xa3", 0).is_ok());
}

#[test]
fn list_that_ends_in_nan_counts_towards_the_limit() {
    let nulls_and_nan = value(b"\xc0\x10\x02\xf0\0\0\0\x05\0\0\x0f\0\x40\x72\x7f\xc0\0\0");
    for (entries, fits) in [(1, true), (2, false)] {
        let sent = [&annotations(&vec![("x-a", nulls_and_nan); entries]), DATA].concat();
        assert_eq!(IncomingMessage::parse(&sent, 0).is_ok(), fits);
    }
}

#[test]
fn tiny_decimal_has_a_short_form() {
    let decimal = OwnedValue::Decimal {
        scale: 255,
        value: 5,
    };
    let received = deliver(&Message {
        properties: &with_headers(&OwnedTable::from_iter([("x-a", decimal)])),
        native: Native::NONE,
        ..stored(&IncomingMessage::parse(DATA, 0).unwrap())
    });
    let annotations = Sections::parse(&received).unwrap().annotations;
    assert_eq!(annotations.get(b"x-a"), Some(Value::String(b"5E-255")));
}

#[test]
fn names_and_content_types_that_are_not_text_are_left_out() {
    let properties = b"\xa0\0\x01\xff\0\0\0\x0c\x03x-tF\0\0\0\x03\x01\xffV";
    let received = deliver(&Message {
        properties,
        native: Native::NONE,
        ..stored(&IncomingMessage::parse(DATA, 0).unwrap())
    });
    let sections = Sections::parse(&received).unwrap();
    assert_eq!(sections.annotations.get(b"x-t"), Some(value(&map(&[]))));
    assert!(sections.properties.is_empty());
}

#[test]
fn filters_see_the_delivered_properties_of_either_origin() {
    let sent = [
        DURABLE,
        SUBJECT,
        &application(&[("k", Value::Ulong(1))]),
        DATA,
    ]
    .concat();
    let incoming = IncomingMessage::parse(&sent, 0).unwrap();
    for native in [incoming.native(), Native::NONE] {
        let message = Message {
            native,
            ..stored(&incoming)
        };
        let (received, mut scratch) = (deliver(&message), Vec::new());
        let both = [
            Sections::parse(&received).unwrap(),
            filter_sections(&message, &mut scratch),
        ];
        let [delivered, filtered] =
            both.map(|it| (it.header, it.properties, it.application_properties));
        assert_eq!(delivered, filtered);
    }
}

#[test]
fn native_part_that_does_not_match_its_body_is_ignored() {
    let incoming = IncomingMessage::parse(DATA, 0).unwrap();
    for body in [&b"h"[..], b"hi!"] {
        let message = Message {
            body,
            ..stored(&incoming)
        };
        assert!(!has_valid_native_part(&message));
        assert!(
            Sections::parse(&deliver(&message))
                .unwrap()
                .body
                .data()
                .eq([body])
        );
    }
}

#[test]
fn modified_outcome_cannot_change_the_route_or_history() {
    let reserved = [
        "x-cc",
        "x-death",
        "x-opt-deaths",
        "x-first-death-queue",
        "x-delivery-count",
        "x-delay",
    ];
    let mut entries = reserved.map(|key| (key, Value::Null)).to_vec();
    entries.push(("x-opt-delivery-time", Value::Timestamp(5)));
    let encoded = map(&entries);
    let headers = OwnedTable::from_iter([("x-opt-delivery-time", OwnedValue::I64(5))]).to_bytes();
    let expected = ModifiedAnnotations {
        headers,
        delivery_time_ms: Some(5),
        is_incomplete: false,
    };
    assert_eq!(ModifiedAnnotations::new(elements(&encoded), 29), expected);
    let dropped = ModifiedAnnotations {
        headers: Vec::new(),
        is_incomplete: true,
        ..expected
    };
    assert_eq!(ModifiedAnnotations::new(elements(&encoded), 28), dropped);
    let invalid = ModifiedAnnotations::new(elements(&map(&[("CC", Value::Null)])), 99);
    assert!(invalid.headers.is_empty() && invalid.is_incomplete);
}
