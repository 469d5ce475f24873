//! `warren --check`: the files that a configuration names, read as a start would read them.
//!
//! Nothing is written and no port is opened, so a check can run beside the node.

use crate::config::{File, line_of};
use crate::tls::{ClientTls, ClientTlsError, read_certificates};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use warren_transport::{Tls, TlsError};

/// A key whose file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {key}: {problem}")]
pub(crate) struct Mistake {
    /// The configuration file, with the key's line.
    place: String,
    key: String,
    problem: String,
}

/// Checks what [`File::load`] has not, which read `file` from `path`.
pub(crate) fn files(file: &File, path: &Path) -> Result<(), Mistake> {
    let beside = crate::beside(Some(path));
    let found = links(file, &beside)
        .or_else(|| clients(file, &beside))
        .or_else(|| listeners(file))
        .or_else(|| peers(file))
        .or_else(|| others(file, &beside));
    let Some((key, problem)) = found else {
        return Ok(());
    };
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let line = line_of(&text, &key).map_or_else(String::new, |line| format!(":{line}"));
    let place = format!("{}{line}", path.display());
    Err(Mistake {
        place,
        key,
        problem,
    })
}

/// A key and its problem, if there is one.
type Found = Option<(String, String)>;

fn links(file: &File, beside: &Path) -> Found {
    let (section, name) = (file.tls.as_ref()?, &file.node.name);
    let [certificate, key, ca] =
        [&section.certificate, &section.key, &section.ca].map(|path| beside.join(path));
    let error = match Tls::load(&certificate, &key, &ca) {
        Ok(tls) => {
            let is_asked = section.check_names && file.cluster.peers.len() > 1;
            let problem = format!("other nodes would refuse it: it lacks the name \"{name}\"");
            return (is_asked && !tls.is_for(name)).then(|| ("tls.certificate".into(), problem));
        }
        Err(error) => error,
    };
    let wrong = match &error {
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
    let key = keys.iter().find(|(_, path)| path == wrong);
    Some((key.map_or("tls", |(key, _)| key).into(), error.to_string()))
}

fn clients(file: &File, beside: &Path) -> Found {
    let error = ClientTls::load(file.client_tls.clone()?, beside.to_owned(), Vec::new()).err()?;
    let key = match &error {
        ClientTlsError::File { key, .. } => key,
        ClientTlsError::Pair(_) => "key",
        ClientTlsError::Authority { .. } => "ca",
    };
    Some((format!("client_tls.{key}"), error.to_string()))
}

/// Two listeners that want the same TCP port.
fn listeners(file: &File) -> Found {
    let all = [
        ("amqp.listen", Some(file.amqp.listen)),
        ("amqp.tls_listen", file.amqp.tls_listen),
        ("http.listen", Some(file.http.listen)),
        ("http.tls_listen", file.http.tls_listen),
    ];
    let mut earlier: Vec<(&str, SocketAddr)> = Vec::new();
    for (key, address) in all {
        let Some(address) = address.filter(|address| address.port() != 0) else {
            continue;
        };
        let collides = |(_, other): &&(&str, SocketAddr)| {
            let is_any = address.ip().is_unspecified() || other.ip().is_unspecified();
            let meet =
                other.ip() == address.ip() || (is_any && other.is_ipv4() == address.is_ipv4());
            meet && other.port() == address.port()
        };
        if let Some((other, _)) = earlier.iter().find(collides) {
            return Some((
                key.into(),
                format!("{other} has port {}, too", address.port()),
            ));
        }
        earlier.push((key, address));
    }
    None
}

/// Two nodes at one address.
fn peers(file: &File) -> Found {
    let mut names = BTreeMap::new();
    file.cluster.peers.iter().find_map(|peer| {
        let other = names.insert(&peer.address, &peer.name)?;
        let problem = format!("\"{other}\" and \"{}\" have the same address", peer.name);
        Some(("cluster.peers".into(), problem))
    })
}

fn others(file: &File, beside: &Path) -> Found {
    let data = &file.node.data_dir;
    if data.exists() && !data.is_dir() {
        return Some((
            "node.data_dir".into(),
            format!("{} is no folder", data.display()),
        ));
    }
    if let Some(ca) = &file.tracing.otlp_ca
        && let Err(problem) = read_certificates(&beside.join(ca))
    {
        return Some(("tracing.otlp_ca".into(), problem));
    }
    // A relative path depends on where the node is started.
    let folder = file.audit.file.as_ref()?.parent()?;
    let problem = format!("there is no folder {}", folder.display());
    (folder.is_absolute() && !folder.is_dir()).then(|| ("audit.file".into(), problem))
}
