//! Tests that problems in a node's TLS files are reported when the files are loaded.

use crate::common::Ca;
use std::{fs, path::PathBuf};
use warren_certificates::KeyUsage;
use warren_transport::{Tls, TlsError};

struct Files {
    _dir: tempfile::TempDir,
    certificate: PathBuf,
    key: PathBuf,
    ca: PathBuf,
}

fn files(certificate: &str, key: &str, ca: &str) -> Files {
    let dir = tempfile::tempdir().unwrap();
    let put = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        path
    };
    let (certificate, key, ca) = (
        put("node.pem", certificate),
        put("node.key", key),
        put("ca.pem", ca),
    );
    Files {
        _dir: dir,
        certificate,
        key,
        ca,
    }
}

impl Files {
    fn load(&self) -> Result<Tls, TlsError> {
        Tls::load(&self.certificate, &self.key, &self.ca)
    }

    fn problem(&self) -> String {
        self.load().unwrap_err().to_string()
    }
}

#[test]
fn valid_files_load() {
    let ca = Ca::new();
    let (certificate, key) = ca.issue("n1");
    files(&certificate, &key, &ca.pem()).load().unwrap();
}

#[test]
fn load_error_names_file_and_cause() {
    let ca = Ca::new();
    let (certificate, key) = ca.issue("n1");
    let (other_certificate, other_key) = ca.issue("n2");
    let missing = Files {
        key: "/nowhere/node.key".into(),
        ..files(&certificate, &key, &ca.pem())
    };
    assert!(
        missing
            .problem()
            .starts_with("failed to read /nowhere/node.key: "),
        "{}",
        missing.problem()
    );
    for (case, file, expected) in [
        (files("", &key, &ca.pem()), "node.pem", "no certificate"),
        (
            files(&certificate, &certificate, &ca.pem()),
            "node.key",
            "private key",
        ),
        (files(&certificate, &key, &key), "ca.pem", "no certificate"),
        (
            files(&certificate, &other_key, &ca.pem()),
            "node.key",
            "does not match the certificate",
        ),
        (
            files(&other_certificate, &key, &ca.pem()),
            "node.pem",
            "does not match the certificate",
        ),
        (
            files(&certificate, &key, &Ca::new().pem()),
            "node.pem",
            "other nodes would refuse",
        ),
        (
            files(&certificate, &key, &Ca::new().pem()),
            "ca.pem",
            "issued by that CA",
        ),
    ] {
        let problem = case.problem();
        assert!(
            problem.contains(file) && problem.contains(expected),
            "{problem}"
        );
    }
}

#[test]
fn certificate_without_server_name_is_refused() {
    let ca = Ca::new();
    let uses = [KeyUsage::ServerAuth, KeyUsage::ClientAuth];
    let (certificate, key) = ca.issue_for(&["n1"], &uses);
    let problem = files(&certificate, &key, &ca.pem()).problem();
    assert!(problem.contains("warren-node"), "{problem}");
    assert!(!problem.contains("BEGIN"), "no key material in errors");
}
