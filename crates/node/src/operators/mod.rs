//! Operators' questions, and the counts that answer them.
//!
//! Flow: sessions and lanes count as they work; [`observe`] and [`counts`] ask all nodes when
//! somebody looks, and [`history`] does so at a steady pace.

pub(crate) mod churn;
pub(crate) mod counts;
pub(crate) mod history;
pub(crate) mod intake;
pub(crate) mod latency;
pub(crate) mod meter;
pub(crate) mod observe;
pub(crate) mod queue_rows;
pub mod shelves;
pub mod spans;
pub(crate) mod table_diff;
pub(crate) mod traffic;
pub(crate) mod vhosts;
