//! A CA of one's own and the certificates under it: nodes', for the links between them and, with
//! the hosts' names in them, for whoever connects to them; and clients', which log in with them.
//!
//! Made once and kept while they do: a node that is down while a new CA is made could not join
//! again. One that has ended, or will soon, lacks a name that is asked for, or is of a CA that has
//! been replaced, is made anew, so that a cluster that is started today runs tomorrow. Keys are
//! P-256 in PKCS#8, which OpenSSL, Java, Python and browsers read.
//!
//! A node's certificate carries `warren-node`, which makes its holder a node, and the node's name,
//! and serves at both ends of a link. A client's has the user's name as its subject, is good for a
//! client's end only, and opens no link.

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

use crate::known::{Known, is_same};

mod known;

/// The name that every node's certificate carries beside its own.
const ANY_NODE: &str = "warren-node";

/// Before now, for machines whose clocks are behind.
const BEGUN: Duration = Duration::days(1);
const CA_LASTS: Duration = Duration::days(3650);
/// Some browsers and phones take no server's certificate that lasts longer than 825 days.
const LASTS: Duration = Duration::days(730);
/// A certificate that ends within this time is made anew.
const RENEWED_BEFORE: Duration = Duration::days(30);

/// Certificates that could not be made.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or folder cannot be read or written.
    #[error("cannot {what} {path}: {source}")]
    File {
        /// The operation that failed.
        what: &'static str,
        /// With what.
        path: PathBuf,
        /// Why not.
        source: std::io::Error,
    },
    /// The CA that is there is no use.
    #[error(
        "the CA in {folder} is unusable ({source}); remove that folder, and all certificates are made anew"
    )]
    Authority {
        /// Where it lies.
        folder: PathBuf,
        /// The cause.
        source: rcgen::Error,
    },
    /// A certificate of that name is there that is of another kind.
    #[error(
        "{path} is {whose} certificate, which would be lost: name another folder, or remove it and its key"
    )]
    Kind {
        /// Its file.
        path: PathBuf,
        /// The kind of holder that it was made for.
        whose: &'static str,
    },
    /// A name cannot stand in a certificate, or no key could be made.
    #[error("cannot make the certificate of {name}: {source}")]
    Certificate {
        /// The holder's name.
        name: String,
        /// Why not.
        source: rcgen::Error,
    },
}

type Result<T> = std::result::Result<T, Error>;

/// The certificates that were made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Made {
    /// The names that got a certificate, of those that were asked for; all if there is a new CA.
    pub names: Vec<String>,
    /// The CA, if it is new.
    pub ca: Option<NewCa>,
}

/// Why there is a new CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewCa {
    /// There was none, or not all of it.
    First,
    /// The one that was there had ended: what it has signed is of no use any more.
    Renewed {
        /// The day of its end.
        ended: String,
    },
}

/// The holders that are to have certificates.
#[derive(Clone, Copy)]
enum Holders<'a> {
    /// Nodes that clients reach under these names and addresses.
    Nodes(&'a [String]),
    /// Users of clients.
    Clients,
}

/// Makes what is missing in `folder` for these nodes, or does not do any more: `ca.pem` and
/// `ca.key`, and `NAME.pem` and `NAME.key` of each. Their certificates carry `hosts`, names or
/// addresses, beside the node's own name. A certificate that is made anew also carries the hosts of
/// the one before.
///
/// # Errors
/// When a file cannot be read or written, the CA that is there is no use, a name cannot stand in a
/// certificate, or one is there that is a client's.
pub fn ensure(folder: &Path, nodes: &[String], hosts: &[String]) -> Result<Made> {
    ensure_all(folder, nodes, Holders::Nodes(hosts))
}

/// The same for clients that log in as these users, whose names are their certificates' common
/// names.
///
/// # Errors
/// As [`ensure`], and when a certificate is there that is a node's.
pub fn ensure_clients(folder: &Path, users: &[String]) -> Result<Made> {
    ensure_all(folder, users, Holders::Clients)
}

