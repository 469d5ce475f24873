//! Operators' questions.
//!
//! Flow: sessions and lanes count as they work ([`crate::node::counters`]); [`observe`] and
//! [`counts`] ask all nodes when somebody looks, and [`history`] does so at a steady pace.

pub(crate) mod counts;
pub(crate) mod history;
pub(crate) mod observe;
pub(crate) mod process;
pub mod shelves;
pub(crate) mod table_diff;
pub(crate) mod vhosts;

use crate::node::Node;
use std::sync::Arc;

/// A node's answers to operators, of itself and of its cluster.
#[derive(Clone, Copy)]
pub struct Admin<'a> {
    pub(crate) node: &'a Arc<Node>,
}
