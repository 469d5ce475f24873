//! Runs the `warrenctl` binary against a mock HTTP server and checks its requests, output and exit
//! codes.

use base64::Engine as _;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use warren_api_types::cluster::{Cluster, ClusterMember};
use warren_api_types::ring::Ring;
use warren_api_types::routing::{Explanation, RoutedQueue};

/// Canned responses, as (path prefix, status, body).
type CannedResponses = Vec<(&'static str, u16, &'static str)>;

/// Mock server on a free port. It selects responses by path prefix, records the requests and runs
/// until the test process exits.
struct MockServer {
    address: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl MockServer {
    /// Starts the server. `{address}` in a response body is replaced by the server's address.
    fn start(responses: impl Into<CannedResponses>) -> Self {
        Self::with_header("Warren: yes", responses)
    }

    /// Like `start`, but adds `header` to every response.
    fn with_header(header: &'static str, responses: impl Into<CannedResponses>) -> Self {
        let responses = responses.into();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let (own_address, log) = (address.clone(), requests.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let mut reader = BufReader::new(stream.try_clone().unwrap());
                let lines: Vec<String> = reader
                    .by_ref()
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|line| !line.is_empty())
                    .collect();
                let Some(first) = lines.first() else { continue };
                // Read the whole body: closing with unread data resets the connection, and the
                // client could lose the response.
                let length = lines.iter().find_map(|line| {
                    let (name, value) = line.split_once(": ")?;
                    name.eq_ignore_ascii_case("content-length")
                        .then(|| value.parse().unwrap())
                });
                let _ = std::io::copy(&mut reader.take(length.unwrap_or(0)), &mut std::io::sink());
                let path = first.split(' ').nth(1).unwrap_or_default();
                log.lock().unwrap().push(lines.join("\n"));
                let (_, status, body) = responses
                    .iter()
                    .find(|(prefix, ..)| path.starts_with(prefix))
                    .unwrap_or(&("", 404, "{}"));
                let body = body.replace("{address}", &own_address);
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status} X\r\n{header}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
                    body.len()
                );
            }
        });
        Self { address, requests }
    }

    fn run(&self, arguments: &[&str]) -> Output {
        warrenctl(&[&["--url", &format!("http://{}", self.address)], arguments].concat())
    }

    fn request_log(&self) -> String {
        self.requests.lock().unwrap().join("\n\n")
    }
}

fn warrenctl(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_warrenctl"));
    for variable in ["WARREN_URL", "WARREN_USER", "WARREN_PASSWORD"] {
        command.env_remove(variable);
    }
    command.args(arguments).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// A response with only the fields that every release sends.
const CLUSTER: &str = r#"{"cluster":"warren","node":"node1","leader":"node2","term":3,"level":11,"applied_index":17,"committed_index":17,"lease_held":true,
    "verdict":{"state":"degraded","summary":"a node is down","findings":[]},"authorities":[],"shared_settings":{},"members":[
    {"name":"node1","node":"1","address":"127.0.0.1:7671","amqp":"127.0.0.1:5672","http":"{address}","up":true,"serves_clients":true,"absent":false,"linked":false,"voter":true,"level":11,"incarnation":1,"last_seen_ms":12,
     "draining":false,"drained":false,"shards_placed":16,"shards_led":9,"shards_held":16,"queues_in_memory":0,"exclusive_queues":0},
    {"name":"node2","node":"2","address":"127.0.0.1:7672","amqp":"127.0.0.1:5673","http":"{address}","up":false,"serves_clients":false,"absent":false,"linked":false,"voter":true,"level":null,"incarnation":4,"last_seen_ms":90000,
     "draining":true,"drained":false,"shards_placed":7,"shards_led":0,"shards_held":null,"queues_in_memory":0,"exclusive_queues":0}]}"#;

fn canned(response: impl serde::Serialize) -> &'static str {
    serde_json::to_string(&response).unwrap().leak()
}

