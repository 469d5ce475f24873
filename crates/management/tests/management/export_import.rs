//! Tests of exporting and importing definitions, against a real node.

use crate::common::amqp::{AmqpClient, short};
use crate::common::{Api, ready};
use axum::http::Method;
use serde_json::{Value, json};
use warren_amqp091::{
    ExchangeDeclare, OwnedTable, OwnedValue, QueueBind, QueueDeclare, QueueUnbind, Table,
};

async fn import(api: &Api, path: &str, definitions: &Value) -> (u16, String) {
    let (status, _, response) = api.send(Method::POST, path, definitions.to_string()).await;
    let reason = response["reason"].as_str().unwrap_or_default();
    (status.as_u16(), reason.to_owned())
}

async fn refused(api: &Api, definitions: Value) -> String {
    let before = api.get("routing/digest").await["digest"].clone();
    let (status, reason) = import(api, "definitions", &definitions).await;
    assert_eq!(status, 400, "{definitions}: {reason}");
    let after = api.get("routing/digest").await["digest"].clone();
    assert_eq!(before, after, "a refused import changes nothing");
    reason
}

fn find<'a>(export: &'a Value, list: &str, name: &str) -> &'a Value {
    let mut items = export[list].as_array().unwrap().iter();
    items.find(|item| item["name"] == name).unwrap()
}

/// Arguments of a queue, an exchange and a binding, using field types that JSON cannot represent.
struct AmqpArguments {
    queue: Vec<u8>,
    exchange: Vec<u8>,
    binding: Vec<u8>,
}

impl AmqpArguments {
    fn new() -> Self {
        let mut queue = OwnedTable::new();
        queue
            .put("x-message-ttl", OwnedValue::I32(60000))
            .put("x-max-length", OwnedValue::U8(10))
            .put("x-dead-letter-exchange", "d")
            .put("mine", OwnedValue::Timestamp(7));
        let mut exchange = OwnedTable::new();
        exchange.put("alternate-exchange", "a");
        let mut binding = OwnedTable::new();
        binding
            .put("x-match", "any")
            .put("n", OwnedValue::I32(1))
            .put("b", true)
            .put("s", "1")
            .put("x", OwnedValue::Bytes(vec![0xff]));
        Self {
            queue: queue.to_bytes(),
            exchange: exchange.to_bytes(),
            binding: binding.to_bytes(),
        }
    }

    async fn declare(&self, amqp: &mut AmqpClient) {
        let exchange = ExchangeDeclare {
            exchange: short("x/%"),
            kind: short("headers"),
            durable: true,
            arguments: Table::parse(&self.exchange).unwrap(),
            ..ExchangeDeclare::default()
        };
        amqp.call(exchange, "exchange.declare-ok").await;
        let queue = QueueDeclare {
            queue: short("q"),
            durable: true,
            arguments: Table::parse(&self.queue).unwrap(),
            ..QueueDeclare::default()
        };
        amqp.call(queue, "queue.declare-ok").await;
        let bind = QueueBind {
            queue: short("q"),
            exchange: short("x/%"),
            routing_key: short("k"),
            arguments: Table::parse(&self.binding).unwrap(),
            ..QueueBind::default()
        };
        amqp.call(bind, "queue.bind-ok").await;
    }

    async fn unbind(&self, amqp: &mut AmqpClient) {
        let unbind = QueueUnbind {
            queue: short("q"),
            exchange: short("x/%"),
            routing_key: short("k"),
            arguments: Table::parse(&self.binding).unwrap(),
        };
        amqp.call(unbind, "queue.unbind-ok").await;
    }
}

