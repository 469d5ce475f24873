//! `warrenctl cluster prepare-join`: validates a new node against the cluster and writes its
//! configuration.
//!
//! The command does not change the cluster. A node joins on startup if it has the cluster's name,
//! the names and addresses of some members, and a certificate signed by the cluster's CA. The
//! command therefore only writes the configuration file and prints the remaining steps.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use warren_api_types::cluster::ClusterMember;

use crate::commands::{Context, cluster};
use crate::failure::Failure;
use crate::output;

/// Arguments of `cluster prepare-join`.
#[derive(Debug, clap::Args)]
pub struct Join {
    /// Node name: a new one, or the name of a permanently lost node to replace.
    node: String,
    /// UDP address for peer connections.
    #[arg(long, value_name = "ADDRESS:PORT")]
    address: SocketAddr,
    /// AMQP listen address.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:5672")]
    amqp: SocketAddr,
    /// HTTP listen address.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:15672")]
    http: SocketAddr,
    /// Data directory on the new node.
    #[arg(long, default_value = "warren-data")]
    data_dir: PathBuf,
    /// Directory with ca.pem, NAME.pem and NAME.key, relative to the configuration file.
    #[arg(long, default_value = "certificates")]
    certificates: PathBuf,
    /// Write the configuration to this new file instead of standard output.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Checks that the node can join, and writes its configuration.
pub fn join(context: &Context, options: &Join) -> Result<(), Failure> {
    let response = cluster::fetch_cluster(context)?;
    let members = &response.members;
    let replaces = validate_join(options, members)?;
    if response.leader.is_none() {
        return Err(Failure::Unavailable(
            "the cluster has no leader and cannot accept a new node until it has one; see `warrenctl cluster status`".to_owned(),
        ));
    }
    let mut settings = response.shared_settings.clone();
    settings.insert(
        "cluster.shards".to_owned(),
        cluster::fetch_ring(context)?.shards.into(),
    );
    let text = render_config(options, members, &settings);
    match &options.out {
        None => output::write(&text)?,
        Some(file) => {
            let mut new = std::fs::OpenOptions::new();
            let written = new.write(true).create_new(true).open(file);
            written
                .and_then(|mut file| std::io::Write::write_all(&mut file, text.as_bytes()))
                .map_err(|error| Failure::Output(format!("{}: {error}", file.display())))?;
        }
    }
    let file = options
        .out
        .as_deref()
        .map(|file| file.display().to_string());
    let file = file.unwrap_or_else(|| "FILE".to_owned());
    let node = &options.node;
    if replaces {
        context.print_status(&format!(
            "'{node}' is down; the new node replaces it and needs an empty data directory"
        ));
    }
    if let Some(ca) = untrusted_ca(options, &response.authorities) {
        let queried_node = &response.node;
        context.print_status(&format!(
            "{} is NOT THE CA of '{queried_node}', so the two nodes would reject each other; use that node's CA (tls.ca in its configuration), and sign the certificate of '{node}' with it",
            ca.display()
        ));
    }
    let nodes = members.len() + usize::from(!replaces);
    context.print_status(&next_steps(options, &file, nodes));
    Ok(())
}

/// Returns the remaining steps, one per line. `nodes` is the cluster's size after the join.
fn next_steps(options: &Join, file: &str, nodes: usize) -> String {
    let (node, certificates) = (&options.node, options.certificates.display());
    format!(
        "next steps:\n\
         1. `warrenctl cert generate {node} --folder DIR`, where DIR is the directory that contains ca.key (for the development cluster: cluster-config/certificates)\n\
         2. copy ca.pem, {node}.pem and {node}.key from there into {certificates}, relative to {file}\n\
         3. on the new node, run `warren --config {file}`\n\
         4. `warrenctl cluster await-ready --nodes {nodes}`"
    )
}

/// Returns the path of the new node's CA file if the selected node does not trust that CA.
/// `trusted` lists fingerprints.
fn untrusted_ca(options: &Join, trusted: &[String]) -> Option<PathBuf> {
    let config_dir = options.out.as_deref().and_then(Path::parent);
    let file = options.certificates.join("ca.pem");
    let file = config_dir.map_or(file.clone(), |config_dir| config_dir.join(file));
    // A missing file may be copied in later, and the node itself reports an unreadable one.
    let text = warren_text::read_pem(&file).ok()?;
    let certificates = CertificateDer::pem_slice_iter(text.as_bytes());
    let certificates: Vec<_> = certificates.collect::<Result<_, _>>().ok()?;
    let is_trusted = |certificate| trusted.contains(&fingerprint(certificate));
    (!certificates.is_empty() && !certificates.iter().any(is_trusted)).then_some(file)
}

fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    HEXLOWER.encode(&Sha256::digest(certificate))
}

/// Checks that the name and address are available. Returns whether the node replaces a member that
/// is down.
fn validate_join(options: &Join, members: &[ClusterMember]) -> Result<bool, Failure> {
    let Join { node, address, .. } = options;
    let existing = members.iter().find(|member| member.name == *node);
    if existing.is_some_and(|member| member.up) {
        return Err(Failure::Data(format!(
            "node '{node}' is already running in this cluster; choose another name"
        )));
    }
    let mut others = members.iter().filter(|member| member.name != *node);
    if let Some(other) = others.find(|member| member.address == Some(address.to_string())) {
        return Err(Failure::Data(format!(
            "{address} is the address of node '{}'; choose another port",
            other.name
        )));
    }
    Ok(existing.is_some())
}

