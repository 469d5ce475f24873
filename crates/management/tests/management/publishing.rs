//! Tests that permission changes made over HTTP apply to AMQP publishers.

use crate::common::amqp::{AmqpClient, short};
use crate::common::ready;
use serde_json::json;
use warren_amqp091::{
    BasicPublish, CLASS_BASIC, ConfirmSelect, Method, OwnedTable, OwnedValue, Properties, Table,
    write_content,
};

/// Encodes a publish to `amq.topic` with the routing key `key` and an additional key in `header`
/// (`CC` or `BCC`).
fn publish(header: &str, [key, copy]: [&str; 2]) -> Vec<u8> {
    let (mut bytes, mut headers, mut properties) = (Vec::new(), OwnedTable::new(), Vec::new());
    let copy = OwnedValue::LongStr(copy.as_bytes().to_vec());
    headers.put(header, OwnedValue::Array(vec![OwnedValue::I64(1), copy]));
    let headers = headers.to_bytes();
    Properties {
        headers: Some(Table::parse(&headers).unwrap()),
        ..Properties::default()
    }
    .encode(&mut properties);
    let publish = BasicPublish {
        exchange: short("amq.topic"),
        routing_key: short(key),
        ..BasicPublish::default()
    };
    Method::from(publish).write(1, &mut bytes);
    write_content(&mut bytes, 1, 4096, CLASS_BASIC, &properties, b"m");
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_permissions_apply_to_cc_and_bcc_keys() {
    let api = ready().await;
    let permit = |write: &str| {
        let permission = json!({"exchange": "amq.topic", "write": write, "read": ".*"});
        let api = api.clone();
        async move { api.put("topic-permissions/%2F/guest", permission).await }
    };
    assert!(permit(r"^mine\.").await < 300);
    for header in ["CC", "BCC"] {
        let mut amqp = AmqpClient::open(&api.node).await;
        amqp.call(ConfirmSelect { no_wait: false }, "confirm.select-ok")
            .await;
        for _ in 0..2 {
            amqp.write(&publish(header, ["mine.a", "mine.b"])).await;
            amqp.wait_for("basic.ack").await;
        }
        amqp.write(&publish(header, ["mine.a", "theirs.b"])).await;
        let close = amqp.wait_for("channel.close").await;
        assert!(close.contains("topic 'theirs.b'"), "{close}");
    }

    // A cached route is invalidated when the permission changes.
    let mut amqp = AmqpClient::open(&api.node).await;
    amqp.call(ConfirmSelect { no_wait: false }, "confirm.select-ok")
        .await;
    amqp.write(&publish("CC", ["mine.a", "mine.b"])).await;
    amqp.wait_for("basic.ack").await;
    assert!(permit("a$").await < 300);
    amqp.write(&publish("CC", ["mine.a", "mine.b"])).await;
    let close = amqp.wait_for("channel.close").await;
    assert!(close.contains("topic 'mine.b'"), "{close}");
}
