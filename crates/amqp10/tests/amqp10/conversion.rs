//! Tests the codec against known encodings, and the conversion in both directions.

use allocation_counter::measure;
use warren_amqp10::{
    DecodeError, Encoder, IncomingMessage, MessageError, SectionKind, Sections, Value,
    from_amqp091, to_amqp091,
};
use warren_amqp091::{OwnedTable, OwnedValue, Properties, Table};
use warren_model::message::{Message, Native};
use warren_test_support::Rng;

const DATA: &[u8] = b"\x00\x53\x75\xa0\x02hi";

fn encode(properties: Properties<'_>, headers: &OwnedTable, body: &[u8]) -> Vec<u8> {
    let (headers, mut list, mut out) = (headers.to_bytes(), Vec::new(), Vec::new());
    let headers = Some(Table::parse(&headers).unwrap());
    Properties {
        headers,
        ..properties
    }
    .encode(&mut list);
    let message = Message {
        exchange: b"orders",
        routing_key: b"paid",
        properties: &list,
        body,
        persistent: false,
        native: Native::NONE,
    };
    from_amqp091(&message, &mut out);
    out
}

fn record(encoded: &[u8]) -> Vec<u8> {
    let mut record = Vec::new();
    to_amqp091(encoded, b"log", &mut record);
    record
}

fn read(record: &[u8]) -> (Message<'_>, Properties<'_>) {
    let message = Message::read(record, 0).unwrap();
    (message, Properties::parse(message.properties).unwrap())
}

fn rich_properties() -> Properties<'static> {
    Properties {
        content_type: Some("text/plain".into()),
        content_encoding: Some("gzip".into()),
        delivery_mode: Some(2),
        priority: Some(7),
        correlation_id: Some("urn:uuid:00112233-4455-6677-8899-aabbccddeeff".into()),
        reply_to: Some("a b/c".into()),
        expiration: Some("60000".into()),
        message_id: Some("urn:uuid:malformed".into()),
        timestamp: Some(1_700_000_000),
        kind: Some("invoice".into()),
        user_id: Some("guest".into()),
        app_id: Some("shop".into()),
        ..Properties::default()
    }
}

fn rich_headers() -> OwnedTable {
    let (mut death, mut headers) = (OwnedTable::new(), OwnedTable::new());
    death
        .put("count", 2i64)
        .put("reason", "expired")
        .put("queue", "work");
    death
        .put("time", OwnedValue::Timestamp(5))
        .put("original-expiration", "50");
    death.put("routing-keys", vec![OwnedValue::from("work")]);
    headers
        .put("text", "é".repeat(200))
        .put("int", -300)
        .put("long", 1i64 << 40);
    headers
        .put("byte", -1i8)
        .put("double", 0.5)
        .put("void", OwnedValue::Void);
    headers.put("CC", vec![OwnedValue::from("other")]);
    headers.put("x-nested", vec![OwnedValue::Table(death.clone())]);
    headers.put("x-death", vec![OwnedValue::Table(death)]);
    headers
}

#[test]
fn minimal_message_has_known_encoding() {
    let expected = [
        &b"\x00\x53\x70\xc0\x02\x01\x42"[..],
        b"\x00\x53\x72\xc1\x2a\x04\xa3\x0ax-exchange\xa1\x06orders\xa3\x0dx-routing-key\xa1\x04paid",
        DATA,
    ];
    assert_eq!(
        encode(Properties::default(), &OwnedTable::new(), b"hi"),
        expected.concat()
    );
}

#[test]
fn properties_and_headers_survive_a_round_trip_except_the_user_id() {
    let record = record(&encode(rich_properties(), &rich_headers(), b"hi"));
    let (message, properties) = read(&record);
    assert_eq!(
        (message.exchange, message.routing_key),
        (&b"orders"[..], &b"paid"[..])
    );
    assert_eq!((message.body, message.persistent), (&b"hi"[..], true));
    assert_eq!(properties.headers.unwrap().to_owned_table(), rich_headers());
    assert_eq!(
        Properties {
            headers: None,
            ..properties
        },
        Properties {
            user_id: None,
            ..rich_properties()
        }
    );
}

