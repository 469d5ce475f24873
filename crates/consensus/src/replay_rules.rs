//! The rules that apply only to data that was stored below [`FeatureLevel::OLDEST_SERVED`].
//!
//! Such data is still loaded and replayed, each entry under the level of the table at its index. No
//! other module of this crate may name one of these levels.

use warren_model::FeatureLevel;

const STATE_CHECKSUMS: FeatureLevel = FeatureLevel(9);
const FINAL_NODE_DOWN: FeatureLevel = FeatureLevel(11);

/// Whether a stored table at `level` was certainly written with a checksum.
pub(crate) fn requires_checksum(level: FeatureLevel) -> bool {
    level >= STATE_CHECKSUMS
}

/// Whether a table at `level` refuses the `NodeUp` of an incarnation that has been marked down.
pub(crate) fn is_node_down_final(level: FeatureLevel) -> bool {
    level >= FINAL_NODE_DOWN
}
