//! Memory that the node gives back before it raises an alarm: [`evictable`] values, the [`spare`] buffers
//! of connections, and the [`body_cache`]. None of it blocks a publisher.

pub mod body_cache;
pub mod evictable;
pub mod spare;
