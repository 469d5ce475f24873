//! Tests of the RabbitMQ 4.2 behaviour that frameworks, monitoring and provisioning tools rely on.

use crate::common::amqp::{AmqpClient, short};
use crate::common::{Api, ready};
use axum::http::Method;
use serde_json::{Value, json};
use warren_amqp091::{QueueDeclare, TableBuilder, Value as FieldValue};

async fn publish(api: &Api, exchange: &str, key: &str, properties: Value) {
    let message = json!({"properties": properties, "routing_key": key, "payload": "eHh4\neHh4\n", "payload_encoding": "base64"});
    let (_, _, body) = api
        .post(&format!("exchanges/%2F/{exchange}/publish"), message)
        .await;
    assert_eq!(body, json!({"routed": true}));
}

async fn consume(api: &Api, queue: &str) {
    let get = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
    let (_, _, messages) = api.post(&format!("queues/%2F/{queue}/get"), get).await;
    assert_eq!(messages[0]["payload"], "xxxxxx");
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_checks_of_nservicebus_pass() {
    let api = ready().await;
    assert_eq!(api.get("overview").await["disable_stats"], false);
    let flags = api.get("feature-flags").await;
    let is_enabled = |flag: &Value| flag["name"] == "stream_queue" && flag["state"] == "enabled";
    assert!(flags.as_array().unwrap().iter().any(is_enabled));
    let quorum = json!({"durable": true, "arguments": {"x-queue-type": "quorum"}});
    assert_eq!(api.put("queues/%2F/q", quorum).await, 201);
    let queue = api.get("queues/%2F/q").await;
    assert_eq!(queue["effective_policy_definition"], json!({}));
    assert_eq!(queue["delivery_limit"], 20);
    for (limit, shown) in [(100, json!(100)), (-1, json!("unlimited"))] {
        let policy = json!({"pattern": "", "definition": {"delivery-limit": limit}});
        api.put("policies/%2F/p", policy).await;
        assert_eq!(api.get("queues").await[0]["delivery_limit"], shown);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn head_message_timestamp_follows_first_ready_message() {
    let api = ready().await;
    for (name, durable) in [("stored", true), ("transient", false)] {
        let path = format!("queues/%2F/{name}");
        api.put(&path, json!({"durable": durable})).await;
        for properties in [json!({"timestamp": 7}), json!({}), json!({"timestamp": 9})] {
            publish(&api, "amq.default", name, properties).await;
        }
        for expected in [json!(7), Value::Null, json!(9)] {
            assert_eq!(api.get(&path).await["head_message_timestamp"], expected);
            consume(&api, name).await;
        }
        let queue = api.get(&path).await;
        assert_eq!(queue.get("head_message_timestamp"), None);
        assert_eq!(queue["message_stats"]["redeliver"], 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_add_samples_and_averages() {
    let api = ready().await;
    api.put("queues/%2F/q", json!({"durable": true})).await;
    api.post("bindings/%2F/e/amq.fanout/q/q", json!({})).await;
    publish(&api, "amq.fanout", "", json!({})).await;
    let (lengths, rates) = (
        "lengths_age=60&lengths_incr=5",
        "msg_rates_age=60&msg_rates_incr=5",
    );
    for (path, pointer) in [
        (format!("queues/%2F/q?{lengths}"), "/messages_details"),
        (
            format!("queues?page=1&{lengths}"),
            "/items/0/messages_ready_details",
        ),
        (
            format!("overview?{lengths}"),
            "/queue_totals/messages_details",
        ),
        (format!("vhosts?{lengths}"), "/0/messages_details"),
        (
            format!("queues?{rates}"),
            "/0/message_stats/publish_details",
        ),
        (
            format!("exchanges/%2F/amq.fanout?{rates}"),
            "/message_stats/publish_in_details",
        ),
    ] {
        let body = api.get(&path).await;
        let details = body.pointer(pointer).unwrap_or(&body);
        assert_eq!(details["samples"][0]["sample"], 1, "{path}: {details}");
        assert!(details["samples"][1]["timestamp"].is_u64(), "{path}");
        assert!(
            details["avg"].is_f64() && details["avg_rate"].is_f64(),
            "{path}"
        );
    }
    let narrowed = api
        .get(&format!("queues?columns=messages_details.avg&{lengths}"))
        .await;
    assert_eq!(narrowed, json!([{"messages_details": {"avg": 1.0}}]));
    let other = api.get(&format!("queues/%2F/q?{rates}")).await;
    assert_eq!(other["messages_details"].get("samples"), None);
    for range in [
        "age=60&lengths_incr=0",
        "age=501&lengths_incr=1",
        "age=-1&lengths_incr=1",
    ] {
        assert_eq!(api.try_get(&format!("queues?lengths_{range}")).await.0, 400);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_objects_have_no_bindings() {
    let api = ready().await;
    api.put("queues/%2F/q", json!({})).await;
    for vhost in ["%2F", "gone"] {
        for path in [
            "bindings/V/e/gone/q/q",
            "bindings/V/e/amq.topic/q/gone",
            "bindings/V/e/amq.topic/e/gone",
            "queues/V/gone/bindings",
            "exchanges/V/gone/bindings/source",
            "exchanges/V/gone/bindings/destination",
        ] {
            assert_eq!(
                api.get(&path.replace('V', vhost)).await,
                json!([]),
                "{path}"
            );
        }
    }
    for path in [
        "bindings/gone",
        "bindings/%2F/e/gone/q/q/~",
        "topic-permissions/%2F/guest",
    ] {
        assert_eq!(api.try_get(path).await.0, 404, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn importer_gets_permissions_in_created_vhosts_only() {
    let api = ready().await;
    api.put("vhosts/old", json!({})).await;
    assert_eq!(api.delete("permissions/old/guest").await, 204);
    let file = json!({
        "vhosts": [{"name": "new"}, {"name": "listed"}, {"name": "old"}],
        "permissions": [{"user": "guest", "vhost": "listed", "configure": "a", "write": "", "read": ""}],
    });
    assert_eq!(api.post("definitions", file).await.0, 204);
    assert_eq!(api.get("permissions/new/guest").await["configure"], ".*");
    assert_eq!(api.get("permissions/listed/guest").await["configure"], "a");
    assert_eq!(api.try_get("permissions/old/guest").await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn undefined_queue_type_selects_default_type() {
    let api = ready().await;
    api.put("vhosts/%2F", json!({"defaultqueuetype": "quorum"}))
        .await;
    let declared = json!({"durable": true, "arguments": {"x-queue-type": "undefined"}});
    assert_eq!(api.put("queues/%2F/http", declared).await, 201);
    let mut arguments = TableBuilder::new();
    arguments.put_value(b"x-queue-type", &FieldValue::LongStr(b"undefined"));
    arguments.put_value(b"x-max-length", &FieldValue::I64(5));
    let declare = QueueDeclare {
        queue: short("amqp"),
        durable: true,
        arguments: arguments.as_table(),
        ..QueueDeclare::default()
    };
    let mut client = AmqpClient::open(&api.node).await;
    client.call(declare, "queue.declare-ok").await;
    assert_eq!(api.get("queues/%2F/http").await["type"], "quorum");
    let expected = json!({"x-max-length": 5, "x-queue-type": "quorum"});
    assert_eq!(api.get("queues/%2F/amqp").await["arguments"], expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn alternative_spellings_are_accepted() {
    let api = ready().await;
    // The salt is 908DC60A and the password is test12.
    let hash = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";
    for (name, algorithm) in [("a", "SHA256"), ("b", "")] {
        let user =
            json!({"password_hash": hash, "hashing_algorithm": algorithm, "administrator": true});
        assert_eq!(api.put(&format!("users/{name}"), user).await, 201);
        let whoami = api.user(name, "test12").get("whoami").await;
        assert_eq!(whoami["tags"], json!(["administrator"]));
    }
    let definition = json!({"queue-master-locator": "least-leaders"});
    let policy = json!({"pattern": "", "priority": 2.0, "definition": definition});
    assert_eq!(api.put("policies/%2F/p", policy).await, 201);
    assert_eq!(api.get("policies/%2F/p").await["priority"], 2);
    assert!(api.get("nodes/node1?memory=true").await["memory"]["total"].is_object());
}

#[tokio::test(flavor = "multi_thread")]
async fn options_lists_methods_without_login() {
    let api = ready().await.authorized(None);
    for (path, allowed) in [
        ("overview", "HEAD, GET, OPTIONS"),
        ("queues/no/no", "HEAD, GET, PUT, DELETE, OPTIONS"),
        ("exchanges/%2F/e/publish", "POST, OPTIONS"),
    ] {
        let (status, headers, _) = api.send(Method::OPTIONS, path, "").await;
        assert_eq!(status, 200, "{path}");
        assert_eq!(headers["allow"], allowed);
    }
}
