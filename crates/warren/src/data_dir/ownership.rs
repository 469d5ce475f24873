//! The part of `warren --check` that finds a data directory which the node or its peers would refuse.
//!
//! It compares the [member file](super::member_file) with the configuration, and that file and the
//! data generations with the peers' reports. A peer that does not respond proves nothing.

use super::member_file::{self, Membership};
use super::{copy_marker, loss_marker, name_file};
use crate::config::{ConfigError, ConfigFile, Peer};
use crate::discovery;
use crate::peer_tls::PeerTls;
use crate::setup::peer_access;
use std::path::Path;
use warren_model::NodeId;
use warren_node::{RunningPeer, StoredGenerations, WrongName};
use warren_storage_rocksdb::RocksStorage;
use warren_transport::{Hello, TokioNetwork};

/// Why the peers would refuse a node with this data.
#[derive(Debug, thiserror::Error)]
enum ForeignData {
    #[error(
        "the data belongs to cluster {ours:032x}, but the peer '{peer}' to cluster {theirs:032x}; correct cluster.peers or attach the right volume; to join that peer, save any messages with `warren export` and empty the data directory"
    )]
    OtherCluster {
        ours: u128,
        peer: String,
        theirs: u128,
    },
    #[error(
        "the data has another history than the peer '{0}': it comes from a copy of the cluster, in which that node ran at {1}; attach the right volume, or empty the data directory"
    )]
    OtherHistory(String, String),
    #[error(
        "the data is a copy of that of the node running at {0}; stop that node first, or list only other copies in cluster.peers"
    )]
    Duplicate(String),
    #[error(
        "the data is an outdated copy (restored backup or snapshot?): the peer '{0}' knows newer data of this node; attach the current volume; if that is lost, start the node anyway: it does not vote with this data, and resyncs if its peers have everything"
    )]
    RolledBack(String),
}

/// Checks that the data directory belongs to the configured node. `config` is the path of `file`.
pub(crate) fn check(file: &ConfigFile, config: Option<&Path>) -> Result<(), ConfigError> {
    if let Some(marker) = loss_marker::check(file)? {
        eprintln!("warren: {} {}", loss_marker::WARNING, marker.display());
    }
    let (name, data_dir) = (&file.node.name, &file.node.data_dir);
    let Some(recorded) = member_file::read(data_dir) else {
        if let Some(last) = name_file::read(data_dir).filter(|last| last != name) {
            eprintln!(
                "warren: the data directory belongs to the node '{last}'; it starts as '{name}' only if it has no peers"
            );
        }
        return Ok(());
    };
    WrongName::check(name, &recorded.name, recorded.members.len())
        .map_err(|error| file.sources.key_error("node.name", error.to_string()))?;
    let running = probe(file, config, &recorded).unwrap_or_else(|error| {
        eprintln!("warren: failed to compare the data directory with the peers: {error:#}");
        Vec::new()
    });
    compare(
        &recorded,
        &running,
        file.cluster.size().max(file.cluster.peers.len()),
    )
    .and_then(|()| check_generations(data_dir, &recorded, &running))
    .map_err(|error| file.sources.key_error("node.data_dir", error.to_string()))
}

/// Returns the configured peers that run. For a copy, it also looks for the original.
fn probe(
    file: &ConfigFile,
    config: Option<&Path>,
    recorded: &Membership,
) -> anyhow::Result<Vec<RunningPeer>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let name = &file.node.name;
    let mut peers = match &file.cluster.peers_dns {
        Some(dns) => runtime.block_on(discovery::lookup_peers(dns, name, 0))?,
        None => file.cluster.peers.clone(),
    };
    let original = recorded.members.get(name).map(|own| Peer {
        name: name.clone(),
        address: own.address.clone(),
    });
    let original =
        original.filter(|own| !peers.contains(own) && copy_marker::is_copy(&file.node.data_dir));
    peers.retain(|peer| peer.name != *name);
    if peers.is_empty() {
        return Ok(Vec::new());
    }
    let access = peer_access(
        file,
        peers.iter().chain(&original),
        PeerTls::load(file, config)?.tls,
    );
    let id = recorded.members.get(name).map(|own| NodeId(own.id));
    let running = runtime.block_on(access.running_peers(id, name, &TokioNetwork::default()));
    // A name lookup that hangs must not delay the exit.
    runtime.shutdown_background();
    Ok(running?)
}

/// Looks for a witness of a rollback. As at a start, it need not have a quorum.
fn check_generations(
    data_dir: &Path,
    recorded: &Membership,
    running: &[RunningPeer],
) -> Result<(), ForeignData> {
    let record = |group, name: &'static str| RocksStorage::peek_record(data_dir, group, name);
    let Some(stored) = running
        .first()
        .and_then(|_| StoredGenerations::read(record))
    else {
        return Ok(());
    };
    let mut members = running
        .iter()
        .filter(|peer| peer.hello.cluster == Some(recorded.cluster));
    match members.find(|peer| peer.is_witness_against(&stored)) {
        Some(witness) => Err(ForeignData::RolledBack(witness.hello.name.clone())),
        None => Ok(()),
    }
}

/// `configured` is the number of nodes in the configuration, including this one.
fn compare(
    recorded: &Membership,
    running: &[RunningPeer],
    configured: usize,
) -> Result<(), ForeignData> {
    let ours = recorded.cluster;
    let member = |hello: &Hello| {
        recorded
            .members
            .get(&hello.name)
            .filter(|member| member.id == hello.node.0)
    };
    let serving = running
        .iter()
        .filter(|peer| peer.is_serving)
        .map(|peer| &peer.hello);
    let (original, peers): (Vec<_>, Vec<_>) =
        serving.partition(|hello| hello.name == recorded.name && member(hello).is_some());
    // While some peer is of this cluster, a foreign one is that peer's problem.
    if peers.iter().all(|peer| peer.cluster != Some(ours))
        && let Some((peer, theirs)) = peers
            .iter()
            .find_map(|peer| Some((peer.name.clone(), peer.cluster?)))
    {
        // The peers that are stopped may be this node's cluster, unless it has no other member.
        if peers.len() * 2 > configured || recorded.members.len() == 1 {
            return Err(ForeignData::OtherCluster { ours, peer, theirs });
        }
        eprintln!(
            "warren: the peer '{peer}' belongs to another cluster than this node's data; check the volumes of both"
        );
    }
    for (peer, member) in peers.iter().filter_map(|peer| Some((peer, member(peer)?))) {
        // A member moves only by restarting, which raises its incarnation.
        if peer.address != member.address && peer.incarnation.0 <= member.incarnation {
            return Err(ForeignData::OtherHistory(
                peer.name.clone(),
                member.address.clone(),
            ));
        }
        if let Some(original) = original.first().filter(|_| peer.address == member.address) {
            return Err(ForeignData::Duplicate(original.address.clone()));
        }
    }
    Ok(())
}
