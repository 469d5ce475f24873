//! Tests of passing and failing health checks, against a real node.

use crate::common::{Api, ready, ready_with, start};
use axum::http::Method;
use serde_json::json;
use std::time::{Duration, SystemTime};
use warren_node::{Certificate, CertificateUse, Settings};

const ALL: [&str; 17] = [
    "alarms",
    "local-alarms",
    "certificate-expiration/4/weeks",
    "port-listener/5672",
    "protocol-listener/amqp",
    "virtual-hosts",
    "node-is-quorum-critical",
    "node-is-mirror-sync-critical",
    "below-node-connection-limit",
    "ready-to-serve-clients",
    "is-in-service",
    "metadata-store/initialized/with-data",
    "reached-target-cluster-size",
    "quorum-queues-without-elected-leaders/all-vhosts",
    "quorum-queues-without-elected-leaders/all-vhosts/pattern/^q",
    "quorum-queues-without-elected-leaders/vhost/%2F",
    "quorum-queues-without-elected-leaders/vhost/%2F/pattern/^q",
];

/// The checks that require no authentication, as in RabbitMQ.
const PUBLIC_CHECKS: [&str; 4] = [
    "below-node-connection-limit",
    "ready-to-serve-clients",
    "is-in-service",
    "reached-target-cluster-size",
];

#[tokio::test(flavor = "multi_thread")]
async fn healthy_node_passes_all_checks_and_enforces_authentication() {
    let api = ready().await;
    for check in ALL {
        let path = format!("health/checks/{check}");
        let (status, body) = api.try_get(&path).await;
        assert_eq!((status, &body["status"]), (200, &json!("ok")), "{check}");
        let status = if PUBLIC_CHECKS.contains(&check) {
            200
        } else {
            401
        };
        let anonymous = api.authorized(None);
        assert_eq!(anonymous.try_get(&path).await.0, status, "{check}");
        let (status, ..) = api.send(Method::POST, &path, "").await;
        assert_eq!(status, 405, "{check}");
    }
    for protocol in ["amqp091", "AMQP", "http", "clustering", "amqp,ui"] {
        let (status, body) = api
            .try_get(&format!("health/checks/protocol-listener/{protocol}"))
            .await;
        assert_eq!((status, &body["protocol"]), (200, &json!(protocol)));
    }
    assert_eq!(api.try_get("health/checks/none").await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_listener_fails_and_invalid_arguments_are_rejected() {
    let api = ready().await;
    let check = |name: &'static str| {
        let api = api.clone();
        async move { api.try_get(&format!("health/checks/{name}")).await }
    };
    let (status, body) = check("port-listener/5671").await;
    assert_eq!(
        (status, body),
        (
            503,
            json!({"status": "failed", "reason": "No active listener", "missing": 5671, "ports": [5672, 15672, 1]})
        )
    );
    for protocol in ["mqtt", "amqp/ssl", "https"] {
        let (status, body) = api
            .try_get(&format!("health/checks/protocol-listener/{protocol}"))
            .await;
        assert_eq!((status, &body["missing"]), (503, &json!(protocol)));
    }
    let (status, body) = check("protocol-listener/mqtt,amqp,stomp").await;
    assert_eq!((status, &body["missing"]), (503, &json!(["mqtt", "stomp"])));
    for bad in [
        "port-listener/amqp",
        "port-listener/70000",
        "certificate-expiration/4/fortnights",
        "certificate-expiration/-1/days",
        "quorum-queues-without-elected-leaders/all-vhosts/pattern/(",
    ] {
        assert_eq!(check(bad).await.0, 400, "{bad}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expiration_check_lists_expiring_certificates() {
    let api = ready().await;
    api.node.set_certificates(
        CertificateUse::Client,
        vec![Certificate {
            usage: CertificateUse::Client,
            file: "server.pem".into(),
            subject: "CN=localhost".into(),
            not_after: SystemTime::now() + Duration::from_secs(10 * 24 * 60 * 60),
        }],
    );
    for (within, expected) in [("9/days", 200), ("11/days", 503), ("1/month", 503)] {
        let path = format!("health/checks/certificate-expiration/{within}");
        let (status, body) = api.try_get(&path).await;
        assert_eq!(status, expected, "{within}: {body}");
        if status == 503 {
            assert_eq!(body["expired"][0]["subject"], "CN=localhost");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_alarm_fails_alarm_checks() {
    let settings = Settings {
        memory_watermark: warren_memory::Amount::Bytes(10),
        ..Settings::default()
    };
    let api = ready_with(settings).await;
    // Use a non-durable queue, because durable queues keep their messages in the log.
    assert_eq!(
        api.put("queues/%2F/q", json!({"durable": false})).await,
        201
    );
    let publish = json!({"properties": {}, "routing_key": "q", "payload": "x".repeat(100), "payload_encoding": "string"});
    let (status, ..) = api.post("exchanges/%2F/amq.default/publish", publish).await;
    assert_eq!(status, 200);
    for check in ["alarms", "local-alarms"] {
        let (status, body) = api.try_get(&format!("health/checks/{check}")).await;
        assert_eq!(status, 503, "{check}");
        assert_eq!(
            body["alarms"],
            json!([{"node": "node1", "resource": "memory"}])
        );
    }
}

/// Orchestrators use these checks to take a stopping node out of service.
#[tokio::test(flavor = "multi_thread")]
async fn readiness_checks_fail_while_node_is_stopping() {
    let api = ready().await;
    api.node.shutdown().await;
    for check in ["ready-to-serve-clients", "is-in-service"] {
        let (status, body) = api.try_get(&format!("health/checks/{check}")).await;
        assert_eq!(
            (status, &body["reason"]),
            (503, &json!("this node is stopping")),
            "{check}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn aliveness_test_round_trips_message() {
    let api = ready().await;
    for _ in 0..2 {
        assert_eq!(api.get("aliveness-test/%2F").await, json!({"status": "ok"}));
    }
    let queue = api.get("queues/%2F/aliveness-test").await;
    assert_eq!(
        (&queue["messages"], &queue["durable"]),
        (&json!(0), &json!(true))
    );
    assert_eq!(api.try_get("aliveness-test/none").await.0, 404);
    let user = json!({"password": "p", "tags": "management"});
    assert_eq!(api.put("users/m", user).await, 201);
    assert_eq!(
        api.user("m", "p").try_get("aliveness-test/%2F").await.0,
        404
    );
    for missing in ["configure", "write", "read"] {
        let mut permissions = json!({"configure": ".*", "write": ".*", "read": ".*"});
        permissions[missing] = json!("^$");
        assert!(api.put("permissions/%2F/m", permissions).await < 300);
        assert_eq!(
            api.user("m", "p").get("aliveness-test/%2F").await["status"],
            "ok"
        );
    }
    assert_eq!(api.get("queues/%2F/aliveness-test").await["messages"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn auth_route_needs_no_login() {
    let api = Api::for_node(start(&["node2", "node3"]).await);
    let anonymous = api.authorized(None);
    assert_eq!(anonymous.get("auth").await, json!({"oauth_enabled": false}));
    assert_eq!(anonymous.try_get("extensions").await.0, 401);
    let api = ready().await;
    assert_eq!(api.get("extensions").await, json!([]));
}
