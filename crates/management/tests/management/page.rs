//! The routes of the web page. The page itself is tested in a browser, among the black-box tests.

use crate::common::{Api, ready};
use axum::http::Method;
use serde_json::{Value, json};
use std::time::Duration;

async fn with_token(api: &Api, query: &str) -> Api {
    let (status, _, answer) = api.post(&format!("session{query}"), json!({})).await;
    assert_eq!(status, 200, "{answer}");
    let token = answer["token"].as_str().unwrap();
    api.authorized(Some(&format!("Bearer {token}")))
}

async fn manager(guest: &Api, password: &str) -> Api {
    let user = json!({"password": password, "tags": "management"});
    guest.put("users/m", user).await;
    guest.user("m", password)
}

async fn status(api: &Api) -> u16 {
    api.try_get("session").await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_files_of_the_page_are_served() {
    let api = ready().await.authorized(None);
    let page = api.text("/").await;
    for said in ["web/app.js", "api/openapi.json", "warrenctl cluster status"] {
        assert!(page.contains(said), "{page}");
    }
    assert_eq!(api.raw("/web/app.js").await.0, 200);
    assert_eq!(api.raw("/web/../Cargo.toml").await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_ends_by_logout_by_time_and_with_its_password() {
    let guest = ready().await;
    let user = manager(&guest, "old").await;
    let (left, other) = (with_token(&user, "").await, with_token(&user, "").await);
    assert_eq!(left.get("session").await["name"], "m");
    assert_eq!(left.delete("session").await, 204);
    let brief = with_token(&user, "?seconds=1").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!((status(&left).await, status(&brief).await), (401, 401));
    assert_eq!(status(&other).await, 200);
    manager(&guest, "new").await;
    assert_eq!(status(&other).await, 401);
    let last = with_token(&guest.user("m", "new"), "").await;
    assert_eq!(guest.delete("users/m").await, 204);
    assert_eq!(status(&last).await, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_gives_no_more_than_its_password_did() {
    let guest = ready().await;
    let first = with_token(&guest, "").await;
    assert_eq!(first.post("session", json!({})).await.0, 401);
    assert_eq!(guest.post("session?seconds=28801", json!({})).await.0, 400);
    assert_eq!(status(&first.from(None)).await, 401, "guest is local");
    for _ in 0..64 {
        assert_eq!(status(&first).await, 200);
        with_token(&guest, "").await;
    }
    let script = first.with("x-requested-with", "page");
    let (status, headers, _) = script.send(Method::GET, "session", "").await;
    assert_eq!(status, 401, "a user's tokens are bounded");
    assert!(
        headers["www-authenticate"]
            .as_bytes()
            .starts_with(b"Bearer")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn history_has_only_what_the_user_may_see() {
    let guest = ready().await;
    let outsider = manager(&guest, "p").await;
    guest.put("queues/%2F/q", json!({})).await;
    let message =
        json!({"routing_key": "q", "properties": {}, "payload": "", "payload_encoding": "string"});
    guest
        .post("exchanges/%2F/amq.default/publish", message)
        .await;
    let node = guest.node.clone();
    tokio::spawn(async move { node.operators().record_history().await });
    let sampled = async {
        while guest
            .node
            .operators()
            .history()
            .iter()
            .all(|sample| sample.partial)
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), sampled)
        .await
        .unwrap();
    for query in ["", "?vhost=/", "?vhost=/&queue=q"] {
        let history = guest.get(&format!("history{query}")).await;
        assert_eq!(history["samples"][0]["ready"], 1, "{query}");
        assert_eq!(history["busiest"][0]["name"], "q", "{query}");
    }
    let seen = outsider.get("history").await;
    assert_eq!(seen["samples"][0]["ready"], 0);
    assert_eq!((&seen["busiest"], &seen["loads"]), (&json!([]), &json!({})));
    assert_eq!(outsider.try_get("history?vhost=/&queue=q").await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_says_what_saving_does() {
    let api = ready().await;
    for queue in ["a1", "a2", "b"] {
        api.put(&format!("queues/%2F/{queue}"), json!({})).await;
    }
    let policy = |pattern, priority| json!({"pattern": pattern, "priority": priority, "definition": {"max-length": 1}});
    api.put("policies/%2F/m", policy("2", 1)).await;
    for (name, priority, outranked) in [("z", 2, 0), ("z", 1, 1), ("a", 1, 0), ("a", 0, 1)] {
        api.delete(if name == "a" {
            "policies/%2F/z"
        } else {
            "policies/%2F/a"
        })
        .await;
        let query = format!("name={name}&priority={priority}&pattern=a&apply-to=queues");
        let preview = api.get(&format!("policy-preview/%2F?{query}")).await;
        assert_eq!(preview["matched"], 2);
        assert_eq!(preview["outranked"], outranked, "{query}");
        api.put(&format!("policies/%2F/{name}"), policy("a", priority))
            .await;
        let winner = preview["items"][1]["outranked_by"].as_str().unwrap_or(name);
        assert_eq!(api.get("queues/%2F/a2").await["policy"], winner, "{query}");
    }
    assert_eq!(api.try_get("policy-preview/%2F?pattern=(").await.0, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_the_only_node_leaves_no_leader() {
    let api = ready().await;
    api.put("queues/%2F/q", json!({})).await;
    let after = api.get("ring/what-if/node1").await;
    assert_eq!(after["leaders"], json!(vec![Value::Null; 8]));
    assert_eq!(after["cluster_has_majority"], false);
    assert_eq!(after["queues_lost"], 1);
}
