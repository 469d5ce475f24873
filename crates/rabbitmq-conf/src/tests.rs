//! Tests of the formats other than `rabbitmq.conf`.

use crate::{Conversion, EnvFile, Error, Plugins, Settings, classic_file};
use std::path::Path;

fn convert(files: &[&str], variables: &[(&str, &str)]) -> Result<Conversion, Error> {
    let mut settings = Settings::default();
    files
        .iter()
        .try_for_each(|text| settings.add_text(Path::new("file"), text))?;
    let variable = |name: &str| {
        variables
            .iter()
            .find(|row| row.0 == name)
            .map(|row| row.1.to_owned())
    };
    Conversion::of(settings, None, &variable)
}

#[test]
fn erlang_terms_convert_like_their_settings() -> Result<(), Error> {
    for (terms, lines) in [
        ("{loopback_users, []}", "loopback_users = none"),
        (
            r#"{loopback_users, [<<"a.b">>]}"#,
            r"loopback_users.a\.b = true",
        ),
        ("{tcp_listeners, []}", "listeners.tcp = none"),
        (
            r#"{tcp_listeners, [{"::1", 1}, {{10,0,0,1}, 2}]}"#,
            "listeners.tcp.a = ::1:1\nlisteners.tcp.b = 10.0.0.1:2",
        ),
        (
            r#"{default_pass, <<"a%\"" "b"/utf8>>}"#,
            "default_pass = a%\"b",
        ),
        (
            "{default_user_tags, []}",
            "default_user_tags.administrator = false",
        ),
        (
            r#"{default_permissions, [<<>>, <<"w">>, ~"r"]}"#,
            "default_permissions.configure =\ndefault_permissions.write = w\ndefault_permissions.read = r",
        ),
        (
            "{disk_free_limit, {mem_relative, 1.5}}",
            "disk_free_limit.relative = 1.5",
        ),
        (
            "{consumer_timeout, 60_000} % one minute\n",
            "consumer_timeout = 60000",
        ),
        (
            r#"{ssl_options, [{certfile, "c"}, {verify, verify_peer}, {versions, ['tlsv1.3']}]}"#,
            "ssl_options.certfile = c\nssl_options.verify = verify_peer\nssl_options.versions.1 = tlsv1.3",
        ),
        (
            "{auth_backends, [{rabbit_auth_backend_http, rabbit_auth_backend_internal}]}",
            "auth_backends.1.authn = http\nauth_backends.1.authz = internal",
        ),
        (
            "{cluster_nodes, {['r@a', r@b], disc}}",
            "cluster_formation.classic_config.nodes.1 = r@a\ncluster_formation.classic_config.nodes.2 = r@b",
        ),
    ] {
        let converted = convert(&[&format!("[{{rabbit, [{terms}]}}].")], &[])?;
        assert_eq!(converted.to_toml(), convert(&[lines], &[])?.to_toml());
    }
    Ok(())
}

#[test]
fn restrictions_are_refused_in_every_format() -> Result<(), Error> {
    let permissive = "auth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = AMQPLAIN";
    for conversion in [
        convert(
            &["[{rabbit, [{auth_mechanisms, ['EXTERNAL']}]}].", permissive],
            &[],
        )?,
        convert(
            &["[{rabbit, [{ssl_options, [{verify_fun, {fun a:b/3, []}}]}]}]."],
            &[],
        )?,
        convert(
            &[],
            &[(
                "RABBITMQ_SERVER_START_ARGS",
                "-rabbit auth_mechanisms ['EXTERNAL']",
            )],
        )?,
        convert(
            &[],
            &[("RABBITMQ_SERVER_ERL_ARGS", "-rabbit loopback_users [a, b]")],
        )?,
        convert(&[], &[("RABBITMQ_SSL_CERTFILE", "c")])?,
        convert(&[], &[("RABBITMQ_SSL_FAIL_IF_NO_PEER_CERT", "true")])?,
        convert(
            &[],
            &[("ERL_FLAGS", "-rabbit auth_mechanisms ['EXTERNAL']")],
        )?,
        convert(
            &[],
            &[(
                "ERL_AFLAGS",
                "-rabbit a \"[b, c]\" auth_mechanisms \"['EXTERNAL']\"",
            )],
        )?,
    ] {
        assert!(
            conversion.check_restrictions(|_| false).is_err(),
            "{}",
            conversion.to_toml()
        );
    }
    let tuning = "[{kernel, [{a, {1,2,3}}]}, {rabbit, [{ssl_options, [{ciphers, [{a,b,c}]}]}]}].";
    convert(&[tuning], &[])?.check_restrictions(|_| false)
}

