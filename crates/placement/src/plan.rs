//! Plans the leader and the replicas of every shard, starting from their current placement.
//!
//! Leaders are balanced first, because zones do not restrict them. The other replicas are then
//! balanced around them. A balanced placement is returned unchanged.

use crate::Ring;
use crate::balance::{Capacity, MemberIndex, Slots, balance};
use warren_model::{NodeId, ShardId};

/// The cost of moving a leadership to a follower.
const TRANSFER_COST: u8 = 4;
/// The cost of moving a leadership to a node that must first copy the shard.
const COPY_COST: u8 = 16;

/// A shard to be placed.
#[derive(Clone, Copy, Debug)]
pub struct ShardDemand<'a> {
    /// The shard.
    pub shard: ShardId,
    /// The number of replicas. A smaller ring gives one to each member.
    pub replicas: usize,
    /// The current placement, leader first. Nodes that are not on the ring are ignored.
    pub current: &'a [NodeId],
    /// A node that must have a replica, if it is on the ring.
    pub pinned: Option<NodeId>,
}

/// A [`ShardDemand`] in terms of ring members.
struct Shard {
    count: usize,
    per_zone_max: usize,
    leader: Option<MemberIndex>,
    current: Vec<MemberIndex>,
    pinned: Option<MemberIndex>,
    ranks: Vec<u16>,
}

impl Ring {
    /// Returns the replicas of each shard in order of preference, so the leader is first.
    pub fn plan(&self, demands: &[ShardDemand<'_>]) -> Vec<Vec<NodeId>> {
        let members = self.capacities();
        if members.is_empty() {
            return vec![Vec::new(); demands.len()];
        }
        let resolve = |demand| self.resolve(demand, &members);
        let shards: Vec<Shard> = demands.iter().map(resolve).collect();
        let slots = shards.iter().map(|shard| shard.leader_slot(&members));
        let leaders = balance(&members, slots.collect());
        let slots = shards
            .iter()
            .zip(leaders)
            .map(|(shard, leader)| shard.replica_slots(leader));
        let mut replicas = balance(&members, slots.collect());
        order_followers(&shards, &mut replicas, members.len());
        let nodes = |held: Vec<MemberIndex>| held.iter().map(|at| self.node_at(*at)).collect();
        replicas.into_iter().map(nodes).collect()
    }

    fn resolve(&self, demand: &ShardDemand<'_>, members: &[Capacity]) -> Shard {
        let count = demand.replicas.clamp(1, members.len());
        let index = |node: &NodeId| self.index_of(*node);
        Shard {
            count,
            per_zone_max: per_zone_max(members, count),
            leader: demand.current.first().and_then(index),
            current: demand.current.iter().filter_map(index).collect(),
            pinned: demand.pinned.as_ref().and_then(index),
            ranks: self.ranks(demand.shard),
        }
    }
}

impl Shard {
    fn leader_slot(&self, members: &[Capacity]) -> Slots<'_> {
        // A pinned shard keeps its planned leader, which takes over when the pin is removed.
        let holder = self.pinned.map_or(self.leader, |pinned| {
            let fits_beside = |leader: &MemberIndex| {
                self.count > 1
                    && (self.per_zone_max > 1 || members[*leader].zone != members[pinned].zone)
            };
            self.leader.filter(fits_beside).or(Some(pinned))
        });
        let cost = |member| match (self.leader, self.current.contains(&member)) {
            (Some(leader), _) if leader == member => 0,
            (Some(_), true) => TRANSFER_COST,
            (Some(_), false) => COPY_COST,
            // The shard needs a new replica anyway, but a follower can lead sooner.
            (None, is_follower) => u8::from(!is_follower),
        };
        Slots {
            holders: holder.into_iter().collect(),
            fixed: usize::from(self.pinned.is_some()),
            count: 1,
            per_zone_max: 1,
            costs: (0..members.len()).map(cost).collect(),
            ranks: &self.ranks,
        }
    }

    /// Returns the slots of all replicas. `holders` has the planned leader.
    fn replica_slots(&self, mut holders: Vec<MemberIndex>) -> Slots<'_> {
        holders.extend(self.pinned.filter(|pinned| !holders.contains(pinned)));
        let fixed = holders.len();
        for member in &self.current {
            if !holders.contains(member) {
                holders.push(*member);
            }
        }
        let cost = |member| u8::from(!self.current.contains(&member));
        Slots {
            holders,
            fixed,
            count: self.count,
            per_zone_max: self.per_zone_max,
            costs: (0..self.ranks.len()).map(cost).collect(),
            ranks: &self.ranks,
        }
    }
}

/// Returns the smallest limit on the replicas per zone that leaves room for `count` replicas.
fn per_zone_max(members: &[Capacity], count: usize) -> usize {
    let mut sizes = vec![0; members.len()];
    members.iter().for_each(|member| sizes[member.zone] += 1);
    let room = |limit: usize| sizes.iter().map(|size| limit.min(*size)).sum::<usize>();
    (1..count)
        .find(|limit| room(*limit) >= count)
        .unwrap_or(count)
}

/// Orders each shard's followers so that the shards of a failed leader go to different nodes.
fn order_followers(shards: &[Shard], replicas: &mut [Vec<MemberIndex>], members: usize) {
    let mut inherited = vec![0u32; members * members];
    for (shard, replicas) in shards.iter().zip(replicas) {
        let Some((leader, followers)) = replicas.split_first_mut() else {
            continue;
        };
        let inherited = &mut inherited[*leader * members..][..members];
        followers.sort_by_key(|follower| (inherited[*follower], shard.ranks[*follower]));
        if let Some(successor) = followers.first() {
            inherited[*successor] += 1;
        }
    }
}
