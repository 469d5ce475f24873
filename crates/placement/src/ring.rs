//! The consistent-hash ring that maps shards to nodes.

use crate::hash;
use warren_model::{NodeId, ShardId};

/// Number of virtual nodes per member. With many shards, 128 keeps each member within about 25% of
/// its fair share.
pub const VNODES: u16 = 128;

/// Number of replicas per shard.
pub const REPLICAS: usize = 3;

/// A cluster member, as input to the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member<'a> {
    /// The node's id.
    pub node: NodeId,
    /// The node's name. Ring positions are derived from it, so a replacement with this name
    /// inherits them.
    pub name: &'a str,
    /// Whether the node is up and can therefore lead shards and host queues.
    pub up: bool,
}

/// A virtual node, for display.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vnode {
    /// Position on the ring.
    pub position: u64,
    /// The member that this virtual node belongs to.
    pub node: NodeId,
    /// Whether that member is up.
    pub up: bool,
}

/// The effect of a ring change on one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The shard.
    pub shard: ShardId,
    /// The shard's leader before the change.
    pub from: Option<NodeId>,
    /// The shard's leader after the change. Equal to `from` if only the replicas change.
    pub to: Option<NodeId>,
    /// Nodes that become replicas, in order of preference.
    pub added: Vec<NodeId>,
    /// Nodes that stop being replicas, in order of preference.
    pub removed: Vec<NodeId>,
}

/// A consistent-hash ring of cluster members.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Ring {
    /// Sorted by name, so that rings of equal members compare equal regardless of input order.
    members: Vec<RingMember>,
    /// Ring positions in ascending order, each with an index into `members`.
    points: Vec<(u64, u16)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct RingMember {
    node: NodeId,
    name: String,
    up: bool,
}

impl Ring {
    /// Builds the ring of `members`. Names should be distinct. Among duplicates, a member that is
    /// up wins, then the lowest id.
    pub fn new<'a>(members: impl Iterator<Item = Member<'a>>) -> Self {
        let mut members: Vec<RingMember> = members
            .map(|member| RingMember {
                node: member.node,
                name: member.name.to_owned(),
                up: member.up,
            })
            .collect();
        members.sort_by(|a, b| (&a.name, !a.up, a.node).cmp(&(&b.name, !b.up, b.node)));
        members.dedup_by(|later, first| later.name == first.name);
        members.truncate(usize::from(u16::MAX));
        let mut points = Vec::with_capacity(members.len() * usize::from(VNODES));
        for (number, member) in members.iter().enumerate() {
            let position =
                |vnode: u16| hash(&[b"vnode", member.name.as_bytes(), &vnode.to_le_bytes()]);
            points.extend((0..VNODES).map(|vnode| (position(vnode), number as u16)));
        }
        points.sort_unstable();
        Self { members, points }
    }

    /// Returns the shard's preferred leader: its first member, whether up or not. Leadership
    /// returns to it after a failover.
    pub fn preferred(&self, shard: ShardId) -> Option<NodeId> {
        self.clockwise(position_of(shard))
            .next()
            .map(|member| member.node)
    }

    /// Returns the node that should lead the shard now: its first member that is up.
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.first_up(position_of(shard))
    }

    /// Returns the shard's first `n` members, whether up or not, in order of preference. Returns
    /// fewer if the ring is smaller.
    pub fn replicas(&self, shard: ShardId, n: usize) -> Vec<NodeId> {
        let n = n.min(self.members.len());
        let mut replicas = Vec::with_capacity(n);
        for member in self.clockwise(position_of(shard)) {
            if replicas.len() == n {
                break;
            }
            if !replicas.contains(&member.node) {
                replicas.push(member.node);
            }
        }
        replicas
    }

    /// Returns all virtual nodes in ring order.
    pub fn vnodes(&self) -> impl Iterator<Item = Vnode> + '_ {
        self.points.iter().map(|(position, number)| {
            let member = &self.members[usize::from(*number)];
            Vnode {
                position: *position,
                node: member.node,
                up: member.up,
            }
        })
    }

    /// Returns each member's id, name, up status and the number of shards it should lead now,
    /// ordered by name.
    pub fn shares(&self, shards: u16) -> Vec<(NodeId, &str, bool, u32)> {
        let mut shares: Vec<_> = self
            .members
            .iter()
            .map(|member| (member.node, member.name.as_str(), member.up, 0))
            .collect();
        for shard in (0..shards).map(ShardId) {
            let leader = self.leader(shard);
            if let Some(share) = shares.iter_mut().find(|share| Some(share.0) == leader) {
                share.3 += 1;
            }
        }
        shares
    }

    /// Returns the shards whose leader or [`REPLICAS`] replicas differ between this ring and
    /// `other`.
    pub fn plan(&self, other: &Ring, shards: u16) -> Vec<Move> {
        let moves = (0..shards).map(ShardId).map(|shard| {
            let (before, after) = (
                self.replicas(shard, REPLICAS),
                other.replicas(shard, REPLICAS),
            );
            Move {
                shard,
                from: self.leader(shard),
                to: other.leader(shard),
                added: after
                    .iter()
                    .filter(|node| !before.contains(node))
                    .copied()
                    .collect(),
                removed: before
                    .iter()
                    .filter(|node| !after.contains(node))
                    .copied()
                    .collect(),
            }
        });
        moves
            .filter(|change| {
                change.from != change.to || !change.added.is_empty() || !change.removed.is_empty()
            })
            .collect()
    }

    fn first_up(&self, position: u64) -> Option<NodeId> {
        self.clockwise(position)
            .find(|member| member.up)
            .map(|member| member.node)
    }

    /// Iterates over the members of all virtual nodes, clockwise from `position`, once around the
    /// ring.
    fn clockwise(&self, position: u64) -> impl Iterator<Item = &RingMember> {
        let start = self.points.partition_point(|(point, _)| *point < position);
        let (before, from) = self.points.split_at(start);
        from.iter()
            .chain(before)
            .map(|(_, number)| &self.members[usize::from(*number)])
    }
}