#[test]
fn metrics_listener_is_a_default_until_a_setting_mentions_it() -> Result<(), Error> {
    for (text, is_default) in [
        ("heartbeat = 5", true),
        ("prometheus.tcp.port = 15692", false),
        ("prometheus.path = /metrics", false),
        ("prometheus.authentication.enabled = false", false),
    ] {
        let mut settings = Settings::default();
        settings.add_text(Path::new("file"), text)?;
        settings.enable_prometheus();
        let conversion = Conversion::of(settings, None, &|_| None)?;
        assert!(conversion.to_toml().contains("15692"), "{text}");
        assert_eq!(conversion.has_default_metrics, is_default, "{text}");
    }
    Ok(())
}

#[test]
fn malformed_or_huge_terms_are_refused() {
    let (deep, long) = ("[".repeat(100_000), format!("[{}a].", "a,".repeat(100_000)));
    for text in [
        deep.as_str(),
        long.as_str(),
        "[{a, [{b, \"c}]}].",
        "[{a, [b]}].",
        "[]. [].",
    ] {
        assert!(convert(&[text], &[]).is_err());
    }
}

#[test]
fn env_file_yields_plain_assignments_and_refuses_computed_ones() {
    let process = |name: &str| (name == "DISK").then(|| "/disk".to_owned());
    for (text, expected) in [
        ("# a\r\nMNESIA_BASE=/a#b # c\r\n", Some("/a#b")),
        (
            "ulimit -n 9; export RABBITMQ_MNESIA_BASE='/a $b'\nMNESIA_BASE=c",
            Some("/a $b"),
        ),
        (
            "NODENAME=r@$(hostname -s)\nA=b\nMNESIA_BASE=\"$DISK/${A}/${B:-c}\"",
            Some("/disk/b/c"),
        ),
        ("A=`pwd`\nMNESIA_BASE=$A", None),
        ("if true; then\nMNESIA_BASE=/a\nfi", None),
        ("[ -f other ] && . other", Some("")),
        ("# a\rMNESIA_BASE=/a\r", Some("/a")),
        ("ulimit -n 9 2>&1 || true\nMNESIA_BASE=/a", Some("/a")),
        ("if a; then B=c; fi; cd /\nMNESIA_BASE=/a", Some("/a")),
        ("MNESIA_BASE=/a\nunset MNESIA_BASE", Some("")),
        ("a &&\n\nMNESIA_BASE=/a", None),
        ("a || return\nMNESIA_BASE=/a", None),
        ("f() {\nMNESIA_BASE=/a\n}", None),
        ("read -r MNESIA_BASE </a", None),
        (
            ". /dev/null 2>&1\n[ -f /no/file ] && . /no/file\nMNESIA_BASE=/a",
            Some("/a"),
        ),
        (". /no/file", Some("")),
        ("eval 'A=/a;' MNESIA_BASE='$A' # it's\n", Some("/a")),
        ("eval \"MNESIA_BASE=$(a)\"", None),
        ("a && eval MNESIA_BASE=/a", None),
        ("A='eval $A'; eval $A", None),
        ("MNESIA_BASE=~rabbitmq/a", None),
        ("DEFAULT_PASS=~x9; . old~", Some("")),
        ("echo MNESIA_BASE=/a", Some("")),
        (": \"${MNESIA_BASE:=/a}\"", Some("/a")),
        ("SERVER_ERL_ARGS=\"-config $(a)\"", None),
        ("export ERL_FLAGS=$(a)", None),
        ("export ERL_FLAGS=\"+S $(a)\"", Some("")),
        (
            "A=`erl`\nSERVER_ERL_ARGS=\"-pa $A +S $(($(nproc) * 2)) -rabbit a b\"",
            Some(""),
        ),
        ("a && SERVER_ERL_ARGS='+S 1'", Some("")),
        ("a && SERVER_ERL_ARGS='-rabbit a b'", None),
        ("SERVER_ERL_ARGS=\"-rabbit default_pass $(a)\"", None),
        ("SERVER_ERL_ARGS=\"+S 1 $(a)\"", None),
    ] {
        let file = EnvFile::parse("file", text, &process).ok();
        let value = file.map(|file| {
            file.variable("RABBITMQ_MNESIA_BASE", &process)
                .unwrap_or_default()
        });
        assert_eq!(value.as_deref(), expected, "{text}");
    }
}