/// Returns a running member whose HTTP address is that of the mock server.
fn member(name: &str, address: &str) -> ClusterMember {
    ClusterMember {
        name: name.to_owned(),
        address: Some(address.to_owned()),
        http: Some("{address}".to_owned()),
        up: true,
        ..ClusterMember::default()
    }
}

#[test]
fn missing_field_is_an_error_and_unknown_field_is_printed() {
    let renamed = CLUSTER.replace("lease_held", "has_lease").leak();
    let output = MockServer::start([("/api/cluster", 200, &*renamed)]).run(&["cluster", "status"]);
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(76), "{stderr}");
    assert!(stderr.contains("missing field `lease_held`"), "{stderr}");

    let newer = CLUSTER.replace(r#""voter""#, r#""rack":7,"voter""#).leak();
    let server = MockServer::start([("/api/cluster", 200, &*newer)]);
    let shown = text(&server.run(&["cluster", "status", "-o", "json"]).stdout);
    assert!(shown.contains(r#""rack": 7"#), "{shown}");
}

#[test]
fn cluster_status_shows_unfinished_upgrade() {
    for (level, version, expected) in [
        (11, "1.1.0", None),
        (12, "1.1.0", Some("level 11 on node1; level 12 on node2")),
        (
            11,
            "1.1.1",
            Some("version 1.1.0 on node1; version 1.1.1 on node2"),
        ),
    ] {
        let running = |name: &str, level: u8, version: &str| ClusterMember {
            level: Some(level),
            version: Some(version.to_owned()),
            ..member(name, "127.0.0.1:1")
        };
        let cluster = Cluster {
            members: vec![
                running("node1", 11, "1.1.0"),
                running("node2", level, version),
                ClusterMember::default(),
            ],
            ..Cluster::default()
        };
        let server = MockServer::start([("/api/cluster", 200, canned(cluster))]);
        let shown = text(&server.run(&["cluster", "status"]).stdout);
        let line = shown
            .lines()
            .find_map(|line| line.strip_prefix("upgrade unfinished: "));
        assert_eq!(line, expected, "{shown}");
    }
}

#[test]
fn cluster_status_shows_leader_and_nodes() {
    let server = MockServer::start([("/api/cluster", 200, CLUSTER)]);
    let output = server.run(&["cluster", "status", "-o", "wide"]);
    let shown = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    assert!(
        shown.contains(
            "\ncluster warren, leader node2, term 3, level 11, applied index 17, this node may route: yes\n"
        ),
        "{shown}"
    );
    let row: Vec<&str> = shown
        .lines()
        .find(|line| line.contains("node2") && line.contains("7672"))
        .map_or_else(Vec::new, |line| line.split_whitespace().collect());
    assert_eq!(
        row[..11],
        [
            "node2",
            "2",
            "no",
            "yes",
            "-",
            "yes",
            "7",
            "0",
            "4",
            "90000",
            "127.0.0.1:7672"
        ],
        "{shown}"
    );
    assert!(
        server
            .request_log()
            .to_lowercase()
            .contains("authorization: basic z3vlc3q6z3vlc3q="),
        "{}",
        server.request_log()
    );
}

#[test]
fn join_warns_about_untrusted_ca() {
    let cluster = Cluster {
        node: "node1".into(),
        leader: Some("node1".into()),
        authorities: vec!["00".into()],
        members: vec![member("node1", "127.0.0.1:1")],
        ..Cluster::default()
    };
    let server = MockServer::start([
        ("/api/cluster", 200, canned(cluster)),
        ("/api/ring", 200, canned(Ring::default())),
    ]);
    let dir = tempfile::tempdir().unwrap();
    let certificates = dir.path().join("certificates");
    let node2 = ["node2".to_owned()];
    warren_certificates::ensure(&certificates, &node2, &[]).unwrap();
    let file = dir.path().join("node2.toml");
    let to = ["--address", "127.0.0.1:2", "--out", file.to_str().unwrap()];
    let joined = server.run(&[&["cluster", "join", "node2"], &to[..]].concat());
    let stderr = text(&joined.stderr);
    let ca = certificates.join("ca.pem");
    assert!(joined.status.success(), "{stderr}");
    assert!(
        stderr.contains(&format!("{} is NOT THE CA of 'node1'", ca.display())),
        "{stderr}"
    );
}

#[test]
fn list_supports_vhost_filter_and_json() {
    let server = MockServer::start([(
        "/api/queues/a%2Fb",
        200,
        r#"[{"vhost":"a/b","name":"q","messages":3,"node":"node1"}]"#,
    )]);
    let output = server.run(&["queue", "list", "--vhost", "a/b"]);
    let shown = text(&output.stdout);
    assert!(shown.starts_with("vhost  name  durable"), "{shown}");
    assert!(shown.contains("\na/b    q     -"), "{shown}");
    let output = server.run(&["queue", "list", "--vhost", "a/b", "--output", "json"]);
    assert!(
        text(&output.stdout).contains("\"messages\": 3"),
        "{}",
        text(&output.stdout)
    );
    // Without `--vhost` the command requests the full list, which this server does not have.
    assert_eq!(server.run(&["queue", "list"]).status.code(), Some(65));
}

#[test]
fn explain_encodes_query_parameters() {
    let queue = RoutedQueue {
        name: "q".into(),
        node: Some("node1".into()),
        left_out: None,
        full: None,
        room_bytes: None,
    };
    let explanation = Explanation {
        queues: vec![queue],
        ..Explanation::default()
    };
    let server = MockServer::start([("/api/routing/explain", 200, canned(explanation))]);
    let output = server.run(&[
        "routing",
        "explain",
        "amq.topic",
        "a b&c",
        "--header",
        "x=1",
        "--header",
        "y=a=b",
    ]);
    assert_eq!(text(&output.stdout), "Routed to 1 queue.\n");
    let requests = server.request_log();
    for part in [
        "vhost=%2F",
        "exchange=amq.topic",
        "key=a%20b%26c",
        "header=x%3D1",
        "header=y%3Da%3Db",
    ] {
        assert!(requests.contains(part), "{part} in {requests}");
    }
    assert_eq!(
        server
            .run(&["routing", "explain", "e", "k", "--header", "novalue"])
            .status
            .code(),
        Some(64)
    );
    // `--of-user` selects the publishing user and must not change the login.
    let other = ["routing", "explain", "e", "k", "--of-user", "alice"];
    server.run(&other);
    let requests = server.request_log();
    assert!(requests.contains("user=alice"), "{requests}");
    assert!(!requests.contains(&base64_of("alice:guest")), "{requests}");
}

fn base64_of(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

#[test]
fn digest_fetches_all_digests_through_one_node() {
    const EQUAL: &str = r#"{"more":false,"differences":[],"nodes":[{"node":"a","applied_index":17,"digest":"abc"},{"node":"b","applied_index":17,"digest":"abc"}]}"#;
    const UNRESPONSIVE: &str = r#"{"more":false,"differences":[],"nodes":[{"node":"a","applied_index":17,"digest":"abc"},{"node":"b","error":"it is down"}]}"#;
    for (response, code, shown) in [
        (EQUAL, 0, "\"equal\": true"),
        (UNRESPONSIVE, 69, "it is down"),
    ] {
        let server = MockServer::start([
            ("/api/routing/digest", 200, "{}"),
            ("/api/routing/diff", 200, response),
        ]);
        let output = server.run(&["routing", "digest", "--output", "json"]);
        assert_eq!(output.status.code(), Some(code), "{}", text(&output.stderr));
        assert!(text(&output.stdout).contains(shown), "{output:?}");
    }
}

#[test]
fn remote_node_with_loopback_address_is_rejected() {
    let cluster = Cluster {
        node: "a".into(),
        members: vec![member("a", "127.0.0.1:1"), member("b", "127.0.0.2:1")],
        ..Cluster::default()
    };
    let server = MockServer::start([
        ("/api/cluster", 200, canned(cluster)),
        ("/api/health", 200, "{}"),
    ]);
    assert_eq!(server.run(&["ping", "-n", "a"]).status.code(), Some(0));
    let other = server.run(&["ping", "-n", "b"]);
    assert!(text(&other.stderr).contains("run warrenctl on 127.0.0.2"));
}

#[test]
fn diff_shows_missing_objects_and_retries_on_unequal_indexes() {
    const DIFFER: &str = r#"{"more":false,"equal":false,"nodes":[{"node":"node1","applied_index":17,"digest":"abc","error":null},
        {"node":"node2","applied_index":17,"digest":"abd","error":null}],
        "differences":[{"kind":"binding","object":{"source":"e"},"present_on":["node1"],"absent_on":["node2"]}]}"#;
    const INDEXES_DIFFER: &str = r#"{"more":false,"equal":null,"nodes":[{"node":"node1","applied_index":17,"digest":"abc","error":null},
        {"node":"node2","applied_index":18,"digest":"abd","error":null}],"differences":[]}"#;
    const UNRESPONSIVE: &str = r#"{"more":false,"equal":null,"nodes":[{"node":"node1","applied_index":17,"digest":"abc","error":null},
        {"node":"node2","applied_index":null,"digest":null,"error":"it is down"}],"differences":[]}"#;
    for (response, code, shown, expected_requests) in [
        (DIFFER, 70, "node1       node2", 1..=1),
        (INDEXES_DIFFER, 69, "no differences found", 2..=30),
        (UNRESPONSIVE, 69, "it is down", 1..=1),
    ] {
        let server = MockServer::start([
            ("/api/routing/diff", 200, response),
            ("/api/routing/digest", 200, "{}"),
        ]);
        let output = server.run(&["routing", "diff", "--wait", "1"]);
        let table = text(&output.stdout);
        assert_eq!(output.status.code(), Some(code), "{table}");
        assert!(table.contains(shown), "{table}");
        let times = server
            .request_log()
            .matches("GET /api/routing/diff")
            .count();
        assert!(expected_requests.contains(&times), "{times}");
    }
}

