//! Generates a private CA and the node and client certificates that it signs, as PEM files in one
//! directory.
//!
//! [`ensure`] generates node certificates and [`ensure_clients`] client certificates. Both report
//! the new files in [`Generated`]. [`EphemeralCa`] issues node certificates without files. The crate
//! depends on no other workspace crate.
//!
//! Valid certificates are never replaced, because a node that was down while the CA changed could
//! not rejoin. A certificate is regenerated only if it has expired or expires soon, lacks a
//! requested name, or was signed by a CA that has been replaced. Keys are P-256 in PKCS#8, which
//! OpenSSL, Java, Python and browsers can read.
//!
//! A node certificate contains the name `warren-node`, which identifies its holder as a node, as
//! well as the node's own name and any host names that clients connect to. It is valid for both
//! ends of a peer link. A client certificate has the user name as its subject. It is valid only for
//! client authentication and cannot open a peer link.

#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use time::{Duration, OffsetDateTime};

use crate::existing::{ExistingCertificate, is_same_host};

mod ephemeral;
mod existing;

pub use ephemeral::{EphemeralCa, IssuedCertificate, KeyUsage};

/// Subject alternative name that every node certificate contains in addition to the node's own
/// name.
const COMMON_NODE_NAME: &str = "warren-node";

/// How far `not_before` is backdated, to tolerate clocks that are behind.
const BACKDATE: Duration = Duration::days(1);
const CA_VALIDITY: Duration = Duration::days(3650);
/// Validity of node and client certificates. Some browsers and phones reject server certificates
/// that are valid for more than 825 days.
const LEAF_VALIDITY: Duration = Duration::days(730);
/// A certificate that expires within this period is renewed.
const RENEWAL_WINDOW: Duration = Duration::days(30);

/// An error while generating certificates.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading or writing a file or directory failed.
    #[error("failed to {operation} {path}: {source}")]
    File {
        /// The operation that failed.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The existing CA is invalid.
    #[error(
        "failed to load the CA in {dir}: {source}; remove that directory to regenerate all certificates"
    )]
    Authority {
        /// The CA's directory.
        dir: PathBuf,
        /// The cause.
        source: rcgen::Error,
    },
    /// A client certificate exists where a node certificate was requested, or the reverse.
    #[error(
        "{path} is {holder} certificate and would be overwritten; use another directory, or remove the certificate and its key"
    )]
    Kind {
        /// The existing certificate file.
        path: PathBuf,
        /// The holder of the existing certificate: "a client's" or "a node's".
        holder: &'static str,
    },
    /// A name is not valid in a certificate, or key generation failed.
    #[error("failed to generate the certificate for {name}: {source}")]
    Certificate {
        /// The holder's name.
        name: String,
        /// The cause.
        source: rcgen::Error,
    },
}

type Result<T> = std::result::Result<T, Error>;

/// The certificates that a call generated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Generated {
    /// The requested names that received a new certificate. With a new CA, this is all of them.
    pub names: Vec<String>,
    /// Set if a new CA was generated.
    pub ca: Option<NewCa>,
}

/// The reason for generating a new CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewCa {
    /// The CA's certificate or key was missing.
    First,
    /// The previous CA had expired, so the certificates that it signed are no longer valid.
    Renewed {
        /// Expiry date of the previous CA.
        expired_on: String,
    },
}

/// The kind of certificate to generate.
#[derive(Clone, Copy)]
enum CertificateKind<'a> {
    /// Node certificates, also valid for these host names and addresses.
    Nodes(&'a [String]),
    /// Client certificates for users.
    Clients,
}

/// Generates any missing or outdated files in `dir`: `ca.pem` and `ca.key`, and `NAME.pem` and
/// `NAME.key` for each node.
///
/// Each certificate is valid for the node's name and for `hosts`, which are host names or IP
/// addresses. A regenerated certificate also keeps the hosts of the previous one.
///
/// # Errors
/// Fails if a file cannot be read or written, the existing CA is invalid, a name is not valid in a
/// certificate, or a client certificate with the same name exists.
pub fn ensure(dir: &Path, nodes: &[String], hosts: &[String]) -> Result<Generated> {
    ensure_all(dir, nodes, CertificateKind::Nodes(hosts))
}

/// Like [`ensure`], but generates client certificates. Each user name becomes its certificate's
/// common name.
///
/// # Errors
/// Fails like [`ensure`], and if a node certificate with the same name exists.
pub fn ensure_clients(dir: &Path, users: &[String]) -> Result<Generated> {
    ensure_all(dir, users, CertificateKind::Clients)
}