#[test]
fn variables_accept_the_spellings_of_files() -> Result<(), Error> {
    for list in ["a,b", "a b", "[a, b]."] {
        let plugins = Plugins::find(None, &|_| Some(list.to_owned()))?;
        assert!(plugins.is_some_and(|plugins| plugins.has_any(&["b"])));
    }
    for (arguments, line) in [
        ("-rabbit loopback_users \"none\"", "loopback_users = none"),
        ("-rabbit loopback_users \"[]\"", "loopback_users = none"),
        ("-rabbit listeners.tcp none", "listeners.tcp = none"),
        (
            "-rabbit vm_memory_high_watermark 512MB",
            "vm_memory_high_watermark.absolute = 512MB",
        ),
    ] {
        let converted = convert(&[], &[("RABBITMQ_SERVER_ERL_ARGS", arguments)])?;
        assert_eq!(converted.to_toml(), convert(&[line], &[])?.to_toml());
    }
    Ok(())
}

#[test]
fn env_file_reports_what_it_ignores() -> Result<(), Error> {
    for (text, count) in [
        ("NODE_IP_ADDRESS = ::1", 1),
        ("export RABBITMQ_NODE_IP_ADDRESS =::1", 1),
        ("NODE_IP_ADDRESS= ::1", 1),
        ("NODE_IP_ADDRESS= # none\nOTHER = 1", 0),
        (". missing; . /no/file", 2),
        ("DEFAULT_VHOST=$(a)", 1),
    ] {
        let file = EnvFile::parse("file", text, &|_| None)?;
        assert_eq!(file.warnings().count(), count, "{text}");
    }
    Ok(())
}

#[test]
fn env_file_with_computed_code_is_refused() {
    for text in [
        "eval \"$(a)\"",
        "a && eval `b`",
        ". $(a)/b",
        ". ~/a",
        ". /a/*.sh",
        "source <(a)",
        "for f in /a/*; do . \"$f\"; done",
        "export $(xargs <a)",
        "$(a)",
    ] {
        let file = EnvFile::parse("file", text, &|_| None);
        assert!(
            file.is_err_and(|error| error.to_string().contains("RABBITMQ_CONF_ENV_FILE")),
            "{text}"
        );
    }
}

#[test]
fn env_file_yields_every_form_of_assignment() -> Result<(), Error> {
    for text in [
        "export \"MNESIA_BASE=/a\" \"B=$(c)\"",
        "A='B=c MNESIA_BASE=/a'; export $A",
        "MNESIA_BASE=/; MNESIA_BASE+=a",
        "# A=b \\\nMNESIA_BASE=\\\n/a",
    ] {
        let value =
            EnvFile::parse("file", text, &|_| None)?.variable("RABBITMQ_MNESIA_BASE", &|_| None);
        assert_eq!(value.as_deref(), Some("/a"), "{text}");
    }
    Ok(())
}

#[test]
fn empty_variable_does_not_replace_computed_value() {
    assert!(EnvFile::parse("file", "MNESIA_BASE=$(a)", &|_| Some(String::new())).is_err());
}

