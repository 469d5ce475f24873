//! Decides whether two nodes may link, from the statements that they exchange in the handshake. The
//! module does no I/O, and both nodes reach the same result.
//!
//! A linked peer can prove that this node's data was rolled back, which stops the node. Copies of a
//! cluster have its ids and certificates, so those do not make a witness credible. A link between
//! nodes whose histories conflict is therefore accepted only if the conflict is a rollback of one
//! member in its own place. Any other is refused, which changes nothing on either node.

use crate::admin::nodes::identity::describe_replaced;
use serde::{Deserialize, Serialize};
use warren_consensus::{DataHistory, PeerHistories};
use warren_model::NodeId;
use warren_node_core::cluster::DEFAULT_CLUSTER_NAME;

/// The id and the known history of each of some nodes.
pub(crate) type HistoryList = Vec<(u64, Vec<(u64, u64)>)>;

/// A node's knowledge of itself and one peer. It travels as JSON, so field names are part of the
/// wire format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Statement {
    /// The node's `cluster.name`.
    pub(crate) cluster_name: String,
    /// The other names by which its cluster is known.
    pub(crate) cluster_aliases: Vec<String>,
    /// Whether the node has never belonged to a cluster.
    pub(crate) is_new: bool,
    /// Whether the node holds a lease, so that its routing table is current.
    pub(crate) is_serving: bool,
    /// Whether the node runs on copied data at a new address, and is configured with new addresses for
    /// its peers too.
    pub(crate) is_relocated_copy: bool,
    /// The generations that the node's data contains; see [`DataHistory`].
    pub(crate) history: Vec<(u64, u64)>,
    pub(crate) own_record: Option<RecordedAddress>,
    /// The address at which the node sees the peer, which may not be the announced one.
    pub(crate) peer_address: String,
    pub(crate) peer_record: Option<RecordedAddress>,
    /// The latest generation of the peer that the node knows.
    pub(crate) peer_generation: u64,
    /// See [`PeerHistories::direct`].
    pub(crate) peer_histories: HistoryList,
    /// See [`PeerHistories::indirect`].
    pub(crate) indirect_histories: HistoryList,
    /// Whether `cluster.peers` lists the peer with the address that it has announced.
    pub(crate) is_peer_configured: bool,
    pub(crate) is_peer_member: bool,
    /// Whether the node has seen the peer be removed or replaced.
    pub(crate) is_peer_former: bool,
    /// The address of another member that has the peer's name.
    pub(crate) namesake_address: Option<String>,
    /// The epoch of the node's routing table, which rises with each change of members.
    pub(crate) table_epoch: u64,
    /// If the peer is no member, the number and the epoch of each shard that has been recovered.
    pub(crate) recovered_shards: Vec<(u16, u16)>,
}

/// Where an incarnation of a member ran, according to a routing table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RecordedAddress {
    pub(crate) address: String,
    pub(crate) incarnation: u64,
}

/// One side of a handshake.
pub(crate) struct Party<'a> {
    pub(crate) name: &'a str,
    pub(crate) address: &'a str,
    pub(crate) statement: Statement,
}

/// Why two nodes must not link.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IdentityConflict {
    #[error(
        "cluster.name is {wanted:?} on the new {new}, but {actual:?} on {other}; correct cluster.name or cluster.peers"
    )]
    ClusterName {
        new: String,
        wanted: String,
        other: String,
        actual: String,
    },
    #[error(
        "{0} and {1} have different histories: one runs on data from a copy of the cluster; stop that node, then attach its own volume or empty its data directory"
    )]
    OtherHistory(String, String),
    #[error(
        "{0} runs on an outdated copy of the data of the member at {1:?}; stop it, or empty its data directory if it is to replace that member"
    )]
    OutdatedCopy(String, String),
    #[error(
        "{0} runs on a copy of a data directory, and its cluster.peers lists no current member; if it is to join {1}, list that node"
    )]
    RelocatedCopy(String, String),
    #[error(
        "{0} was removed from the cluster, and has data that {1} lacks; save its messages with `warren export`, then empty its data directory"
    )]
    FormerMember(String, String),
    #[error(
        "{} at {successor:?}; stop the old node at {address:?}, or run `warrenctl cluster forget {name}` if its replacement will not return",
        describe_replaced(.name)
    )]
    Replaced {
        name: String,
        address: String,
        successor: String,
    },
    #[error(
        "{0} and {1} have replicated with different copies of a rolled-back member, and each may have confirmed messages that the other lacks; keep their data directories, and run `warrenctl doctor` on both for the remedy"
    )]
    Fork(String, String),
    #[error(
        "node {0:?} was removed from the cluster, and shard {1} was recovered without its replica; it joins once it has quarantined its data"
    )]
    SupersededReplica(String, u16),
}

