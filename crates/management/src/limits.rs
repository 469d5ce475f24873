//! The limits and timeouts that handlers share.

use std::time::Duration;

/// Maximum number of queues or bindings read under one lock of the routing table. There may be a
/// million of them, and the lock delays applying log entries, which in turn delays heartbeats.
pub(crate) const CHUNK_SIZE: usize = 512;
/// Timeout for requests to other nodes.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for committing and applying a metadata change.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