#[test]
fn harmless_terms_are_reported_and_change_nothing() -> Result<(), Error> {
    for term in [
        "{frame_max, 128*1024}",
        "{frame_max, 128 * 1024}",
        "{consumer_timeout, (60 * 60) * 1000}",
        "{disk_free_limit, lots}",
        "{cluster_nodes, {[r@a, r@b], disc}}",
        "{cluster_formation, [{peer_discovery_backend, k8s}]}",
    ] {
        let mut settings = Settings::default();
        settings.ignore_erlang_clustering();
        settings.add_text(Path::new("a"), "frame_max = 9000")?;
        settings.add_text(Path::new("b"), &format!("[{{rabbit, [{term}]}}]."))?;
        let conversion = Conversion::of(settings, None, &|_| None)?;
        conversion.check_discovery()?;
        conversion.check_restrictions(|_| false)?;
        assert_eq!(conversion.get("limits.frame_max"), Some(&9000.into()));
        assert_eq!(conversion.get("cluster.peers"), None);
        assert!(
            conversion.warnings().any(|line| line.contains("(b)")),
            "{term}"
        );
    }
    Ok(())
}

#[test]
fn harmless_variables_are_reported() -> Result<(), Error> {
    for (name, value) in [
        ("RABBITMQ_SSL_VERIFY", "verify_none"),
        ("RABBITMQ_MANAGEMENT_SSL_FAIL_IF_NO_PEER_CERT", "no"),
        ("ERL_FLAGS", "-config /no/file"),
    ] {
        let conversion = convert(&[], &[(name, value)])?;
        conversion.check_restrictions(|_| false)?;
        assert!(conversion.warnings().any(|line| line.contains(name)));
    }
    Ok(())
}

#[test]
fn indirectly_named_files_are_read() -> Result<(), Box<dyn std::error::Error>> {
    let temporary = tempfile::tempdir()?;
    let (dir, shown) = (temporary.path(), temporary.path().display());
    for (name, text) in [
        (
            "a.config",
            "[{rabbit, [{auth_mechanisms, ['EXTERNAL']}, {heartbeat, 1}]}].",
        ),
        (
            "vm.args",
            &format!("# It's a comment.\n-config {shown}/a.config"),
        ),
        ("cycle", &format!("-args_file {shown}/cycle")),
        ("rabbitmq-env.conf", ". ./included"),
        ("included", "NODE_PORT=1"),
    ] {
        std::fs::write(dir.join(name), text)?;
    }
    let with = |flag: &str, file: &str| {
        let text = format!("{flag} {shown}/{file} -rabbit heartbeat 2");
        convert(&[], &[("RABBITMQ_SERVER_ERL_ARGS", &text)])
    };
    for conversion in [with("-config", "a")?, with("-args_file", "vm.args")?] {
        assert!(conversion.check_restrictions(|_| false).is_err());
        assert_eq!(conversion.get("limits.heartbeat_s"), Some(&2.into()));
    }
    assert!(with("-args_file", "cycle").is_err());
    assert_eq!(classic_file(&dir.join("a")), Some(dir.join("a.config")));
    assert_eq!(classic_file(&dir.join("a.conf")), None);
    let port = EnvFile::find(Some(dir), &|_| None)?.variable("RABBITMQ_NODE_PORT", &|_| None);
    assert_eq!(port.as_deref(), Some("1"));
    Ok(())
}

/// Returns a converted key as TOML, or an empty string.
fn converted(text: &str, key: &str) -> Result<String, Error> {
    let conversion = convert(&[text], &[])?;
    Ok(conversion
        .get(key)
        .map(ToString::to_string)
        .unwrap_or_default())
}