/// Checks that two nodes may link.
pub(crate) fn verify(one: &Party<'_>, other: &Party<'_>) -> Result<(), IdentityConflict> {
    for (node, peer) in [(one, other), (other, one)] {
        check_cluster_name(node, peer)?;
        check_addresses(node, peer)?;
        if node.knows_newer_data_of(peer) {
            check_witness(node, peer)?;
        }
    }
    check_fork(one, other)?;
    check_not_replaced(one, other)?;
    check_not_replaced(other, one)
}

/// Checks that `peer` is not a former member whose name another node has taken. With a link, it would
/// take the name back when its successor restarts.
///
/// It may return at its successor's address. An operator has then put back the old data directory,
/// for example after a start on an empty volume.
fn check_not_replaced(node: &Party<'_>, peer: &Party<'_>) -> Result<(), IdentityConflict> {
    let (ours, theirs) = (&node.statement, &peer.statement);
    // A replacement that is still joining has no record of itself. Once it has one, its table is newer
    // than any that lists its predecessor.
    let was_removed = theirs.own_record.is_some()
        && ours.table_epoch > theirs.table_epoch
        && !ours.is_peer_member;
    match &ours.namesake_address {
        Some(successor) if was_removed && successor != peer.address => {
            Err(IdentityConflict::Replaced {
                name: peer.name.to_owned(),
                address: peer.address.to_owned(),
                successor: successor.clone(),
            })
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that two nodes have not replicated with different copies of a third. Neither was rolled back
/// then, but the leader among them would overwrite the other's committed entries.
fn check_fork(node: &Party<'_>, peer: &Party<'_>) -> Result<(), IdentityConflict> {
    let fork = node.peer_histories().find_fork(&peer.peer_histories());
    // A rolled-back node needs the link to learn of its rollback, and none of its requests is served.
    if fork.is_none() || node.knows_newer_data_of(peer) || peer.knows_newer_data_of(node) {
        return Ok(());
    }
    let [first, second] = describe_both(node, peer);
    Err(IdentityConflict::Fork(first, second))
}

fn check_cluster_name(node: &Party<'_>, peer: &Party<'_>) -> Result<(), IdentityConflict> {
    let (wanted, theirs) = (&node.statement.cluster_name, &peer.statement);
    let is_accepted = !node.statement.is_new
        || theirs.is_peer_member
        || [DEFAULT_CLUSTER_NAME, &theirs.cluster_name].contains(&wanted.as_str())
        || theirs.cluster_aliases.contains(wanted)
        || theirs.is_new && theirs.cluster_name == DEFAULT_CLUSTER_NAME;
    if is_accepted {
        return Ok(());
    }
    Err(IdentityConflict::ClusterName {
        new: node.describe(),
        wanted: wanted.clone(),
        other: peer.describe(),
        actual: theirs.cluster_name.clone(),
    })
}

fn check_addresses(node: &Party<'_>, peer: &Party<'_>) -> Result<(), IdentityConflict> {
    let statement = &node.statement;
    let Some(ours) = &statement.peer_record else {
        return Ok(());
    };
    if statement.is_relocated_copy && ours.address == peer.address {
        return Err(IdentityConflict::RelocatedCopy(
            node.describe(),
            peer.describe(),
        ));
    }
    // A move that a current table lacks was committed by another quorum.
    let would_know = statement.is_serving && !statement.is_peer_configured;
    let is_foreign = |theirs: &RecordedAddress| {
        theirs.address != ours.address
            && (theirs.incarnation == ours.incarnation
                || theirs.incarnation > ours.incarnation && would_know)
    };
    match peer.statement.own_record.as_ref().is_some_and(is_foreign) {
        true => Err(other_history(node, peer)),
        false => Ok(()),
    }
}

/// Checks that `witness` is credible, given that it knows data which `suspect` lacks.
fn check_witness(witness: &Party<'_>, suspect: &Party<'_>) -> Result<(), IdentityConflict> {
    let (says, replies) = (&witness.statement, &suspect.statement);
    // Of two copies from one history, only the later knows more about the other.
    if suspect.knows_newer_data_of(witness) || witness.moved_from(&says.own_record).is_some() {
        return Err(other_history(witness, suspect));
    }
    // The suspect's view of the members may be as old as its data.
    let has_only_quorum = says.is_serving && !replies.is_serving;
    if replies.is_peer_former && !has_only_quorum {
        return Err(IdentityConflict::FormerMember(
            witness.describe(),
            suspect.describe(),
        ));
    }
    let is_unexpected =
        witness.moved_from(&replies.peer_record).is_some() && !replies.is_peer_configured;
    match suspect.moved_from(&says.peer_record) {
        Some(_) if is_unexpected => Err(other_history(witness, suspect)),
        None if is_unexpected && replies.is_serving => Err(other_history(witness, suspect)),
        Some(recorded) if !(says.is_peer_configured && has_only_quorum) => Err(
            IdentityConflict::OutdatedCopy(suspect.describe(), recorded.to_owned()),
        ),
        Some(_) | None => Ok(()),
    }
}

fn other_history(one: &Party<'_>, other: &Party<'_>) -> IdentityConflict {
    let [first, second] = describe_both(one, other);
    IdentityConflict::OtherHistory(first, second)
}

/// Describes two nodes in the same order on both sides.
fn describe_both(one: &Party<'_>, other: &Party<'_>) -> [String; 2] {
    let mut nodes = [one.describe(), other.describe()];
    nodes.sort();
    nodes
}

impl Party<'_> {
    pub(crate) fn history(&self) -> DataHistory {
        DataHistory(self.statement.history.clone())
    }

    pub(crate) fn peer_histories(&self) -> PeerHistories {
        let parse = |list: &HistoryList| {
            list.iter()
                .map(|(node, runs)| (NodeId(*node), DataHistory(runs.clone())))
                .collect()
        };
        PeerHistories {
            direct: parse(&self.statement.peer_histories),
            indirect: parse(&self.statement.indirect_histories),
        }
    }

    pub(crate) fn knows_newer_data_of(&self, peer: &Party<'_>) -> bool {
        !peer.history().contains(self.statement.peer_generation)
    }

    /// Returns the address in a record of this node, if the node has announced another.
    fn moved_from<'r>(&self, record: &'r Option<RecordedAddress>) -> Option<&'r str> {
        Some(record.as_ref()?.address.as_str()).filter(|recorded| *recorded != self.address)
    }

    fn describe(&self) -> String {
        format!("node {:?} at {:?}", self.name, self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::IdentityConflict::*;
    use super::*;

    fn recorded(address: &str, incarnation: u64) -> Option<RecordedAddress> {
        Some(RecordedAddress {
            address: address.into(),
            incarnation,
        })
    }

    /// Verifies a serving member and a starting one after `change`, from both sides.
    fn conflict(change: impl Fn(&mut Party<'_>, &mut Party<'_>)) -> Option<IdentityConflict> {
        let [mut serving, mut starting] = [("a", "b"), ("b", "a")].map(|(name, peer)| Party {
            name,
            address: name,
            statement: Statement {
                cluster_name: "production".into(),
                is_serving: name == "a",
                history: vec![(0, 10)],
                own_record: recorded(name, 2),
                peer_record: recorded(peer, 2),
                peer_generation: 10,
                ..Statement::default()
            },
        });
        change(&mut serving, &mut starting);
        let result = verify(&serving, &starting);
        assert_eq!(result, verify(&starting, &serving));
        result.err()
    }

    #[test]
    fn moved_or_rolled_back_member_links() {
        assert_eq!(conflict(|_, b| b.address = "new"), None);
        assert_eq!(conflict(|a, b| (a.address, b.address) = ("x", "y")), None);
        assert_eq!(conflict(|a, _| a.statement.peer_generation = 11), None);
        assert_eq!(conflict(|_, b| b.statement.peer_generation = 11), None);
        let predates_move = conflict(|a, b| {
            (a.statement.peer_generation, b.statement.peer_record) = (11, recorded("old", 1));
        });
        assert_eq!(predates_move, None);
    }

    #[test]
    fn node_from_copy_of_cluster_is_refused() {
        for found in [
            conflict(|a, b| (a.statement.peer_generation, b.statement.peer_generation) = (11, 11)),
            conflict(|_, b| (b.address, b.statement.peer_generation) = ("copy", 11)),
            conflict(|_, b| (b.address, b.statement.own_record) = ("copy", recorded("copy", 3))),
            conflict(|_, b| b.statement.own_record = recorded("copy", 2)),
        ] {
            assert!(matches!(found, Some(OtherHistory(..))), "{found:?}");
        }
        let outdated = conflict(|a, b| (a.statement.peer_generation, b.address) = (11, "copy"));
        assert!(matches!(outdated, Some(OutdatedCopy(..))));
        let current = conflict(|_, b| (b.address, b.statement.is_relocated_copy) = ("copy", true));
        assert!(matches!(current, Some(RelocatedCopy(..))));
    }

    #[test]
    fn followers_of_different_copies_are_refused_unless_one_is_rolled_back() {
        let with = |known_of_third, known_of_peer| {
            conflict(|a, b| {
                a.statement.peer_histories = vec![(3, vec![(0, 5), (50, 60)])];
                b.statement.peer_histories = vec![(3, vec![(0, known_of_third)])];
                b.statement.peer_generation = known_of_peer;
            })
        };
        assert!(matches!(with(6, 10), Some(Fork(..))));
        assert_eq!([with(5, 10), with(70, 10), with(6, 11)], [None, None, None]);
        let replaced = conflict(|a, b| {
            a.statement.indirect_histories = vec![(3, vec![(0, 5), (50, 60)])];
            b.statement.peer_histories = vec![(3, vec![(0, 6)])];
        });
        assert!(matches!(replaced, Some(Fork(..))));
    }

    #[test]
    fn former_member_may_rejoin_but_is_no_witness() {
        assert_eq!(conflict(|a, _| a.statement.is_peer_former = true), None);
        let found =
            conflict(|a, b| (a.statement.is_peer_former, b.statement.peer_generation) = (true, 11));
        assert!(matches!(found, Some(FormerMember(..))));
    }

    #[test]
    fn replaced_node_is_refused_unless_it_has_its_successors_address() {
        let with_namesake = |change: fn(&mut Party<'_>, &mut Party<'_>)| {
            conflict(|a, b| {
                (a.statement.peer_record, a.statement.is_serving) = (None, false);
                a.statement.namesake_address = Some("other".into());
                (a.statement.table_epoch, b.statement.table_epoch) = (9, 5);
                change(a, b);
            })
        };
        assert!(matches!(with_namesake(|_, _| {}), Some(Replaced { .. })));
        let put_back = with_namesake(|_, b| b.address = "other");
        let joining = with_namesake(|_, b| b.statement.own_record = None);
        let successor = with_namesake(|_, b| b.statement.table_epoch = 10);
        let still_votes = with_namesake(|a, _| a.statement.is_peer_member = true);
        assert_eq!(
            [put_back, joining, successor, still_votes],
            [const { None }; 4]
        );
    }

    #[test]
    fn only_new_node_with_other_explicit_cluster_name_is_refused() {
        for (name, is_new, is_refused) in [
            ("staging", true, true),
            ("staging", false, false),
            ("displayed", true, false),
            (DEFAULT_CLUSTER_NAME, true, false),
        ] {
            let found = conflict(|a, b| {
                a.statement.cluster_aliases = vec!["displayed".into()];
                (b.statement.cluster_name, b.statement.is_new) = (name.into(), is_new);
            });
            assert_eq!(found.is_some(), is_refused, "{name}");
        }
    }
}
