//! `warren force-new-cluster`: makes the data of a stopped node the start of a new cluster.

use super::{read_cluster, report};
use crate::config::ConfigFile;
use crate::data_dir::member_file;
use crate::peer_tls::PeerTls;
use crate::setup::peer_access;
use anyhow::Context as _;
use std::hash::{BuildHasher as _, RandomState};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use warren_transport::TokioNetwork;

/// Prints the report, and rewrites the data if `is_confirmed` and the cluster is not running.
/// `config` is the path of `file`.
pub(crate) fn run(
    file: &ConfigFile,
    config: Option<&Path>,
    others: &[PathBuf],
    is_confirmed: bool,
) -> anyhow::Result<()> {
    let cluster = read_cluster(file, others)?;
    let (name, mut out) = (&file.node.name, std::io::stdout());
    let mut print = |text: &str| writeln!(out, "{text}").context("failed to write the report");
    print(&report::describe(&cluster))?;
    if !is_confirmed {
        return print(&format!(
            "\nNothing was changed. Stop all other nodes, copy this data directory, and add --yes to make\nnode '{name}' the only member of a new cluster."
        ));
    }
    let listed = file.cluster.peers.iter().find(|peer| peer.name == *name);
    let address = listed.map_or(file.cluster.listen.to_string(), |peer| peer.address.clone());
    let random = RandomState::new().hash_one(name) as u32;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    // A node without certificates has no peers.
    if file.tls.is_some() {
        let tls = PeerTls::load(file, config)
            .context("failed to check whether the other nodes are running")?;
        let access = peer_access(file, &file.cluster.peers, tls.tls);
        let network = TokioNetwork::default();
        runtime.block_on(cluster.check_replaceable(access, &network))?;
    }
    member_file::remove(&file.node.data_dir);
    runtime.block_on(cluster.force_new_cluster(
        &address,
        random,
        (warren_node::Settings::default().wall_clock_ms)(),
    ))?;
    print(&format!(
        "\nNode '{name}' is now the only member of a new cluster. Start it, then start the other nodes with\nempty data directories, and with this node in their cluster.peers. A node that\nstarts with its old data is fenced."
    ))
}