/// Exports, deletes, imports and compares. Then redeclares and unbinds over AMQP with the original
/// field types.
#[tokio::test(flavor = "multi_thread")]
async fn export_round_trips_through_import() {
    let api = ready().await;
    let declared = AmqpArguments::new();
    let mut amqp = AmqpClient::open(&api.node).await;
    declared.declare(&mut amqp).await;
    let exclusive = QueueDeclare {
        queue: short("exclusive"),
        exclusive: true,
        ..QueueDeclare::default()
    };
    amqp.call(exclusive, "queue.declare-ok").await;
    let bind = json!({"routing_key": "k"});
    for path in [
        "bindings/%2F/e/x%2F%25/e/amq.topic",
        "bindings/%2F/e/amq.direct/q/q",
    ] {
        assert_eq!(api.post(path, bind.clone()).await.0, 201);
    }
    api.put("vhosts/v", json!({})).await;
    api.put("queues/v/plain", json!({"arguments": {"x-max-length": 3}}))
        .await;
    api.put("users/u", json!({"password": "p", "tags": "management,x"}))
        .await;
    let permission = json!({"configure": "", "write": "a", "read": ".*"});
    api.put("permissions/v/u", permission).await;

    let export = api.get("definitions").await;
    assert_eq!(export["vhosts"], json!([{"name": "/"}, {"name": "v"}]));
    let exchange = json!({
        "name": "x/%", "vhost": "/", "type": "headers", "durable": true, "auto_delete": false, "internal": false, "arguments": {"alternate-exchange": "a"}
    });
    assert_eq!(export["exchanges"], json!([exchange]));
    assert_eq!(export["queues"].as_array().unwrap().len(), 2, "{export}");
    let plain = json!({"name": "plain", "vhost": "v", "durable": true, "auto_delete": false, "arguments": {"x-max-length": 3}});
    assert_eq!(*find(&export, "queues", "plain"), plain);
    assert_eq!(export["bindings"].as_array().unwrap().len(), 3, "{export}");
    assert_eq!(export["permissions"].as_array().unwrap().len(), 3);
    assert_eq!(
        find(&export, "users", "u")["tags"],
        json!(["management", "x"])
    );

    declared.unbind(&mut amqp).await;
    for path in [
        "queues/%2F/q",
        "exchanges/%2F/x%2F%25",
        "vhosts/v",
        "users/u",
    ] {
        assert_eq!(api.delete(path).await, 204, "{path}");
    }
    assert_ne!(api.get("definitions").await, export);
    let none = (204, String::new());
    assert_eq!(import(&api, "definitions", &export).await, none);
    assert_eq!(api.get("definitions").await, export);
    assert_eq!(api.user("u", "p").get("whoami").await["name"], "u");
    assert_eq!(import(&api, "definitions", &export).await, none, "again");

    declared.declare(&mut amqp).await;
    assert_eq!(
        api.get("definitions").await,
        export,
        "redeclaring creates no duplicates"
    );
    declared.unbind(&mut amqp).await;
    assert_eq!(
        api.get("definitions").await["bindings"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn vhost_export_can_be_imported_into_another_vhost() {
    let api = ready().await;
    AmqpArguments::new()
        .declare(&mut AmqpClient::open(&api.node).await)
        .await;
    let export = api.get("definitions/%2F").await;
    for list in ["users", "vhosts", "permissions"] {
        assert!(export.get(list).is_none(), "{list}");
    }
    assert!(export["queues"][0].get("vhost").is_none());
    assert_eq!(import(&api, "definitions/copy", &export).await.0, 404);
    api.put("vhosts/copy", json!({})).await;
    assert_eq!(import(&api, "definitions/copy", &export).await.0, 204);
    assert_eq!(api.get("definitions/copy").await, export);
    let (status, reason) = import(
        &api,
        "definitions/copy",
        &json!({"queues": [{"name": "q", "vhost": "/"}]}),
    )
    .await;
    assert_eq!((status, reason.contains("'copy'")), (400, true), "{reason}");
    let all = json!({"users": [{"name": "x", "tags": ""}]});
    let (status, reason) = import(&api, "definitions/copy", &all).await;
    assert_eq!(
        (status, reason.contains("users (1)")),
        (400, true),
        "{reason}"
    );
}

/// An invalid definition at the end of a file prevents the earlier ones from being applied.
#[tokio::test(flavor = "multi_thread")]
async fn import_with_invalid_definition_changes_nothing() {
    let api = ready().await;
    let good = json!({"name": "new", "vhost": "/", "durable": true});
    let queues = |other: Value| json!({"queues": [good, other]});
    for (definitions, expected_reason) in [
        (
            queues(json!({"name": "x", "vhost": "none"})),
            "queue 'x' in vhost 'none'",
        ),
        (queues(json!({"name": "amq.x", "vhost": "/"})), "reserved"),
        (
            queues(json!({"name": "x", "vhost": "/", "arguments": {"x-expires": 0}})),
            "x-expires",
        ),
        (
            queues(json!({"name": "new", "vhost": "/", "durable": false})),
            "inequivalent",
        ),
        (
            queues(json!({"name": "x"})),
            "queues[1] (queue 'x'): key_missing: vhost",
        ),
        (queues(json!("x")), "queues[1]"),
        (json!({"queues": {}}), "queues must be a list"),
        (
            json!({"queues": [good], "exchanges": [{"name": "x", "vhost": "/", "type": "none"}]}),
            "unknown exchange type",
        ),
        (
            json!({"queues": [good], "permissions": [{"user": "nobody", "vhost": "/", "configure": "", "write": "", "read": ""}]}),
            "nobody",
        ),
        (
            json!({"queues": [good], "permissions": [{"user": "guest", "vhost": "/", "configure": "(", "write": "", "read": ""}]}),
            "permissions[0] (user 'guest', vhost '/'): configure is not a valid regular expression",
        ),
        (
            json!({"vhosts": [{"name": "w"}], "users": [{"name": "x", "tags": "", "password_hash": "AA=="}]}),
            "users[0] (user 'x'): password_hash",
        ),
    ] {
        let reason = refused(&api, definitions).await;
        assert!(
            reason.contains(expected_reason),
            "{reason}\nshould contain {expected_reason}"
        );
    }
    let whole = json!({
        "vhosts": [{"name": "w"}], "queues": [{"name": "amq.gen-x", "vhost": "w"}],
        "bindings": [{"source": "amq.topic", "vhost": "w", "destination": "amq.gen-x", "destination_type": "queue", "routing_key": "#"}]
    });
    assert_eq!(import(&api, "definitions", &whole).await.0, 204);
}

/// RabbitMQ's exports contain such entries, and it skips them too. Each is reported unless it is
/// built in.
#[tokio::test(flavor = "multi_thread")]
async fn harmless_unsupported_definitions_are_skipped_and_reported() {
    let api = ready().await;
    let mut amqp = AmqpClient::open(&api.node).await;
    AmqpArguments::new().declare(&mut amqp).await;
    let exclusive = QueueDeclare {
        queue: short("locked"),
        exclusive: true,
        ..QueueDeclare::default()
    };
    amqp.call(exclusive, "queue.declare-ok").await;
    let binding = |source: &str, name: &str, key: &str| json!({"source": source, "vhost": "/", "destination": name, "destination_type": "queue", "routing_key": key});
    let exchange = |name: &str, kind: &str| json!({"name": name, "vhost": "/", "type": kind, "durable": true, "arguments": {}});
    let definitions = json!({
        "exchanges": [exchange("", "direct"), exchange("amq.topic", "topic"), exchange("amq.rabbitmq.trace", "topic"), exchange("x/%", "fanout")],
        "queues": [
            {"name": "q", "vhost": "/", "durable": false}, {"name": "locked", "vhost": "/"},
            {"name": "s", "vhost": "/", "arguments": {"x-queue-type": "rabbit_mqtt_qos0_queue"}}, {"name": "new", "vhost": "/"}
        ],
        "bindings": [
            binding("", "new", "new"), binding("", "new", "other"), binding("none", "new", ""), binding("x/%", "none", ""),
            binding("amq.direct", "locked", ""), binding("amq.direct", "s", ""), binding("amq.direct", "new", "k")
        ],
    });
    let (status, _, report) = api
        .post("definitions?dry_run=true", definitions.clone())
        .await;
    assert_eq!(status, 200, "{report}");
    let reported: Vec<String> = report["without_effect"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| format!("{}: {}", row["object"], row["what"]).replace('"', ""))
        .collect();
    let missing = "not imported: the source or destination is missing or is an exclusive queue";
    for (index, expected) in [
        "exchange 'x/%' in vhost '/': left unchanged: inequivalent arg 'type'".to_owned(),
        "queue 'q' in vhost '/': left unchanged: inequivalent arg 'durable'".to_owned(),
        "queue 'locked' in vhost '/': left unchanged: cannot obtain exclusive access".to_owned(),
        "queue 's' in vhost '/': not imported: a clean MQTT session ends with its connection".to_owned(),
        "the binding from '' to 'new' in vhost '/': not imported: the default exchange cannot have explicit bindings".to_owned(),
        format!("the binding from 'none' to 'new' in vhost '/': {missing}"),
        format!("the binding from 'x/%' to 'none' in vhost '/': {missing}"),
        format!("the binding from 'amq.direct' to 'locked' in vhost '/': {missing}"),
        format!("the binding from 'amq.direct' to 's' in vhost '/': {missing}"),
    ]
    .iter()
    .enumerate()
    {
        assert!(reported[index].starts_with(expected), "{reported:#?}\n{expected}");
    }
    assert_eq!(reported.len(), 9, "{reported:#?}");
    for _ in 0..2 {
        assert_eq!(import(&api, "definitions", &definitions).await.0, 204);
    }
    assert_eq!(api.get("queues/%2F/q").await["durable"], true);
    assert_eq!(api.get("queues/%2F/new").await["durable"], true);
    let bound = api.get("queues/%2F/new/bindings").await;
    assert_eq!(bound.as_array().unwrap().len(), 2, "{bound}");
}

/// Covers `curl -F file=@d.json`, a byte order mark, PowerShell's UTF-16, and limits in the format
/// of `rabbitmqctl export_definitions`.
#[tokio::test(flavor = "multi_thread")]
async fn import_accepts_multipart_bom_and_utf16() {
    let api = ready().await;
    let named = |vhost: &str| {
        json!({"vhosts": [{"name": vhost, "limits": [["max-queues", 7]]}]}).to_string()
    };
    let utf16 = |text: &str| {
        let marked = format!("\u{feff}{text}");
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let form = |field: &str, text: &str| {
        format!("--b\r\nContent-Disposition: form-data; name=\"{field}\"; filename=\"d.json\"\r\n\r\n{text}\r\n--b--\r\n").into_bytes()
    };
    let uploaded = api.with_header("content-type", "multipart/form-data; boundary=b");
    for (name, api, body) in [
        (
            "marked",
            &api,
            format!("\u{feff}{}", named("marked")).into_bytes(),
        ),
        ("utf16", &api, utf16(&named("utf16"))),
        ("form", &uploaded, form("file", &named("form"))),
    ] {
        let (status, _, response) = api.send(Method::POST, "definitions", body).await;
        assert_eq!(status, 204, "{name}: {response}");
        let limits = api.get(&format!("vhost-limits/{name}")).await;
        assert_eq!(limits[0]["value"], json!({"max-queues": 7}));
    }
    for (api, body, expected_reason) in [
        (&uploaded, form("other", "{}"), "no field named file"),
        (&uploaded, form("file", "{"), "not_json"),
        (&uploaded, b"--c".to_vec(), "multipart"),
        (&api, b"{\"queues\": \"\xff\"}".to_vec(), "UTF-8"),
    ] {
        let (status, _, response) = api.send(Method::POST, "definitions", body).await;
        assert_eq!(status, 400, "{response}");
        let reason = response["reason"].as_str().unwrap();
        assert!(reason.contains(expected_reason), "{reason}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_lists_are_refused_unless_ignored() {
    let api = ready().await;
    let definitions = json!({
        "rabbit_version": "3.13.0", "queues": [{"name": "q", "vhost": "/"}], "shovels": [{}],
        "vhosts": [{"name": "/", "limits": []}], "users": [{"name": "u", "tags": []}],
        "global_parameters": [{"name": "internal_cluster_id", "value": "x"}, {"name": "mine", "value": 1}], "news": [1]
    });
    let reason = refused(&api, definitions.clone()).await;
    for part in ["shovels (1)", "news (1)", "?ignore=news,shovels"] {
        assert!(reason.contains(part), "{reason}");
    }
    let path = "definitions?ignore=shovels";
    assert_eq!(import(&api, path, &definitions).await.0, 400);
    let path = format!("{path},news");
    assert_eq!(import(&api, &path, &definitions).await.0, 204);
    assert_eq!(api.get("queues/%2F/q").await["name"], "q");
}

/// The name is imported as in RabbitMQ. The internal cluster id is skipped and reported.
#[tokio::test(flavor = "multi_thread")]
async fn import_sets_cluster_name_but_skips_cluster_id() {
    let api = ready().await;
    let definitions = |name: &str| {
        let global = |name: &str, value: &str| json!({"name": name, "value": value});
        json!({"global_parameters": [global("cluster_name", name), global("internal_cluster_id", "x")]})
    };
    for (name, creates, changes) in [("shop", 1, 0), ("shop", 0, 0), ("stand", 0, 1)] {
        for mode in ["dry_run", "report"] {
            let path = format!("definitions?{mode}=true");
            let (status, _, report) = api.post(&path, definitions(name)).await;
            let count = |section: &str| report[section]["global_parameters"].clone();
            assert_eq!(
                (status, count("creates"), count("changes")),
                (200, json!(creates), json!(changes))
            );
            let object = "global parameter 'internal_cluster_id'";
            let expected = json!([{"object": object, "what": "not imported"}]);
            assert_eq!(report["without_effect"], expected);
        }
        assert_eq!(api.get("cluster-name").await["name"], name);
    }
    let globals = api.get("global-parameters").await;
    assert_eq!(globals.as_array().unwrap().len(), 1, "{globals}");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_import_succeeds_and_requires_administrator() {
    let api = ready().await;
    let queues: Vec<Value> = (0..700)
        .map(|i| json!({"name": format!("q{i:03}"), "durable": true}))
        .collect();
    let bindings: Vec<Value> = (0..700)
        .map(|i| json!({"source": "amq.topic", "destination": format!("q{i:03}"), "destination_type": "queue", "routing_key": "k", "arguments": {}}))
        .collect();
    let definitions = json!({"queues": queues, "bindings": bindings});
    assert_eq!(import(&api, "definitions/%2F", &definitions).await.0, 204);
    let export = api.get("definitions/%2F").await;
    assert_eq!(export["queues"].as_array().unwrap().len(), 700);
    assert_eq!(export["bindings"], definitions["bindings"]);

    api.put("users/m", json!({"password": "p", "tags": "monitoring"}))
        .await;
    let m = api.user("m", "p");
    // A virtual host's users may export it, and it is hidden from all others.
    for (path, refusal) in [("definitions", 401), ("definitions/%2F", 404)] {
        assert_eq!(m.try_get(path).await.0, refusal);
        assert_eq!(import(&m, path, &json!({})).await.0, 401);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dry_run_validates_without_applying() {
    let api = ready().await;
    let definitions = json!({
        "vhosts": [{"name": "v"}],
        "queues": [{"name": "q", "vhost": "v", "durable": true, "auto_delete": false, "arguments": {"x-max-length": 3, "x-queue-mode": "lazy", "x-queue-version": 1, "mine": 1}}],
        "bindings": [{"source": "amq.direct", "vhost": "v", "destination": "q", "destination_type": "queue", "routing_key": "k", "arguments": {}}],
    });
    let before = api.get("routing/digest").await;
    let (status, _, response) = api
        .post("definitions?dry_run=true", definitions.clone())
        .await;
    assert_eq!(status, 200);
    let counts = |v: u8, q: u8, b: u8| json!({"vhosts": v, "users": 0, "permissions": 0, "exchanges": 0, "queues": q, "bindings": b, "policies": 0, "global_parameters": 0, "topic_permissions": 0, "parameters": 0, "limits": 0});
    let mut expected = counts(1, 1, 1);
    expected["creates"] = counts(1, 1, 1);
    expected["changes"] = counts(0, 0, 0);
    expected["changed_users"] = json!([]);
    expected["skipped"] = json!(0);
    expected["without_effect"] =
        json!([{"object": "queue 'q' in vhost 'v'", "what": "x-queue-version"}]);
    let preview = |added: u8, objects: &serde_json::Value| json!({"added": added, "changed": 0, "removed": 0, "objects": objects, "queues": []});
    let objects = &response["preview"]["objects"];
    assert_eq!(objects[2]["name"], "amq.direct -> q [k]");
    expected["preview"] = preview(3, objects);
    assert_eq!(response, expected);
    let bad = json!({"queues": [{"name": "amq.x", "vhost": "/"}]});
    let (status, ..) = api.post("definitions?dry_run=true", bad).await;
    assert_eq!(status, 400);
    assert_eq!(before, api.get("routing/digest").await);

    // The real import gives an identical report. Afterwards, a dry run has nothing to create.
    let (status, _, response) = api
        .post("definitions?report=true", definitions.clone())
        .await;
    assert_eq!((status, response), (200, expected.clone()));
    assert_eq!(api.get("queues/v/q").await["name"], "q");
    expected["creates"] = counts(0, 0, 0);
    expected["preview"] = preview(0, &json!([]));
    let (status, _, response) = api.post("definitions?dry_run=true", definitions).await;
    assert_eq!((status, response), (200, expected));
}

/// Mirroring is not supported, but an export that uses it is still accepted.
#[tokio::test(flavor = "multi_thread")]
async fn mirroring_policy_keys_are_stored_and_reported() {
    let api = ready().await;
    let policy = json!({"name": "ha", "vhost": "/", "pattern": "", "apply-to": "queues", "priority": 0,
        "definition": {"ha-mode": "all", "ha-sync-mode": "automatic"}});
    let definitions = json!({"policies": [policy]});
    let (status, _, report) = api.post("definitions?report=true", definitions).await;
    assert_eq!(status, 200);
    let key = |key: &str| json!({"object": "policy 'ha' in vhost '/'", "what": key});
    assert_eq!(
        report["without_effect"],
        json!([key("ha-mode"), key("ha-sync-mode")])
    );
    assert_eq!(api.get("definitions").await["policies"], json!([policy]));
    let unknown = json!({"policies": [{"name": "x", "vhost": "/", "pattern": "", "definition": {"none": 1}}]});
    assert!(refused(&api, unknown).await.contains("'none'"));
}

/// The fixture follows the format in RabbitMQ 4.3's source, with every key added since 3.10.
#[tokio::test(flavor = "multi_thread")]
async fn rabbitmq_4_export_imports_unmodified() {
    let api = ready().await;
    let export = include_str!("../../../../tests/blackbox/admin/exports/rabbitmq-4.3.json");
    let export: Value = serde_json::from_str(export).unwrap();
    let (status, _, report) = api.post("definitions?report=true", export.clone()).await;
    assert_eq!(status, 200, "{report}");
    let ineffective = report["without_effect"].as_array().unwrap();
    for (object, key, is_ineffective) in [
        (
            "operator policy 'bounds' in vhost 'shop'",
            "overflow",
            false,
        ),
        ("policy 'shards' in vhost 'shop'", "shards-per-node", true),
    ] {
        let entry = json!({"object": object, "what": key});
        assert_eq!(
            ineffective.contains(&entry),
            is_ineffective,
            "{entry} in {report}"
        );
    }
    let effective = &api.get("queues/shop/orders").await["effective_policy_definition"];
    assert_eq!(
        (&effective["overflow"], &effective["delayed-retry-min"]),
        (&json!("reject-publish"), &json!(1000)),
        "{effective}"
    );
    assert_eq!(
        api.user("carol", "test12").get("whoami").await["name"],
        "carol"
    );
    assert_eq!(
        api.delete("vhosts/shop").await,
        412,
        "the virtual host is protected"
    );
    let shop = api.get("vhosts/shop").await;
    assert_eq!(
        (&shop["description"], &shop["default_queue_type"]),
        (&json!("Orders"), &json!("quorum"))
    );
    let limits = api.get("vhost-limits/shop").await;
    assert_eq!(limits[0]["value"], json!({"max-queues": 100}));
    let back = api.get("definitions").await;
    assert_eq!(back["policies"], export["policies"]);
    assert_eq!(back["parameters"], export["parameters"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_policy_with_mirroring_keys_is_accepted_only_by_import() {
    let api = ready().await;
    let value = json!({"pattern": ".*", "apply-to": "queues", "priority": 0, "definition": {"ha-mode": "all", "queue-version": 2}});
    let row = json!({"component": "operator_policy", "vhost": "/", "name": "o", "value": value});
    let definitions = json!({"parameters": [row]});
    assert_eq!(import(&api, "definitions", &definitions).await.0, 204);
    assert_eq!(api.get("definitions").await["parameters"], json!([row]));
    let reason = api
        .put_expecting_400("operator-policies/%2F/p", value)
        .await;
    assert!(
        reason.contains("'ha-mode'"),
        "mirroring keys are refused outside imports: {reason}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_version_1_is_accepted_only_by_import() {
    let api = ready().await;
    let queue =
        json!({"name": "old", "vhost": "/", "durable": true, "arguments": {"x-queue-version": 1}});
    let policy =
        json!({"name": "old", "vhost": "/", "pattern": ".*", "definition": {"queue-version": 1}});
    let definitions = json!({"queues": [queue], "policies": [policy]});
    assert_eq!(import(&api, "definitions", &definitions).await.0, 204);
    assert_eq!(api.put("queues/%2F/old", queue.clone()).await, 204);
    let reason = api.put_expecting_400("queues/%2F/new", queue).await;
    assert!(reason.contains("unsupported queue version '1'"), "{reason}");
    let reason = api.put_expecting_400("policies/%2F/new", policy).await;
    assert_eq!(reason, "queue-version must be 2, not 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn import_errors_are_reported_up_to_limit() {
    let api = ready().await;
    let queues: Vec<Value> = (0..150)
        .map(|i| json!({"name": format!("amq.{i}"), "vhost": "/"}))
        .collect();
    let reason = refused(&api, json!({"queues": queues})).await;
    assert_eq!(reason.lines().count(), 101, "{reason}");
    assert!(reason.contains("100 or more entries"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn import_exceeding_queue_count_limit_is_refused() {
    let api = ready().await;
    let queues: Vec<Value> = (0..50_001)
        .map(|i| json!({"name": i.to_string(), "vhost": "/"}))
        .collect();
    let reason = refused(&api, json!({"queues": queues})).await;
    assert!(reason.contains("the file has 50001 queues"), "{reason}");
}
