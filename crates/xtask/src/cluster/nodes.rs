//! The nodes of a local cluster, loaded from their configuration files, and the layout of the
//! cluster's data directory.
//!
//! ```text
//! DIR/layout        number of nodes: 1 or 3
//! DIR/nodeN/        the node's data directory
//! DIR/nodeN/log     the node's output, appended across restarts
//! DIR/nodeN/pid     process id on the first line, start time on the second
//! ```

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};

use super::process::ProcessIdentity;
use crate::repository::Repository;
use crate::run::{EX_DATA, EX_USAGE, ExitError};

/// One node, as described by its configuration file.
#[derive(Debug)]
pub struct Node {
    /// Node number, starting at 1.
    pub number: usize,
    /// Node name.
    pub name: String,
    /// Path of the configuration file.
    pub config: PathBuf,
    /// Data directory.
    pub data: PathBuf,
    /// AMQP listen address.
    pub amqp: SocketAddr,
    /// HTTP API listen address.
    pub http: SocketAddr,
    /// Listen address for peer links.
    pub cluster: SocketAddr,
    /// The section and address of each listener that the node can do without.
    pub optional: Vec<(&'static str, SocketAddr)>,
}

/// The sections of the listeners that a local cluster can do without.
const OPTIONAL_LISTENERS: [&str; 5] = ["stream", "mqtt", "stomp", "web_mqtt", "web_stomp"];

/// The default data directory, relative to the workspace root.
pub const DEFAULT_DATA_DIR: &str = "warren-data";

/// The nodes that share one data directory.
pub struct Cluster {
    /// The data directory.
    pub data: PathBuf,
    /// Whether `data` differs from [`DEFAULT_DATA_DIR`], so that suggested commands must include
    /// `--data-dir`.
    has_custom_data_dir: bool,
    /// The nodes, ordered by number.
    pub nodes: Vec<Node>,
}

impl Cluster {
    /// Loads a cluster of one or three nodes that stores its data in `data`.
    pub fn new(repository: &Repository, data: PathBuf, size: usize) -> Result<Self> {
        let file = |number: usize| {
            if size == 1 {
                "single.toml".to_owned()
            } else {
                format!("node{number}.toml")
            }
        };
        let node = |number: usize| {
            Node::load(
                number,
                &repository.cluster_config().join(file(number)),
                &data,
            )
        };
        Ok(Self {
            nodes: (1..=size).map(node).collect::<Result<_>>()?,
            has_custom_data_dir: data != repository.root.join(DEFAULT_DATA_DIR),
            data,
        })
    }

    /// Loads the cluster that is stored in `data`. Assumes three nodes if there is no layout file.
    pub fn existing(repository: &Repository, data: PathBuf) -> Result<Self> {
        let size = read_cluster_size(&data).unwrap_or(3);
        Self::new(repository, data, size)
    }

    /// Returns the command line that runs `action`, such as `down`, on this cluster.
    pub fn command(&self, action: &str) -> String {
        let mut command = format!("cargo xtask cluster {action}");
        if self.has_custom_data_dir {
            command += &format!(" --data-dir {}", self.data.display());
        }
        command
    }

    /// Creates the data directory, first deleting an earlier cluster if `fresh` is set.
    ///
    /// Fails if the directory holds unrelated files or, without `fresh`, a cluster of a different
    /// size.
    pub fn prepare(&self, fresh: bool) -> Result<()> {
        let shown = self.data.display();
        let found = read_cluster_size(&self.data);
        if found.is_none()
            && fs::read_dir(&self.data).is_ok_and(|mut entries| entries.next().is_some())
        {
            let text = format!(
                "{shown} is not empty and was not created by xtask; empty it or use another --data-dir"
            );
            return Err(ExitError::error(EX_DATA, text));
        }
        if fresh {
            self.wipe()?;
        } else if let Some(found) = found.filter(|found| *found != self.nodes.len()) {
            let text = format!(
                "{shown} holds a {found}-node cluster; use --nodes {found}, another --data-dir, or --fresh to delete it"
            );
            return Err(ExitError::error(EX_DATA, text));
        }
        for node in &self.nodes {
            fs::create_dir_all(&node.data)
                .with_context(|| format!("failed to create {}", node.data.display()))?;
        }
        fs::write(self.data.join("layout"), format!("{}\n", self.nodes.len()))
            .with_context(|| format!("failed to write to {shown}"))
    }

    fn wipe(&self) -> Result<()> {
        for number in 1..=3 {
            let directory = self.data.join(format!("node{number}"));
            if let Some(record) = ProcessIdentity::load(&directory.join("pid")) {
                let text = format!(
                    "node{number} is running in {} (process {}); stop it with `{}` first",
                    directory.display(),
                    record.pid,
                    self.command("down")
                );
                return Err(ExitError::error(EX_DATA, text));
            }
            if directory.exists() {
                fs::remove_dir_all(&directory)
                    .with_context(|| format!("failed to remove {}", directory.display()))?;
            }
        }
        Ok(())
    }

    /// Returns the node with this number.
    pub fn node(&self, number: usize) -> Result<&Node> {
        let missing = || {
            ExitError::error(
                EX_USAGE,
                format!(
                    "there is no node {number}: the cluster has nodes 1 to {}",
                    self.nodes.len()
                ),
            )
        };
        self.nodes
            .iter()
            .find(|node| node.number == number)
            .ok_or_else(missing)
    }