fn ensure_all(folder: &Path, names: &[String], holders: Holders<'_>) -> Result<Made> {
    fs::create_dir_all(folder).map_err(file("make", folder))?;
    let ca = Known::read(&folder.join("ca.pem"));
    let ended = ca.as_ref().filter(|ca| ca.ends < now());
    let new_ca = match ended {
        _ if !is_there(folder, "ca") => Some(NewCa::First),
        Some(ca) => Some(NewCa::Renewed {
            ended: ca.ends.date().to_string(),
        }),
        None => None,
    };
    let mut made = Made {
        names: Vec::new(),
        ca: new_ca,
    };
    for name in names {
        let does = does(folder, name, holders, ca.as_ref())?;
        if made.ca.is_some() || !does {
            made.names.push(name.clone());
        }
    }
    if made.ca.is_some() {
        make_ca(folder)?;
    }
    if !made.names.is_empty() {
        let issuer = load_ca(folder)?;
        for name in &made.names {
            make(folder, name, holders, &issuer)?;
        }
    }
    Ok(made)
}

/// Whether there is a certificate of that name, with its key.
fn is_there(folder: &Path, name: &str) -> bool {
    ["pem", "key"].map(|ending| folder.join(format!("{name}.{ending}")).is_file()) == [true; 2]
}

/// Whether what is there of that name does; an error if it is of another kind, and would be missed.
fn does(folder: &Path, name: &str, holders: Holders<'_>, ca: Option<&Known>) -> Result<bool> {
    let path = folder.join(format!("{name}.pem"));
    let Some(known) = Known::read(&path) else {
        return Ok(is_there(folder, name));
    };
    let names_do = match holders {
        Holders::Nodes(_) if known.is_clients => {
            return Err(Error::Kind {
                path,
                whose: "a client's",
            });
        }
        Holders::Clients if !known.is_clients => {
            return Err(Error::Kind {
                path,
                whose: "a node's",
            });
        }
        Holders::Nodes(hosts) => {
            let own = [ANY_NODE, name].into_iter();
            let mut wanted = own.chain(hosts.iter().map(String::as_str));
            wanted.all(|name| known.is_for(name))
        }
        Holders::Clients => true,
    };
    let is_of_earlier = ca.is_some_and(|ca| known.is_of_earlier(ca));
    let lasts = known.ends >= now() + RENEWED_BEFORE;
    Ok(is_there(folder, name) && names_do && lasts && !is_of_earlier)
}

