//! Tests of shard groups on several nodes, in virtual time, with a network that can be partitioned
//! and disks that lose unsynced writes.

mod catch_up;
mod changes;
mod cluster;
mod damage;
mod disks;
mod epochs;
mod failover;
mod faults;
mod idle;
mod list_replica;
mod pacing;
mod restarts;
mod shared_bodies;
mod stalls;
