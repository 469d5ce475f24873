//! A node's side of its queues and shard replicas. [`worker`] has the tasks that own queues, and
//! [`placement`] moves replicas and leadership.
//!
//! Sessions reach a worker only through the messenger of `warren-node-core`, so this crate and
//! `warren-node-clients` do not know each other. Only `warren-node` uses it.

#![allow(
    missing_docs,
    reason = "most items are public only for the other crates of a node"
)]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "these pages are read with their private items"
)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod placement;
pub mod worker;