    /// Returns the running nodes according to their pid files.
    pub fn running(&self) -> Vec<(&Node, ProcessIdentity)> {
        self.nodes
            .iter()
            .filter_map(|node| Some((node, node.process()?)))
            .collect()
    }
}

fn read_cluster_size(data: &Path) -> Option<usize> {
    fs::read_to_string(data.join("layout"))
        .ok()?
        .trim()
        .parse()
        .ok()
        .filter(|size| [1, 3].contains(size))
}

impl Node {
    /// Reads a node's configuration file. `data` is the cluster's data directory.
    pub fn load(number: usize, config: &Path, data: &Path) -> Result<Self> {
        let shown = config.display();
        let text = fs::read_to_string(config).with_context(|| format!("failed to read {shown}"))?;
        let table: toml::Table = text
            .parse()
            .with_context(|| format!("failed to parse {shown}"))?;
        let setting = |section: &str, key: &str| match table
            .get(section)
            .and_then(|section| section.get(key)?.as_str())
        {
            Some(value) => Ok(value.to_owned()),
            None => bail!("{shown}: {key} in [{section}] is missing or not a string"),
        };
        let address = |section: &str| {
            let value = setting(section, "listen")?;
            value.parse::<SocketAddr>().with_context(|| {
                format!("{shown}: listen in [{section}] is not a valid address: {value}")
            })
        };
        Ok(Self {
            number,
            name: setting("node", "name")?,
            config: config.to_path_buf(),
            data: data.join(format!("node{number}")),
            amqp: address("amqp")?,
            http: address("http")?,
            cluster: address("cluster")?,
            // The node itself reports an invalid address.
            optional: OPTIONAL_LISTENERS
                .into_iter()
                .filter_map(|section| Some((section, address(section).ok()?)))
                .collect(),
        })
    }

    /// Returns the path of the node's pid file.
    pub fn pid_file(&self) -> PathBuf {
        self.data.join("pid")
    }

    /// Returns the path of the node's log.
    pub fn log_file(&self) -> PathBuf {
        self.data.join("log")
    }

    /// Returns the node's process if it is running.
    pub fn process(&self) -> Option<ProcessIdentity> {
        ProcessIdentity::load(&self.pid_file())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::run::exit_code;

    fn repository() -> Repository {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .ancestors()
            .nth(2)
            .unwrap()
            .to_path_buf();
        Repository {
            binaries: root.join("target/release"),
            root,
        }
    }

    #[test]
    fn sample_configuration_has_distinct_loopback_addresses_and_matching_peers() {
        for size in [1, 3] {
            let cluster = Cluster::new(&repository(), PathBuf::from("data"), size).unwrap();
            let mut addresses: Vec<SocketAddr> = cluster
                .nodes
                .iter()
                .flat_map(|node| [node.amqp, node.http, node.cluster])
                .collect();
            assert!(addresses.iter().all(|address| address.ip().is_loopback()));
            addresses.sort();
            addresses.dedup();
            assert_eq!(addresses.len(), 3 * size);
            for node in &cluster.nodes {
                let table: toml::Table = fs::read_to_string(&node.config).unwrap().parse().unwrap();
                let peers: Vec<(String, String)> = table["cluster"]["peers"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|peer| {
                        (
                            peer["name"].as_str().unwrap().to_owned(),
                            peer["address"].as_str().unwrap().to_owned(),
                        )
                    })
                    .collect();
                let nodes: Vec<(String, String)> = cluster
                    .nodes
                    .iter()
                    .map(|node| (node.name.clone(), node.cluster.to_string()))
                    .collect();
                assert_eq!(peers, nodes, "{}", node.config.display());
                assert_eq!(
                    table["tls"]["certificate"].as_str(),
                    Some(format!("certificates/{}.pem", node.name).as_str())
                );
            }
        }
    }

    #[test]
    fn different_cluster_size_requires_fresh() {
        let directory = tempfile::tempdir().unwrap();
        let cluster =
            |size| Cluster::new(&repository(), directory.path().to_path_buf(), size).unwrap();
        cluster(3).prepare(false).unwrap();
        fs::write(directory.path().join("node3/left"), "").unwrap();
        assert_eq!(exit_code(&cluster(1).prepare(false).unwrap_err()), EX_DATA);
        cluster(1).prepare(true).unwrap();
        assert!(!directory.path().join("node3").exists());
        assert_eq!(
            Cluster::existing(&repository(), directory.path().to_path_buf())
                .unwrap()
                .nodes
                .len(),
            1
        );
    }

    #[test]
    fn suggested_command_includes_custom_data_dir() {
        let repository = repository();
        let command = |data| {
            Cluster::new(&repository, data, 3)
                .unwrap()
                .command("start 2")
        };
        let default_dir = repository.root.join("warren-data");
        assert_eq!(command(default_dir), "cargo xtask cluster start 2");
        assert_eq!(
            command(PathBuf::from("/srv/other")),
            "cargo xtask cluster start 2 --data-dir /srv/other"
        );
    }

    #[test]
    fn unrelated_directory_is_not_wiped() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("node1")).unwrap();
        let cluster = Cluster::new(&repository(), directory.path().to_path_buf(), 3).unwrap();
        assert_eq!(exit_code(&cluster.prepare(true).unwrap_err()), EX_DATA);
        assert!(directory.path().join("node1").exists());
    }

    #[test]
    fn directory_of_running_node_is_not_wiped() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::new(&repository(), directory.path().to_path_buf(), 3).unwrap();
        cluster.prepare(false).unwrap();
        let own = ProcessIdentity::from_pid(i32::try_from(std::process::id()).unwrap()).unwrap();
        own.save(&cluster.nodes[0].pid_file()).unwrap();
        assert!(
            cluster
                .prepare(true)
                .unwrap_err()
                .to_string()
                .contains("stop it")
        );
        assert_eq!(cluster.running().len(), 1);
    }
}
