//! Raises the limit on open files, and divides it between storage and client sockets.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use warren_storage_rocksdb::RocksSettings;

/// The soft limit to request if there is no hard limit. It is Linux's default maximum.
const UNLIMITED_FILES: u64 = 1 << 20;
/// Descriptors kept for the runtimes, listeners, name lookups, logs and briefly opened files.
const OTHER_FILES: u64 = 128;
/// The minimum of those descriptors under a low limit.
const OTHER_FILES_MIN: u64 = 48;

/// Raises the soft limit on open files to the hard limit, and returns the limit in effect.
pub(crate) fn raise_limit() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(UNLIMITED_FILES);
    let Some(limit) = current.filter(|current| *current < wanted) else {
        return current.unwrap_or(wanted);
    };
    let current = Some(wanted);
    match setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
        Ok(()) => wanted,
        Err(error) => {
            tracing::warn!(%error, limit, wanted, "failed to raise the open file limit");
            limit
        }
    }
}

/// Reserves descriptors for storage, and returns the number that remains for client sockets. Under
/// a low `limit`, shrinks the storage's caches of open files.
pub(crate) fn reserve_for_storage(limit: u64, storage: &mut RocksSettings) -> u64 {
    let database = u64::from(storage.open_files.unsigned_abs()).min(limit / 4);
    let segments = (storage.log.open_segments as u64).min(limit / 16);
    storage.open_files = i32::try_from(database).unwrap_or(i32::MAX);
    storage.log.open_segments = usize::try_from(segments).unwrap_or(usize::MAX);
    let other = (limit / 4).clamp(OTHER_FILES_MIN, OTHER_FILES);
    limit.saturating_sub(database + segments + other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_reserve_shrinks_only_under_low_limit() {
        let mut storage = RocksSettings::default();
        assert_eq!(reserve_for_storage(1024, &mut storage), 576);
        assert_eq!(storage, RocksSettings::default());
        assert_eq!(reserve_for_storage(256, &mut storage), 112);
        assert_eq!((storage.open_files, storage.log.open_segments), (64, 16));
    }
}
