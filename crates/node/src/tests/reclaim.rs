//! Tests of the caches and buffers that give memory back.

use crate::testing::start;
use std::sync::Arc;
use warren_memory::{Amount, Pool};
use warren_node_clients::driver::memory::ConnectionMemory;
use warren_node_core::reclaim::body_cache::body_bytes_max;
use warren_node_core::reclaim::evictable::Evictable;

#[tokio::test]
async fn oldest_idle_values_are_dropped_and_never_block_publishers() {
    let node = start().await;
    let (alarms, token) = (&node.alarms, Arc::new(()));
    let third = alarms.idle_values.bytes_max() as usize / 3;
    let idle = |bytes| {
        let mut value = Evictable::new(token.clone());
        value.set_idle(&alarms.idle_values, |_| bytes);
        value
    };
    let mut values: Vec<_> = (0..3).map(|_| idle(third)).collect();
    assert!(values[0].get().is_some());
    values.extend([idle(third), idle(third), idle(4 * third)]);
    assert_eq!(
        (Arc::strong_count(&token), alarms.memory.message_bytes()),
        (5, 0)
    );
    let kept = values.iter_mut().map(|value| value.get().is_some());
    assert!(kept.eq([true, false, true, true, true, false]));
    values[0].set_idle(&alarms.idle_values, |_| third);
    drop(values);
    assert_eq!(Arc::strong_count(&token), 1);
    assert_eq!(alarms.memory.used(Pool::StreamBatches), 0);
}

#[tokio::test]
async fn largest_shared_body_follows_the_watermark_while_the_cache_is_empty() {
    let node = start().await;
    for (watermark, expected) in [(64 << 20, 1 << 20), (4 << 30, 8 << 20)] {
        node.alarms.memory.set_watermark(Amount::Bytes(watermark));
        assert_eq!(body_bytes_max(&node.alarms.memory), expected);
    }
}

#[tokio::test]
async fn drained_output_is_freed_only_while_memory_is_scarce() {
    let node = start().await;
    let mut memory = ConnectionMemory::new(node.alarms.clone());
    let mut out = Vec::with_capacity(1 << 20);
    assert!(!memory.release_drained(&mut out));

    memory.report(0, node.alarms.memory.watermark());
    assert!(!memory.release_drained(&mut vec![0; 1 << 20]));
    assert!(!memory.release_drained(&mut Vec::with_capacity(4096)));
    assert!(memory.release_drained(&mut out));
    assert_eq!(out.capacity(), 0);
}
