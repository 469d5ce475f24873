//! The key encoding for engines that store the applied state as sorted keys.
//!
//! ```text
//! layout   0                -> version of the database layout (1 byte)
//! state    space (1) key    -> value, as passed by the caller
//! ```

use crate::Space;

/// The key of the layout's version.
pub const LAYOUT: &[u8] = &[0];

/// Returns the stored key for `key` in `space`.
#[must_use]
pub fn state(space: Space, key: &[u8]) -> Vec<u8> {
    [&[space.byte()][..], key].concat()
}

/// Returns the exclusive upper bound of the stored keys of `space`.
#[must_use]
pub fn state_end(space: Space) -> [u8; 1] {
    [space.byte() + 1]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_keys_never_change() {
        assert_eq!(state(Space::Node, b"id"), b"\x02id");
    }

    #[test]
    fn space_upper_bound_precedes_next_space() {
        for space in Space::ALL {
            let end = state_end(space);
            assert!(state(space, &[0xff; 40]).as_slice() < &end[..]);
            assert!(
                Space::ALL
                    .iter()
                    .filter(|other| **other > space)
                    .all(|other| state(*other, &[]) >= end.to_vec())
            );
        }
    }
}
