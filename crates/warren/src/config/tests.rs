//! Tests of the example configuration files and of error messages.

use super::*;

fn load(text: &str, variables: &[(&str, &str)]) -> Result<ConfigFile, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, text).unwrap();
    let environment = variables.iter().copied().collect();
    ConfigFile::load(Some(&path), &environment, Some(dir.path().join("data")))
}

fn error(text: &str) -> String {
    load(text, &[]).unwrap_err().to_string()
}

/// The example files must parse, also with their commented-out keys enabled, and must list every
/// limit with its default value.
#[test]
fn example_files_list_every_limit_with_its_default() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-config");
    for name in ["node1", "node2", "node3", "single", "package/warren"] {
        let path = dir.join(name).with_extension("toml");
        load(&std::fs::read_to_string(&path).unwrap(), &[]).unwrap();
        let is_key = |text: &str| text.bytes().all(|b| b == b'_' || b.is_ascii_lowercase());
        let uncomment = |line: &str| {
            let commented = line.strip_prefix("# ").filter(|text| {
                text.starts_with('[') || text.split_once(" = ").is_some_and(|(k, _)| is_key(k))
            });
            commented.unwrap_or(line).to_owned() + "\n"
        };
        let text = std::fs::read_to_string(&path).unwrap();
        let text: String = text.lines().map(uncomment).collect();
        let file: ConfigFile = toml::from_str(&text).unwrap_or_else(|e| panic!("{name}: {e}"));
        assert!(
            file.client_tls.is_some() && file.tracing.otlp_ca.is_some(),
            "{name}"
        );
        let limits = format!("{:#?}", LimitsSection::default());
        assert_eq!(format!("{:#?}", file.limits), limits, "{name}");
        let table: toml::Table = toml::from_str(&text).unwrap();
        let fields = limits.lines().filter(|line| line.starts_with("    "));
        for key in fields.filter_map(|line| line.trim().split_once(": ")) {
            assert!(
                table["limits"].get(key.0).is_some(),
                "{name}: limits.{}",
                key.0
            );
        }
    }
}

#[test]
fn errors_do_not_quote_a_secret_that_does_not_parse() {
    for (line, expected) in [
        ("password = hush", "password = [redacted]"),
        ("password = \"hush", "password = [redacted]"),
        ("password hush", "password = [redacted]"),
        ("password = 987654", "expected a string"),
        ("pasword = \"hush\"", "unknown field `pasword`"),
        ("user = http://u:hush@host", "user = [redacted]"),
    ] {
        let message = error(&format!("[default]\n{line}\n"));
        assert!(
            message.contains("line 2") && message.contains(expected),
            "{message}"
        );
        assert!(
            !message.contains("hush") && !message.contains("987654"),
            "{message}"
        );
    }
    let message = error("[tracing]\notlp_endpoint = \"http:/u:hush@host\"\n");
    assert!(!message.contains("hush"), "{message}");
}

#[test]
fn listen_address_accepts_host_name() {
    let file: ConfigFile = toml::from_str("[amqp]\nlisten = \"localhost:5672\"").unwrap();
    assert_eq!(file.amqp.listen, ListenAddresses::loopback(5672));
    assert!(file.amqp.tls_listen.is_empty());
    let wrong = error("[amqp]\nlisten = \"localhost\"");
    assert!(
        wrong.contains("\"localhost\" is not a valid listen address"),
        "{wrong}"
    );
    assert!(wrong.contains("line 2"), "{wrong}");
}

#[test]
fn empty_file_is_detected() {
    for (text, is_empty) in [("", true), ("# [node]\n", true), ("[log]\n", false)] {
        let file = load(text, &[]).unwrap();
        assert_eq!(file.sources.is_empty_file(), is_empty, "{text}");
    }
    let file = load("", &[("WARREN_LOG_LEVEL", "warn")]).unwrap();
    assert!(!file.sources.is_empty_file());
}

