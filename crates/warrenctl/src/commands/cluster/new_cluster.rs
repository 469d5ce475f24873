//! `warrenctl cluster new`: generates configuration files and certificates for a new cluster.
//!
//! The command runs locally. Each node gets a directory to install as its `/etc/warren`. The CA's
//! private key is kept in a separate directory and is never copied to a node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::commands::local::config::EXAMPLE;
use crate::failure::Failure;
use crate::output;

/// Name of the CA's directory, next to those of the nodes.
const CA_DIR: &str = "ca";
const PEER_PORT: u16 = 7671;
const PORTS: [u16; 3] = [5672, 15672, PEER_PORT];
/// Maximum length of a name, which must fit in a file name together with an extension.
const NAME_BYTES_MAX: usize = 200;

/// Arguments of `cluster new`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Node names, each with the host name or address that its peers use to reach it; HOST defaults
    /// to NAME.
    #[arg(long, required = true, value_delimiter = ',', value_name = "NAME[=HOST],…", value_parser = member)]
    nodes: Vec<Member>,
    /// Cluster name.
    #[arg(long, default_value = "warren")]
    name: String,
    /// Output directory, which must be new or empty.
    #[arg(long, visible_alias = "dir", default_value = "warren-cluster")]
    folder: PathBuf,
}

#[derive(Clone, Debug)]
struct Member {
    name: String,
    host: String,
}

fn member(text: &str) -> Result<Member, String> {
    let (name, host) = text.split_once('=').unwrap_or((text, text));
    if !is_host_name(name) || name == CA_DIR {
        return Err(format!(
            "invalid node name '{name}': it must be a valid host name other than '{CA_DIR}', as in node1=10.0.0.1"
        ));
    }
    if !is_host_name(host) && host.parse::<IpAddr>().is_err() {
        return Err(format!(
            "'{host}' is neither a host name nor an IP address; do not include a port"
        ));
    }
    Ok(Member {
        name: name.to_owned(),
        host: host.to_owned(),
    })
}

fn is_host_name(text: &str) -> bool {
    let is_name = rustls::pki_types::DnsName::try_from(text).is_ok();
    is_name && text.len() <= NAME_BYTES_MAX
}

impl Member {
    fn address(&self) -> String {
        match self.host.parse() {
            Ok(ip) => SocketAddr::new(ip, PEER_PORT).to_string(),
            Err(_) => format!("{}:{PEER_PORT}", self.host),
        }
    }

    fn listen_ip(&self) -> IpAddr {
        match self.host.parse::<IpAddr>() {
            // Binding only its own loopback address lets several nodes share a machine.
            Ok(ip) if ip.is_loopback() => ip,
            Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            Ok(IpAddr::V4(_)) | Err(_) => Ipv4Addr::UNSPECIFIED.into(),
        }
    }
}

/// Writes the node directories and prints the installation steps.
pub fn run(options: &Options, quiet: bool) -> Result<(), Failure> {
    validate_options(options)?;
    let ca = options.folder.join(CA_DIR);
    let mut summary = String::new();
    for node in &options.nodes {
        let (name, host) = ([node.name.clone()], [node.host.clone()]);
        warren_certificates::ensure(&ca, &name, &host)
            .map_err(|error| Failure::Output(error.to_string()))?;
        let node_dir = options.folder.join(&node.name);
        write_node_dir(options, node, &ca, &node_dir)
            .map_err(|error| Failure::Output(format!("{}: {error}", node_dir.display())))?;
        summary += &format!("created {} for {}\n", node_dir.display(), node.host);
    }
    if quiet {
        return Ok(());
    }
    output::write(&format!(
        "{summary}Keep {} private: its key signs the certificates of future nodes. On each machine, run as root with that node's directory as DIR:\n  \
         cp -r DIR/. /etc/warren/ && chown -R warren /etc/warren/certificates\n  \
         systemctl enable --now warren\n",
        ca.display()
    ))
}

fn validate_options(
    Options {
        nodes, folder: dir, ..
    }: &Options,
) -> Result<(), Failure> {
    for (index, node) in nodes.iter().enumerate() {
        let conflicts = |other: &&Member| {
            other.name.eq_ignore_ascii_case(&node.name)
                || other.host.eq_ignore_ascii_case(&node.host)
        };
        if let Some(other) = nodes[..index].iter().find(conflicts) {
            return Err(Failure::Usage(format!(
                "nodes '{}' and '{}' must have different names and hosts",
                other.name, node.name
            )));
        }
    }
    let is_local = |node: &&Member| node.listen_ip().is_loopback();
    let is_remote = |node: &&Member| !is_local(node) && node.host.parse::<IpAddr>().is_ok();
    if let (Some(local), Some(remote)) = (nodes.iter().find(is_local), nodes.iter().find(is_remote))
    {
        return Err(Failure::Usage(format!(
            "node '{}' cannot reach node '{}' at the loopback address {}",
            remote.name, local.name, local.host
        )));
    }
    if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::Data(format!(
            "{} is not empty; choose another directory with --folder, or add a node with `cluster prepare-join`",
            dir.display()
        )));
    }
    Ok(())
}

fn write_node_dir(options: &Options, node: &Member, ca: &Path, node_dir: &Path) -> io::Result<()> {
    let certificates = node_dir.join("certificates");
    fs::create_dir_all(&certificates)?;
    fs::copy(ca.join("ca.pem"), certificates.join("ca.pem"))?;
    for file in ["pem", "key"].map(|kind| format!("{}.{kind}", node.name)) {
        fs::rename(ca.join(&file), certificates.join(&file))?;
    }
    fs::write(node_dir.join("warren.toml"), render_config(options, node))
}

/// Renders a node's configuration by substituting its values into the example, which preserves the
/// comments.
fn render_config(options: &Options, node: &Member) -> String {
    let peer = |peer: &Member| {
        format!(
            "    {{ name = \"{}\", address = \"{}\" }},\n",
            peer.name,
            peer.address()
        )
    };
    let peers: String = options.nodes.iter().map(peer).collect();
    let substitute = |line: &str| {
        let listens = |port: &u16| line == format!("listen = \"127.0.0.1:{port}\"");
        if let Some(port) = PORTS.into_iter().find(listens) {
            return format!("listen = \"{}\"", SocketAddr::new(node.listen_ip(), port));
        }
        match line {
            r#"name = "warren""# => format!("name = {}", toml::Value::from(options.name.as_str())),
            "peers = []" => format!("peers = [\n{peers}]"),
            r#"name = "node1""#
            | "# [tls]"
            | r#"# ca = "certificates/ca.pem""#
            | r#"# certificate = "certificates/node1.pem""#
            | r#"# key = "certificates/node1.key""# => {
                line.trim_start_matches("# ").replace("node1", &node.name)
            }
            other => other.to_owned(),
        }
    };
    EXAMPLE
        .lines()
        .map(|line| substitute(line) + "\n")
        .collect()
}