#[test]
fn slow_import_prints_progress() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("d.json");
    std::fs::write(&file, "{}").unwrap();
    let node = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
        while lines
            .next()
            .is_some_and(|line| line.is_ok_and(|line| !line.is_empty()))
        {}
        // Simulate a slow import into a large routing table.
        std::thread::sleep(Duration::from_millis(2500));
        let _ = write!(
            stream,
            "HTTP/1.1 200 X\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{{}}"
        );
    });
    let file = file.to_str().unwrap();
    let output = warrenctl(&[
        "--url",
        &url,
        "definitions",
        "import",
        file,
        "--yes",
        "--allow-loss",
    ]);
    node.join().unwrap();
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{stderr}");
    assert!(
        stderr.contains("importing the definitions in") && stderr.contains("2 s elapsed"),
        "{stderr}"
    );
}

/// Returns a listener that accepts connections but never responds, like a node stopped with
/// SIGSTOP.
fn hung_listener() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

#[test]
fn request_to_hung_node_times_out() {
    let (_listener, address) = hung_listener();
    let url = format!("http://{address}");
    let output = warrenctl(&["--url", &url, "queue", "list"]);
    assert_eq!(output.status.code(), Some(69));
    let stderr = text(&output.stderr);
    assert!(
        stderr.contains("did not respond within 2.3 s") && stderr.contains("--deadline"),
        "{stderr}"
    );
    // Changes have a longer default timeout, but `--deadline` overrides it too.
    for arguments in [["vhost", "list"], ["vhost", "declare"]] {
        let mut all = vec!["--url", &url, "--deadline", "0.2"];
        all.extend(arguments);
        all.extend((arguments[1] == "declare").then_some("v"));
        let output = warrenctl(&all);
        assert_eq!(output.status.code(), Some(69));
        let stderr = text(&output.stderr);
        assert!(stderr.contains("within 0.5 s"), "{stderr}");
    }
}

