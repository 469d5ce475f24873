//! Tests of the metadata group with several nodes in one process, in virtual time, on a network
//! that can be partitioned.

mod bootstrap;
mod changes;
pub(crate) mod cluster;
mod damage;
mod disk_space;
mod failover;
mod integrity;
mod lagging;
mod large_entries;
mod leases;
mod levels;
pub(crate) mod net;
mod proposals;
mod replaced;
mod restarts;
mod rollback;
mod voters;
mod withdrawal;
