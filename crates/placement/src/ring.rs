//! The consistent-hash ring that maps shards to nodes.

use crate::balance::{Capacity, MemberIndex};
use crate::hash;
use warren_model::{NodeId, ShardId};

/// Number of virtual nodes per member.
pub const VNODES: u16 = 128;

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
    /// The node's failure domain. A node without one is a zone of its own.
    pub zone: Option<&'a str>,
    /// The node's share of leaders and replicas, relative to the other members. At least 1.
    pub weight: u16,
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
    zone: Option<String>,
    weight: u16,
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
                zone: member.zone.map(str::to_owned),
                weight: member.weight.max(1),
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

    /// Returns the shard's first `n` members, whether up or not, or fewer if the ring is smaller.
    /// This is the placement without bounded loads, which older releases compute too.
    pub fn first_members(&self, shard: ShardId, n: usize) -> Vec<NodeId> {
        let members = self.clockwise(shard).take(n);
        members.map(|member| self.node_at(member)).collect()
    }

    pub(crate) fn node_at(&self, member: MemberIndex) -> NodeId {
        self.members[member].node
    }

    pub(crate) fn index_of(&self, node: NodeId) -> Option<MemberIndex> {
        self.members.iter().position(|member| member.node == node)
    }

    /// Describes the members. A zone is numbered by its first member.
    pub(crate) fn capacities(&self) -> Vec<Capacity> {
        let capacity = |(index, member): (MemberIndex, &RingMember)| {
            let shares_zone =
                |other: &RingMember| other.zone.is_some() && other.zone == member.zone;
            Capacity {
                weight: member.weight.into(),
                zone: self.members.iter().position(shares_zone).unwrap_or(index),
                up: member.up,
            }
        };
        self.members.iter().enumerate().map(capacity).collect()
    }

    /// Returns each member's position clockwise from a shard.
    pub(crate) fn ranks(&self, shard: ShardId) -> Vec<u16> {
        let mut ranks = vec![0; self.members.len()];
        for (member, rank) in self.clockwise(shard).zip(0..) {
            ranks[member] = rank;
        }
        ranks
    }

    /// Iterates over the members in the order of their first virtual nodes clockwise from a shard.
    fn clockwise(&self, shard: ShardId) -> impl Iterator<Item = MemberIndex> {
        let position = position_of(shard);
        let start = self.points.partition_point(|(point, _)| *point < position);
        let (before, from) = self.points.split_at(start);
        let mut seen = vec![false; self.members.len()];
        from.iter()
            .chain(before)
            .map(|(_, member)| usize::from(*member))
            .filter(move |member| !std::mem::replace(&mut seen[*member], true))
            .take(self.members.len())
    }
}

fn position_of(shard: ShardId) -> u64 {
    hash(&[b"shard", &shard.0.to_le_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(members: &[(u64, &str)]) -> Ring {
        Ring::new(members.iter().map(|(node, name)| Member {
            node: NodeId(*node),
            name,
            up: true,
            zone: None,
            weight: 1,
        }))
    }

    fn first_of_each(ring: &Ring) -> Vec<u64> {
        let first = |shard| ring.first_members(ShardId(shard), 1)[0].0;
        (0..16).map(first).collect()
    }

    #[test]
    fn empty_ring_assigns_nothing() {
        assert_eq!(ring(&[]).first_members(ShardId(0), 3), []);
    }

    #[test]
    fn ring_depends_only_on_names_and_matches_golden_values() {
        let abc = ring(&[(1, "node-1"), (2, "node-2"), (3, "node-3")]);
        assert_eq!(abc, ring(&[(3, "node-3"), (1, "node-1"), (2, "node-2")]));
        let golden = [3, 3, 3, 2, 2, 3, 3, 1, 3, 3, 2, 2, 2, 3, 1, 2];
        assert_eq!(first_of_each(&abc), golden);
        let replaced = ring(&[(1, "node-1"), (9, "node-2"), (3, "node-3")]);
        let inherited = golden.map(|node| if node == 2 { 9 } else { node });
        assert_eq!(first_of_each(&replaced), inherited);
    }

    #[test]
    fn first_members_are_distinct_and_capped_by_member_count() {
        let four = ring(&[(1, "a"), (2, "b"), (3, "c"), (4, "d")]);
        for shard in (0..64).map(ShardId) {
            let mut all = four.first_members(shard, 9);
            assert_eq!(four.first_members(shard, 3), all[..3]);
            all.sort_unstable();
            assert_eq!(all, [1, 2, 3, 4].map(NodeId));
        }
    }
}