#[test]
fn exit_code_identifies_failure() {
    let server = MockServer::start([
        (
            "/api/cluster",
            401,
            r#"{"error":"not_authorised","reason":"Login failed"}"#,
        ),
        ("/api/ring", 503, r#"{"reason":"no leader"}"#),
        ("/api/exchanges", 500, "{}"),
        ("/api/queues", 200, "<html>"),
        ("/api/bindings", 200, "{}"),
    ]);
    let cases: [(&[&str], i32, &str); 6] = [
        (&["cluster", "status"], 77, "Login failed"),
        (&["ring", "show"], 69, "no leader"),
        (&["exchange", "list"], 70, "log for details"),
        (&["queue", "list"], 76, "did not return JSON"),
        (&["binding", "list"], 76, "did not return a list"),
        (&["binding", "list", "--bogus"], 64, "--bogus"),
    ];
    for (arguments, code, expected) in cases {
        let output = server.run(arguments);
        assert_eq!(
            output.status.code(),
            Some(code),
            "{arguments:?}: {}",
            text(&output.stderr)
        );
        assert!(
            text(&output.stderr).contains(expected),
            "{arguments:?}: {}",
            text(&output.stderr)
        );
    }
}

#[test]
fn declarations_warn_about_arguments_without_effect() {
    let header = "warren-without-effect: x-max-length,x-max-lenght";
    let preview = r#"{"added":1,"changed":0,"removed":0,"objects":[],"queues":[]}"#;
    let server = MockServer::with_header(header, [("/api/", 200, preview)]);
    let declarations: [&[&str]; 6] = [
        &["queue", "declare", "q", "--argument", "x-max-length=1"],
        &["exchange", "declare", "e", "--argument", "a=1"],
        &["policy", "declare", "p", "--pattern", "a", "--set", "b=1"],
        &[
            "operator-policy",
            "declare",
            "p",
            "--pattern",
            "a",
            "--set",
            "b=1",
        ],
        &["set_policy", "p", "a", "{}"],
        &["set_operator_policy", "p", "a", "{}"],
    ];
    let warning = "accepted but has no effect: x-max-length, x-max-lenght\n";
    for declaration in declarations {
        let output = server.run(declaration);
        assert_eq!(output.status.code(), Some(0), "{declaration:?}");
        let stderr = text(&output.stderr);
        assert!(stderr.ends_with(warning), "{declaration:?}: {stderr}");
        let quiet = server.run(&[declaration, &["--quiet"]].concat());
        assert_eq!(text(&quiet.stderr), "", "{declaration:?}");
    }
    let plain_server = MockServer::start([("/api/", 200, "{}")]);
    let stderr = text(&plain_server.run(declarations[0]).stderr);
    assert_eq!(stderr, "queue 'q' declared\n");
}

#[test]
fn failed_login_hints_at_intended_password_option() {
    let refusal = r#"{"error":"not_authorised","reason":"Login failed"}"#;
    let server = MockServer::start([("/api/", 401, refusal)]);
    let login = "set --user and --password";
    let cases: [(&[&str], &str); 5] = [
        (
            &["user", "declare", "n", "--password", "x"],
            "new password with --new-password or --password-stdin",
        ),
        (
            &["add_user", "n", "secret", "--password", "x"],
            "new password after the user name",
        ),
        (
            &["user", "declare", "n", "--password", "x", "--user", "a"],
            login,
        ),
        (&["user", "declare", "n", "--new-password", "x"], login),
        (&["user", "list", "--password", "x"], login),
    ];
    for (arguments, expected) in cases {
        let output = server.run(arguments);
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(77), "{arguments:?}: {stderr}");
        assert!(stderr.contains(expected), "{arguments:?}: {stderr}");
    }
}