#[test]
fn error_reports_line_of_key_in_its_own_section() {
    for (text, line, key) in [
        (
            "[cluster]\nname = \"c\"\n\n[node]\nname = \"\"\n",
            5,
            "node.name",
        ),
        ("cluster.name = \"c\"\nnode.name = \"\"\n", 2, "node.name"),
        (
            "[amqp]\n# tls_listen\n\n[http]\ntls_listen = \"127.0.0.1:1\"\n",
            5,
            "http.tls_listen",
        ),
        // The invalid name is the default, so the section's line is reported.
        (
            "[cluster]\nname = \"c\"\npeers = [{ name = \"a\", address = \"h:1\" }]\n[node]\n",
            4,
            "node.name",
        ),
        (
            "[limits]\nframe_max = 1\n[[cluster.peers]]\nname = \"node1\"\naddress = \"h\"\n",
            3,
            "cluster.peers",
        ),
    ] {
        let message = error(text);
        assert!(
            message.contains(&format!("node.toml:{line}: {key} = ")),
            "{message}"
        );
    }
    // Neither the key nor its section exists, so no line is reported.
    let text = "[amqp]\ntls_listen = \"127.0.0.1:1\"\n[cluster]\npeers = [{ name = \"node1\", address = \"h:1\" }, { name = \"b\", address = \"h:2\" }]\n";
    let message = error(text);
    assert!(message.contains("node.toml: tls = "), "{message}");
}

#[test]
fn errors_name_file_line_key_and_allowed_values() {
    let unknown = error("[node]\nname = \"a\"\n\n[amqp]\nlisen = \"127.0.0.1:1\"\n");
    assert!(
        unknown.contains("node.toml")
            && unknown.contains("line 5")
            && unknown.contains("lisen")
            && unknown.contains("listen"),
        "{unknown}"
    );
    let level = error("[log]\nlevel = \"loud\"\n");
    assert!(
        level.contains("line 2") && level.contains("loud") && level.contains("debug"),
        "{level}"
    );
    let range = error("[cluster]\nname = \"c\"\nshards = 0\n");
    assert!(
        range.contains("node.toml:3")
            && range.contains("cluster.shards")
            && range.contains("1 to 4096"),
        "{range}"
    );
    let tls = error("[amqp]\ntls_listen = \"127.0.0.1:5671\"\n");
    assert!(
        tls.contains("node.toml:2") && tls.contains("[client_tls]"),
        "{tls}"
    );
    let verify = error("[client_tls]\ncertificate = \"a\"\nkey = \"b\"\nverify = \"required\"\n");
    assert!(
        verify.contains("node.toml:4") && verify.contains("client_tls.ca"),
        "{verify}"
    );
    let version = error("[client_tls]\ncertificate = \"a\"\nkey = \"b\"\nmin_version = \"1.1\"\n");
    assert!(
        version.contains("line 4") && version.contains("1.2"),
        "{version}"
    );
    let checks = error("[authorization]\nqueue_write_checks = \"some\"\n");
    assert!(
        checks.contains("line 2") && checks.contains("boolean"),
        "{checks}"
    );
    let endpoint = error("[tracing]\notlp_endpoint = \"127.0.0.1:4318\"\n");
    assert!(
        endpoint.contains("node.toml:2") && endpoint.contains("http://host:port"),
        "{endpoint}"
    );
    let with_system_cas = "[tracing]\notlp_endpoint = \"https://127.0.0.1:4318\"\n";
    assert!(load(with_system_cas, &[]).is_ok());
    for text in [
        "[tracing]\notlp_endpoint = \"http://127.0.0.1:4318\"\notlp_ca = \"ca.pem\"\n",
        "[tracing]\notlp_ca = \"ca.pem\"\n",
    ] {
        let ca = error(text);
        assert!(
            ca.contains("tracing.otlp_ca") && ca.contains("https://host:port"),
            "{ca}"
        );
    }
    let peer = error(
        "[node]\nname = \"x\"\n[cluster]\npeers = [{ name = \"a\", address = \"127.0.0.1:1\" }]\n",
    );
    assert!(
        peer.contains("node.name") && peer.contains("must be one of cluster.peers: a"),
        "{peer}"
    );
}

#[test]
fn variables_and_their_file_forms_are_unambiguous() {
    let keys = schema::keys::<ConfigFile>();
    let names = keys.iter().map(schema::Key::variable);
    let names = names.flat_map(|name| [format!("{name}_FILE"), name]);
    let names: std::collections::BTreeSet<String> = names.collect();
    assert_eq!(names.len(), 2 * keys.len());
    assert!(names.contains("WARREN_CLIENT_TLS_MIN_VERSION"));
}

