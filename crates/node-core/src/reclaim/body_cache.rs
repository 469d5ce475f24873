//! Counts the node's [`BodyCache`] in its pool, sizes it and lets it expire.

use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use warren_consensus::BodyCache;
use warren_memory::{Ledger, Pool};

/// Runs until the node stops. It does not wake while the cache is empty.
pub async fn maintain_body_cache(memory: Arc<Ledger>, scarce: Arc<Notify>, cache: Arc<BodyCache>) {
    let (mut charge, mut ages_at) = (memory.charge(Pool::SharedBodies), None);
    loop {
        let was_scarce = memory.is_scarce();
        cache.set_limit(size_limit(&memory));
        let bytes = cache.bytes();
        charge.set(bytes as u64);
        if bytes == 0 {
            // The watermark may change meanwhile, and a limit that admits no body would never be raised.
            cache.set_limit(BodyCache::LIMIT_MAX);
            cache.wait_until_used().await;
            ages_at = None;
            continue;
        }
        let due = *ages_at.get_or_insert_with(|| Instant::now() + BodyCache::AGE_INTERVAL);
        tokio::select! {
            biased;
            () = sleep_until(due) => {
                cache.age();
                ages_at = None;
            }
            // The limit falls as soon as memory is scarce.
            () = scarce.notified(), if !was_scarce => {}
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