#[test]
fn unfinished_upgrade_does_not_suggest_another_node() {
    let refusal = r#"{"reason":"this operation requires feature level 12"}"#;
    let server = MockServer::start([("/api/", 503, refusal)]);
    let output = server.run(&["limit", "set", "max-bytes", "1", "--vhost", "team"]);
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(69), "{stderr}");
    assert!(stderr.ends_with("feature level 12\n"), "{stderr}");
}

#[test]
fn default_exchange_is_amq_default_in_paths() {
    let traffic = r#"{"observation":{"nodes":[]},"rates":[],"routed_keys":[],"unroutable_keys":[],"more_keys":false}"#;
    let server = MockServer::start([
        ("/api/exchanges/%2F/amq.default/traffic", 200, traffic),
        ("/api/", 200, r#"{"routed":true}"#),
    ]);
    let commands: [&[&str]; 4] = [
        &[
            "message",
            "publish",
            "--exchange",
            "",
            "--key",
            "k",
            "--payload",
            "x",
        ],
        &["exchange", "show", ""],
        &["binding", "declare", "", "q"],
        &["binding", "declare", "e", "", "--to", "exchange"],
    ];
    for command in commands {
        let output = server.run(command);
        assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    }
    let requests = server.request_log();
    for path in [
        "/api/exchanges/%2F/amq.default/publish ",
        "/api/exchanges/%2F/amq.default ",
        "/api/bindings/%2F/e/amq.default/q/q ",
        "/api/bindings/%2F/e/e/e/amq.default ",
    ] {
        assert!(requests.contains(path), "{path} in {requests}");
    }
}

#[test]
fn set_vhost_limits_reports_only_existing_limits_as_removed() {
    let limits = r#"[{"vhost":"shop","value":{"max-queues":5}}]"#;
    let server = MockServer::start([("/api/vhost-limits/shop", 200, limits)]);
    let stderr = |limits| {
        text(
            &server
                .run(&["set_vhost_limits", "-p", "shop", limits])
                .stderr,
        )
    };
    assert_eq!(
        stderr(r#"{"max-queues":2}"#),
        "max-queues of vhost 'shop' set to 2\n"
    );
    assert_eq!(
        stderr(r#"{"max-connections":2}"#),
        "max-queues of vhost 'shop' removed\nmax-connections of vhost 'shop' set to 2\n"
    );
}

#[test]
fn node_list_is_sorted_by_name() {
    let nodes = r#"[{"name":"b","uptime":11520000,"mem_used":1300000000},{"name":"a"}]"#;
    let server = MockServer::start([("/api/nodes", 200, nodes)]);
    let shown = text(&server.run(&["node", "list"]).stdout);
    let names: Vec<&str> = shown.lines().filter_map(|l| l.split(' ').next()).collect();
    assert_eq!(names, ["name", "a", "b"], "{shown}");
    assert!(
        shown.contains("3 h 12 min") && shown.contains("1.2 GiB"),
        "{shown}"
    );
    let csv = text(&server.run(&["node", "list", "--output", "csv"]).stdout);
    assert!(
        csv.contains(",11520000,") && csv.contains(",1300000000,"),
        "{csv}"
    );
}

#[test]
fn import_error_suggests_ignore_flag() {
    let refusal = r#"{"error":"bad_request","reason":"there is no equivalent here of: a; to import the rest, add ?ignore=a"}"#;
    let server = MockServer::start([("/api/definitions", 400, refusal)]);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("d.json");
    std::fs::write(&file, "{}").unwrap();
    let output = server.run(&["import_definitions", file.to_str().unwrap()]);
    let stderr = text(&output.stderr);
    assert!(
        stderr.contains("--ignore a") && !stderr.contains("?ignore"),
        "{stderr}"
    );
}

#[test]
fn closed_port_exits_69_and_missing_ca_exits_78() {
    // Bind and drop a listener to find a closed port.
    let address = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let output = warrenctl(&["--url", &format!("http://{address}"), "cluster", "status"]);
    assert_eq!(output.status.code(), Some(69));
    assert!(
        text(&output.stderr).contains("is the node running?"),
        "{}",
        text(&output.stderr)
    );
    assert_eq!(
        warrenctl(&["--url", "https://127.0.0.1:1", "cluster", "status"])
            .status
            .code(),
        Some(78)
    );
    assert_eq!(warrenctl(&["--help"]).status.code(), Some(0));
}

#[test]
fn control_characters_in_names_never_reach_terminal() {
    let queue = r#"{"name":"q\u001b[2J\u009b1m","vhost":"/","arguments":{"k\u001b]0;t\u0007":["\u009b"]},
        "rules":[{"key":"k\u001b[2J","value":"\r","source":"argument"}]}"#;
    let server = MockServer::start([
        ("/api/queues/%2F/q", 200, queue),
        (
            "/api/queues/%2F/bad",
            400,
            r#"{"error":"bad_request","reason":"no \u001b[2J"}"#,
        ),
    ]);
    for format in ["table", "json", "csv"] {
        for name in ["q", "bad"] {
            let output = server.run(&["queue", "show", name, "--output", format]);
            let shown = (text(&output.stdout) + &text(&output.stderr)).replace("\r\n", "\n");
            assert!(shown.contains("[2J"), "{shown:?}");
            assert!(
                !shown.contains(|c: char| c.is_control() && c != '\n'),
                "{shown:?}"
            );
        }
    }
    let json = server
        .run(&["queue", "show", "q", "--output", "json"])
        .stdout;
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    assert_eq!(json["name"], "q\u{1b}[2J\u{9b}1m");
}

#[test]
fn csv_cells_are_not_formulas() {
    let queues = r#"[{"name":"=1+1","messages":-1},{"name":"@a","messages":2},{"name":"-2+3","messages":3}]"#;
    let server = MockServer::start([("/api/queues", 200, queues)]);
    let output = server.run(&["list_queues", "-s", "--formatter", "csv"]);
    assert_eq!(text(&output.stdout), "'=1+1,-1\r\n'@a,2\r\n'-2+3,3\r\n");
}

#[test]
fn rabbitmqctl_commands_print_what_ansible_parses() {
    let server = MockServer::start([
        ("/api/cluster", 200, CLUSTER),
        (
            "/api/vhost-limits/shop",
            200,
            r#"[{"vhost":"shop","value":{"max-queues":10}}]"#,
        ),
        ("/api/user-limits/alice", 200, "[]"),
        (
            "/api/global-parameters",
            200,
            r#"[{"name":"owner","value":"shop"}]"#,
        ),
        (
            "/api/overview",
            200,
            r#"{"node":"node1","rabbitmq_version":"4.3.0"}"#,
        ),
        ("/api/nodes/node1", 200, r#"{"name":"node1"}"#),
    ]);
    let run = |words: &[&str]| {
        text(
            &server
                .run(&[&["-q", "-n", "rabbit"], words].concat())
                .stdout,
        )
    };
    assert_eq!(
        run(&["-p", "shop", "list_vhost_limits"]),
        "{\"max-queues\":10}\n"
    );
    assert_eq!(run(&["list_user_limits", "--user", "alice"]), "{}\n");
    assert_eq!(
        run(&["list_global_parameters"]),
        "name\tvalue\nowner\t\"shop\"\n"
    );
    assert!(run(&["status"]).starts_with("RabbitMQ version: 4.3.0\n"));
}
