//! Callbacks from the metadata group and the transport into the node.

mod metadata;
mod transport;

use super::Node;
use std::sync::Weak;

/// Implements the callbacks of the metadata group and the transport. The reference is weak because
/// the node owns both.
pub(super) struct NodeCallbacks(pub(super) Weak<Node>);
