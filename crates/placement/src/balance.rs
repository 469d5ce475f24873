//! Distributes slots over ring members with bounded loads. [`crate::plan`] runs it once for the
//! leaders of shards and once for their replicas.
//!
//! A vacant slot goes to the first member clockwise that is below its share. Slots then move from
//! the most loaded members to the least loaded, along the cheapest chain of moves, until no chain
//! improves the balance. Loads are compared as in the Sainte-Laguë method, so members of equal
//! weight differ by at most one slot unless zones or fixed slots prevent it.
//!
//! Cost: filling takes shards × members steps. A move takes a pass over all slots for each member
//! that its search visits, which is usually one.

use std::cmp::Ordering;

/// A member, as its index in the ring.
pub(crate) type MemberIndex = usize;

/// The slots of one shard.
pub(crate) struct Slots<'a> {
    /// The members that hold a slot. There may be too few or too many at first.
    pub(crate) holders: Vec<MemberIndex>,
    /// This many of the first holders keep their slots.
    pub(crate) fixed: usize,
    pub(crate) count: usize,
    /// The maximum number of holders in one zone.
    pub(crate) per_zone_max: usize,
    /// By member: the cost of giving it a slot.
    pub(crate) costs: Vec<u8>,
    /// By member: its position clockwise from the shard.
    pub(crate) ranks: &'a [u16],
}

/// What the balancer knows about a member.
#[derive(Clone, Copy)]
pub(crate) struct Capacity {
    pub(crate) weight: u64,
    /// Equal for members of one zone.
    pub(crate) zone: usize,
    pub(crate) up: bool,
}

/// The move of one slot of `shard` to a member.
#[derive(Clone, Copy)]
struct Step {
    shard: usize,
    to: MemberIndex,
}

/// The cheapest known chain of moves from a member to the search's target.
#[derive(Clone, Copy)]
struct Chain {
    /// The total cost, the number of moves, and the rank of the first move's recipient.
    length: (u32, u32, u16),
    /// `None` at the target.
    first: Option<Step>,
}

/// Returns the holders of each shard's slots.
pub(crate) fn balance(members: &[Capacity], shards: Vec<Slots<'_>>) -> Vec<Vec<MemberIndex>> {
    let mut loads = vec![0; members.len()];
    for holder in shards.iter().flat_map(|slots| &slots.holders) {
        loads[*holder] += 1;
    }
    let mut balancer = Balancer {
        members,
        shards,
        loads,
    };
    balancer.trim();
    balancer.fill();
    while balancer.level() {}
    let shards = balancer.shards.into_iter();
    shards.map(|slots| slots.holders).collect()
}

struct Balancer<'a> {
    members: &'a [Capacity],
    shards: Vec<Slots<'a>>,
    /// By member: the number of slots that it holds.
    loads: Vec<u64>,
}

