//! Tests of the keyed stores: writes, limits, expiry, paged reads and changes of leader.

use super::harness::{QUEUE, Rig};
use crate::protocol::store::{StorePage, StoreRead};
use crate::protocol::{PublishItem, QueueOperation, QueueResponse};
use crate::testing::steps_of;
use std::collections::BTreeMap;
use warren_amqp091::{Properties, ShortStr};
use warren_model::QueueSettings;
use warren_model::message::{Message, Native};
use warren_model::mqtt::{StoreLimits, topic};
use warren_test_support::Rng;

/// A key, the size of its body, and its lifetime.
type Write<'a> = (&'a str, usize, Option<u64>);

pub(super) fn store(values_max: u32, bytes_max: u64) -> Rig {
    Rig::replicated(QueueSettings {
        keeps_last_values: true,
        store: Some(StoreLimits {
            values_max,
            bytes_max,
            has_owners: false,
        }),
        ..QueueSettings::default()
    })
}

fn record((key, size, ttl_ms): Write<'_>) -> Vec<u8> {
    let (ttl, mut properties) = (ttl_ms.map(|ms| ms.to_string()), Vec::new());
    let list = Properties {
        expiration: ttl
            .as_ref()
            .map(|ttl| ShortStr::new(ttl.as_bytes()).unwrap()),
        ..Properties::default()
    };
    list.encode(&mut properties);
    let message = Message {
        exchange: b"",
        routing_key: key.as_bytes(),
        properties: &properties,
        body: &vec![7; size],
        persistent: false,
        native: Native::NONE,
    };
    message.to_record()
}

