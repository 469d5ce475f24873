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
        let divisor = match alarms.is_memory_scarce() {
            true => SCARCE_DIVISOR,
            false => WATERMARK_DIVISOR,
        };
        let limit = alarms.watermarks.memory_budget() / divisor;
        cache.set_limit(usize::try_from(limit).unwrap_or(usize::MAX));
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
