//! Greedy and modest tenants on one node.

use super::*;

const MIB: u64 = 1 << 20;

fn holdings(mebibytes: &[(&str, u64)]) -> Holdings {
    let held = |(vhost, size): &(&str, u64)| ((*vhost).into(), size * MIB);
    mebibytes.iter().map(held).collect()
}

fn names(holders: &Holders) -> String {
    Vec::from_iter(holders.keys().cloned()).join(" ")
}

/// Reviews a node whose alarm is at 300 MiB and whose ceiling is at 320 MiB.
fn review(shares: &mut Shares, mebibytes: &[(&str, u64)]) -> String {
    let held = holdings(mebibytes);
    let used = held.values().sum::<u64>().max(300 * MIB);
    let memory = MemoryShortage {
        used,
        threshold: 300 * MIB,
        below_ceiling: (320 * MIB).saturating_sub(used),
        above_ceiling: used.saturating_sub(320 * MIB),
        reserve_min: 32 * MIB,
    };
    let selected = shares.review_memory(&held, memory);
    selected.map_or("all".to_owned(), |(holders, _)| names(&holders))
}

#[test]
fn only_large_holders_wait_for_memory() {
    let blocked = |held| review(&mut Shares::default(), held);
    assert_eq!(blocked(&[("a", 300)]), "a");
    assert_eq!(blocked(&[("a", 250), ("shop", 50)]), "a");
    let three = [("a", 200), ("b", 90), ("shop", 10)];
    assert_eq!(blocked(&three), "a b");
    assert_eq!(blocked(&[("shop", 70)]), "all", "the rest has no owner");
}

#[test]
fn each_further_greedy_tenant_gets_half_of_the_room() {
    let (mut shares, mut held) = (Shares::default(), vec![("a", 299), ("shop", 1)]);
    assert_eq!(review(&mut shares, &held), "a");
    for vhost in ["b", "c", "d"] {
        held.push((vhost, 0));
        while !review(&mut shares, &held).ends_with(vhost) {
            let last = held.len() - 1;
            held[last].1 += 1;
            assert!(held[last].1 < 32, "{vhost} is never blocked");
        }
    }
    assert_eq!(held[2..], [("b", 16), ("c", 8), ("d", 4)]);
    assert_eq!(review(&mut shares, &held), "a b c d");
    held[2].1 = 0;
    assert_eq!(review(&mut shares, &held), "a");
}

#[test]
fn overshoot_blocks_all_at_twice_the_reserve() {
    let mut shares = Shares::default();
    assert_eq!(review(&mut shares, &[("a", 300)]), "a");
    for (cause, blocked) in [(383, "a"), (384, "all"), (340, "a")] {
        assert_eq!(review(&mut shares, &[("a", cause)]), blocked, "{cause} MiB");
    }
    for (late, blocked) in [(44, "all"), (41, "all"), (39, "a b")] {
        let verdict = review(&mut shares, &[("a", 340), ("b", late)]);
        assert_eq!(verdict, blocked, "{late} MiB");
    }
}

#[test]
fn steady_tenant_continues_after_others_have_used_up_the_reserve() {
    let mut shares = Shares::default();
    assert_eq!(review(&mut shares, &[("a", 320), ("shop", 5)]), "a");
    for (shop, blocked) in [(5, "a b c"), (6, "a b c"), (7, "a b c shop")] {
        let held = [("a", 320), ("b", 20), ("c", 20), ("shop", shop)];
        assert_eq!(review(&mut shares, &held), blocked, "{shop} MiB");
    }
}

#[test]
fn disk_reserve_blocks_the_largest_and_the_growing() {
    let disk = |mebibytes| DiskHeadroom {
        bytes: mebibytes * MIB,
        stream_margin: 50 * MIB,
    };
    let within = |was| [149, 150, 174, 175].map(|left| disk(left).is_within_reserve(was));
    assert_eq!(within(false), [true, false, false, false]);
    assert_eq!(within(true), [true, true, true, false]);
    let mut shares = Shares::default();
    for (left, archive, blocked) in [(149, 500, "a"), (110, 540, "a"), (99, 551, "a b")] {
        let held = holdings(&[("a", 9000), ("b", archive), ("shop", 700)]);
        assert_eq!(names(&shares.review_disk(&held, disk(left))), blocked);
    }
    let little = holdings(&[("shop", 20)]);
    assert!(Shares::default().review_disk(&little, disk(100)).is_empty());
}

#[test]
fn consumers_are_refused_only_with_a_large_share_of_a_full_pool() {
    let is_large = |used, held| {
        let (used, limit) = (used * MIB, 160 * MIB);
        ConsumerMemory { used, limit }.is_large_share(held * MIB)
    };
    assert!(!is_large(159, 159) && is_large(160, 20) && !is_large(160, 19));
    assert!(is_large(200, 1) && !is_large(400, 0));
}
