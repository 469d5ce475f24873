//! Tests of deliveries whose header frame is larger than `frame_max`.

use crate::peer::{H, Peer, frames, message};
use warren_amqp091::{OwnedTable, OwnedValue, Properties, Table, Value, header_frame_len};
use warren_model::message::Message;
use warren_session_host::{ConsumerDelivery, ConsumerSession as _, ProtocolSession as _};

const FRAME_MAX: usize = 4096;

/// Delivers a dead letter with three deaths and a header of `own_bytes` from its publisher. Returns
/// the header frame's size, the number of deaths and the names of the headers that arrive.
fn deliver(own_bytes: usize) -> (usize, usize, Vec<String>) {
    let death = |queue: &str| {
        let mut entry = OwnedTable::new();
        entry.put("queue", &*queue.repeat(100));
        OwnedValue::Table(entry)
    };
    let mut headers = OwnedTable::new();
    headers
        .put("own", &*"x".repeat(own_bytes))
        .put("x-death", vec![death("c"), death("b"), death("a")])
        .put("x-first-death-queue", &*"a".repeat(100))
        .put("x-delivery-count", 1i64);
    let (headers, mut properties) = (headers.to_bytes(), Vec::new());
    Properties {
        headers: Table::parse(&headers).ok(),
        ..Properties::default()
    }
    .encode(&mut properties);

    let mut peer = Peer::open_with(&[], FRAME_MAX as u32);
    let delivery = ConsumerDelivery {
        history: Default::default(),
        credit_batch: warren_model::Credit::WINDOW.bytes / 8,
        consumer: peer.consume(1, "t", false),
        position: 1,
        redelivered: false,
        order: None,
        message: Message {
            properties: &properties,
            ..message(b"")
        },
    };
    peer.session.deliver(&delivery, &mut peer.host);
    let H(_, _, sent) = frames(peer.session.out())[1] else {
        panic!("expected a content header")
    };
    let headers = Properties::parse(sent).unwrap().headers.unwrap();
    let deaths = match headers.get("x-death") {
        Some(Value::Array(deaths)) => {
            assert!(
                deaths.as_bytes()[..100].ends_with(b"ccc"),
                "the newest death comes first"
            );
            deaths.iter().count()
        }
        _ => 0,
    };
    let names = headers
        .iter()
        .map(|(name, _)| String::from_utf8_lossy(name.as_bytes()).into());
    (header_frame_len(sent.len()), deaths, names.collect())
}

#[test]
fn broker_headers_are_omitted_until_the_frame_fits() {
    for (own_bytes, deaths, headers) in [
        (100, 3, 4),
        (3600, 3, 3),
        (3850, 1, 3),
        (4000, 0, 2),
        (4061, 0, 1),
    ] {
        let (frame, sent_deaths, names) = deliver(own_bytes);
        assert!(frame <= FRAME_MAX, "{own_bytes}: {frame}");
        assert_eq!(
            (sent_deaths, names.len(), &*names[0]),
            (deaths, headers, "own"),
            "{own_bytes}"
        );
    }
}

#[test]
fn header_that_its_publisher_made_too_large_is_sent_whole() {
    let (_, deaths, names) = deliver(4062);
    assert_eq!((deaths, names.len()), (3, 4));
}