fn ensure_all(dir: &Path, names: &[String], kind: CertificateKind<'_>) -> Result<Generated> {
    fs::create_dir_all(dir).map_err(file_error("create", dir))?;
    let ca = ExistingCertificate::read(&dir.join("ca.pem"));
    let expired = ca.as_ref().filter(|ca| ca.not_after < now());
    let new_ca = match expired {
        _ if !key_pair_exists(dir, "ca") => Some(NewCa::First),
        Some(ca) => Some(NewCa::Renewed {
            expired_on: ca.not_after.date().to_string(),
        }),
        None => None,
    };
    let mut generated = Generated {
        names: Vec::new(),
        ca: new_ca,
    };
    for name in names {
        let reusable = is_reusable(dir, name, kind, ca.as_ref())?;
        if generated.ca.is_some() || !reusable {
            generated.names.push(name.clone());
        }
    }
    if generated.ca.is_some() {
        generate_ca(dir)?;
    }
    if !generated.names.is_empty() {
        let issuer = load_ca(dir)?;
        for name in &generated.names {
            generate_certificate(dir, name, kind, &issuer)?;
        }
    }
    Ok(generated)
}

/// Returns whether both the certificate and the key for `name` exist.
fn key_pair_exists(dir: &Path, name: &str) -> bool {
    ["pem", "key"].map(|extension| dir.join(format!("{name}.{extension}")).is_file()) == [true; 2]
}

/// Returns whether the existing certificate for `name` can be kept. Fails if it is of the other
/// kind, so that it is not overwritten.
fn is_reusable(
    dir: &Path,
    name: &str,
    kind: CertificateKind<'_>,
    ca: Option<&ExistingCertificate>,
) -> Result<bool> {
    let path = dir.join(format!("{name}.pem"));
    let Some(existing) = ExistingCertificate::read(&path) else {
        return Ok(key_pair_exists(dir, name));
    };
    let covers_names = match kind {
        CertificateKind::Nodes(_) if existing.is_client_only => {
            return Err(Error::Kind {
                path,
                holder: "a client's",
            });
        }
        CertificateKind::Clients if !existing.is_client_only => {
            return Err(Error::Kind {
                path,
                holder: "a node's",
            });
        }
        CertificateKind::Nodes(hosts) => {
            let node_names = [COMMON_NODE_NAME, name].into_iter();
            let mut wanted = node_names.chain(hosts.iter().map(String::as_str));
            wanted.all(|name| existing.covers_host(name))
        }
        CertificateKind::Clients => true,
    };
    let has_replaced_ca = ca.is_some_and(|ca| existing.is_signed_by_replaced_ca(ca));
    let outlasts_renewal_window = existing.not_after >= now() + RENEWAL_WINDOW;
    Ok(key_pair_exists(dir, name) && covers_names && outlasts_renewal_window && !has_replaced_ca)
}

fn file_error<'a>(
    operation: &'static str,
    path: &'a Path,
) -> impl Fn(std::io::Error) -> Error + use<'a> {
    move |source| Error::File {
        operation,
        path: path.to_owned(),
        source,
    }
}

fn now() -> OffsetDateTime {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let seconds = since.map_or(0, |since| since.as_secs());
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Sets the validity period to end `validity` from now.
fn set_validity(parameters: &mut CertificateParams, validity: Duration) {
    let now = now();
    (parameters.not_before, parameters.not_after) = (now - BACKDATE, now + validity);
}

fn generate_ca(dir: &Path) -> Result<()> {
    let signed = || {
        let mut parameters = CertificateParams::new(Vec::new())?;
        parameters
            .distinguished_name
            .push(DnType::CommonName, "Warren CA");
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_validity(&mut parameters, CA_VALIDITY);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((parameters.self_signed(&key)?, key))
    };
    let (certificate, key) = signed().map_err(|source| Error::Certificate {
        name: "the CA".to_owned(),
        source,
    })?;
    write_atomically(&dir.join("ca.key"), &key.serialize_pem(), 0o600)?;
    write_atomically(&dir.join("ca.pem"), &certificate.pem(), 0o644)
}

fn load_ca(dir: &Path) -> Result<Issuer<'static, KeyPair>> {
    let read = |name: &str| {
        let path = dir.join(name);
        warren_text::read_pem(&path).map_err(file_error("read", &path))
    };
    let unusable = |source| Error::Authority {
        dir: dir.to_owned(),
        source,
    };
    let key = KeyPair::from_pem(&read("ca.key")?).map_err(unusable)?;
    Issuer::from_ca_cert_pem(&read("ca.pem")?, key).map_err(unusable)
}

