//! The checks that a peer's hello must pass before a link opens.

use crate::handshake::hello::PeerOptions;
use crate::tls::identity::CertificateIdentity;
use crate::transport::TransportState;
use crate::{AdmitError, Hello, RoundTripMax};
use std::net::IpAddr;
use warren_model::{FeatureLevel, NodeId};

/// Why a link is refused. Both nodes log the text. In a pair of values, the peer's is the second.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerRefusal {
    #[error(
        "node {name:?} presented a certificate that does not carry this name, but {}; issue each node a certificate with its own name, and set tls.check_names = false until all have one",
        .identity.display_names()
    )]
    NameNotCertified {
        name: String,
        identity: CertificateIdentity,
    },
    #[error(
        "two nodes are named {name:?} (at {:?} and {:?}); names must be unique in a cluster, so stop the old node if it was replaced, and otherwise rename one",
        .addresses[0], .addresses[1]
    )]
    DuplicateName {
        name: String,
        addresses: [String; 2],
    },
    #[error(
        "nodes {:?} and {:?} have the same identity {node}: one is running on a copy of the other's data directory",
        .names[0], .names[1]
    )]
    DuplicateId { node: NodeId, names: [String; 2] },
    #[error(
        "node {name:?} is running at {original:?}, and a duplicate on {copy} uses a copy of its data directory; stop the duplicate, or keep it from reaching this cluster"
    )]
    DuplicateProcess {
        name: String,
        original: String,
        copy: IpAddr,
    },
    #[error(
        "a newer incarnation of node {name:?} is already connected ({linked} is newer than {refused})"
    )]
    StaleIncarnation {
        name: String,
        linked: u64,
        refused: u64,
    },
    #[error(
        "node {:?} belongs to cluster {ours:032x}, node {:?} to cluster {theirs:032x}; correct cluster.peers or the data volume, or empty the data directory of the node that should join the other",
        .names[0], .names[1]
    )]
    OtherCluster {
        names: [String; 2],
        ours: u128,
        theirs: u128,
    },
    #[error(
        "cluster.round_trip_max_ms is {ours} on node {:?} and {theirs} on node {:?}; it must be equal on all nodes, so stop them all before you change it",
        .names[0], .names[1]
    )]
    OtherRoundTripMax {
        names: [String; 2],
        ours: RoundTripMax,
        theirs: RoundTripMax,
    },
    #[error(
        "node {name:?} runs a release before 1.1.0 (feature level {level}), which cannot share a cluster with this one; stop all nodes and upgrade them together"
    )]
    OldRelease { name: String, level: FeatureLevel },
    #[error(transparent)]
    NotAdmitted(AdmitError),
}

/// Checks that the peer's certificate contains the name in its hello.
pub(super) fn verify_peer_name(
    inner: &TransportState,
    identity: &CertificateIdentity,
    peer: &Hello,
) -> Result<(), PeerRefusal> {
    if !inner.names_checked || identity.has_name(&peer.name) {
        return Ok(());
    }
    Err(PeerRefusal::NameNotCertified {
        name: peer.name.clone(),
        identity: identity.clone(),
    })
}

/// Checks that this node may link with `peer`: names and ids must differ, clusters and timers must
/// match, its release must be supported, and the handler must admit the peer.
pub(super) fn validate_peer(
    inner: &TransportState,
    own: &Hello,
    peer: &Hello,
    options: &PeerOptions,
) -> Result<(), PeerRefusal> {
    check_distinct(own, peer)?;
    if let (Some(ours), Some(theirs)) = (own.cluster, peer.cluster)
        && ours != theirs
    {
        return Err(PeerRefusal::OtherCluster {
            names: names(own, peer),
            ours,
            theirs,
        });
    }
    if peer.level < FeatureLevel::OLDEST_SERVED {
        return Err(PeerRefusal::OldRelease {
            name: peer.name.clone(),
            level: peer.level,
        });
    }
    let (ours, theirs) = (inner.options.round_trip_max, options.round_trip_max);
    if ours != theirs {
        return Err(PeerRefusal::OtherRoundTripMax {
            names: names(own, peer),
            ours,
            theirs,
        });
    }
    inner.check_conflicts(peer)?;
    inner.handler.admit(peer).map_err(PeerRefusal::NotAdmitted)
}

/// Checks that `peer` is either distinct from the `linked` node, or may replace its link.
pub(crate) fn check_conflict(linked: &Hello, peer: &Hello) -> Result<(), PeerRefusal> {
    if linked.node != peer.node || linked.name != peer.name {
        return check_distinct(linked, peer);
    }
    if linked.incarnation > peer.incarnation {
        return Err(PeerRefusal::StaleIncarnation {
            name: linked.name.clone(),
            linked: linked.incarnation.0,
            refused: peer.incarnation.0,
        });
    }
    Ok(())
}

fn check_distinct(known: &Hello, peer: &Hello) -> Result<(), PeerRefusal> {
    if known.name == peer.name {
        return Err(PeerRefusal::DuplicateName {
            name: known.name.clone(),
            addresses: [known.address.clone(), peer.address.clone()],
        });
    }
    if known.node == peer.node {
        return Err(PeerRefusal::DuplicateId {
            node: known.node,
            names: names(known, peer),
        });
    }
    Ok(())
}

fn names(known: &Hello, peer: &Hello) -> [String; 2] {
    [known.name.clone(), peer.name.clone()]
}
