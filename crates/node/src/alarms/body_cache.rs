//! Counts the node's [`BodyCache`] as reclaimable memory, sizes it and lets it expire.

use super::Alarms;
use super::charge::MemoryCharge;
use std::sync::Arc;
use warren_consensus::BodyCache;
use warren_queue::MemoryUse;

/// The cache takes at most the memory watermark divided by this.
const WATERMARK_DIVISOR: u64 = 16;
/// The divisor while memory is scarce.
const SCARCE_DIVISOR: u64 = 128;

/// Runs until the node stops. It does not wake while the cache is empty.
pub(crate) async fn maintain_body_cache(alarms: Arc<Alarms>, cache: Arc<BodyCache>) {
    let mut charge = MemoryCharge::new(alarms.clone());
    loop {
        cache.set_limit(size_limit(&alarms));
        let bytes = cache.bytes();
        charge.set(MemoryUse {
            required: 0,
            reclaimable: bytes as u64,
        });
        if bytes == 0 {
            // The watermark may change meanwhile, and a limit that admits no body would never be raised.
            cache.set_limit(BodyCache::LIMIT_MAX);
            cache.wait_until_used().await;
        } else {
            tokio::time::sleep(BodyCache::AGE_INTERVAL).await;
            cache.age();
        }
    }
}

/// Returns the size of the largest body that a publisher may share. It does not depend on the cache's
/// own limit, which is lifted while the cache is empty.
pub(crate) fn body_bytes_max(alarms: &Alarms) -> usize {
    BodyCache::body_bytes_max(size_limit(alarms))
}

fn size_limit(alarms: &Alarms) -> usize {
    let divisor = match alarms.is_memory_scarce() {
        true => SCARCE_DIVISOR,
        false => WATERMARK_DIVISOR,
    };
    usize::try_from(alarms.watermarks.memory_budget() / divisor).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::watermarks::set;
    use crate::cluster::rpc::{WatermarkAmount, WatermarkUpdate};
    use crate::testing::start;

    #[tokio::test]
    async fn largest_shared_body_follows_the_watermark_while_the_cache_is_empty() {
        let node = start().await;
        for (watermark, expected) in [(64 << 20, 1 << 20), (4 << 30, 8 << 20)] {
            let (memory, disk_free) = (Some(WatermarkAmount::Bytes(watermark)), None);
            set(&node.alarms, WatermarkUpdate { memory, disk_free });
            assert_eq!(body_bytes_max(&node.alarms), expected);
        }
    }
}
