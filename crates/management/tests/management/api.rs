//! Tests of node status, authentication, users, routing explanations and error responses, against a
//! real node.

use crate::common::{Api, ready, start};
use axum::http::Method;
use serde_json::{Value, json};

fn names(list: &Value) -> Vec<&str> {
    list.as_array()
        .unwrap()
        .iter()
        .map(|item| item["name"].as_str().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn status_routes_report_node_state() {
    let api = ready().await;
    assert_eq!(
        api.authorized(None).try_get("health").await,
        (200, json!({"status": "ok"})),
        "health needs no login"
    );
    let digest = api.get("routing/digest").await;
    {
        let table = api.node.metadata().table().read();
        let hex: String = table
            .digest()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        assert_eq!(
            digest,
            json!({"node": "node1", "applied_index": table.index(), "digest": hex, "ring_epoch": table.epoch()})
        );
    }

    let ring = api.get("ring").await;
    assert_eq!(
        (&ring["shards"], &ring["owners"]),
        (&json!(8), &json!(vec!["node1"; 8]))
    );
    assert_eq!(
        ring["members"],
        json!([{"node": api.node.id().to_string(), "name": "node1", "address": "127.0.0.1:1", "up": true, "incarnation": 1, "zone": null, "weight": 1, "shards_owned": 8, "shards_placed": 8}])
    );

    let cluster = api.get("cluster").await;
    let member = &cluster["members"][0];
    assert_eq!(
        (
            &cluster["leader"],
            &cluster["lease_held"],
            cluster["cluster"].as_str().unwrap().len()
        ),
        (&json!("node1"), &json!(true), 32)
    );
    assert_eq!(
        (
            &member["voter"],
            &member["up"],
            &member["amqp"],
            &member["http"]
        ),
        (
            &json!(true),
            &json!(true),
            &json!("127.0.0.1:5672"),
            &json!("127.0.0.1:15672")
        )
    );
    assert_eq!(member["last_seen_ms"], 0);

    let overview = api.get("overview").await;
    assert_eq!(
        (
            &overview["cluster_name"],
            &overview["node"],
            &overview["rabbitmq_version"]
        ),
        (&json!("test"), &json!("node1"), &json!("4.3.0"))
    );
    assert_eq!(
        overview["object_totals"],
        json!({"connections": 0, "channels": 0, "exchanges": 8, "queues": 0, "consumers": 0})
    );
    assert_eq!(
        overview["listeners"][0],
        json!({"node": "node1", "protocol": "amqp", "ip_address": "127.0.0.1", "port": 5672, "tls": false})
    );
    // The cluster name is stored as a global parameter, and falls back to the configured name.
    let parameter = "global-parameters/cluster_name";
    for (path, body, name) in [
        ("cluster-name", json!({"name": "shop"}), "shop"),
        (parameter, json!({"value": "stand"}), "stand"),
        (parameter, json!({"value": 1}), "test"),
        ("cluster-name", json!({"name": "shop"}), "shop"),
        (parameter, Value::Null, "test"),
    ] {
        let status = if body.is_null() {
            api.delete(path).await
        } else {
            api.put(path, body).await
        };
        assert_eq!(status, 204, "{path}");
        assert_eq!(api.get("cluster-name").await, json!({"name": name}));
        assert_eq!(api.get("overview").await["cluster_name"], name);
    }
    assert_eq!(api.put("cluster-name", json!({})).await, 400);
    assert_eq!(api.get("nodes").await[0]["running"], true);
    assert_eq!(api.get("nodes/node1").await["mem_alarm"], false);
    assert_eq!(api.try_get("nodes/node2").await.0, 404);
}

/// A load balancer must stop sending clients to a node as soon as it starts shutting down.
#[tokio::test(flavor = "multi_thread")]
async fn health_fails_while_node_is_stopping() {
    let api = ready().await;
    api.node.shutdown().await;
    let (status, body) = api.try_get("health").await;
    assert_eq!(
        (status, &body["reason"]),
        (503, &json!("this node is stopping"))
    );
}

/// A node that cannot reach its peers does not bootstrap a cluster. It reports that, and serves no
/// definitions.
#[tokio::test(flavor = "multi_thread")]
async fn node_without_cluster_is_unavailable() {
    let api = Api::for_node(start(&["node2", "node3"]).await);
    let (status, body) = api.authorized(None).try_get("health").await;
    assert_eq!((status, &body["status"]), (503, &json!("unavailable")));
    assert!(
        body["reason"].as_str().unwrap().contains("cluster"),
        "{body}"
    );
    let (status, body) = api.try_get("queues").await;
    assert_eq!(status, 503);
    assert!(
        body["reason"].as_str().unwrap().contains("no users yet"),
        "{body}"
    );
    assert_eq!(api.authorized(None).try_get("queues").await.0, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn api_requires_authenticated_user_with_tag() {
    let api = ready().await;
    assert_eq!(
        api.get("whoami").await,
        json!({"name": "guest", "tags": ["administrator"], "is_internal_user": true})
    );
    for (case, api) in [
        ("nobody", api.authorized(None)),
        ("wrong password", api.user("guest", "guest2")),
        ("unknown", api.user("someone", "guest")),
        ("no basic", api.authorized(Some("Bearer Z3Vlc3Q6Z3Vlc3Q="))),
        ("from afar", api.with_peer(Some("192.0.2.7:4000"))),
        ("from nowhere", api.with_peer(None)),
    ] {
        for path in [
            "whoami",
            "overview",
            "nodes",
            "ring",
            "cluster",
            "routing/digest",
            "routing/explain",
            "vhosts",
            "users",
            "permissions",
            "exchanges",
            "queues",
            "bindings",
        ] {
            let (status, headers, body) = api.send(Method::GET, path, "").await;
            assert_eq!(
                (status.as_u16(), &body["error"]),
                (401, &json!("not_authorised")),
                "{case} {path}"
            );
            assert!(
                headers["www-authenticate"]
                    .to_str()
                    .unwrap()
                    .starts_with("Basic "),
                "{case} {path}"
            );
        }
    }
    assert_eq!(
        api.put("users/none", json!({"password": "x", "tags": ""}))
            .await,
        201
    );
    assert_eq!(
        api.user("none", "x").try_get("whoami").await,
        (
            401,
            json!({"error": "not_authorised", "reason": "Not management user"})
        )
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tags_and_permissions_determine_visibility() {
    let api = ready().await;
    api.put("vhosts/a", json!({})).await;
    api.put("vhosts/b", json!({})).await;
    api.put("queues/a/qa", json!({"durable": true})).await;
    api.put("queues/b/qb", json!({"durable": true})).await;
    api.put("users/m", json!({"password": "x", "tags": "management"}))
        .await;
    api.put("users/o", json!({"password": "x", "tags": ["monitoring"]}))
        .await;
    assert_eq!(
        api.put(
            "permissions/a/m",
            json!({"configure": "", "write": "", "read": ".*"})
        )
        .await,
        201
    );
    let (manager, monitor) = (api.user("m", "x"), api.user("o", "x"));
    assert_eq!(names(&manager.get("vhosts").await), ["a"]);
    assert_eq!(names(&manager.get("queues").await), ["qa"]);
    assert_eq!(manager.try_get("queues/b").await.0, 404);
    assert_eq!(manager.try_get("queues/b/qb").await.0, 404);
    assert_eq!(
        manager
            .try_get("exchanges/b/amq.direct/bindings/source")
            .await
            .0,
        404
    );
    assert_eq!(manager.try_get("bindings/b").await.0, 404);
    assert_eq!(manager.try_get("routing/explain?vhost=b").await.0, 404);
    assert_eq!(manager.get("overview").await["object_totals"]["queues"], 1);
    assert_eq!(manager.try_get("nodes").await.0, 401);
    assert_eq!(monitor.get("queues").await, json!([]));
    assert_eq!(names(&monitor.get("vhosts").await), ["/", "a", "b"]);
    assert_eq!(names(&monitor.get("nodes").await), ["node1"]);
    for (api, refused) in [(manager, 401), (monitor, 404)] {
        assert_eq!(api.try_get("users").await.0, 401);
        assert_eq!(api.try_get("permissions").await.0, 401);
        assert_eq!(api.put("queues/a/new", json!({})).await, refused);
        assert_eq!(api.delete("queues/a/qa").await, refused);
        assert_eq!(
            api.put("users/m", json!({"tags": "administrator"})).await,
            401
        );
    }
    assert_eq!(names(&api.get("queues").await), ["qa", "qb"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn users_vhosts_and_permissions_can_be_managed() {
    let api = ready().await;
    assert_eq!(
        api.put("vhosts/a%2Fb%25", json!({"description": "x"}))
            .await,
        201
    );
    assert_eq!(api.put("vhosts/a%2Fb%25", json!({})).await, 204);
    assert_eq!(names(&api.get("vhosts").await), ["/", "a/b%"]);
    assert_eq!(api.get("vhosts/a%2Fb%25").await["name"], "a/b%");
    assert_eq!(api.try_get("vhosts/none").await.0, 404);
    assert!(
        api.put_expecting_400(&format!("vhosts/{}", "v".repeat(256)), json!({}))
            .await
            .contains("255")
    );

    assert!(
        api.put_expecting_400("users/u", json!({"password": "x"}))
            .await
            .contains("tags")
    );
    assert_eq!(
        api.put(
            "users/u",
            json!({"password": "secret", "tags": "management"})
        )
        .await,
        201
    );
    assert_eq!(
        api.user("u", "secret").get("whoami").await["tags"],
        json!(["management"])
    );
    assert_eq!(api.put("users/u", json!({"tags": "monitoring"})).await, 204);
    let (status, _) = api.user("u", "secret").try_get("whoami").await;
    assert_eq!(
        status, 401,
        "omitting the password removes it, as in RabbitMQ"
    );
    assert_eq!(api.get("users/u").await["tags"], json!(["monitoring"]));
    // The hash of `test12`, from RabbitMQ's documentation.
    let hash = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";
    assert_eq!(api.put("users/u", json!({"password_hash": hash, "hashing_algorithm": "rabbit_password_hashing_sha256", "tags": "monitoring"})).await, 204);
    assert_eq!(api.user("u", "test12").get("whoami").await["name"], "u");
    assert_eq!(api.get("users/u").await["password_hash"], hash);
    assert!(
        api.put_expecting_400("users/u", json!({"password_hash": "AAAA", "tags": ""}))
            .await
            .contains("password_hash")
    );
    assert!(
        api.put_expecting_400(
            "users/u",
            json!({"password_hash": hash, "hashing_algorithm": "md5", "tags": ""})
        )
        .await
        .contains("md5")
    );

    let all = json!({"configure": "^a", "write": ".*", "read": ""});
    assert_eq!(api.put("permissions/a%2Fb%25/u", all.clone()).await, 201);
    assert_eq!(api.put("permissions/a%2Fb%25/u", all).await, 204);
    let expected =
        json!({"user": "u", "vhost": "a/b%", "configure": "^a", "write": ".*", "read": ""});
    assert_eq!(api.get("permissions/a%2Fb%25/u").await, expected);
    assert_eq!(api.get("users/u/permissions").await, json!([expected]));
    let creator =
        json!({"user": "guest", "vhost": "a/b%", "configure": ".*", "write": ".*", "read": ".*"});
    assert_eq!(
        api.get("vhosts/a%2Fb%25/permissions").await,
        json!([creator, expected]),
        "the creator of a virtual host gets full permissions in it"
    );
    assert_eq!(api.get("permissions").await.as_array().unwrap().len(), 3);
    assert!(
        api.put_expecting_400(
            "permissions/%2F/u",
            json!({"configure": "(", "write": "", "read": ""})
        )
        .await
        .contains("configure")
    );
    assert!(
        api.put_expecting_400("permissions/%2F/u", json!({"configure": "", "write": ""}))
            .await
            .contains("read")
    );
    assert_eq!(
        api.put(
            "permissions/none/u",
            json!({"configure": "", "write": "", "read": ""})
        )
        .await,
        404
    );
    assert_eq!(
        api.put(
            "permissions/%2F/none",
            json!({"configure": "", "write": "", "read": ""})
        )
        .await,
        404
    );

    assert_eq!(
        (
            api.delete("permissions/a%2Fb%25/u").await,
            api.delete("permissions/a%2Fb%25/u").await
        ),
        (204, 404)
    );
    assert_eq!(
        (api.delete("users/u").await, api.delete("users/u").await),
        (204, 404)
    );
    assert_eq!(
        (
            api.delete("vhosts/a%2Fb%25").await,
            api.delete("vhosts/a%2Fb%25").await
        ),
        (204, 404)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_reports_matching_bindings_and_unroutable_reason() {
    let api = ready().await;
    api.put("queues/%2F/q", json!({"durable": true})).await;
    api.post(
        "bindings/%2F/e/amq.headers/q/q",
        json!({"arguments": {"x-match": "all", "n": 1, "b": true, "s": "x"}}),
    )
    .await;
    let explained = api
        .get("routing/explain?exchange=amq.headers&header=n=1&header=b=true&header=s=x")
        .await;
    assert_eq!(explained["queues"], json!([{"name": "q", "node": "node1"}]));
    assert_eq!(explained["headers"], json!({"n": 1, "b": true, "s": "x"}));
    assert_eq!(
        (
            &explained["steps"][0]["bindings"][0]["matched"],
            &explained["error"]
        ),
        (&json!(true), &Value::Null)
    );
    let explained = api
        .get("routing/explain?exchange=amq.headers&header=n=2")
        .await;
    assert_eq!(
        (
            &explained["queues"],
            &explained["steps"][0]["bindings"][0]["matched"]
        ),
        (&json!([]), &json!(false))
    );
    assert_eq!(
        api.get("routing/explain?key=q").await["queues"][0]["name"],
        "q",
        "the default exchange"
    );
    for (query, expected) in [
        ("key=q", None),
        ("exchange=none", None),
        ("key=none", Some("there is no queue 'none' in vhost '/'")),
        (
            "exchange=amq.headers&header=n=2",
            Some("no binding of exchange 'amq.headers' matches"),
        ),
        (
            "exchange=amq.fanout",
            Some("exchange 'amq.fanout' has no bindings"),
        ),
    ] {
        let reason = &api.get(&format!("routing/explain?{query}")).await["unroutable"];
        assert_eq!(reason.is_null(), expected.is_none(), "{query}: {reason}");
        assert!(
            reason
                .as_str()
                .unwrap_or_default()
                .contains(expected.unwrap_or_default()),
            "{query}: {reason}"
        );
    }
    assert_eq!(
        api.get("routing/explain?exchange=none").await["error"],
        "NOT_FOUND - no exchange 'none' in vhost '/'"
    );
    assert_eq!(api.try_get("routing/explain?vhost=none").await.0, 404);
    assert_eq!(api.try_get("routing/explain?header=x").await.0, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_get_json_errors() {
    let api = ready().await;
    for path in ["", "none", "queues/%2F/q/none", "queues/%2F/q/bindings/x"] {
        let (status, body) = api.try_get(path).await;
        assert_eq!(
            (status, &body["error"]),
            (404, &json!("Object Not Found")),
            "{path}"
        );
    }
    let (status, headers, body) = api.send(Method::POST, "queues/%2F/q", "").await;
    assert_eq!(
        (status.as_u16(), &body["error"]),
        (405, &json!("method_not_allowed"))
    );
    assert!(headers["allow"].to_str().unwrap().contains("PUT"));
    for body in ["{", "[]", "\"x\"", "7", "\u{0}"] {
        let (status, _, response) = api.send(Method::PUT, "queues/%2F/q", body).await;
        assert_eq!(
            (status.as_u16(), &response["error"]),
            (400, &json!("bad_request")),
            "{body}: {response}"
        );
    }
    assert_eq!(api.try_get("queues/%ff/q").await.0, 400, "names are UTF-8");
    let deep = format!("{}1{}", "[".repeat(100_000), "]".repeat(100_000));
    assert_eq!(
        api.send(
            Method::PUT,
            "queues/%2F/q",
            format!("{{\"arguments\":{{\"x\":{deep}}}}}")
        )
        .await
        .0,
        400
    );
    let (status, _, response) = api
        .send(Method::PUT, "queues/%2F/q", " ".repeat((1 << 20) + 1))
        .await;
    assert_eq!(
        (status.as_u16(), &response["error"]),
        (413, &json!("bad_request"))
    );
    for body in ["", "null", " {} "] {
        assert!(
            api.send(Method::PUT, "queues/%2F/q", body)
                .await
                .0
                .is_success(),
            "{body:?}"
        );
    }
}

/// These RabbitMQ routes have little or no effect in Warren.
#[tokio::test(flavor = "multi_thread")]
async fn rebalance_and_queue_actions_are_accepted() {
    let api = ready().await;
    assert_eq!(api.put("queues/%2F/q", json!({"durable": true})).await, 201);
    let actions = "queues/%2F/q/actions";
    for (path, body, expected) in [
        (actions, json!({"action": "sync"}), 204),
        (actions, json!({"action": "cancel_sync"}), 204),
        (actions, json!({"action": "other"}), 400),
        (actions, json!({}), 400),
        ("queues/%2F/none/actions", json!({"action": "sync"}), 404),
        ("rebalance/queues", json!({}), 204),
        ("rebalance/other", json!({}), 404),
    ] {
        let (status, _, response) = api.post(path, body).await;
        assert_eq!(status, expected, "{path}: {response}");
    }
    assert_eq!(api.get("ring").await["given"], json!([]));
}

/// A single node's routing table equals itself.
#[tokio::test(flavor = "multi_thread")]
async fn routing_diff_of_single_node_is_empty() {
    let api = ready().await;
    let diff = api.get("routing/diff").await;
    let digest = api.get("routing/digest").await;
    assert_eq!(
        (&diff["equal"], &diff["differences"], &diff["more"]),
        (&json!(true), &json!([]), &json!(false))
    );
    assert_eq!(
        diff["nodes"],
        json!([{"node": "node1", "http": api.get("cluster").await["members"][0]["http"], "ring_epoch": digest["ring_epoch"], "applied_index": digest["applied_index"], "digest": digest["digest"], "error": null}])
    );
}