/// Sends one batch, and returns its refused items.
fn write(rig: &mut Rig, writes: &[Write<'_>]) -> Option<Vec<u32>> {
    let (mut block, mut items) = (Vec::new(), Vec::new());
    for record in writes.iter().copied().map(record) {
        items.push(PublishItem {
            queue: QUEUE,
            offset: block.len() as u32,
            len: record.len() as u32,
        });
        block.extend(record);
    }
    rig.batch(items, block.into(), Vec::new())
}

/// Writes `count` values with the keys `prefix0000` and so on.
fn fill(rig: &mut Rig, prefix: &str, count: usize, size: usize) {
    let keys = Vec::from_iter((0..count).map(|n| format!("{prefix}{n:04}")));
    let writes = Vec::from_iter(keys.iter().map(|key| (key.as_str(), size, None)));
    assert_eq!(write(rig, &writes), Some(vec![]));
}

fn page_of(response: Option<QueueResponse>) -> Option<StorePage> {
    let QueueResponse::Stored(page) = response? else {
        panic!("expected a page")
    };
    Some(*page)
}

fn request_page(rig: &mut Rig, filter: &str, after: Vec<u8>) -> Option<StorePage> {
    let read = StoreRead {
        filter: filter.into(),
        after,
        count: u32::MAX,
        reserved_bytes: None,
    };
    page_of(rig.operate(QueueOperation::ReadStore(read.into())))
}

fn pages(rig: &mut Rig, filter: &str) -> Vec<StorePage> {
    let (mut all, mut next) = (Vec::new(), Some(Vec::new()));
    while let Some(after) = next {
        let page = request_page(rig, filter, after).or_else(|| {
            rig.advance(1);
            page_of(rig.responses.pop())
        });
        all.push(page.expect("a response"));
        next = all.last().unwrap().next.clone();
    }
    all
}

fn values_of(pages: &[StorePage]) -> Vec<(String, usize)> {
    let records = pages.iter().flat_map(|page| &page.records);
    let messages = records.map(|record| Message::read(record, 0).unwrap());
    messages
        .map(|m| (String::from_utf8_lossy(m.routing_key).into(), m.body.len()))
        .collect()
}

pub(super) fn read(rig: &mut Rig, filter: &str) -> Vec<(String, usize)> {
    values_of(&pages(rig, filter))
}

#[test]
fn full_store_accepts_only_writes_that_do_not_grow() {
    let size = record(("a", 100, None)).len() as u64;
    for fails_over in [false, true] {
        let mut rig = store(3, 2 * size + 50);
        write(&mut rig, &[("a", 100, None), ("b", 100, None)]);
        if fails_over {
            rig.fail_over();
        }
        let writes = [
            ("c", 100),
            ("a", 151),
            ("a", 100),
            ("c", 1),
            ("d", 1),
            ("e", 0),
        ];
        let refused = write(&mut rig, &writes.map(|(key, size)| (key, size, None)));
        assert_eq!(refused, Some(vec![0, 1, 4]));
        let refused = write(&mut rig, &[("b", 0, None), ("d", 100, None)]);
        assert_eq!(refused, Some(vec![]));
        let expected = [("a".into(), 100), ("c".into(), 1), ("d".into(), 100)];
        assert_eq!(read(&mut rig, "#"), expected);
        assert_eq!(rig.state.queue(QUEUE).unwrap().live(), 3);
        let bytes = 3 * size - 99;
        assert_eq!(rig.leader.store_size(QUEUE), Some((3, bytes)));
    }
}

#[test]
fn key_budget_pauses_growth_and_evicts_nothing() {
    let mut rig = store(100, 1 << 20);
    fill(&mut rig, "k", 10, 1);
    // The node counts two copies of the leader's figure.
    assert!(2 * rig.leader.key_bytes() > 2 * rig.state.key_bytes() + 10 * 200);
    assert_eq!(rig.act(|leader, step| leader.limit_keys(QUEUE, 0, step)), 0);
    let writes = [("new", 1, None), ("k0000", 2, None), ("k0001", 0, None)];
    assert_eq!(write(&mut rig, &writes), Some(vec![0]));
    assert_eq!(read(&mut rig, "#").len(), 9);
    rig.advance(6000);
    assert_eq!(write(&mut rig, &writes), Some(vec![]));
}

#[test]
fn read_waits_for_earlier_writes_but_not_for_later_ones() {
    let mut rig = store(100, 1 << 20);
    write(&mut rig, &[("a", 1, None)]);
    rig.is_stalled = true;
    write(&mut rig, &[("a", 2, None)]);
    assert_eq!(request_page(&mut rig, "a", Vec::new()), None);
    write(&mut rig, &[("a", 3, None)]);
    rig.commit();
    let page = page_of(rig.responses.pop()).unwrap();
    assert_eq!(values_of(&[page]), [("a".into(), 2)]);
}

#[test]
fn pages_have_bounded_size_and_work() {
    let mut rig = store(10_000, 1 << 30);
    fill(&mut rig, "a-", 5000, 1);
    fill(&mut rig, "big/", 7, 100 << 10);
    write(
        &mut rig,
        &[("a", 1, None), ("a/b", 1, None), ("big/z", 1 << 20, None)],
    );
    rig.env.is_warm = true;
    let lengths = |pages: Vec<StorePage>| Vec::from_iter(pages.iter().map(|p| p.records.len()));
    assert_eq!(lengths(pages(&mut rig, "big/+")), [2, 2, 2, 1, 1]);
    assert_eq!(lengths(pages(&mut rig, "+/b")), [0, 1]);
    for (filter, matches) in [("a/#", 2), ("a-0017", 1), ("a-", 0)] {
        let steps = steps_of(|| assert_eq!(read(&mut rig, filter).len(), matches));
        assert!(steps < 10, "{filter} took {steps} steps");
    }
}

#[test]
fn wildcard_examines_only_a_few_keys_for_each_name_in_its_place() {
    let mut rig = store(10_000, 1 << 30);
    for site in 0..5 {
        fill(&mut rig, &format!("site/{site}/device/"), 1000, 1);
    }
    for (filter, matches) in [("site/+/device/0007", 5), ("+/+/alarm/#", 0), ("site/+", 0)] {
        let steps = steps_of(|| assert_eq!(read(&mut rig, filter).len(), matches));
        assert!(steps < 25, "{filter} took {steps} steps");
    }
}

#[test]
fn only_a_small_page_exceeds_its_reservation() {
    let mut rig = store(100, 1 << 20);
    fill(&mut rig, "big/", 3, 10_000);
    fill(&mut rig, "small/", 3, 1000);
    rig.env.is_warm = true;
    let mut request = |filter: &str, reserved_bytes| {
        let read = StoreRead {
            filter: filter.into(),
            after: Vec::new(),
            count: u32::MAX,
            reserved_bytes: Some(reserved_bytes),
        };
        match rig.operate(QueueOperation::ReadStore(read.into())) {
            Some(QueueResponse::NeedsReservation(bytes)) => Err(bytes),
            response => Ok(page_of(response).unwrap().records.len()),
        }
    };
    let size = record(("big/0000", 10_000, None)).len() as u32;
    assert_eq!(request("small/#", 0), Ok(3));
    assert_eq!(request("big/#", 0), Err(3 * size));
    assert_eq!(request("big/#", 3 * size), Ok(3));
    assert_eq!(request("big/#", 3 * size - 1), Ok(2));
    assert_eq!(request("big/#", size - 1), Err(size));
}

#[test]
fn new_leader_writes_and_reads_single_keys_during_its_rebuild() {
    let mut rig = store(100, 1 << 20);
    fill(&mut rig, "k/", 50, 300);
    rig.move_to_store();
    rig.has_slow_disk = true;
    rig.fail_over();
    let writes = [("k/0040", 5, None), ("k/0041", 0, None)];
    assert_eq!(write(&mut rig, &writes), Some(vec![]));
    assert_eq!(read(&mut rig, "k/0040"), [("k/0040".into(), 5)]);
    assert_eq!(read(&mut rig, "k/0041"), []);
    assert_eq!(request_page(&mut rig, "k/#", b"k".into()), None);
    rig.advance(3000);
    rig.read();
    let page = page_of(rig.responses.pop()).unwrap();
    assert_eq!((page.records.len(), page.next), (0, Some(b"k".into())));
    rig.has_slow_disk = false;
    rig.read();
    assert_eq!(read(&mut rig, "k/#").len(), 49);
}

#[test]
fn store_equals_a_map_through_expiry_and_failovers() {
    const KEYS: [&str; 9] = ["a", "a/", "a/b", "a/b/c", "a-", "a.b", "b/b", "/a", "$s/b"];
    const FILTERS: [&str; 10] = [
        "", "#", "a", "a/#", "a/+", "+/b", "a/b/#", "$s/#", "/#", "a.b",
    ];
    for seed in 0..40 {
        let (mut rng, mut rig) = (Rng::new(seed), store(6, 1 << 20));
        let mut model = BTreeMap::<&str, (usize, u64)>::new();
        for _ in 0..80 {
            match rng.below(8) {
                0 => rig.fail_over(),
                1 => rig.move_to_store(),
                2 => rig.advance(700),
                3 => rig.env.is_warm ^= true,
                _ => {}
            }
            rig.flush();
            let now_ms = rig.now.wall_ms;
            model.retain(|_, (_, expires_ms)| *expires_ms >= now_ms);
            let (mut writes, mut refused) = (Vec::new(), Vec::new());
            for n in 0..=rng.below(4) {
                let key = KEYS[rng.below(9) as usize];
                let size =
                    [0, 1 + rng.below(99), 300 + rng.below(99)][rng.below(3) as usize] as usize;
                // The clock advances in multiples of 5 ms, so it never equals a deadline.
                let ttl_ms = (rng.below(3) == 0).then_some(1002);
                writes.push((key, size, ttl_ms));
                if size == 0 {
                    model.remove(key);
                } else if model.len() < 6 || model.contains_key(key) {
                    model.insert(key, (size, ttl_ms.map_or(u64::MAX, |ms| now_ms + ms)));
                } else {
                    refused.push(n as u32);
                }
            }
            assert_eq!(write(&mut rig, &writes), Some(refused), "seed {seed}");
            let filter = FILTERS[rng.below(10) as usize];
            let expected = model
                .iter()
                .filter(|(key, _)| {
                    filter.is_empty() || topic::matches(filter.as_bytes(), key.as_bytes())
                })
                .map(|(key, (size, _))| ((*key).to_owned(), *size));
            assert_eq!(
                read(&mut rig, filter),
                Vec::from_iter(expected),
                "seed {seed}"
            );
            let live = rig.state.queue(QUEUE).map_or(0, |index| index.live());
            assert_eq!(live, model.len() as u64, "seed {seed}");
        }
        write(&mut rig, &KEYS.map(|key| (key, 0, None)));
        assert_eq!(rig.leader.key_bytes(), 0, "seed {seed}");
    }
}

#[test]
fn values_end_with_their_owners_unless_the_table_is_behind() {
    use warren_model::{QueueId, mqtt::Store};
    let mut rig = store(5000, 1 << 20);
    let mut settings = rig.env.settings.clone();
    settings.store = Some(Store::PacketIds.limits());
    rig.set_settings(settings);
    let (deleted, undeclared) = (QueueId(QUEUE.0 + 1), QueueId::new(1 << 30, 0));
    let counts = |rig: &mut Rig| {
        for _ in 0..3 {
            rig.advance(2000);
            rig.flush();
        }
        [QUEUE, deleted, undeclared].map(|id| read(rig, &Store::owned_key(id, "#")).len())
    };
    (rig.now.table_index, rig.now.table_is_current) = (deleted.created_at(), false);
    for (owner, count) in [(QUEUE, 2500), (deleted, 2100), (undeclared, 1)] {
        fill(&mut rig, &Store::owned_key(owner, ""), count, 1);
    }
    assert_eq!(counts(&mut rig), [2500, 2100, 1]);
    rig.fail_over();
    rig.now.table_is_current = true;
    assert_eq!(counts(&mut rig), [2500, 0, 1]);
    fill(&mut rig, &Store::owned_key(deleted, "late"), 1, 1);
    assert_eq!(counts(&mut rig), [2500, 0, 1]);
}
