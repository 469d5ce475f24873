//! `warren force-new-cluster`: makes the data of a stopped node the start of a new cluster.

use super::{read_cluster, report};
use crate::config::ConfigFile;
use anyhow::Context as _;
use std::hash::{BuildHasher as _, RandomState};
use std::io::Write as _;
use std::path::PathBuf;

/// Prints the report, and rewrites the data if `is_confirmed`.
pub(crate) fn run(file: &ConfigFile, others: &[PathBuf], is_confirmed: bool) -> anyhow::Result<()> {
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
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(cluster.force_new_cluster(&address, random))?;
    print(&format!(
        "\nNode '{name}' is now the only member of a new cluster. Start it, then start the other nodes with\nempty data directories. A node that starts with its old data is fenced."
    ))
}
