use super::shovel::Limit;
use super::uri::Uri;
use super::*;
use serde_json::json;

fn shovel(changes: Value) -> Result<Shovel, DefinitionError> {
    let mut value =
        json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": ["amqp://"], "dest-queue": "b"});
    value
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    Shovel::parse(&value)
}

#[test]
fn uri_is_decoded_and_shown_without_credentials() {
    let uri =
        Uri::parse("amqps://al%40ice:s%2Fecret@Broker.test/a%2Fb?heartbeat=3&certfile=c").unwrap();
    assert_eq!(
        (&*uri.user, &*uri.password, uri.options.heartbeat_s),
        ("al@ice", "s/ecret", 3)
    );
    assert_eq!(uri.vhost_or("x"), "a/b");
    assert_eq!(
        format!("{uri} {uri:?}"),
        ["amqps://broker.test:5671/a%2Fb"; 2].join(" ")
    );
    assert_eq!(Uri::parse("amqp://").unwrap().vhost_or("x"), "x");
    assert_eq!(Uri::parse("amqp://[::1]/").unwrap().vhost_or("x"), "/");
}

#[test]
fn invalid_uri_is_refused_without_being_quoted() {
    for text in [
        "http://u:secret@h",
        "amqp://u:1/secret@h",
        "amqp://u:secret",
        "amqp://h?secret=1",
        "amqps://h?keyfile=secret",
        "amqp://u:secret@h/a/b",
        "amqp://u:secret@:5672",
        "amqps://h?verify=secret",
    ] {
        let error = shovel(json!({"src-uri": text})).unwrap_err().to_string();
        assert!(
            error.starts_with("src-uri: ") && !error.contains("secret"),
            "{error}"
        );
    }
}

#[test]
fn invalid_shovel_names_the_key() {
    for (key, value) in [
        ("dest-uri", json!(null)),
        ("dest-uri", json!([])),
        ("dest-qeueu", json!("b")),
        ("dest-exchange", json!("x")),
        ("src-exchange", json!("x")),
        ("src-queue", json!("")),
        ("src-queue", json!("q".repeat(256))),
        ("src-protocol", json!("amqp10")),
        ("src-prefetch-count", json!(65_536)),
        ("src-delete-after", json!(-1)),
        ("src-consumer-args", json!("x")),
        ("ack-mode", json!("sometimes")),
        ("dest-publish-properties", json!({"headers": {}})),
    ] {
        let error = shovel(json!({key: value})).unwrap_err().to_string();
        assert!(error.contains(key), "{key}: {error}");
    }
    assert!(shovel(json!({"ack-mode": "no-ack", "src-delete-after": 1})).is_err());
}

#[test]
fn older_spellings_and_exported_empty_objects_are_accepted() {
    let old = json!({"prefetch-count": 7, "delete-after": 3, "publish-properties": [], "src-consumer-args": []});
    let parsed = shovel(old).unwrap();
    assert_eq!(
        (parsed.transfer.prefetch, parsed.limit),
        (7, Limit::Count(3))
    );
}

#[test]
fn zero_and_fractional_values_keep_their_meaning() {
    let upstream = |key: &str, value: f64| Upstream::parse(&json!({"uri": "amqp://", key: value}));
    let delay_ms = |transfer: TransferOptions| Some(transfer.reconnect_delay?.as_millis());
    for (value, of_upstream, of_shovel) in [
        (0.0, Some(1000), None),
        (0.001, Some(100), Some(100)),
        (2.5, Some(2500), Some(2500)),
    ] {
        let transfer = upstream("reconnect-delay", value).unwrap().transfer;
        assert_eq!(delay_ms(transfer), of_upstream);
        let transfer = shovel(json!({"reconnect-delay": value})).unwrap().transfer;
        assert_eq!(delay_ms(transfer), of_shovel);
    }
    let argument = |key: &str, value| {
        let arguments = upstream(key, value).unwrap().queue_arguments;
        crate::client::table(&arguments)
            .get(&format!("x-{key}"))?
            .as_integer()
    };
    assert_eq!(argument("expires", 0.0), None);
    assert_eq!(argument("expires", 1500.5), Some(1501));
    assert_eq!(argument("message-ttl", 0.0), Some(0));
    assert_eq!(
        upstream("prefetch-count", 0.5).unwrap().transfer.prefetch,
        1
    );
    assert_eq!(upstream("max-hops", 0.0).unwrap().max_hops, 0);
    for key in ["reconnect-delay", "prefetch-count", "expires"] {
        assert!(upstream(key, -0.5).is_err() && upstream(key, 1e30).is_err());
    }
}

