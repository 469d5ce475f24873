//! Counts the node's [`BodyCache`] in its pool, sizes it and lets it expire.

use std::sync::Arc;
use warren_consensus::BodyCache;
use warren_memory::{Ledger, Pool};

/// Runs until the node stops. It does not wake while the cache is empty.
pub async fn maintain_body_cache(memory: Arc<Ledger>, cache: Arc<BodyCache>) {
    let mut charge = memory.charge(Pool::SharedBodies);
    loop {
        cache.set_limit(size_limit(&memory));
        let bytes = cache.bytes();
        charge.set(bytes as u64);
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
pub fn body_bytes_max(memory: &Ledger) -> usize {
    BodyCache::body_bytes_max(size_limit(memory))
}

fn size_limit(memory: &Ledger) -> usize {
    usize::try_from(memory.limit(Pool::SharedBodies)).unwrap_or(usize::MAX)
}
