//! Admin queries and operations, used by the HTTP API.
//!
//! Sessions and workers update [`crate::stats`] as they run. [`observe`] and [`counts`]
//! collect data from all nodes on demand, and [`history`] does so periodically.

pub mod browse;
pub(crate) mod counts;
pub(crate) mod history;
pub(crate) mod observe;
pub(crate) mod process;
pub(crate) mod table_diff;
pub(crate) mod vhosts;

use crate::node::Node;
use std::sync::Arc;

/// Handle for admin queries about a node and its cluster.
#[derive(Clone, Copy)]
pub struct Admin<'a> {
    pub(crate) node: &'a Arc<Node>,
}
