//! Tests the access rule of every route for users with every tag, with and without permissions in
//! the virtual host. The expected results were taken from RabbitMQ 4.3.

use crate::common::amqp::AmqpClient;
use crate::common::{Api, ready};
use axum::http::{Method, StatusCode};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Tags that do not grant access to the API.
const NON_API_TAGS: [&str; 3] = ["", "impersonator", "protected"];
/// Tags that grant access to the API.
const API_TAGS: [&str; 4] = ["management", "policymaker", "monitoring", "administrator"];
/// A virtual host in which only `guest` has permissions, and one in which all API users do.
const VHOSTS: [&str; 2] = ["closed", "open"];

/// The expected outcome for each of `API_TAGS` in the two [`VHOSTS`]: `+` allowed, `-` denied
/// (401), `?` virtual host not found (404).
const RIGHTS: [([&str; 4], &str); 12] = [
    // Any API user.
    (
        ["++", "++", "++", "++"],
        "get overview, get cluster-name, get extensions, get feature-flags, get deprecated-features, get deprecated-features/used, get whoami,
        get health/checks/alarms, get health/checks/local-alarms, get health/checks/certificate-expiration/{within}/{unit},
        get health/checks/port-listener/{port}, get health/checks/protocol-listener/{protocol}, get health/checks/virtual-hosts, get health/checks/parked-messages,
        get health/checks/node-is-quorum-critical, get health/checks/node-is-mirror-sync-critical,
        get health/checks/metadata-store/initialized, get health/checks/metadata-store/initialized/with-data,
        get health/checks/quorum-queues-without-elected-leaders/all-vhosts,
        get health/checks/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern},
        get healthchecks/node, get healthchecks/node/{node}, get connections, get channels, get consumers, get vhosts,
        get stream/connections, get stream/publishers, get stream/consumers,
        get streams, get stream/super-streams, get exchanges, get queues, get queues/detailed, get bindings, get policies, get operator-policies, get vhost-limits,
        get routing/history, post routing/history/{id}/undo,
        get routing/digest, get routing/explain, get routing/observation, get doctor, get cluster/verdict, get history, get session, post session, delete session",
    ),
    // Users who may see cluster-wide status and other users' activity.
    (
        ["--", "--", "++", "++"],
        "get nodes, get nodes/{node}, get nodes/{node}/memory, get nodes/{node}/memory/relative,
        get auth/attempts/{node}, get auth/attempts/{node}/source, get user-limits/{user},
        get connections/{name}, get connections/{name}/channels, get connections/{name}/sessions, get channels/{name}, get connections/username/{user}, get users/{user}/connections,
        get cluster, get ring, get ring/plan, get routing/diff, get ring/what-if/{node},
        get health/checks/links, get top,
        get ring/preview/drain/{node}, get ring/preview/revive/{node}, get ring/preview/rebalance",
    ),
    // The status of links.
    (
        ["--", "++", "++", "++"],
        "get shovels, get federation-links, get federation-links/state/down, get federation-upstreams",
    ),
    (
        ["--", "?+", "++", "++"],
        "get shovels/{vhost}, get federation-links/{vhost}, get federation-links/{vhost}/state/down",
    ),
    // Policymakers.
    (
        ["--", "++", "--", "++"],
        "get global-parameters, get global-parameters/{name}, put global-parameters/{name}, delete global-parameters/{name},
        get parameters, get parameters/{component}",
    ),
    // Policymakers in the virtual host.
    (
        ["--", "?+", "--", "++"],
        "put policies/{vhost}/{name}, delete policies/{vhost}/{name}, get parameters/{component}/{vhost}, get policy-preview/{vhost},
        post policies/{vhost}/{name}/preview, get policies/{vhost}/{name}/deletion-preview,
        get shovels/vhost/{vhost}/{name}, put shovels/vhost/{vhost}/{name}, delete shovels/vhost/{vhost}/{name}, delete shovels/vhost/{vhost}/{name}/restart,
        put shovels/vhost/{vhost}/{name}/pause, put shovels/vhost/{vhost}/{name}/resume, put shovels/{vhost}/{name}/pause, put shovels/{vhost}/{name}/resume,
        get link-backlogs/{vhost},
        post parameters/{component}/{vhost}/{name}/preview, get parameters/{component}/{vhost}/{name}/deletion-preview,
        put federation-upstreams/{vhost}/{name}/pause, put federation-upstreams/{vhost}/{name}/resume, delete federation-links/vhost/{vhost}/{id}/{node}/restart,
        get parameters/{component}/{vhost}/{name}, put parameters/{component}/{vhost}/{name}, delete parameters/{component}/{vhost}/{name}",
    ),
    // Users who may access the virtual host.
    (
        ["?+", "?+", "?+", "++"],
        "get vhosts/{vhost}/connections, get vhosts/{vhost}/channels, get exchanges/{vhost}, get exchanges/{vhost}/{exchange},
        get exchanges/{vhost}/{exchange}/traffic, get routing/record/{vhost},
        get exchanges/{vhost}/{exchange}/bindings/source, get exchanges/{vhost}/{exchange}/bindings/destination,
        get streams/{vhost}, get streams/{vhost}/{queue}, get stream/{vhost}/{queue}/tracking, get stream/super-streams/{vhost},
        get queues/{vhost}, get queues/{vhost}/{queue}, get queues/{vhost}/{queue}/bindings, get queues/quorum/{vhost}/{queue}/status,
        get definitions/{vhost}, post definitions/{vhost}/plan, post definitions/{vhost}/apply,
        get bindings/{vhost}, get bindings/{vhost}/e/{source}/{kind}/{destination}, get policies/{vhost}, get operator-policies/{vhost},
        get policies/{vhost}/{name}, get operator-policies/{vhost}/{name}, get topology/{vhost}, get binding-summary/{vhost}, get totals/{vhost}, get session/permissions/{vhost},
        get bindings/{vhost}/e/{source}/{kind}/{destination}/{properties_key}",
    ),
    // As above, but AMQP permissions also apply to administrators.
    (
        ["?+", "?+", "?+", "-+"],
        "get aliveness-test/{vhost}, put exchanges/{vhost}/{exchange}, delete exchanges/{vhost}/{exchange},
        post exchanges/{vhost}/{exchange}/publish, put queues/{vhost}/{queue}, delete queues/{vhost}/{queue},
        delete queues/{vhost}/{queue}/contents, post queues/{vhost}/{queue}/get,
        post queues/{vhost}/{queue}/update, post exchanges/{vhost}/{exchange}/update, post exchanges/{vhost}/{exchange}/watch,
        post streams/{vhost}/{queue}/truncate, put streams/{vhost}/{queue}/offsets/{name}, delete streams/{vhost}/{queue}/offsets/{name},
        put stream/super-streams/{vhost}/{name}, delete stream/super-streams/{vhost}/{name},
        put queues/{vhost}/{queue}/pause, delete queues/{vhost}/{queue}/pause, get queues/{vhost}/{queue}/messages,
        post queues/{vhost}/{queue}/messages/search, post queues/{vhost}/{queue}/messages/delete,
        post queues/{vhost}/{queue}/move, post queues/{vhost}/{queue}/return, get queues/{vhost}/{queue}/parked,
        get queues/{vhost}/{queue}/delayed, delete queues/{vhost}/{queue}/delayed/{id}, post queues/{vhost}/{queue}/delayed/purge,
        get queues/{vhost}/{queue}/groups, get queues/{vhost}/{queue}/unacked, get queues/{vhost}/{queue}/settled,
        get retained/{vhost}, post retained/{vhost}/delete,
        post queues/{vhost}/{queue}/consume, get streams/{vhost}/{queue}/messages,
        delete queues/{vhost}/{queue}/parked, post queues/{vhost}/{queue}/parked/return, post queues/{vhost}/{queue}/parked/move,
        post bindings/{vhost}/e/{source}/{kind}/{destination}, delete bindings/{vhost}/e/{source}/{kind}/{destination}/{properties_key}",
    ),
    // Monitoring users can see all virtual hosts.
    (
        ["?+", "?+", "++", "++"],
        "get vhosts/{vhost}, get vhost-limits/{vhost}, get consumers/{vhost},
        get stream/connections/{vhost}, get stream/connections/{vhost}/{name}, get stream/connections/{vhost}/{name}/publishers,
        get stream/connections/{vhost}/{name}/consumers, get stream/publishers/{vhost}, get stream/publishers/{vhost}/{queue}, get stream/consumers/{vhost},
        get health/checks/quorum-queues-without-elected-leaders/vhost/{vhost},
        get health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}",
    ),
    // Reads that only administrators may perform.
    (
        ["--", "--", "--", "++"],
        "get log, get all-configuration, get definitions, get vhosts/{vhost}/permissions,
        get vhosts/{vhost}/topic-permissions, get users, get users/without-permissions, get users/{user}, get users/{user}/permissions,
        get users/{user}/topic-permissions, get permissions, get permissions/{vhost}/{user}, get topic-permissions,
        get topic-permissions/{vhost}/{user}, get user-limits",
    ),
    // Changes that only administrators may make.
    (
        ["--", "--", "--", "++"],
        "put cluster-name, put listeners/suspension, delete listeners/suspension, post auth/explain, put nodes/{node}/log-level, put nodes/{node}/watermarks, put feature-flags/{name}/enable, delete reset, delete reset/{node}, delete auth/attempts/{node},
        delete auth/attempts/{node}/source, post all-configuration, post definitions, post definitions/{vhost},
        delete connections/{name}, delete connections/username/{user}, delete users/{user}/connections,
        put queues/quorum/{vhost}/{queue}/leader, post queues/quorum/replicas/on/{node}/grow, delete queues/quorum/replicas/on/{node}/shrink,
        post queues/{vhost}/{queue}/import, post backup,
        post restores/{id}/check, post restores/{id}/begin, post restores/{id}/load, post restores/{id}/finish, post restores/{id}/links, post restores/{id}/end, post restores/abort, post restores/preview,
        post queues/{vhost}/{queue}/actions, post rebalance/queues, put vhosts/{vhost}, delete vhosts/{vhost}, post vhosts/{vhost}/start/{node},
        delete vhosts/{vhost}/deletion/protection, post vhosts/{vhost}/deletion/protection,
        post users/bulk-delete, put users/{user}, delete users/{user}, put permissions/{vhost}/{user}, delete permissions/{vhost}/{user},
        put topic-permissions/{vhost}/{user}, delete topic-permissions/{vhost}/{user}, delete topic-permissions/{vhost}/{user}/{exchange},
        put operator-policies/{vhost}/{name}, delete operator-policies/{vhost}/{name},
        post operator-policies/{vhost}/{name}/preview, get operator-policies/{vhost}/{name}/deletion-preview, put vhost-limits/{vhost}/{name},
        delete vhost-limits/{vhost}/{name}, put user-limits/{user}/{name}, delete user-limits/{user}/{name},
        put ring/settings/{name}, put ring/pins/{shard}, delete ring/pins/{shard}, delete ring/shards/{shard},
        get ring/shards/{shard}/recovery, post ring/shards/{shard}/recovery,
        post cluster/drain/{node}, post cluster/revive/{node}, post cluster/forget/{node}, post cluster/stop-turn, delete cluster/stop-turn",
    ),
    // Public routes that need no authentication.
    (
        ["++", "++", "++", "++"],
        "get version, get auth, post auth/sso/authorize, post auth/sso/token, get openapi.json, get health, get health/checks/below-node-connection-limit,
        get health/checks/ready-to-serve-clients, get health/checks/is-in-service, get health/checks/reached-target-cluster-size",
    ),
];
/// The index of the public routes in [`RIGHTS`].
const PUBLIC_GROUP: usize = RIGHTS.len() - 1;

