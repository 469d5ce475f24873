//! The remedy for data with which the node cannot start.
//!
//! Such a node cannot ask its peers about their replicas, as a running one does before it quarantines
//! its data. It probes them instead, and keeps its files in place until they serve clients without
//! it. Before that it could not rejoin anyway, and the operator may need the files.

use super::{member_file, quarantine};
use crate::config::ConfigFile;
use crate::discovery;
use crate::listen::bind_error::BindError;
use crate::restart::restart;
use crate::setup::peer_access;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_node::NodeError;
use warren_storage::{Storage, StorageError};
use warren_transport::{StartError, Tls, TokioNetwork};

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long some peers must serve before they count as a quorum. Their leases may date from this
/// node's previous process.
const SERVING_TIME: Duration = Duration::from_secs(5);
/// Limits the rate of restarts.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Handles the failure of a node to start on an open storage. Returns only if there is no remedy.
pub(crate) async fn recover_node(
    file: &ConfigFile,
    tls: &Tls,
    storage: &dyn Storage,
    error: NodeError,
) -> anyhow::Error {
    if let NodeError::Transport(StartError::Bind { address, source }) = error {
        return BindError::udp(&file.cluster, address, source).into();
    }
    if error.is_wrong_name() {
        return file
            .sources
            .key_error("node.name", error.to_string())
            .into();
    }
    if let Some(failure @ StorageError::Corrupt { .. }) = storage.failure() {
        // A compaction has found the damage, and the storage reopens without compacting.
        tracing::error!(%failure, "failed to start the node");
        sleep(RESTART_DELAY).await;
        return restart();
    }
    match error.corruption(storage) {
        Some(corruption) => {
            tracing::error!(%error, "failed to start the node");
            resync(file, tls, corruption).await
        }
        None => error.into(),
    }
}

/// Quarantines corrupt data once the peers have a quorum, and restarts, so that the node resyncs.
/// Returns only if that is impossible.
pub(crate) async fn resync(
    file: &ConfigFile,
    tls: &Tls,
    corruption: StorageError,
) -> anyhow::Error {
    // The stored membership may be unreadable, so only the configuration can name a peer.
    if file.cluster.peers.len().max(file.cluster.size()) < 2 {
        return anyhow::anyhow!(
            "{corruption}; refusing to start with incomplete data, because there is no peer to resync from; keep a copy of the data directory, then restore a backup, or list the other nodes in cluster.peers if this node has any"
        );
    }
    let quarantined = async {
        quarantine::check_unused(&file.node.data_dir, &corruption)?;
        if !do_peers_serve(file, tls).await? {
            tracing::error!(%corruption, "stored data is corrupt, and the peers have no quorum without this node; keeping the data in place until they have one");
            while !do_peers_serve(file, tls).await? {
                sleep(PROBE_INTERVAL).await;
            }
            // The operator may have repaired the files meanwhile, so the next start checks again.
            return Ok(());
        }
        quarantine::quarantine(&file.node.data_dir, &corruption)
    };
    match quarantined.await {
        Ok(()) => restart(),
        Err(error) => error,
    }
}

/// Returns whether the peers serve clients without this node.
async fn do_peers_serve(file: &ConfigFile, tls: &Tls) -> anyhow::Result<bool> {
    let peers = match &file.cluster.peers_dns {
        Some(name) => discovery::find_peers(name, file, true).await,
        None => file.cluster.peers.clone(),
    };
    let others = peers.iter().filter(|peer| peer.name != file.node.name);
    let access = peer_access(file, others, tls.clone());
    let cluster = member_file::read(&file.node.data_dir).map(|recorded| recorded.cluster);
    let started = Instant::now();
    loop {
        let is_lasting = started.elapsed() >= SERVING_TIME;
        let network = TokioNetwork::default();
        let mut running = access
            .running_peers(None, &file.node.name, &network)
            .await?;
        // Another cluster has no copy of this data.
        running
            .retain(|peer| peer.is_serving && (cluster.is_none() || peer.hello.cluster == cluster));
        let serving = running.len();
        // Two or more nodes that all serve are a majority of those and this one.
        if serving == 0 || is_lasting || serving >= access.peers.len().max(2) {
            return Ok(serving > 0);
        }
        sleep(PROBE_INTERVAL).await;
    }
}