fn position_of(shard: ShardId) -> u64 {
    hash(&[b"shard", &shard.0.to_le_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    const SHARDS: u16 = 4096;

    fn ring(members: &[(u64, bool)]) -> Ring {
        let names: Vec<String> = members
            .iter()
            .map(|(node, _)| format!("node-{node}"))
            .collect();
        Ring::new(members.iter().zip(&names).map(|((node, up), name)| Member {
            node: NodeId(*node),
            name,
            up: *up,
        }))
    }

    fn leaders(ring: &Ring) -> Vec<Option<NodeId>> {
        (0..SHARDS)
            .map(|shard| ring.leader(ShardId(shard)))
            .collect()
    }

    #[test]
    fn empty_ring_assigns_nothing() {
        let none = ring(&[]);
        assert_eq!(
            (none.leader(ShardId(0)), none.preferred(ShardId(0))),
            (None, None)
        );
        assert!(none.replicas(ShardId(0), 3).is_empty());
        assert_eq!(
            ring(&[(1, false)]).leader(ShardId(0)),
            None,
            "no node is up"
        );
        assert_eq!(ring(&[(1, false)]).preferred(ShardId(0)), Some(NodeId(1)));
    }

    #[test]
    fn ring_depends_only_on_names_and_matches_golden_values() {
        let abc = ring(&[(1, true), (2, true), (3, true)]);
        assert_eq!(abc, ring(&[(3, true), (1, true), (2, true)]));
        // A node with a new id and an existing name inherits that name's positions.
        let replaced = Ring::new(
            [(1, "node-1"), (9, "node-2"), (3, "node-3")]
                .into_iter()
                .map(|(node, name)| Member {
                    node: NodeId(node),
                    name,
                    up: true,
                }),
        );
        for shard in (0..SHARDS).map(ShardId) {
            let expected = abc
                .leader(shard)
                .map(|node| if node == NodeId(2) { NodeId(9) } else { node });
            assert_eq!(replaced.leader(shard), expected);
        }
        let golden: Vec<u64> = (0..16)
            .map(|shard| abc.preferred(ShardId(shard)).unwrap().0)
            .collect();
        assert_eq!(golden, [3, 3, 3, 2, 2, 3, 3, 1, 3, 3, 2, 2, 2, 3, 1, 2]);
    }

    #[test]
    fn shares_are_balanced() {
        for n in 2..=9 {
            let members: Vec<(u64, bool)> = (1..=n).map(|node| (node, true)).collect();
            let fair = f64::from(SHARDS) / n as f64;
            for (node, _, _, owned) in ring(&members).shares(SHARDS) {
                let ratio = f64::from(owned) / fair;
                assert!(
                    (0.7..1.3).contains(&ratio),
                    "node {node} of {n} has {ratio:.2} of its fair share"
                );
            }
        }
    }

    #[test]
    fn down_node_moves_only_its_share_and_regains_it() {
        let up = ring(&[(1, true), (2, true), (3, true), (4, true)]);
        let down = ring(&[(1, true), (2, false), (3, true), (4, true)]);
        let (before, during) = (leaders(&up), leaders(&down));
        let mut successors: BTreeMap<NodeId, u32> = BTreeMap::new();
        for (shard, (before, during)) in before.iter().zip(&during).enumerate() {
            if *before == Some(NodeId(2)) {
                assert_ne!(*during, Some(NodeId(2)));
                *successors.entry(during.unwrap()).or_default() += 1;
            } else {
                assert_eq!(
                    before, during,
                    "shard {shard} moved although its leader stayed up"
                );
            }
            let shard = ShardId(shard as u16);
            assert_eq!(
                down.preferred(shard),
                *before,
                "the preferred leader is unchanged"
            );
            assert_eq!(
                down.replicas(shard, 3),
                up.replicas(shard, 3),
                "the replicas are unchanged"
            );
        }
        assert_eq!(
            successors.len(),
            3,
            "its share is spread over the others: {successors:?}"
        );
        let moved = up.plan(&down, SHARDS);
        assert!(moved.iter().all(|change| change.from == Some(NodeId(2))
            && change.added.is_empty()
            && change.removed.is_empty()));
        let back = down.plan(&up, SHARDS);
        assert_eq!(moved.len(), back.len());
        assert!(
            moved
                .iter()
                .zip(&back)
                .all(|(there, back)| there.shard == back.shard
                    && back.to == there.from
                    && back.from == there.to)
        );
    }

    #[test]
    fn joining_node_takes_only_its_fair_share() {
        for n in 1..=8u64 {
            let members: Vec<(u64, bool)> = (1..=n).map(|node| (node, true)).collect();
            let more: Vec<(u64, bool)> = (1..=n + 1).map(|node| (node, true)).collect();
            let (before, after) = (ring(&members), ring(&more));
            let mut gained = 0;
            for (was, is) in leaders(&before).into_iter().zip(leaders(&after)) {
                if was != is {
                    assert_eq!(is, Some(NodeId(n + 1)), "shards move only to the new node");
                    gained += 1;
                }
            }
            let fair = f64::from(SHARDS) / (n + 1) as f64;
            assert!(
                f64::from(gained) < fair * 1.3,
                "{gained} of {SHARDS} moved when {n} became {}",
                n + 1
            );
            assert!(f64::from(gained) > fair * 0.7);
        }
    }

    #[test]
    fn replicas_are_distinct_and_capped_by_member_count() {
        let five = ring(&[(1, true), (2, false), (3, true), (4, true), (5, true)]);
        for shard in (0..SHARDS).map(ShardId) {
            let replicas = five.replicas(shard, 3);
            assert_eq!(replicas.len(), 3);
            assert_eq!(Some(replicas[0]), five.preferred(shard));
            assert!(
                replicas[0] != replicas[1]
                    && replicas[1] != replicas[2]
                    && replicas[0] != replicas[2]
            );
            assert_eq!(five.replicas(shard, 9).len(), 5);
        }
    }

    #[test]
    fn removing_node_changes_only_its_replica_sets() {
        let (four, three) = (
            ring(&[(1, true), (2, true), (3, true), (4, true)]),
            ring(&[(1, true), (2, true), (3, true)]),
        );
        let changes = four.plan(&three, SHARDS);
        for change in &changes {
            assert_eq!(change.removed, [NodeId(4)]);
            assert_eq!(change.added.len(), 1);
        }
        let placed = (0..SHARDS)
            .filter(|shard| four.replicas(ShardId(*shard), 3).contains(&NodeId(4)))
            .count();
        assert_eq!(changes.len(), placed);
    }
}