#[test]
fn properties_get_the_types_that_rabbitmq_uses() {
    let mut headers = rich_headers();
    headers.put(
        "price",
        OwnedValue::Decimal {
            scale: 3,
            value: 50,
        },
    );
    headers
        .put("list", vec![OwnedValue::Void])
        .put("BCC", "secret");
    let encoded = encode(rich_properties(), &headers, b"");
    let sections = Sections::parse(&encoded).unwrap();
    let [
        id,
        user,
        _,
        _,
        reply_to,
        correlation,
        content_type,
        _,
        _,
        created,
    ] = sections.properties.fields();
    assert_eq!(
        (id, user),
        (
            Value::String(b"urn:uuid:malformed"),
            Value::Binary(b"guest")
        )
    );
    assert_eq!(reply_to, Value::String(b"/queues/a%20b%2Fc"));
    assert_eq!(
        correlation,
        Value::Uuid(std::array::from_fn(|i| i as u8 * 0x11))
    );
    assert_eq!(content_type, Value::Symbol(b"text/plain"));
    assert_eq!(created, Value::Timestamp(1_700_000_000_000));
    let application = sections.application_properties;
    assert_eq!(application.get(b"price"), Some(Value::String(b"0.050")));
    assert_eq!(
        (application.get(b"list"), application.get(b"BCC")),
        (None, None)
    );
    assert!(matches!(
        sections.annotations.get(b"x-opt-deaths"),
        Some(Value::Array(_))
    ));
}

#[test]
fn data_sections_are_joined() {
    let record = record(&[DATA, DATA].concat());
    let (message, properties) = read(&record);
    assert_eq!(
        (message.routing_key, message.body),
        (&b"log"[..], &b"hihi"[..])
    );
    assert_eq!(properties, Properties::default());
}

#[test]
fn value_body_stays_encoded_in_both_directions() {
    let value = b"\x00\x53\x77\xa1\x05hello";
    let record = record(value);
    let (message, properties) = read(&record);
    assert_eq!(
        (message.body, properties.kind),
        (&value[..], Some("amqp-1.0".into()))
    );
    let encoded = encode(properties, &OwnedTable::new(), value);
    assert_eq!(Sections::parse(&encoded).unwrap().body.encoded, value);
    let mislabelled = encode(properties, &OwnedTable::new(), b"hi");
    assert_eq!(Sections::parse(&mislabelled).unwrap().body.encoded, DATA);
}

#[test]
fn bytes_that_are_not_a_message_become_the_body() {
    for bytes in [&b""[..], b"plain text", &DATA[..6], b"\x00\x53\x70\x45"] {
        assert_eq!(read(&record(bytes)).0.body, bytes);
    }
}

#[test]
fn identifiers_without_a_short_string_form_become_headers() {
    let (mut encoded, mut fields) = (Vec::new(), [Value::Null; 6]);
    (fields[0], fields[5]) = (Value::Ulong(300), Value::Binary(b"\xff"));
    Encoder::new(&mut encoded)
        .descriptor(SectionKind::Properties.descriptor())
        .fields(&fields);
    let record = record(&[&encoded, DATA].concat());
    let (_, properties) = read(&record);
    assert_eq!(
        (properties.message_id, properties.correlation_id),
        (Some("300".into()), None)
    );
    let header = properties.headers.unwrap().get("x-correlation-id");
    assert_eq!(header, Some(warren_amqp091::Value::Bytes(b"\xff")));
}

#[test]
fn array_of_four_billion_nulls_is_left_out() {
    let annotations =
        b"\x00\x53\x72\xc1\x16\x04\xa3\x03x-a\x41\xa3\x03x-b\xf0\0\0\0\x05\xff\xff\xff\xff\x40";
    let record = record(&[annotations, DATA].concat());
    let (message, properties) = read(&record);
    assert_eq!(message.body, b"hi");
    assert_eq!(
        properties.headers.unwrap().to_owned_table(),
        OwnedTable::from_iter([("x-a", true)])
    );
}

#[test]
fn large_body_does_not_raise_the_limit_on_headers() {
    let million_nulls = b"\0\x53\x72\xc1\x10\x02\xa3\x03x-a\xf0\0\0\0\x05\0\x10\0\0\x40";
    let body = vec![7; 2 << 20];
    let record = record(&[&million_nulls[..], b"\0\x53\x75\xb0\0\x20\0\0", &body].concat());
    let (message, properties) = read(&record);
    assert!(properties.headers.is_none());
    assert!(message.body == body);
}

#[test]
fn entry_with_excessive_metadata_becomes_the_body() {
    let mut large_head = b"\0\x53\x71".to_vec();
    put_compound(0xd1, 1 << 20, &vec![0x40; 1 << 20], &mut large_head);
    large_head.extend(DATA);
    for entry in [large_head, DATA.repeat(65_537)] {
        assert!(read(&record(&entry)).0.body == entry);
        let refusal = IncomingMessage::parse(&entry, 0).err();
        assert!(matches!(
            refusal,
            Some(MessageError::MetadataTooLarge { .. })
        ));
    }
}

