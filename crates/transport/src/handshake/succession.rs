//! The succession of cluster ids, by which a forced recovery fences the members that it left out.
//!
//! A cluster id has three parts: lineage (64 bits), generation (32) and a random tail (32). All are
//! random at bootstrap. A forced recovery keeps the lineage and increments the generation, so two
//! nodes can tell from their hellos that one's cluster has replaced the other's. Two recoveries from
//! the same cluster differ only in the tail: they refuse each other, but neither supersedes.
//!
//! Like the version of a UUID, the lower half of the lineage is constant in clusters that release 1.1 or
//! later has created. That fact thus reaches every node that joins, and no restore or import changes it.

use crate::Hello;
use crate::handshake::refuse;
use crate::link::close::{CloseCode, Disconnect};
use crate::transport::TransportState;
use quinn::{Connection, ConnectionError};

/// The bits of a cluster id that hold [`SINCE_1_1`].
const ORIGIN_BITS: u128 = 0xffff_ffff << 64;
const SINCE_1_1: u128 = 0x0101_c1a5 << 64;

/// Returns the id of a cluster that this release creates.
#[must_use]
pub fn new_cluster(random: u128) -> u128 {
    (random & !ORIGIN_BITS) | SINCE_1_1
}

/// Whether release 1.1 or later has created the cluster. One older cluster in 2^32 seems to be such.
#[must_use]
pub fn is_created_since_1_1(cluster: u128) -> bool {
    cluster & ORIGIN_BITS == SINCE_1_1
}

/// Returns the id of a cluster that replaces `cluster`. `tail` must be random.
#[must_use]
pub fn successor_cluster(cluster: u128, tail: u32) -> u128 {
    let next = generation(cluster).wrapping_add(1);
    lineage(cluster) << 64 | u128::from(next) << 32 | u128::from(tail)
}

/// Whether two clusters are one, or are related through forced recoveries.
#[must_use]
pub fn shares_lineage(one: u128, other: u128) -> bool {
    lineage(one) == lineage(other)
}

/// Whether `newer` descends from `older` by one or more forced recoveries.
pub(super) fn supersedes(newer: u128, older: u128) -> bool {
    let distance = generation(newer).wrapping_sub(generation(older));
    lineage(newer) == lineage(older) && distance.cast_signed() > 0
}

/// Returns the part of a cluster's id that its successors share.
#[must_use]
pub fn lineage(cluster: u128) -> u128 {
    cluster >> 64
}

fn generation(cluster: u128) -> u32 {
    (cluster >> 32) as u32
}

/// On the accepting side, refuses a link between a cluster and its successor, and makes sure that
/// the superseded node learns of it.
pub(crate) fn check(
    inner: &TransportState,
    connection: &Connection,
    own: &Hello,
    peer: &Hello,
) -> Result<(), Disconnect> {
    let (Some(ours), Some(theirs)) = (own.cluster, peer.cluster) else {
        return Ok(());
    };
    let problem = |former: &str, current: &str| {
        format!(
            "node {former:?} is fenced: `warren force-new-cluster` has replaced its cluster by that of node {current:?}; empty its data directory to let it join"
        )
    };
    // A cluster that was forced from a copy of a running member has replaced nothing.
    if supersedes(theirs, ours) && !inner.handler.is_copied_cluster(theirs) {
        inner.handler.superseded(&peer.name);
        return Err(refuse(connection, problem(&own.name, &peer.name)));
    }
    if supersedes(ours, theirs) {
        let problem = problem(&peer.name, &own.name);
        connection.close(CloseCode::Superseded.value(), problem.as_bytes());
        return Err(Disconnect::Refused(problem));
    }
    Ok(())
}

/// On the dialling side, notifies the handler if the node `peer` closed the connection because its
/// cluster supersedes this node's.
pub(crate) fn check_closed(inner: &TransportState, connection: &Connection, peer: &str) {
    if let Some(ConnectionError::ApplicationClosed(close)) = connection.close_reason()
        && close.error_code == CloseCode::Superseded.value()
    {
        inner.handler.superseded(peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forced_recovery_keeps_the_creating_release() {
        for older in [0, 0x1234 << 80 | 77, u128::MAX] {
            assert!(!is_created_since_1_1(successor_cluster(older, 1)));
            assert!(is_created_since_1_1(successor_cluster(
                new_cluster(older),
                1
            )));
        }
    }

    #[test]
    fn only_descendants_supersede() {
        for first in [0x1234 << 80 | 77, u128::MAX] {
            let second = successor_cluster(first, 1);
            let (sibling, third) = (successor_cluster(first, 2), successor_cluster(second, 3));
            assert!(supersedes(second, first) && supersedes(third, first));
            assert!(!supersedes(first, second) && !supersedes(first, first));
            assert!(!supersedes(second, sibling) && !supersedes(sibling, second));
            assert!(!supersedes(second ^ 1 << 100, first));
        }
    }
}