/// Creates the objects in both virtual hosts, and a user for requests to refer to.
async fn prepare(guest: &Api) {
    let all = json!({"configure": "", "write": "", "read": ""});
    guest
        .put("users/other", json!({"password": "p", "tags": ""}))
        .await;
    for vhost in VHOSTS {
        guest.put(&format!("vhosts/{vhost}"), json!({})).await;
        let permission = format!("permissions/{vhost}/other");
        guest.put(&permission, all.clone()).await;
        let queue = json!({"durable": true});
        guest.put(&format!("queues/{vhost}/q"), queue).await;
        let exchange = json!({"type": "direct"});
        guest.put(&format!("exchanges/{vhost}/x"), exchange).await;
        let binding = json!({"routing_key": "k"});
        guest
            .post(&format!("bindings/{vhost}/e/x/q/q"), binding)
            .await;
    }
    for tag in API_TAGS {
        let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
        guest.put(&format!("permissions/open/{tag}"), all).await;
    }
}

/// Fills in a path's parameters with existing objects. The node name does not exist, so that no
/// request affects the only node.
fn fill_path(path: &str, vhost: &str) -> String {
    let connection = "127.0.0.1:5%20-%3E%20127.0.0.1:5672";
    let mut path = path.replace("{vhost}", vhost);
    if path.starts_with("connections/") {
        path = path.replace("{name}", connection);
    } else if path.starts_with("channels/") {
        path = path.replace("{name}", &format!("{connection}%20%281%29"));
    }
    for (name, value) in [
        ("user", "other"),
        ("queue", "q"),
        ("exchange", "x"),
        ("source", "x"),
        ("kind", "q"),
        ("destination", "q"),
        ("properties_key", "k"),
        ("component", "c"),
        ("within", "1"),
        ("unit", "days"),
        ("port", "1"),
        ("shard", "0"),
        ("protocol", "amqp"),
        ("pattern", "q"),
        ("node", "none"),
        ("id", "none"),
        ("name", "none"),
    ] {
        path = path.replace(&format!("{{{name}}}"), value);
    }
    path
}