impl Balancer<'_> {
    /// Removes holders from zones and shards that have too many, the most loaded first.
    fn trim(&mut self) {
        for shard in 0..self.shards.len() {
            while let Some(surplus) = self.surplus_holder(&self.shards[shard]) {
                self.shards[shard].holders.retain(|held| *held != surplus);
                self.loads[surplus] -= 1;
            }
        }
    }

    fn surplus_holder(&self, slots: &Slots<'_>) -> Option<MemberIndex> {
        let movable = || slots.holders[slots.fixed..].iter().copied();
        let by_load = |a: &MemberIndex, b: &MemberIndex| self.compare_loads(*a, *b);
        let is_crowded = |held: &MemberIndex| self.in_zone_of(slots, *held) > slots.per_zone_max;
        let is_overfull = slots.holders.len() > slots.count;
        let crowded = movable().filter(is_crowded).max_by(by_load);
        crowded.or_else(|| movable().filter(|_| is_overfull).max_by(by_load))
    }

    /// Gives each vacant slot to the first member clockwise that is below its share.
    fn fill(&mut self) {
        let total: u64 = self.shards.iter().map(|slots| slots.count as u64).sum();
        let weights: u64 = self.members.iter().map(|member| member.weight).sum();
        for shard in 0..self.shards.len() {
            while self.shards[shard].holders.len() < self.shards[shard].count {
                let slots = &self.shards[shard];
                let preference = |member: &MemberIndex| {
                    let Capacity { weight, up, .. } = self.members[*member];
                    let is_full = self.loads[*member] * weights >= total * weight;
                    (is_full, slots.costs[*member], !up, slots.ranks[*member])
                };
                let candidates = (0..self.members.len()).filter(|to| self.fits(slots, None, *to));
                let Some(chosen) = candidates.min_by_key(preference) else {
                    break;
                };
                self.shards[shard].holders.push(chosen);
                self.loads[chosen] += 1;
            }
        }
    }

    /// Moves slots to the least loaded members until none of them can get more. Returns whether
    /// anything moved. Every move lowers the sum of load² / weight, so repeating this ends.
    fn level(&mut self) -> bool {
        let mut targets: Vec<MemberIndex> = (0..self.members.len()).collect();
        let mut has_moved = false;
        while let Some(target) = targets.iter().copied().min_by(|a, b| {
            let by_state = self.members[*b].up.cmp(&self.members[*a].up);
            self.compare((*a, self.loads[*a] + 1), (*b, self.loads[*b] + 1))
                .then(by_state)
        }) {
            if self.move_slot_to(target) {
                has_moved = true;
            } else {
                targets.retain(|member| *member != target);
            }
        }
        has_moved
    }

    /// Gives `target` one more slot at the expense of the most loaded member that can spare one.
    /// This is Dijkstra's algorithm, backwards from the target.
    fn move_slot_to(&mut self, target: MemberIndex) -> bool {
        let all = 0..self.members.len();
        let can_spare = |member: &MemberIndex| {
            let after = (target, self.loads[target] + 1);
            self.compare((*member, self.loads[*member]), after).is_gt()
        };
        let spares = all.clone().filter(can_spare);
        let Some(fullest) = spares.max_by(|a, b| self.compare_loads(*a, *b)) else {
            return false;
        };
        let is_fullest = |member| self.compare_loads(member, fullest).is_eq();
        let mut chains: Vec<Option<Chain>> = vec![None; all.len()];
        chains[target] = Some(Chain {
            length: (0, 0, 0),
            first: None,
        });
        let (mut visited, mut source) = (vec![false; all.len()], None);
        while let Some((.., member)) = all
            .clone()
            .filter(|member| !visited[*member])
            .filter_map(|member| {
                let (cost, moves, rank) = chains[member]?.length;
                Some((cost, moves, !is_fullest(member), rank, member))
            })
            .min()
        {
            visited[member] = true;
            let is_fuller = source.is_none_or(|best| self.compare_loads(member, best).is_gt());
            if can_spare(&member) && is_fuller {
                source = Some(member);
            }
            if is_fullest(member) {
                break;
            }
            self.extend_chains(member, &visited, &mut chains);
        }
        let Some(source) = source else { return false };
        for (from, Step { shard, to }) in steps(&chains, source) {
            let holders = self.shards[shard].holders.iter_mut();
            holders
                .filter(|held| **held == from)
                .for_each(|held| *held = to);
        }
        self.loads[source] -= 1;
        self.loads[target] += 1;
        true
    }

    /// Records the chains that begin with a move to `to` and continue with the chain of `to`.
    fn extend_chains(&self, to: MemberIndex, visited: &[bool], chains: &mut [Option<Chain>]) {
        let Some((cost, moves, _)) = chains[to].map(|chain| chain.length) else {
            return;
        };
        // Two moves within one shard could each respect its zones, but not together.
        let used: Vec<usize> = steps(chains, to).map(|(_, step)| step.shard).collect();
        for (shard, slots) in self.shards.iter().enumerate() {
            for from in slots.holders[slots.fixed..].iter().copied() {
                let added = slots.costs[to].saturating_sub(slots.costs[from]);
                let length = (cost + u32::from(added), moves + 1, slots.ranks[to]);
                if !visited[from]
                    && chains[from].is_none_or(|known| length < known.length)
                    && !used.contains(&shard)
                    && self.fits(slots, Some(from), to)
                {
                    let first = Some(Step { shard, to });
                    chains[from] = Some(Chain { length, first });
                }
            }
        }
    }

    /// Returns whether `to` may take a vacant slot, or the slot of `from`.
    fn fits(&self, slots: &Slots<'_>, from: Option<MemberIndex>, to: MemberIndex) -> bool {
        let stays_in_zone =
            from.is_some_and(|from| self.members[from].zone == self.members[to].zone);
        !slots.holders.contains(&to)
            && (stays_in_zone || self.in_zone_of(slots, to) < slots.per_zone_max)
    }

    /// Counts the holders in the zone of `member`.
    fn in_zone_of(&self, slots: &Slots<'_>, member: MemberIndex) -> usize {
        let zones = slots.holders.iter().map(|held| self.members[*held].zone);
        zones
            .filter(|zone| *zone == self.members[member].zone)
            .count()
    }

    fn compare_loads(&self, a: MemberIndex, b: MemberIndex) -> Ordering {
        self.compare((a, self.loads[a]), (b, self.loads[b]))
    }

    /// Compares two members at the given loads by (2 × load − 1) / weight, which is what the last
    /// slot adds to load² / weight.
    fn compare(&self, a: (MemberIndex, u64), b: (MemberIndex, u64)) -> Ordering {
        let scaled = |load: u64, other: MemberIndex| {
            (2 * load).saturating_sub(1) * self.members[other].weight
        };
        scaled(a.1, b.0).cmp(&scaled(b.1, a.0))
    }
}

/// Iterates over the moves of the chain from `source`, each with the member that gives up the slot.
fn steps(
    chains: &[Option<Chain>],
    source: MemberIndex,
) -> impl Iterator<Item = (MemberIndex, Step)> {
    let step_of = |from: MemberIndex| Some((from, chains[from]?.first?));
    std::iter::successors(step_of(source), move |(_, step)| step_of(step.to))
}