fn file<'a>(what: &'static str, path: &'a Path) -> impl Fn(std::io::Error) -> Error + use<'a> {
    move |source| Error::File {
        what,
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

/// Sets from when to when a certificate is valid.
fn lasts(parameters: &mut CertificateParams, long: Duration) {
    let now = now();
    (parameters.not_before, parameters.not_after) = (now - BEGUN, now + long);
}

fn make_ca(folder: &Path) -> Result<()> {
    let signed = || {
        let mut parameters = CertificateParams::new(Vec::new())?;
        parameters
            .distinguished_name
            .push(DnType::CommonName, "Warren CA");
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        lasts(&mut parameters, CA_LASTS);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((parameters.self_signed(&key)?, key))
    };
    let (certificate, key) = signed().map_err(|source| Error::Certificate {
        name: "the CA".to_owned(),
        source,
    })?;
    write(&folder.join("ca.key"), &key.serialize_pem(), 0o600)?;
    write(&folder.join("ca.pem"), &certificate.pem(), 0o644)
}

fn load_ca(folder: &Path) -> Result<Issuer<'static, KeyPair>> {
    let read = |name: &str| {
        let path = folder.join(name);
        fs::read_to_string(&path).map_err(file("read", &path))
    };
    let unusable = |source| Error::Authority {
        folder: folder.to_owned(),
        source,
    };
    let key = KeyPair::from_pem(&read("ca.key")?).map_err(unusable)?;
    Issuer::from_ca_cert_pem(&read("ca.pem")?, key).map_err(unusable)
}

fn make(
    folder: &Path,
    name: &str,
    holders: Holders<'_>,
    issuer: &Issuer<'static, KeyPair>,
) -> Result<()> {
    let signed = || {
        let mut parameters = match holders {
            Holders::Nodes(hosts) => of_node(folder, name, hosts)?,
            Holders::Clients => of_client(),
        };
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.use_authority_key_identifier_extension = true;
        lasts(&mut parameters, LASTS);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((parameters.signed_by(&key, issuer)?, key))
    };
    let (certificate, key) = signed().map_err(|source| Error::Certificate {
        name: name.to_owned(),
        source,
    })?;
    write(
        &folder.join(format!("{name}.key")),
        &key.serialize_pem(),
        0o600,
    )?;
    write(
        &folder.join(format!("{name}.pem")),
        &certificate.pem(),
        0o644,
    )
}

fn of_node(
    folder: &Path,
    name: &str,
    hosts: &[String],
) -> std::result::Result<CertificateParams, rcgen::Error> {
    let before = Known::read(&folder.join(format!("{name}.pem")));
    let before = before.map_or(Vec::new(), |known| known.names);
    let mut names = vec![ANY_NODE.to_owned(), name.to_owned()];
    for host in hosts.iter().chain(&before) {
        if !names.iter().any(|name| is_same(name, host)) {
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

fn of_client() -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    parameters
}

/// Writes a file as a whole: a run that is interrupted leaves no half of one.
fn write(path: &Path, text: &str, mode: u32) -> Result<()> {
    let draft = path.with_extension("draft");
    let written = (|| {
        let _ = fs::remove_file(&draft);
        let mut file = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&draft)?;
        file.write_all(text.as_bytes())?;
        fs::rename(&draft, path)
    })();
    written.map_err(file("write", path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    /// Makes nodes' certificates, and says whose.
    fn made(folder: &Path, nodes: &[&str], hosts: &[&str]) -> Vec<String> {
        ensure(folder, &names(nodes), &names(hosts)).unwrap().names
    }

    #[test]
    fn certificates_are_made_once_and_added_to_under_the_same_ca() {
        let folder = tempfile::tempdir().unwrap();
        let read = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
        let first = ensure(folder.path(), &names(&["node1"]), &[]).unwrap();
        assert_eq!(
            (&first.names[..], first.ca),
            (&names(&["node1"])[..], Some(NewCa::First))
        );
        let (ca, first) = (read("ca.pem"), read("node1.pem"));
        let second = ensure(folder.path(), &names(&["node1", "node2"]), &[]).unwrap();
        assert_eq!(
            (&second.names[..], second.ca),
            (&names(&["node2"])[..], None)
        );
        assert_eq!((read("ca.pem"), read("node1.pem")), (ca, first));
        assert!(made(folder.path(), &["node1", "node2"], &[]).is_empty());
        assert_eq!(
            fs::metadata(folder.path().join("node2.key"))
                .unwrap()
                .permissions()
                .mode()
                & 0o777,
            0o600
        );
        assert!(!folder.path().join("node2.draft").exists());
    }

    #[test]
    fn a_certificate_that_lacks_a_name_is_made_anew_with_it() {
        let folder = tempfile::tempdir().unwrap();
        let known = || Known::read(&folder.path().join("node1.pem")).unwrap().names;
        assert_eq!(
            made(folder.path(), &["node1"], &["old.example", "::1"]),
            ["node1"]
        );
        for hosts in [&["OLD.example"][..], &["0:0:0:0:0:0:0:1"], &[]] {
            assert!(
                made(folder.path(), &["node1"], hosts).is_empty(),
                "{hosts:?}"
            );
        }
        assert_eq!(made(folder.path(), &["node1"], &["new.example"]), ["node1"]);
        assert_eq!(
            known(),
            ["warren-node", "node1", "new.example", "old.example", "::1"]
        );
    }

    #[test]
    fn a_clients_certificate_names_the_user_and_is_no_nodes() {
        let folder = tempfile::tempdir().unwrap();
        let users = names(&["alice", "bob@example.com", "jos\u{e9}"]);
        assert_eq!(ensure_clients(folder.path(), &users).unwrap().names, users);
        assert!(
            ensure_clients(folder.path(), &users)
                .unwrap()
                .names
                .is_empty()
        );
        for user in &users {
            let known = Known::read(&folder.path().join(format!("{user}.pem"))).unwrap();
            assert!(known.is_clients && known.names.is_empty(), "{user}");
        }
        // Neither takes the other's place.
        made(folder.path(), &["node1"], &[]);
        let as_node = ensure(folder.path(), &names(&["alice"]), &[]).unwrap_err();
        assert!(
            as_node.to_string().contains("a client's certificate"),
            "{as_node}"
        );
        let as_client = ensure_clients(folder.path(), &names(&["node1"])).unwrap_err();
        assert!(
            as_client.to_string().contains("a node's certificate"),
            "{as_client}"
        );
    }

    #[test]
    fn a_lost_ca_makes_every_certificate_anew() {
        let folder = tempfile::tempdir().unwrap();
        made(folder.path(), &["node1", "node2"], &[]);
        let before = fs::read(folder.path().join("node1.pem")).unwrap();
        fs::remove_file(folder.path().join("ca.key")).unwrap();
        made(folder.path(), &["node1"], &[]);
        assert_ne!(fs::read(folder.path().join("node1.pem")).unwrap(), before);
        assert_eq!(
            made(folder.path(), &["node1", "node2"], &[]),
            ["node2"],
            "the lost one has signed it"
        );
    }

    /// Puts a CA there that ends so soon, with a key as earlier releases made them.
    fn put_ca(folder: &Path, ends_in: Duration) {
        let mut parameters = CertificateParams::new(Vec::new()).unwrap();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        lasts(&mut parameters, ends_in);
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let certificate = parameters.self_signed(&key).unwrap();
        fs::write(folder.join("ca.key"), key.serialize_pem()).unwrap();
        fs::write(folder.join("ca.pem"), certificate.pem()).unwrap();
    }

    /// Puts a node's certificate of that CA there that ends so soon.
    fn put_node(folder: &Path, name: &str, ends_in: Duration) {
        let hosts = ["warren-node", name, "old.example", "10.0.0.1"];
        let mut parameters = CertificateParams::new(names(&hosts)).unwrap();
        lasts(&mut parameters, ends_in);
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let certificate = parameters
            .signed_by(&key, &load_ca(folder).unwrap())
            .unwrap();
        fs::write(folder.join(format!("{name}.key")), key.serialize_pem()).unwrap();
        fs::write(folder.join(format!("{name}.pem")), certificate.pem()).unwrap();
    }

    #[test]
    fn what_ends_is_made_anew_with_its_names() {
        let folder = tempfile::tempdir().unwrap();
        let known = |name: &str| Known::read(&folder.path().join(name)).unwrap();
        let nodes = ["node1", "node2"];
        put_ca(folder.path(), Duration::days(2));
        put_node(folder.path(), "node1", Duration::days(29));
        put_node(folder.path(), "node2", Duration::days(31));
        let ca = fs::read(folder.path().join("ca.pem")).unwrap();
        assert_eq!(made(folder.path(), &nodes, &[]), ["node1"]);
        assert_eq!(fs::read(folder.path().join("ca.pem")).unwrap(), ca);
        let renewed = known("node1.pem");
        assert_eq!(
            renewed.names,
            ["warren-node", "node1", "old.example", "10.0.0.1"]
        );
        let left = renewed.ends - now();
        assert!(left > Duration::days(729) && left <= LASTS, "{left}");
        assert!(made(folder.path(), &nodes, &[]).is_empty());

        put_ca(folder.path(), Duration::days(-1));
        let ended = known("ca.pem").ends.date().to_string();
        let made = ensure(folder.path(), &names(&nodes), &[]).unwrap();
        assert_eq!(made.names, nodes);
        assert_eq!(made.ca, Some(NewCa::Renewed { ended }));
        assert!(known("ca.pem").ends - now() > Duration::days(3649));
    }

    #[test]
    fn a_spoilt_ca_says_what_to_do() {
        let folder = tempfile::tempdir().unwrap();
        made(folder.path(), &["node1"], &[]);
        fs::write(folder.path().join("ca.pem"), "spoilt").unwrap();
        let error = ensure(folder.path(), &names(&["node2"]), &[]).unwrap_err();
        assert!(error.to_string().contains("remove that folder"), "{error}");
    }

    #[test]
    fn a_name_that_no_certificate_can_carry_is_told() {
        let folder = tempfile::tempdir().unwrap();
        let error = ensure(folder.path(), &names(&["n\u{f6}de"]), &[]).unwrap_err();
        assert!(matches!(error, Error::Certificate { .. }), "{error}");
    }
}
