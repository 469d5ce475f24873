//! Tests of the ceiling, the minimums and the alarm.

use crate::pools::{Kind, POOLS};
use crate::{Amount, Charge, Ledger, MemoryAlarm, Pool};
use proptest::prelude::*;
use std::sync::Arc;

const MIB: u64 = 1 << 20;
const MESSAGE_MAX: u64 = 16 * MIB;

fn container(mebibytes: u64) -> Arc<Ledger> {
    Ledger::new(mebibytes * MIB, Amount::Fraction(0.6), MESSAGE_MAX)
}

fn fill(ledger: &Arc<Ledger>, pool: Pool) -> Charge {
    let (mut charge, limit) = (ledger.charge(pool), ledger.limit(pool));
    assert!(!charge.try_set(limit + 1) && charge.try_set(limit));
    charge
}

/// Returns the pools that the node cannot shrink.
fn held_pools() -> Vec<Pool> {
    let held = POOLS
        .iter()
        .filter(|(.., kind)| ![Kind::Cache, Kind::Measured, Kind::Fixed].contains(kind));
    held.map(|(pool, ..)| *pool).collect()
}

proptest! {
    #[test]
    fn full_pools_exceed_the_ceiling_only_by_minimums(
        mebibytes in 128..16_384_u64,
        mut order in Just(held_pools()).prop_shuffle(),
    ) {
        let (ledger, mut charges, mut excess) = (container(mebibytes), Vec::new(), MESSAGE_MAX);
        // A request ends before keys or messages claim the room that it has borrowed.
        order.sort_by_key(|pool| [Pool::HttpBodies, Pool::HttpWork].contains(pool));
        for pool in order {
            let mut charge = fill(&ledger, pool);
            // Keys grow only by publishing, which ends at the alarm.
            while pool == Pool::Keys && charge.bytes() > 0 && ledger.message_bytes() > ledger.message_limit() {
                charge.set(charge.bytes().saturating_sub(MIB));
            }
            if charge.bytes() == *ledger.bounds(pool).start() {
                excess += charge.bytes();
            }
            charges.push(charge);
            let total: u64 = ledger.usage().iter().map(|pool| pool.used_bytes).sum();
            prop_assert!(total <= ledger.ceiling() + excess + MIB, "{:?}", ledger.usage());
        }
        drop(charges);
        prop_assert_eq!(ledger.usage(), container(mebibytes).usage());
    }
}

#[test]
fn largest_message_fits_into_a_full_node() {
    let ledger = container(512);
    let mut queues = ledger.charge(Pool::Queues);
    queues.set(ledger.ceiling());
    for pool in [
        Pool::Publishes,
        Pool::Deliveries,
        Pool::HttpBodies,
        Pool::HttpWork,
    ] {
        assert!(
            ledger.charge(pool).try_set(MESSAGE_MAX / 3 * 4 + MIB),
            "{pool:?}"
        );
    }
}

#[test]
fn limited_pools_lower_the_threshold_but_raise_no_alarm() {
    let ledger = container(512);
    assert_eq!(
        (ledger.alarm_threshold() / MIB, ledger.ceiling() / MIB),
        (307, 409)
    );
    let (keys, mut links) = (fill(&ledger, Pool::Keys), ledger.charge(Pool::Links));
    assert_eq!(
        ledger.alarm_threshold(),
        ledger.ceiling() - 80 * MIB - keys.bytes()
    );
    links.set(ledger.ceiling());
    assert_eq!(ledger.update_alarm(), MemoryAlarm::Clear);
    assert_eq!(ledger.limit(Pool::Keys), keys.bytes());
}

#[test]
fn limits_follow_the_container_and_keep_the_operators_watermark() {
    let ledger = container(1024);
    for mebibytes in [4096, 512] {
        ledger.set_available(mebibytes * MIB);
        assert_eq!(ledger.usage(), container(mebibytes).usage());
    }
    for (watermark, mebibytes, expected) in [
        (Amount::Fraction(0.25), 2048, 512 * MIB),
        (Amount::Bytes(100 * MIB), 1024, 100 * MIB),
        (Amount::Fraction(0.0), 4096, 0),
    ] {
        ledger.set_watermark(watermark);
        ledger.set_available(mebibytes * MIB);
        assert_eq!(ledger.alarm_threshold(), expected);
    }
    ledger.set_watermark(Amount::Bytes(u64::MAX));
    assert!(ledger.usage().iter().all(|pool| pool.limit_bytes > 0));
}

#[test]
fn watermark_of_zero_blocks_publishers_and_shrinks_nothing() {
    let ledger = container(512);
    ledger.set_watermark(Amount::Bytes(0));
    assert_eq!(ledger.update_alarm(), MemoryAlarm::Queues);
    assert!(!ledger.is_scarce());
    assert_eq!(ledger.usage(), container(512).usage());
}

#[test]
fn uncharged_memory_takes_room_under_the_ceiling() {
    let ledger = container(512);
    let mut queues = ledger.charge(Pool::Queues);
    queues.set(100 * MIB);
    for (size, alarm) in [
        (409, MemoryAlarm::Clear),
        (410, MemoryAlarm::Queues),
        (900, MemoryAlarm::Queues),
    ] {
        ledger.set_process_size(size * MIB);
        assert_eq!((ledger.update_alarm(), ledger.is_scarce()), (alarm, true));
    }
    drop(queues);
    assert_eq!(ledger.update_alarm(), MemoryAlarm::Clear);
    ledger.set_process_size(50 * MIB);
    assert_eq!(ledger.usage(), container(512).usage());
}

#[test]
fn idle_node_lends_its_room_to_an_import() {
    assert!(container(512).charge(Pool::HttpWork).try_set(256 * MIB));
}

#[test]
fn wide_windows_end_at_a_small_share_of_the_watermark() {
    for (mebibytes, last_allowed) in [(512, 19), (16_384, 63)] {
        let ledger = container(mebibytes);
        let mut publishes = ledger.charge(Pool::Publishes);
        publishes.set(last_allowed * MIB);
        assert!(ledger.allows_wide_windows());
        publishes.set((last_allowed + 1) * MIB);
        assert!(!ledger.allows_wide_windows());
    }
}

#[test]
fn owner_has_the_sum_of_its_charges_until_they_end() {
    let ledger = container(512);
    let owner = ledger.owner("shop");
    let mut charges = [Pool::Publishes, Pool::Deliveries, Pool::Consumers].map(|pool| {
        let mut charge = ledger.charge(pool);
        charge.set(1);
        charge.assign(&ledger.owner("shop"));
        charge
    });
    charges[0].set(10);
    assert_eq!((owner.message_bytes(), owner.consumer_bytes()), (11, 1));
    (0..100).for_each(|number| drop(ledger.owner(&number.to_string())));
    assert!(ledger.owners().len() <= 2, "unused owners are removed");
    drop(charges);
    assert_eq!((owner.message_bytes(), owner.consumer_bytes()), (0, 0));
}