#[test]
fn deep_nesting_is_rejected_when_decoding_and_cut_when_encoding() {
    assert_eq!(
        Value::decode(&[0; 100_000]),
        Err(DecodeError::NestingTooDeep)
    );
    let lists = (0..40).fold(vec![0x40], |inner, _| {
        [vec![0xc0, inner.len() as u8 + 1, 1], inner].concat()
    });
    assert_eq!(Value::decode(&lists), Err(DecodeError::NestingTooDeep));
    let nested = (0..60).fold(OwnedValue::Void, |inner, _| OwnedValue::Array(vec![inner]));
    let headers = OwnedTable::from_iter([("x-deep", nested)]);
    assert!(Sections::parse(&encode(Properties::default(), &headers, b"")).is_ok());
}

#[test]
fn mutated_messages_convert_to_valid_messages() {
    let original = encode(rich_properties(), &rich_headers(), b"hi");
    let (mut rng, mut still_valid) = (Rng::new(1), 0);
    for _ in 0..3000 {
        let mut mutated = original.clone();
        for _ in 0..=rng.below(3) {
            mutated[rng.below_usize(original.len())] = rng.byte();
        }
        if let Ok(sections) = Sections::parse(&mutated) {
            still_valid += 1;
            let (map, mut copy) = (Value::Map(sections.annotations), Vec::new());
            Encoder::new(&mut copy).value(map);
            assert_eq!(Value::decode(&copy), Ok((map, &[][..])));
        }
        let mut back = Vec::new();
        from_amqp091(&read(&record(&mutated)).0, &mut back);
        assert!(Sections::parse(&back).is_ok(), "{mutated:?}");
    }
    assert!((300..2700).contains(&still_valid), "{still_valid}");
}

/// Appends a random value. Its arrays may claim billions of elements that occupy no bytes.
fn random_value(rng: &mut Rng, depth: u32, out: &mut Vec<u8>) {
    let (mut contents, mut count) = (Vec::new(), rng.below(4) as u32);
    let format = match rng.below(if depth == 0 { 2 } else { 5 }) {
        0 => return out.extend([[0x50, 0x52, 0x56][rng.below_usize(3)], rng.byte()]),
        1 => {
            count = rng.next_u64() as u32 >> rng.below(32) | 1;
            contents.push(0x40 + rng.byte() % 6);
            0xf0
        }
        2 => {
            out.extend([0, 0x44]);
            return random_value(rng, depth - 1, out);
        }
        3 => {
            (0..count).for_each(|_| random_value(rng, depth - 1, &mut contents));
            0xd0
        }
        _ => return random_map(rng, depth - 1, out),
    };
    put_compound(format, count, &contents, out);
}

fn random_map(rng: &mut Rng, depth: u32, out: &mut Vec<u8>) {
    let (mut contents, entries) = (Vec::new(), rng.below(4) as u32);
    for _ in 0..entries {
        let key = ["x-key", "x-cc", "x-opt-deaths"][rng.below_usize(3)];
        Encoder::new(&mut contents).value(Value::Symbol(key.as_bytes()));
        random_value(rng, depth, &mut contents);
    }
    put_compound(0xd1, 2 * entries, &contents, out);
}

fn put_compound(format: u8, count: u32, contents: &[u8], out: &mut Vec<u8>) {
    out.push(format);
    out.extend((contents.len() as u32 + 4).to_be_bytes());
    out.extend(count.to_be_bytes());
    out.extend(contents);
}

#[test]
fn fuzzed_messages_allocate_in_proportion_to_their_size() {
    let rich = encode(rich_properties(), &rich_headers(), b"hi");
    let (mut rng, mut valid) = (Rng::new(2), 0);
    for _ in 0..1500 {
        let mut generated = Vec::new();
        for section in [
            SectionKind::MessageAnnotations,
            SectionKind::ApplicationProperties,
        ] {
            generated.extend([0, 0x53, section as u8]);
            random_map(&mut rng, 4, &mut generated);
        }
        generated.extend(DATA);
        for message in [rng.mutate(&rich), rng.mutate(&generated), generated] {
            let parsed = measure(|| valid += usize::from(Sections::parse(&message).is_ok()));
            assert_eq!(parsed.bytes_total, 0);
            let converted = measure(|| drop(record(&message)));
            // The headers may be ten times the message, and exist in three growing buffers.
            let cap = 64 * message.len() as u64 + (32 << 10);
            assert!(converted.bytes_max <= cap, "{message:?}");
        }
    }
    assert!((1500..4000).contains(&valid), "{valid}");
}
