//! Routing leases. A node may route messages only while it holds a lease from the metadata leader.
//! `holder` is the node's side, `table` is the leader's side, and `renewal` connects them.
//! `digests` withholds the lease from a node whose routing table differs from its peers'.
//! `pace` decides whether a node lags too far to hold one.

mod digests;
pub(super) mod holder;
mod large_entries;
pub(super) mod pace;
mod renewal;
pub(super) mod table;