#[test]
fn variables_override_every_kind_of_value() {
    let file = load(
        "[node]\nname = \"a\"\n[limits]\nchannel_max = 1\nframe_max = 9000\n",
        &[
            ("WARREN_NODE_NAME", "007"),
            ("WARREN_NODE_AWAIT_ALL_AT_START", "True"),
            ("WARREN_AMQP_LISTEN", "[::]:1, 127.0.0.1:2"),
            ("WARREN_CLUSTER_PEERS", "007=10.0.0.1:1,b.example.org:2"),
            ("WARREN_TLS_CA", "ca.pem"),
            ("WARREN_TLS_CERTIFICATE", "true"),
            ("WARREN_TLS_KEY", "[]"),
            ("WARREN_LIMITS_CHANNEL_MAX", "5"),
            ("WARREN_LIMITS_FRAME_MAX", ""),
            ("WARREN_LIMITS_LOOPBACK_USERS", "[]"),
            ("WARREN_LIMITS_MEMORY_WATERMARK", "0.25"),
            ("WARREN_LOG_LEVEL", "DEBUG"),
        ],
    )
    .unwrap();
    assert!(file.node.name == "007" && file.node.await_all_at_start);
    assert_eq!(file.amqp.listen.to_string(), "[::]:1,127.0.0.1:2");
    let peers = file.cluster.peers.iter().map(|p| (&*p.name, &*p.address));
    assert!(peers.eq([("007", "10.0.0.1:1"), ("b", "b.example.org:2")]));
    assert_eq!(file.tls.unwrap().key, Path::new("[]"));
    assert_eq!((file.limits.channel_max, file.limits.frame_max), (5, 9000));
    assert!(file.limits.loopback_users.is_empty());
    assert_eq!(file.limits.memory_watermark, Amount::Fraction(0.25));
    assert_eq!(file.log.level, LogLevel::Debug);
}

#[test]
fn error_in_variable_names_variable() {
    for (variable, value, words) in [
        ("WARREN_CLUSTER_SHARDS", "many", "\"many\""),
        ("WARREN_CLUSTER_SHARDS", "0", "1 to 4096"),
        ("WARREN_CLUSTER_PEERS", "10.0.0.1:1", "write each peer"),
        ("WARREN_CLUSTER_PEERS", "[{ name = 'a' }]", "`address`"),
        ("WARREN_LOG_LEVEL", "loud", "`debug`"),
        ("WARREN_TLS_CA", "ca.pem", "missing field `certificate`"),
        ("WARREN_HTTP_LISTEN", "[]", "must have an address"),
        ("WARREN_NODE_NAME_FILE", "/dev/zero", "larger than"),
        ("WARREN_NODE_NAME_FILE", "/dev/null", "empty"),
    ] {
        let message = load("[cluster]\nshards = 2\n", &[(variable, value)]);
        let message = message.unwrap_err().to_string();
        assert!(
            message.starts_with(&format!("{variable}: ")) && message.contains(words),
            "{message}"
        );
    }
}

#[test]
fn threads_ports_and_round_trip_are_range_checked() {
    for (text, expected) in [
        ("runtime.threads = 0", "1 to 64"),
        ("runtime.threads = 65", "1 to 64"),
        ("cluster.round_trip_max_ms = '1s'", "50 to 300"),
        ("cluster.grace_period_ms = '301s'", "0 to 300000"),
        ("cluster.round_trip_max_ms = 49", "50 to 300"),
        (
            "runtime.threads = 2\ncluster.first_thread_port = 7670",
            "cluster.listen",
        ),
        (
            "runtime.threads = 2\ncluster.first_thread_port = 65535",
            "below 65536",
        ),
    ] {
        assert!(error(text).contains(expected), "{text}");
    }
}

#[test]
fn discovery_name_must_be_a_plain_dns_name() {
    let is_refused = |name| {
        let text = format!("cluster.initial_size = 3\ncluster.peers_dns = '{name}'");
        error(&text).contains("must be a DNS name")
    };
    for name in [
        "",
        "mq:7671",
        "dns://mq",
        "a, b",
        "*.mq",
        "${SERVICE}",
        "mq-.local",
    ] {
        assert!(is_refused(name), "{name}");
    }
    for name in ["mq", "_links._udp.warren-nodes", "mq.example.com."] {
        assert!(!is_refused(name), "{name}");
    }
}

