//! Tests of the formats other than `rabbitmq.conf`.

use crate::{Conversion, EnvFile, Error, Plugins, Settings};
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
        ("[ -f other ] && . other", None),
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
        (". /no/file", None),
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
