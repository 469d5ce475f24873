//! Releases the capacity that a burst leaves in a channel's lists.

use std::collections::VecDeque;

/// A list keeps this much capacity however short it is.
pub const BYTES_KEPT: usize = 8 << 10;

/// Shrinks `list` if it uses less than an eighth of its capacity. The cost is constant per removed
/// element.
#[inline]
pub fn shrink_if_sparse<T>(list: &mut VecDeque<T>) {
    let kept = BYTES_KEPT / size_of::<T>();
    if list.capacity() > kept && list.len() < list.capacity() / 8 {
        list.shrink_to(kept.max(2 * list.len()));
    }
}