fn render_config(
    options: &Join,
    members: &[ClusterMember],
    settings: &BTreeMap<String, Value>,
) -> String {
    let quoted = |text: &str| toml::Value::String(text.to_owned()).to_string();
    let path = |path: &std::path::Path| quoted(&path.to_string_lossy());
    let Join {
        node,
        address,
        amqp,
        http,
        ..
    } = options;
    let peer = |name: &str, address: &str| {
        format!(
            "    {{ name = {}, address = {} }},\n",
            quoted(name),
            quoted(address)
        )
    };
    let running_peers = members.iter().filter_map(|member| {
        let (name, address) = (&member.name, member.address.as_ref()?);
        (name != node && member.up).then(|| peer(name, address))
    });
    let peers: String = running_peers
        .chain([peer(node, &address.to_string())])
        .collect();
    let file = |name: &str| path(&options.certificates.join(name));
    let mut sections = group_by_section(settings);
    let cluster = sections.remove("cluster").unwrap_or_default();
    let others: Vec<String> = sections
        .iter()
        .map(|(name, keys)| format!("[{name}]\n{keys}\n"))
        .collect();
    format!(
        "# Configuration of node {node}, which joins the cluster of the peers below.\n\n\
         [node]\nname = {}\ndata_dir = {}\n\n\
         [amqp]\nlisten = \"{amqp}\"\n\n\
         [http]\nlisten = \"{http}\"\n\n\
         [cluster]\n{cluster}listen = \"{address}\"\npeers = [\n{peers}]\n\n\
         {}[tls]\nca = {}\ncertificate = {}\nkey = {}\n",
        quoted(node),
        path(&options.data_dir),
        others.concat(),
        file("ca.pem"),
        file(&format!("{node}.pem")),
        file(&format!("{node}.key")),
    )
}

/// Turns keys of the form `section.name` into a table for each section.
fn group_by_section(settings: &BTreeMap<String, Value>) -> BTreeMap<&str, toml::Table> {
    let mut sections: BTreeMap<&str, toml::Table> = BTreeMap::new();
    for (key, value) in settings {
        if let Some((section, name)) = key.split_once('.')
            && let Ok(value) = serde_json::from_value::<toml::Value>(value.clone())
        {
            sections
                .entry(section)
                .or_default()
                .insert(name.to_owned(), value);
        }
    }
    sections
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn options(node: &str, port: u16) -> Join {
        Join {
            node: node.to_owned(),
            address: ([127, 0, 0, 1], port).into(),
            amqp: ([127, 0, 0, 1], 1).into(),
            http: ([127, 0, 0, 1], 2).into(),
            data_dir: "data \"4\"".into(),
            certificates: "certs".into(),
            out: None,
        }
    }

    fn members() -> Vec<ClusterMember> {
        let member = |number, up| ClusterMember {
            name: format!("node{number}"),
            address: Some(format!("127.0.0.1:767{number}")),
            up,
            ..ClusterMember::default()
        };
        vec![member(1, true), member(2, false)]
    }

    #[test]
    fn name_or_address_in_use_is_rejected() {
        assert_eq!(
            validate_join(&options("node4", 7674), &members()),
            Ok(false)
        );
        assert_eq!(validate_join(&options("node2", 7672), &members()), Ok(true));
        for (node, port) in [("node1", 7674), ("node4", 7671)] {
            let failure = validate_join(&options(node, port), &members()).unwrap_err();
            assert_eq!(failure.exit_code(), 65, "{failure}");
        }
    }

    #[test]
    fn untrusted_ca_next_to_config_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let options = Join {
            out: Some(dir.path().join("node4.toml")),
            ..options("node4", 7674)
        };
        assert_eq!(
            untrusted_ca(&options, &["00".into()]),
            None,
            "the CA file does not exist yet"
        );
        let certificates = dir.path().join("certs");
        warren_certificates::ensure(&certificates, &["node4".to_owned()], &[]).unwrap();
        let ca = certificates.join("ca.pem");
        assert_eq!(untrusted_ca(&options, &["00".into()]), Some(ca.clone()));
        let own = fingerprint(&CertificateDer::from_pem_file(&ca).unwrap());
        assert_eq!(untrusted_ca(&options, &["00".into(), own]), None);
        let marked = format!("\u{feff}{}", std::fs::read_to_string(&ca).unwrap());
        std::fs::write(&ca, marked).unwrap();
        assert_eq!(untrusted_ca(&options, &["00".into()]), Some(ca));
    }

    #[test]
    fn next_steps_explain_where_ca_is() {
        let steps = next_steps(&options("node4", 7674), "node4.toml", 3);
        let lines: Vec<&str> = steps.lines().collect();
        assert_eq!(lines.len(), 5, "{steps}");
        assert!(
            lines[1].contains("cert generate node4 --folder")
                && lines[1].contains("contains ca.key")
        );
        assert!(lines[4].ends_with("await-ready --nodes 3`"), "{steps}");
    }

    #[test]
    fn config_is_valid_toml_and_lists_running_peers() {
        let settings = BTreeMap::from([
            ("cluster.shards".to_owned(), Value::from(12)),
            ("default.vhost".to_owned(), Value::from("a \"b\"")),
        ]);
        let text = render_config(&options("node4", 7674), &members(), &settings);
        let file: toml::Table = text.parse().unwrap();
        assert_eq!(file["default"]["vhost"].as_str(), Some("a \"b\""));
        assert_eq!(file["node"]["data_dir"].as_str(), Some("data \"4\""));
        assert_eq!(file["cluster"]["shards"].as_integer(), Some(12));
        let peers = file["cluster"]["peers"].as_array().unwrap();
        let names: Vec<_> = peers.iter().map(|peer| peer["name"].as_str()).collect();
        assert_eq!(names, [Some("node1"), Some("node4")]);
        assert_eq!(file["tls"]["key"].as_str(), Some("certs/node4.key"));
    }
}
