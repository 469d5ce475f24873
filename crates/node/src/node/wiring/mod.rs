//! Callbacks from the metadata group and the transport into the node.

mod metadata;
mod transport;

use super::Node;
pub(super) use metadata::follow_forbidden_routes;
use std::sync::Weak;

/// Implements the callbacks of the metadata group and the transport. The reference is weak because
/// the node owns both.
pub(super) struct NodeCallbacks(pub(super) Weak<Node>);