#[test]
fn set_members_are_validated_like_upstreams() {
    let check = |member| upstream::check_set(&json!([member]));
    assert_eq!(check(json!({"upstream": "a", "max-hops": 2})), Ok(()));
    for member in [
        json!({"max-hops": 2}),
        json!({"upstream": "a", "max-hops": -1}),
        json!({"upstream": "a", "uri": "amqp://"}),
    ] {
        assert!(check(member.clone()).is_err(), "{member}");
    }
}

fn amqp10_shovel(keys: &serde_json::Value) -> Result<Shovel, DefinitionError> {
    let mut value = json!({
        "src-protocol": "amqp10", "src-uri": "amqp://h", "src-address": "/queues/a%2Fb",
        "dest-protocol": "amqp10", "dest-uri": "amqp://u:p@h?hostname=vhost:v", "dest-address": "/topic/k",
    });
    value
        .as_object_mut()
        .unwrap()
        .extend(keys.as_object().unwrap().clone());
    Shovel::parse(&value)
}

#[test]
fn amqp10_addresses_and_logins_follow_rabbitmq() {
    let parsed = amqp10_shovel(&json!({"dest-properties": []})).unwrap();
    assert_eq!(
        parsed.endpoints()[..3],
        [
            ("src-queue", "a/b"),
            ("dest-exchange", "amq.topic"),
            ("dest-exchange-key", "k")
        ]
    );
    let required = Parameter::Shovel(parsed.into()).requirements("/");
    let logins: Vec<_> = required
        .into_iter()
        .skip(2)
        .map(|one| (one.vhost, one.permission))
        .collect();
    let login = crate::Permission::LogInAs;
    assert_eq!(
        logins,
        [
            ("/".into(), login(None)),
            ("v".into(), login(Some("u".into())))
        ]
    );
}

#[test]
fn invalid_amqp10_shovel_names_the_key() {
    for (key, value) in [
        ("src-address", json!("")),
        ("src-queue", json!("q")),
        ("src-delete-after", json!("queue-length")),
        ("src-uri", json!("amqp://h?shared_connection=a")),
        ("src-uri", json!("amqp://h/v?hostname=vhost:w")),
        ("src-uri", json!("amqp://h?max_frame_size=1")),
        ("dest-properties", json!({"colour": "red"})),
        ("dest-message-annotations", json!({"colour": "red"})),
    ] {
        let error = amqp10_shovel(&json!({key: value})).unwrap_err().to_string();
        assert!(error.starts_with(key), "{key}: {error}");
    }
    assert!(shovel(json!({"src-uri": "amqp://h?sasl=anon"})).is_err());
}

#[test]
fn shovel_into_its_source_is_parsed_but_not_allowed() {
    let is_loop = |changes: Value| shovel(changes).unwrap().feeds_its_source();
    let same_queue = |source: &str, destination: Value| {
        is_loop(json!({"src-uri": source, "dest-uri": destination, "dest-queue": "a"}))
    };
    assert!(same_queue("amqp://", json!("amqp:///%2F")));
    assert!(same_queue(
        "amqp://u:p@H/v",
        json!(["amqp://g", "amqp://h:5672/v"])
    ));
    assert!(!same_queue("amqp://", json!("amqp:///v")));
    assert!(!same_queue("amqp://h", json!(["amqp://h:5673", "amqp://"])));
    let through = |exchange| {
        is_loop(json!({"dest-queue": null, "dest-exchange": exchange, "dest-exchange-key": "a"}))
    };
    assert!(through("") && !through("amq.direct") && !is_loop(json!({})));
    let once = json!({"dest-queue": "a", "src-delete-after": "queue-length"});
    assert!(!is_loop(once));
}