#[test]
fn mqtt_and_stomp_settings_convert() -> Result<(), Error> {
    let terms = r#"[{rabbitmq_stomp, [{tcp_listeners, [{"10.0.0.1", 1}]}, {default_user, [{login, <<"u">>}]}]},
        {rabbitmq_web_stomp, [{tcp_config, [{port, 2}]}]}]."#;
    for (text, key, expected) in [
        (
            "mqtt.vhost = v",
            "mqtt.listen",
            r#"["0.0.0.0:1883", "[::]:1883"]"#,
        ),
        ("mqtt.listeners.tcp = none", "mqtt.listen", ""),
        (
            "mqtt.listeners.ssl.1 = ::1:1\nssl_options.certfile = c",
            "mqtt.tls_listen",
            r#"["[::1]:1"]"#,
        ),
        (
            "mqtt.subscription_ttl = 1500",
            "mqtt.session_expiry_max_s",
            "2",
        ),
        (
            "mqtt.max_session_expiry_interval_seconds = infinity",
            "mqtt.session_expiry_max_s",
            "4294967295",
        ),
        (
            "mqtt.durable_queue_type = quorum",
            "mqtt.quorum_queues",
            "true",
        ),
        (
            "web_mqtt.proxy_protocol = true",
            "web_mqtt.trusted_proxies",
            r#"["any"]"#,
        ),
        (
            "web_mqtt.ws_path = /mqtt",
            "web_mqtt.listen",
            r#"["0.0.0.0:15675"]"#,
        ),
        (
            "web_mqtt.ssl.port = 1\nweb_mqtt.ssl.certfile = c",
            "web_mqtt.tls_listen",
            r#"["0.0.0.0:1"]"#,
        ),
        ("web_stomp.tcp.listener = none", "web_stomp.listen", ""),
        (
            "web_stomp.ws_frame = binary",
            "web_stomp.binary_frames",
            "true",
        ),
        (
            "web_stomp.allow_origins.1 = https://a",
            "web_stomp.allow_origins",
            r#"["https://a"]"#,
        ),
        (
            "default_vhost = v\nmqtt.prefetch = 1",
            "mqtt.vhost",
            r#""/""#,
        ),
        (
            "stomp.max_frame_size = 2000",
            "stomp.default_user",
            r#""guest""#,
        ),
        ("web_stomp.tcp.port = 1", "stomp.default_user", r#""guest""#),
        ("web_mqtt.tcp.port = 1", "mqtt.vhost", r#""/""#),
        (terms, "stomp.listen", r#"["10.0.0.1:1"]"#),
        (terms, "stomp.default_user", r#""u""#),
        (terms, "stomp.default_password", r#""guest""#),
        (terms, "web_stomp.listen", r#"["0.0.0.0:2"]"#),
    ] {
        assert_eq!(converted(text, key)?, expected, "{text}");
    }
    Ok(())
}

#[test]
fn unusable_mqtt_and_stomp_settings_neither_stop_a_node_nor_admit_clients() -> Result<(), Error> {
    let with_certificates =
        "ssl_options.certfile = c\nweb_mqtt.ssl.port = 1\nweb_mqtt.ssl.fail_if_no_peer_cert = true";
    for (text, key, expected) in [
        ("mqtt.prefetch = many", "mqtt.prefetch", ""),
        (
            "mqtt.allow_anonymous = never",
            "mqtt.allow_anonymous",
            "false",
        ),
        (
            "mqtt.default_user = sensor",
            "mqtt.allow_anonymous",
            "false",
        ),
        ("mqtt.listeners.tcp.1 = 127.0.0.1:port", "mqtt.listen", ""),
        (
            "[{rabbitmq_stomp, [{tcp_listeners, [[]]}]}].",
            "stomp.listen",
            "",
        ),
        ("web_stomp.tcp.ip = no.such.host", "web_stomp.listen", ""),
        (
            "web_stomp.allow_origins.1 = a.example",
            "web_stomp.listen",
            "",
        ),
        (with_certificates, "web_mqtt.tls_listen", ""),
    ] {
        assert_eq!(converted(text, key)?, expected, "{text}");
        assert!(convert(&[text], &[])?.warnings().count() > 0, "{text}");
    }
    Ok(())
}

#[test]
fn default_limits_convert_in_the_order_of_their_ids() -> Result<(), Error> {
    let text = "default_limits.vhosts.b.max_connections = -1
        default_limits.vhosts.a.pattern = ^device
        default_limits.vhosts.a.max_queues = 10
        default_limits.vhosts.c.pattern = $(UNSET)
        default_limits.vhosts.c.max_queues = 0";
    assert_eq!(
        converted(text, "default.vhost_limits")?,
        r#"[{ max-queues = 10, pattern = "^device" }, { max-connections = -1 }]"#
    );
    assert!(convert(&["default_limits.vhosts.a.max_queues = many"], &[]).is_err());
    Ok(())
}