#[test]
fn sizes_and_durations_accept_units() {
    let limits = |key: &str, value: &str| {
        load(&format!("limits.{key} = {value}"), &[]).map(|file| file.limits)
    };
    for (value, bytes) in [
        ("7", 7),
        ("'7B'", 7),
        ("'2kB'", 2000),
        ("'2k'", 2048),
        ("'1.5 mib'", 3 << 19),
        ("'2Gi'", 2 << 30),
        ("'1_000'", 1000),
    ] {
        let limits = limits("snapshot_bytes_per_second", value).unwrap();
        assert_eq!(limits.snapshot_bytes_per_second, bytes, "{value}");
    }
    assert_eq!(limits("heartbeat_s", "'1.5m'").unwrap().heartbeat_s, 90);
    let wait = limits("unroutable_wait_ms", "'30s'").unwrap();
    assert_eq!(wait.unroutable_wait_ms, 30_000);
    for (value, amount) in [
        ("1", Amount::Fraction(1.0)),
        ("'40%'", Amount::Fraction(0.4)),
        ("'2GB'", Amount::Bytes(2_000_000_000)),
    ] {
        let limits = limits("memory_watermark", value).unwrap();
        assert_eq!(limits.memory_watermark, amount);
    }
    for (key, values) in [
        (
            "heartbeat_s",
            &["'500ms'", "'1d'", "-1", "'1kB'", "'s'"][..],
        ),
        ("memory_watermark", &["40", "'101%'", "'0B'", "nan", "-0.1"]),
        (
            "disk_free_bytes_min",
            &["0.5", "'200%'", "'1,5GB'", "'1Gbit'"],
        ),
        ("paging_bytes_max", &["0.5", "'200%'", "-1"]),
        ("frame_max", &["'4GiB'", "'99999999999TB'", "'1é'", "''"]),
    ] {
        for value in values {
            assert!(limits(key, value).is_err(), "{key} = {value}");
        }
    }
}

#[test]
fn mqtt_and_stomp_are_off_and_have_their_defaults() {
    let file = load("", &[]).unwrap();
    assert!(
        file.listeners()[8..]
            .iter()
            .all(|(.., addresses)| addresses.is_empty())
    );
    assert_eq!(file.mqtt_settings(), Default::default());
    assert_eq!(file.stomp_settings(), Default::default());
}

#[test]
fn mqtt_and_stomp_keys_fill_their_settings() {
    let text = "amqp.listen = []\ndefault.vhost = \"shop\"\nstomp.vhost = \"web\"\nstomp.default_user = \"u\"\nmqtt.session_expiry_max_s = \"2h\"";
    let variables = [
        ("WARREN_WEB_MQTT_LISTEN", "127.0.0.1:1"),
        (
            "WARREN_WEB_MQTT_ALLOW_ORIGINS",
            "https://a.example, http://[::1]:8080",
        ),
        ("WARREN_MQTT_PACKET_BYTES_MAX", "1MiB"),
        ("WARREN_STOMP_DEFAULT_PASSWORD", "p"),
    ];
    let file = load(text, &variables).unwrap();
    let (mqtt, stomp) = (file.mqtt_settings(), file.stomp_settings());
    assert_eq!((&*mqtt.vhost, &*stomp.vhost), ("shop", "web"));
    assert_eq!(
        (mqtt.session_expiry_max_s, mqtt.packet_bytes_max),
        (7200, 1 << 20)
    );
    assert_eq!(stomp.default_login, Some(("u".into(), "p".into())));
    assert_eq!(file.web_mqtt.allow_origins.len(), 2);
}

#[test]
fn invalid_mqtt_and_stomp_keys_are_refused() {
    for (text, expected) in [
        ("mqtt.prefetch = 0", "range 1 to 65535"),
        (
            "mqtt.packet_bytes_max = \"256MiB\"",
            "mqtt.packet_bytes_max",
        ),
        ("mqtt.exchange = \"\"", "1 to 255 bytes"),
        ("mqtt.certificate_login = true", "client_tls.ca"),
        ("stomp.frame_bytes_max = 1", "stomp.frame_bytes_max"),
        ("stomp.default_user = \"u\"", "set stomp.default_password"),
        (
            "stomp.default_password = \"hush\"",
            "set stomp.default_user",
        ),
        ("web_stomp.tls_listen = \"127.0.0.1:1\"", "[client_tls]"),
        ("web_stomp.path = \"ws\"", "must be a path"),
        (
            "web_mqtt.allow_origins = [\"https://a.example/\"]",
            "has no path",
        ),
        ("web_mqtt.binary_frames = true", "unknown field"),
    ] {
        let message = error(text);
        assert!(
            message.contains(expected) && !message.contains("hush"),
            "{message}"
        );
    }
}
