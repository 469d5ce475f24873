//! Memory that the node gives back before it raises an alarm: [`evictable`] values, the [`spare`] buffers
//! of connections, and the [`body_cache`]. None of it blocks a publisher.

pub(crate) mod body_cache;
pub(crate) mod evictable;
pub(crate) mod spare;