/// Sends a request and classifies the response as in [`RIGHTS`].
async fn access_outcome(client: &Api, method: &Method, path: &str, vhost: &str) -> char {
    // This body is valid for every route that checks permissions after parsing the body.
    let body = json!({
        "routing_key": "k", "properties": {}, "payload": "", "payload_encoding": "string",
        "count": 1, "ackmode": "ack_requeue_true", "encoding": "auto", "partitions": 1,
    });
    let body = match *method {
        Method::GET | Method::DELETE => String::new(),
        // The permissions of this route depend on the filter, and it refuses other fields.
        _ if path.starts_with("retained/") => json!({"filter": "k"}).to_string(),
        _ => body.to_string(),
    };
    let (status, _, response) = client
        .send(method.clone(), &fill_path(path, vhost), body)
        .await;
    match status {
        StatusCode::UNAUTHORIZED => '-',
        StatusCode::NOT_FOUND if response["reason"] == format!("vhost '{vhost}' not found") => '?',
        _ => '+',
    }
}

/// Returns the operations listed in the OpenAPI document.
async fn operations(api: &Api) -> Vec<String> {
    let document = api.get("openapi.json").await;
    let mut all = Vec::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        // The Prometheus routes are public and tested elsewhere.
        let Some(path) = path.strip_prefix("/api/") else {
            continue;
        };
        let methods = item.as_object().unwrap().keys();
        let methods = methods.filter(|key| *key != "parameters");
        all.extend(methods.map(|method| format!("{method} {path}")));
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn access_rules_match_rabbitmq() {
    let guest = ready().await;
    for tag in API_TAGS.into_iter().chain(NON_API_TAGS) {
        let (name, user) = (
            format!("users/{tag}"),
            json!({"password": "p", "tags": tag}),
        );
        let name = if tag.is_empty() { "users/none" } else { &name };
        assert_eq!(guest.put(name, user).await, 201);
    }
    let expected: BTreeMap<&str, (usize, [&str; 4])> = RIGHTS
        .iter()
        .enumerate()
        .flat_map(|(group, (rights, all))| {
            all.split(',')
                .map(move |one| (one.trim(), (group, *rights)))
        })
        .collect();
    let operations = operations(&guest).await;
    assert!(
        expected
            .keys()
            .all(|key| operations.iter().any(|one| one == key))
    );
    prepare(&guest).await;
    let mut wrong = Vec::new();
    for operation in &operations {
        let Some((group, rights)) = expected.get(operation.as_str()) else {
            wrong.push(format!("{operation}: missing from RIGHTS"));
            continue;
        };
        let (method, path) = operation.split_once(' ').unwrap();
        let method: Method = method.to_uppercase().parse().unwrap();
        let _connection = AmqpClient::open(&guest.node).await;
        let outside = NON_API_TAGS.map(|tag| (if tag.is_empty() { "none" } else { tag }, "--"));
        let anonymous = guest.authorized(None);
        let all = outside.into_iter().chain(API_TAGS.into_iter().zip(*rights));
        let all = all.map(|(name, rights)| (name, guest.user(name, "p"), rights));
        for (name, client, rights) in all.chain([("nobody", anonymous, "--")]) {
            let rights = if *group == PUBLIC_GROUP { "++" } else { rights };
            let mut actual = String::new();
            for vhost in VHOSTS {
                actual.push(access_outcome(&client, &method, path, vhost).await);
            }
            if actual != rights {
                wrong.push(format!(
                    "{operation}: expected {rights} for {name}, got {actual}"
                ));
            }
        }
        if method != Method::GET {
            prepare(&guest).await;
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn names(rows: &Value) -> Vec<&str> {
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| row["name"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_include_only_accessible_vhosts() {
    let guest = ready().await;
    let user = json!({"password": "p", "tags": "monitoring,policymaker"});
    assert_eq!(guest.put("users/w", user).await, 201);
    prepare(&guest).await;
    let policy = json!({"pattern": "x", "definition": {"alternate-exchange": "x"}});
    for vhost in VHOSTS {
        for (path, body) in [
            ("policies/{vhost}/p", policy.clone()),
            ("parameters/c/{vhost}/p", json!({"value": 1})),
            ("vhost-limits/{vhost}/max-queues", json!({"value": 9})),
            (
                "operator-policies/{vhost}/o",
                json!({"pattern": "x", "definition": {"max-length": 1}}),
            ),
        ] {
            let path = path.replace("{vhost}", vhost);
            assert!([201, 204].contains(&guest.put(&path, body).await), "{path}");
        }
    }
    let all = json!({"configure": "", "write": "", "read": ""});
    assert_eq!(guest.put("permissions/open/w", all).await, 201);
    let both = guest.user("w", "p");
    for list in [
        "queues",
        "queues/detailed",
        "exchanges",
        "bindings",
        "policies",
        "operator-policies",
        "parameters",
        "parameters/c",
    ] {
        let rows = both.get(list).await;
        let includes = |vhost: &str| {
            rows.as_array()
                .unwrap()
                .iter()
                .any(|row| row["vhost"] == vhost)
        };
        assert!(includes("open") && !includes("closed"), "{list}: {rows}");
        let all = guest.get(list).await.to_string();
        assert!(all.contains("closed"), "{list} of an administrator: {all}");
    }
    // Monitoring users see all virtual hosts and their totals.
    assert_eq!(names(&both.get("vhosts").await), ["/", "closed", "open"]);
    assert_eq!(both.get("vhost-limits").await.as_array().unwrap().len(), 2);
    assert_eq!(both.get("overview").await["object_totals"]["queues"], 2);
    // An inaccessible virtual host is indistinguishable from a missing one, even by the response
    // length.
    for (method, path) in [
        (Method::GET, "queues/{vhost}"),
        (Method::PUT, "policies/{vhost}/p"),
        (Method::DELETE, "policies/{vhost}/p"),
        (Method::GET, "routing/explain?vhost={vhost}"),
    ] {
        let at = async |vhost: &str| {
            let path = path.replace("{vhost}", vhost);
            let (status, headers, body) =
                both.send(method.clone(), &path, policy.to_string()).await;
            (status, headers, body.to_string().replace(vhost, "VHOST"))
        };
        let (closed, absent) = (at("closed").await, at("absent").await);
        assert_eq!(closed, absent, "{method} {path}");
        assert_eq!(closed.0, 404, "{method} {path}");
    }
    assert_eq!(names(&guest.get("policies/closed").await), ["p"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_user_can_be_changed_only_by_import() {
    let guest = ready().await;
    for (name, tags) in [("other", ""), ("safe", "management,protected")] {
        let user = json!({"password": "p", "tags": tags});
        assert_eq!(guest.put(&format!("users/{name}"), user).await, 201);
    }
    let changed = json!({"password": "x", "tags": "management"});
    let reason = guest.put_expecting_400("users/safe", changed.clone()).await;
    assert!(
        reason.contains("Protected users cannot be modified"),
        "{reason}"
    );
    assert_eq!(guest.delete("users/safe").await, 400);
    let both = json!({"users": ["other", "safe"]});
    assert_eq!(guest.post("users/bulk-delete", both).await.0, 204);
    assert_eq!(names(&guest.get("users").await), ["guest", "safe"]);
    assert_eq!(
        guest.user("safe", "p").get("whoami").await["name"],
        "safe",
        "the password is unchanged"
    );
    let mut user = changed;
    user["name"] = "safe".into();
    let import = json!({"users": [user]});
    assert_eq!(guest.post("definitions", import).await.0, 204);
    assert_eq!(guest.delete("users/safe").await, 204);
}
