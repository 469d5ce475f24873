//! Tests of the example configuration files and of error messages.

use super::*;

fn error(text: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, text).unwrap();
    ConfigFile::load(&path).unwrap_err().to_string()
}

/// The example files must parse, also with their commented-out keys enabled, and must list every
/// limit with its default value.
#[test]
fn example_files_list_every_limit_with_its_default() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-config");
    for name in ["node1", "node2", "node3", "single", "package/warren"] {
        let path = dir.join(name).with_extension("toml");
        ConfigFile::load(&path).unwrap();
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
fn listen_address_accepts_host_name() {
    let file: ConfigFile = toml::from_str("[amqp]\nlisten = \"localhost:5672\"").unwrap();
    assert_eq!(file.amqp.listen, SocketAddr::from(([127, 0, 0, 1], 5672)));
    assert_eq!(file.amqp.tls_listen, None);
    let wrong = error("[amqp]\nlisten = \"localhost\"");
    assert!(
        wrong.contains("\"localhost\" is not a valid listen address"),
        "{wrong}"
    );
    assert!(wrong.contains("line 2"), "{wrong}");
}

#[test]
fn empty_file_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    for (text, is_empty) in [("", true), ("# [node]\n", true), ("[log]\n", false)] {
        std::fs::write(&path, text).unwrap();
        assert_eq!(
            ConfigFile::load(&path).unwrap().is_empty,
            is_empty,
            "{text}"
        );
    }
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
    for text in [
        "[tracing]\notlp_endpoint = \"https://127.0.0.1:4318\"\n",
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
