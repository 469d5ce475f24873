//! Tests the output and exit codes of `warrenctl cert generate`.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use std::path::Path;
use std::process::Command;

/// Runs `warrenctl cert generate` and returns the exit code, standard output and standard error.
fn generate(dir: &Path, arguments: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_warrenctl"));
    command.args(["cert", "generate", "--folder"]).arg(dir);
    let output = command.args(arguments).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        output.status.code(),
        text(output.stdout),
        text(output.stderr),
    )
}

#[test]
fn expired_ca_is_replaced_with_warning() {
    let dir = tempfile::tempdir().unwrap();
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.not_after = date_time_ymd(2020, 2, 3);
    let key = KeyPair::generate().unwrap();
    let ca = parameters.self_signed(&key).unwrap();
    std::fs::write(dir.path().join("ca.pem"), ca.pem()).unwrap();
    std::fs::write(dir.path().join("ca.key"), key.serialize_pem()).unwrap();
    let (code, stdout, stderr) = generate(dir.path(), &["node1"]);
    assert_eq!(
        (code, stdout.lines().count()),
        (Some(0), 2),
        "{stdout}{stderr}"
    );
    assert!(stdout.starts_with("created a NEW CA, "), "{stdout}");
    assert!(
        stderr.contains("expired on 2020-02-03")
            && stderr.contains("regenerate the certificates of all nodes and clients"),
        "{stderr}"
    );
}

#[test]
fn new_host_regenerates_certificate_once() {
    let dir = tempfile::tempdir().unwrap();
    let lines = |arguments: &[&str]| generate(dir.path(), arguments).1.lines().count();
    assert_eq!(lines(&["node1"]), 2);
    for action in ["created", "kept"] {
        let (_, stdout, _) = generate(dir.path(), &["node1", "--host", "broker.example"]);
        assert!(stdout.starts_with(action), "{stdout}");
    }
}

#[test]
fn client_certificate_is_not_overwritten_by_node_certificate() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(generate(dir.path(), &["--client", "alice"]).0, Some(0));
    let (code, _, stderr) = generate(dir.path(), &["alice"]);
    assert!(
        code == Some(65) && stderr.contains("a client's certificate"),
        "{stderr}"
    );
    let (code, ..) = generate(dir.path(), &["--client", "bob", "--host", "x"]);
    assert_eq!(code, Some(64), "--host conflicts with --client");
}
