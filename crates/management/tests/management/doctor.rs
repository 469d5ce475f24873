//! Tests of `GET /api/doctor` that need only one node. The black-box tests stage the outages.

use crate::common::{Api, ready, ready_with};
use serde_json::{Value, json};
use warren_node::Settings;

async fn findings(api: &Api, path: &str, check: &str) -> Vec<Value> {
    let mut all = api.get(path).await["findings"].as_array().unwrap().clone();
    all.retain(|finding| finding["check"] == check);
    all
}

fn summary(finding: &Value) -> &str {
    finding["summary"].as_str().unwrap()
}

async fn declare_with_dead_letters(api: &Api, queue_path: &str, exchange: &str) {
    let queue = json!({"durable": true, "arguments": {"x-dead-letter-exchange": exchange}});
    assert_eq!(api.put(&format!("queues/{queue_path}"), queue).await, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_exchanges_are_reported_once_until_declared() {
    let api = ready().await;
    for (queue, exchange) in [("a", "dead"), ("b", "dead"), ("c", ""), ("d", "amq.fanout")] {
        declare_with_dead_letters(&api, &format!("%2F/{queue}"), exchange).await;
    }
    let policy = json!({"pattern": "^amq.topic$", "apply-to": "exchanges", "definition": {"alternate-exchange": "lost"}});
    assert_eq!(api.put("policies/%2F/p", policy).await, 201);
    assert_eq!(api.get("doctor").await["partial"], false);
    for (check, exchange, referrers) in [
        (
            "dead-letter-exchange-missing",
            "dead",
            "queue 'a' and 1 more",
        ),
        ("alternate-exchange-missing", "lost", "exchange 'amq.topic'"),
    ] {
        let found = findings(&api, "doctor", check).await;
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(summary(&found[0]).starts_with(&format!("Exchange '{exchange}' in vhost '/'")));
        assert!(summary(&found[0]).contains(referrers), "{found:?}");
        let path = format!("exchanges/%2F/{exchange}");
        assert_eq!(api.put(&path, json!({"type": "fanout"})).await, 201);
        assert!(findings(&api, "doctor", check).await.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn findings_are_bounded_and_limited_to_what_the_user_may_see() {
    const CHECK: &str = "dead-letter-exchange-missing";
    let api = ready().await;
    assert_eq!(api.put("vhosts/own", json!({})).await, 201);
    let user = json!({"password": "p", "tags": "management"});
    assert_eq!(api.put("users/app", user).await, 201);
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    assert_eq!(api.put("permissions/own/app", all).await, 201);
    declare_with_dead_letters(&api, "own/q", "dead").await;
    for number in 0..25 {
        declare_with_dead_letters(
            &api,
            &format!("%2F/secret{number}"),
            &format!("secret{number}"),
        )
        .await;
    }
    let message = json!({"properties": {}, "routing_key": "secret", "payload": "", "payload_encoding": "string"});
    api.post("exchanges/%2F/amq.direct/publish", message).await;
    assert_eq!(api.put("queues/%2F/secret0/pause", json!({})).await, 204);

    let listed = findings(&api, "doctor", CHECK).await;
    assert_eq!(listed.len(), 21);
    assert!(summary(&listed[20]).ends_with("not listed: 6."));
    assert_eq!(findings(&api, "doctor?vhost=own", CHECK).await.len(), 1);
    for check in ["unroutable-messages", "queue-paused"] {
        assert_eq!(findings(&api, "doctor", check).await.len(), 1, "{check}");
    }

    let app = api.user("app", "p");
    let seen = app.get("doctor").await["findings"].clone();
    assert_eq!(
        (seen.as_array().unwrap().len(), &seen[0]["queue"]),
        (1, &json!("q")),
        "{seen}"
    );
    assert_eq!(app.try_get("doctor?vhost=%2F").await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn default_password_is_reported_until_changed() {
    const CHECK: &str = "default-credentials";
    let api = ready().await;
    assert_eq!(
        findings(&api, "doctor", CHECK).await[0]["severity"],
        "warning"
    );
    let changed = json!({"password": "other", "tags": "administrator"});
    assert_eq!(api.put("users/guest", changed).await, 204);
    assert!(
        findings(&api.user("guest", "other"), "doctor", CHECK)
            .await
            .is_empty()
    );

    let open_to_all = ready_with(Settings {
        loopback_users: Vec::new(),
        ..Settings::default()
    });
    let found = findings(&open_to_all.await, "doctor", CHECK).await;
    assert_eq!(found[0]["severity"], "error");
}
