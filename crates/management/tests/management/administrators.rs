//! Tests that removing the last administrator requires `force`, and that access can be recovered.

use crate::common::{Api, ready};
use axum::http::Method;
use serde_json::{Value, json};
use warren_node::audit::Actor;

/// Returns every request that would remove guest's administrator tag or password.
fn lockout_requests() -> Vec<(Method, &'static str, Value)> {
    let import = |user: Value| json!({"users": [user], "vhosts": [{"name": "imported"}]});
    vec![
        (Method::DELETE, "users/guest", json!({})),
        (
            Method::POST,
            "users/bulk-delete",
            json!({"users": ["monitor", "guest", "none"]}),
        ),
        (
            Method::PUT,
            "users/guest",
            json!({"password": "guest", "tags": "monitoring"}),
        ),
        (
            Method::PUT,
            "users/guest",
            json!({"tags": ["administrator"]}),
        ),
        (
            Method::PUT,
            "users/guest",
            json!({"tags": ["administrator"], "password": ""}),
        ),
        (
            Method::POST,
            "definitions",
            import(json!({"name": "guest", "password_hash": "", "tags": "administrator"})),
        ),
        (
            Method::POST,
            "definitions",
            import(json!({"name": "guest", "password": "x", "tags": ""})),
        ),
    ]
}

async fn send_request(
    api: &Api,
    (method, path, body): &(Method, &str, Value),
    query: &str,
) -> (u16, Value) {
    let path = format!("{path}{query}");
    let (status, _, response) = api.send(method.clone(), &path, body.to_string()).await;
    (status.as_u16(), response)
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_last_administrator_is_refused() {
    let api = ready().await;
    for (name, body) in [
        ("monitor", json!({"password": "x", "tags": "monitoring"})),
        ("locked", json!({"password": "", "tags": "administrator"})),
    ] {
        assert_eq!(api.put(&format!("users/{name}"), body).await, 201);
    }
    let before = api.get("users").await;
    for request in &lockout_requests() {
        let queries: &[&str] = match request.1 {
            "definitions" => &["", "?dry_run=true"],
            _ => &[""],
        };
        for query in queries {
            let (status, response) = send_request(&api, request, query).await;
            assert_eq!((status, &response["error"]), (400, &json!("bad_request")));
            let reason = response["reason"].as_str().unwrap();
            for part in ["without 'guest'", "(force=true)"] {
                assert!(reason.contains(part), "{request:?}: {reason}");
            }
        }
    }
    assert_eq!(api.get("users").await, before);
    assert_eq!(api.try_get("vhosts/imported").await.0, 404);
    assert_eq!(api.delete("users/locked").await, 204);
}

/// A common first step: create a new administrator and remove guest.
#[tokio::test(flavor = "multi_thread")]
async fn guest_can_be_removed_if_another_administrator_exists() {
    for request in &lockout_requests() {
        let api = ready().await;
        let own = json!({"password": "x", "tags": "administrator"});
        assert_eq!(api.put("users/own", own).await, 201);
        let (status, response) = send_request(&api, request, "").await;
        assert_eq!(status, 204, "{request:?}: {response}");
        assert_eq!(api.user("own", "x").get("whoami").await["name"], "own");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_admin_restores_access_after_forced_lockout() {
    let api = ready().await;
    let (status, _) = send_request(&api, &lockout_requests()[0], "?force=true").await;
    assert_eq!(status, 204);
    let (status, response) = api.try_get("overview").await;
    assert_eq!(status, 401, "the cluster is still available: {response}");
    let reason = response["reason"].as_str().unwrap();
    assert!(reason.contains("warren recover-admin"), "{reason}");

    let recover = |name: &'static str, password: &'static str| {
        api.node
            .access()
            .recover_administrator(name, password, Actor::default())
    };
    for (name, password) in [("", "x"), ("heir", "")] {
        assert!(recover(name, password).await.is_err());
    }
    recover("heir", "secret").await.unwrap();
    let heir = api.user("heir", "secret");
    assert_eq!(heir.get("whoami").await["tags"], json!(["administrator"]));
    assert_eq!(
        heir.user("heir", "wrong").try_get("whoami").await.1["reason"],
        "Login failed"
    );
    // An existing user keeps their other tags.
    let tags = json!({"password": "x", "tags": ["mine"]});
    assert_eq!(heir.put("users/guest", tags).await, 201);
    let done = recover("guest", "new").await.unwrap();
    assert!(done.contains("from localhost only"), "{done}");
    let guest = api.user("guest", "new").get("whoami").await;
    assert_eq!(guest["tags"], json!(["mine", "administrator"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn import_report_lists_changed_users() {
    let api = ready().await;
    for (name, tags) in [("same", "a"), ("other", "a")] {
        let user = json!({"password_hash": "", "tags": tags});
        api.put(&format!("users/{name}"), user).await;
    }
    let user = |name: &str, tags: &str| json!({"name": name, "password_hash": "", "tags": tags});
    let guest = json!({"name": "guest", "password": "guest", "tags": "administrator"});
    let definitions =
        json!({"users": [user("same", "a"), user("other", "b"), user("new", ""), guest]});
    for mode in ["dry_run", "report"] {
        let path = format!("definitions?{mode}=true");
        let (status, _, report) = api.post(&path, definitions.clone()).await;
        assert_eq!(status, 200, "{report}");
        assert_eq!(
            report["changed_users"],
            json!([{"name": "other", "changes": ["tags"]}, {"name": "guest", "changes": ["password"]}])
        );
        let counts = (&report["creates"]["users"], &report["changes"]["users"]);
        assert_eq!(counts, (&json!(1), &json!(2)));
    }
}
