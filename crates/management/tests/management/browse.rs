//! Tests of browsing, moving and returning a queue's messages: permissions, and resuming from a
//! bookmark.

use crate::common::{Api, ready};
use axum::http::Method;
use serde_json::{Value, json};

/// Creates the queues `from` and `to`. `from` holds three messages whose publisher-written
/// `x-death` header names `to`.
async fn start_with_dead_letters() -> Api {
    let api = ready().await;
    for queue in ["from", "to"] {
        let path = format!("queues/%2F/{queue}");
        assert_eq!(api.put(&path, json!({"durable": true})).await, 201);
    }
    let death =
        json!({"queue": "to", "reason": "rejected", "exchange": "", "routing-keys": ["to"]});
    for payload in ["1", "2", "3"] {
        let message = json!({
            "routing_key": "from", "payload": payload, "payload_encoding": "string",
            "properties": {"headers": {"x-death": [death]}},
        });
        let published = api.post("exchanges/%2F/amq.default/publish", message).await;
        assert_eq!(published.2, json!({"routed": true}));
    }
    api
}

async fn payloads(api: &Api, queue: &str) -> Vec<Value> {
    let messages = api.get(&format!("queues/%2F/{queue}/messages")).await;
    let messages = messages.as_array().unwrap().iter();
    messages.map(|message| message["payload"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_route_requires_exactly_its_permissions() {
    let guest = start_with_dead_letters().await;
    let user = json!({"password": "p", "tags": "management"});
    assert_eq!(guest.put("users/u", user).await, 201);
    let (read, write) = (("read", "^from$"), ("write", "^amq.default$"));
    let configure = ("configure", "^from$");
    for (method, route, needed) in [
        (Method::GET, "messages", vec![read]),
        (Method::GET, "parked", vec![read]),
        (Method::DELETE, "parked", vec![read]),
        (Method::POST, "parked/return", vec![read]),
        (Method::POST, "parked/move", vec![read, write]),
        (Method::POST, "move", vec![read, write]),
        (Method::POST, "return", vec![read, write]),
        (Method::PUT, "pause", vec![configure]),
        (Method::DELETE, "pause", vec![configure]),
    ] {
        let body = match route {
            "move" | "parked/move" => json!({"queue": "to", "count": 0, "dry_run": true}),
            "return" => json!({"foreign": true, "dry_run": true}),
            _ => json!({}),
        };
        let only = |others: &str, patterns: &[(&str, &str)]| {
            let mut permission = json!({"configure": others, "write": others, "read": others});
            for (kind, pattern) in patterns {
                permission[*kind] = json!(pattern);
            }
            permission
        };
        let lacking = needed.iter().map(|(kind, _)| only(".*", &[(kind, "")]));
        let cases = lacking.map(|permission| (permission, false));
        for (permission, is_allowed) in cases.chain([(only("", &needed), true)]) {
            assert!(guest.put("permissions/%2F/u", permission.clone()).await < 300);
            let (path, user) = (format!("queues/%2F/from/{route}"), guest.user("u", "p"));
            let (status, ..) = user.send(method.clone(), &path, body.to_string()).await;
            let is_expected = if is_allowed {
                status.is_success()
            } else {
                status == 401
            };
            assert!(is_expected, "{method} {route} with {permission}: {status}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn publisher_written_death_header_is_used_only_with_foreign_flag() {
    let api = start_with_dead_letters().await;
    for (body, returned) in [(json!({}), 0), (json!({"foreign": true}), 3)] {
        let (.., response) = api.post("queues/%2F/from/return", body).await;
        assert_eq!(response["messages"], returned);
        assert_eq!(payloads(&api, "to").await.len(), returned);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn move_resumes_after_bookmark_and_stops_at_original_end() {
    let (api, body) = (start_with_dead_letters().await, json!({"queue": "to"}));
    let wrong = api
        .post("queues/%2F/from/move?from=1_2", body.clone())
        .await;
    assert_eq!(wrong.0, 400);
    let path = format!("queues/%2F/from/move?from=0_{}_1_3", u64::MAX);
    api.post(&path, body).await;
    assert_eq!(payloads(&api, "to").await, ["2"]);
}