fn generate_certificate(
    dir: &Path,
    name: &str,
    kind: CertificateKind<'_>,
    issuer: &Issuer<'static, KeyPair>,
) -> Result<()> {
    let signed = || {
        let mut parameters = match kind {
            CertificateKind::Nodes(hosts) => node_params(dir, name, hosts)?,
            CertificateKind::Clients => client_params(),
        };
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.use_authority_key_identifier_extension = true;
        set_validity(&mut parameters, LEAF_VALIDITY);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((parameters.signed_by(&key, issuer)?, key))
    };
    let (certificate, key) = signed().map_err(|source| Error::Certificate {
        name: name.to_owned(),
        source,
    })?;
    write_atomically(
        &dir.join(format!("{name}.key")),
        &key.serialize_pem(),
        0o600,
    )?;
    write_atomically(&dir.join(format!("{name}.pem")), &certificate.pem(), 0o644)
}

fn node_params(
    dir: &Path,
    name: &str,
    hosts: &[String],
) -> std::result::Result<CertificateParams, rcgen::Error> {
    let previous = ExistingCertificate::read(&dir.join(format!("{name}.pem")));
    let previous = previous.map_or(Vec::new(), |existing| existing.names);
    let mut names = vec![COMMON_NODE_NAME.to_owned(), name.to_owned()];
    for host in hosts.iter().chain(&previous) {
        if !names.iter().any(|name| is_same_host(name, host)) {
            names.push(host.clone());
        }
    }
    let mut parameters = CertificateParams::new(names)?;
    parameters.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    Ok(parameters)
}

fn client_params() -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    parameters
}

