//! The policy for the disk reserve: space that an engine allocates while there is room, and
//! releases when the disk fills up, so that the node can still start, deliver, purge and delete.

/// The reserve is released when free space falls below its size divided by this number.
const RELEASE_DIVISOR: u64 = 4;

/// Returns whether a reserve of `bytes` should be held, given the current state and free space.
///
/// A released reserve is taken again only once twice its size is free, so that it does not take
/// back the space that it has just provided.
#[must_use]
pub fn should_hold(bytes: u64, is_held: bool, free_bytes: u64) -> bool {
    if is_held {
        free_bytes >= bytes / RELEASE_DIVISOR
    } else {
        free_bytes / 2 >= bytes
    }
}
