//! `warren --check`: validates the files and addresses that a configuration refers to, as startup
//! would.
//!
//! The check writes nothing and binds no configured port, so it can run while the node is running.

use crate::config::{ConfigError, ConfigFile};
use crate::data_dir::{member_file, ownership};
use crate::definitions::StartupDefinitions;
use crate::listen::tls::{ClientTls, ClientTlsError, read_certificates};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use warren_transport::{Tls, TlsError};

/// Runs the checks that [`ConfigFile::load`] does not.
pub(crate) fn check_config(file: &ConfigFile, path: Option<&Path>) -> Result<(), ConfigError> {
    file.auth_settings()?;
    let config_dir = file.sources.dir();
    let first_problem = check_peer_tls(file, config_dir)
        .or_else(|| check_client_tls(file, config_dir))
        .or_else(|| check_listeners(file))
        .or_else(|| check_peers(file))
        .or_else(|| check_paths(file, config_dir));
    match first_problem {
        Some((key, problem)) => Err(file.sources.key_error(&key, problem)),
        None => StartupDefinitions::read(file).and_then(|_| ownership::check(file, path)),
    }
}

/// The first invalid key and a description of its problem, if any.
type KeyProblem = Option<(String, String)>;

fn check_peer_tls(file: &ConfigFile, config_dir: &Path) -> KeyProblem {
    let (section, name) = (file.tls.as_ref()?, &file.node.name);
    let [certificate, key, ca] =
        [&section.certificate, &section.key, &section.ca].map(|path| config_dir.join(path));
    let error = match Tls::load(&certificate, &key, &ca) {
        Ok(tls) => {
            let checks_names = section.check_names && file.cluster.size() > 1;
            let problem = format!(
                "the certificate does not contain the node name \"{name}\", so other nodes would reject it"
            );
            return (checks_names && !tls.has_name(name))
                .then(|| ("tls.certificate".into(), problem));
        }
        Err(error) => error,
    };
    let bad_path = match &error {
        TlsError::Read { file, .. }
        | TlsError::Content { file, .. }
        | TlsError::KeyMismatch { key: file, .. }
        | TlsError::Unacceptable {
            certificate: file, ..
        } => Path::new(file),
    };
    let keys = [
        ("tls.certificate", certificate),
        ("tls.key", key),
        ("tls.ca", ca),
    ];
    let key = keys.iter().find(|(_, path)| path == bad_path);
    Some((key.map_or("tls", |(key, _)| key).into(), error.to_string()))
}

fn check_client_tls(file: &ConfigFile, config_dir: &Path) -> KeyProblem {
    let error = ClientTls::load(file.client_tls.clone()?, config_dir.to_owned()).err()?;
    let key = match &error {
        ClientTlsError::File { key, .. } => key,
        ClientTlsError::Pair(_) => "key",
        ClientTlsError::Authority { .. } => "ca",
    };
    Some((format!("client_tls.{key}"), error.to_string()))
}

/// Finds two listeners that would bind the same TCP port.
fn check_listeners(file: &ConfigFile) -> KeyProblem {
    let is_upgraded = member_file::read(&file.node.data_dir)
        .is_some_and(|data| !warren_transport::is_created_since_1_1(data.cluster));
    let listeners = file.listeners().into_iter();
    let listeners =
        listeners.filter(|(key, ..)| !(is_upgraded && file.is_only_for_new_clusters(key)));
    let all = listeners.flat_map(|(key, _, addresses)| addresses.iter().map(move |a| (key, *a)));
    let mut earlier: Vec<(&str, SocketAddr)> = Vec::new();
    for (key, address) in all.filter(|(_, address)| address.port() != 0) {
        let collides = |(_, other): &&(&str, SocketAddr)| {
            let is_any = address.ip().is_unspecified() || other.ip().is_unspecified();
            let overlaps =
                other.ip() == address.ip() || (is_any && other.is_ipv4() == address.is_ipv4());
            overlaps && other.port() == address.port()
        };
        if let Some((other, _)) = earlier.iter().find(collides) {
            return Some((
                key.into(),
                format!("port {} is also used by {other}", address.port()),
            ));
        }
        earlier.push((key, address));
    }
    None
}

/// Finds two peers with the same address.
fn check_peers(file: &ConfigFile) -> KeyProblem {
    let mut names = BTreeMap::new();
    file.cluster.peers.iter().find_map(|peer| {
        let other = names.insert(&peer.address, &peer.name)?;
        let problem = format!("\"{other}\" and \"{}\" have the same address", peer.name);
        Some(("cluster.peers".into(), problem))
    })
}

fn check_paths(file: &ConfigFile, config_dir: &Path) -> KeyProblem {
    let data = &file.node.data_dir;
    if data.exists() && !data.is_dir() {
        return Some((
            "node.data_dir".into(),
            format!("{} is not a directory", data.display()),
        ));
    }
    if let Some(ca) = &file.tracing.otlp_ca
        && let Err(problem) = read_certificates(&config_dir.join(ca))
    {
        return Some(("tracing.otlp_ca".into(), problem.to_string()));
    }
    if let Some(dir) = &file.links.certificate_dir
        && !config_dir.join(dir).is_dir()
    {
        return Some((
            "links.certificate_dir".into(),
            format!("{} is not a directory", dir.display()),
        ));
    }
    // A relative path cannot be checked, because it depends on the node's working directory.
    let dir = file.audit.file.as_ref()?.parent()?;
    let problem = format!("directory {} does not exist", dir.display());
    (dir.is_absolute() && !dir.is_dir()).then(|| ("audit.file".into(), problem))
}