/// Writes a file through a temporary file and a rename, so that an interrupted run leaves no
/// partial file.
fn write_atomically(path: &Path, text: &str, mode: u32) -> Result<()> {
    let temp_path = path.with_extension("draft");
    let written = (|| {
        let _ = fs::remove_file(&temp_path);
        let mut file = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temp_path)?;
        file.write_all(text.as_bytes())?;
        fs::rename(&temp_path, path)
    })();
    written.map_err(file_error("write", path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    /// Ensures node certificates and returns the names of those that were generated.
    fn ensure_nodes(dir: &Path, nodes: &[&str], hosts: &[&str]) -> Vec<String> {
        ensure(dir, &names(nodes), &names(hosts)).unwrap().names
    }

    #[test]
    fn existing_ca_and_certificates_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        let first = ensure(dir.path(), &names(&["node1"]), &[]).unwrap();
        assert_eq!(
            (&first.names[..], first.ca),
            (&names(&["node1"])[..], Some(NewCa::First))
        );
        let (ca, first) = (read("ca.pem"), read("node1.pem"));
        let second = ensure(dir.path(), &names(&["node1", "node2"]), &[]).unwrap();
        assert_eq!(
            (&second.names[..], second.ca),
            (&names(&["node2"])[..], None)
        );
        assert_eq!((read("ca.pem"), read("node1.pem")), (ca, first));
        assert!(ensure_nodes(dir.path(), &["node1", "node2"], &[]).is_empty());
        assert_eq!(
            fs::metadata(dir.path().join("node2.key"))
                .unwrap()
                .permissions()
                .mode()
                & 0o777,
            0o600
        );
        assert!(!dir.path().join("node2.draft").exists());
    }

    #[test]
    fn certificate_missing_host_is_regenerated() {
        let dir = tempfile::tempdir().unwrap();
        let existing = || {
            ExistingCertificate::read(&dir.path().join("node1.pem"))
                .unwrap()
                .names
        };
        assert_eq!(
            ensure_nodes(dir.path(), &["node1"], &["old.example", "::1"]),
            ["node1"]
        );
        for hosts in [&["OLD.example"][..], &["0:0:0:0:0:0:0:1"], &[]] {
            assert!(
                ensure_nodes(dir.path(), &["node1"], hosts).is_empty(),
                "{hosts:?}"
            );
        }
        assert_eq!(
            ensure_nodes(dir.path(), &["node1"], &["new.example"]),
            ["node1"]
        );
        assert_eq!(
            existing(),
            ["warren-node", "node1", "new.example", "old.example", "::1"]
        );
    }

    #[test]
    fn client_and_node_certificates_are_distinct() {
        let dir = tempfile::tempdir().unwrap();
        let users = names(&["alice", "bob@example.com", "jos\u{e9}"]);
        assert_eq!(ensure_clients(dir.path(), &users).unwrap().names, users);
        assert!(ensure_clients(dir.path(), &users).unwrap().names.is_empty());
        for user in &users {
            let existing =
                ExistingCertificate::read(&dir.path().join(format!("{user}.pem"))).unwrap();
            assert!(
                existing.is_client_only && existing.names.is_empty(),
                "{user}"
            );
        }
        // Neither kind may overwrite the other.
        ensure_nodes(dir.path(), &["node1"], &[]);
        let as_node = ensure(dir.path(), &names(&["alice"]), &[]).unwrap_err();
        assert!(
            as_node.to_string().contains("a client's certificate"),
            "{as_node}"
        );
        let as_client = ensure_clients(dir.path(), &names(&["node1"])).unwrap_err();
        assert!(
            as_client.to_string().contains("a node's certificate"),
            "{as_client}"
        );
    }

    #[test]
    fn missing_ca_key_regenerates_all_certificates() {
        let dir = tempfile::tempdir().unwrap();
        ensure_nodes(dir.path(), &["node1", "node2"], &[]);
        let previous = fs::read(dir.path().join("node1.pem")).unwrap();
        fs::remove_file(dir.path().join("ca.key")).unwrap();
        ensure_nodes(dir.path(), &["node1"], &[]);
        assert_ne!(fs::read(dir.path().join("node1.pem")).unwrap(), previous);
        assert_eq!(
            ensure_nodes(dir.path(), &["node1", "node2"], &[]),
            ["node2"],
            "node2 was signed by the previous CA"
        );
    }

    /// Writes a CA that expires after `expires_in`, with an Ed25519 key as earlier releases
    /// generated.
    fn write_ca(dir: &Path, expires_in: Duration) {
        let mut parameters = CertificateParams::new(Vec::new()).unwrap();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        set_validity(&mut parameters, expires_in);
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let certificate = parameters.self_signed(&key).unwrap();
        fs::write(dir.join("ca.key"), key.serialize_pem()).unwrap();
        fs::write(dir.join("ca.pem"), certificate.pem()).unwrap();
    }

    /// Writes a node certificate, signed by the CA in `dir`, that expires after `expires_in`.
    fn write_node_certificate(dir: &Path, name: &str, expires_in: Duration) {
        let hosts = ["warren-node", name, "old.example", "10.0.0.1"];
        let mut parameters = CertificateParams::new(names(&hosts)).unwrap();
        set_validity(&mut parameters, expires_in);
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let certificate = parameters.signed_by(&key, &load_ca(dir).unwrap()).unwrap();
        fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
        fs::write(dir.join(format!("{name}.pem")), certificate.pem()).unwrap();
    }

    #[test]
    fn expiring_certificate_is_renewed_with_same_names() {
        let dir = tempfile::tempdir().unwrap();
        let existing = |name: &str| ExistingCertificate::read(&dir.path().join(name)).unwrap();
        let nodes = ["node1", "node2"];
        write_ca(dir.path(), Duration::days(2));
        write_node_certificate(dir.path(), "node1", Duration::days(29));
        write_node_certificate(dir.path(), "node2", Duration::days(31));
        let ca = fs::read(dir.path().join("ca.pem")).unwrap();
        assert_eq!(ensure_nodes(dir.path(), &nodes, &[]), ["node1"]);
        assert_eq!(fs::read(dir.path().join("ca.pem")).unwrap(), ca);
        let renewed = existing("node1.pem");
        assert_eq!(
            renewed.names,
            ["warren-node", "node1", "old.example", "10.0.0.1"]
        );
        let left = renewed.not_after - now();
        assert!(
            left > Duration::days(729) && left <= LEAF_VALIDITY,
            "{left}"
        );
        assert!(ensure_nodes(dir.path(), &nodes, &[]).is_empty());

        write_ca(dir.path(), Duration::days(-1));
        let expired_on = existing("ca.pem").not_after.date().to_string();
        let generated = ensure(dir.path(), &names(&nodes), &[]).unwrap();
        assert_eq!(generated.names, nodes);
        assert_eq!(generated.ca, Some(NewCa::Renewed { expired_on }));
        assert!(existing("ca.pem").not_after - now() > Duration::days(3649));
    }

    #[test]
    fn corrupt_ca_reports_remedy() {
        let dir = tempfile::tempdir().unwrap();
        ensure_nodes(dir.path(), &["node1"], &[]);
        fs::write(dir.path().join("ca.pem"), "spoilt").unwrap();
        let error = ensure(dir.path(), &names(&["node2"]), &[]).unwrap_err();
        assert!(
            error.to_string().contains("remove that directory"),
            "{error}"
        );
    }

    #[test]
    fn non_ascii_node_name_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let error = ensure(dir.path(), &names(&["n\u{f6}de"]), &[]).unwrap_err();
        assert!(matches!(error, Error::Certificate { .. }), "{error}");
    }
}
