//! Decides whether a write may proceed, given the memory and the disk space of all nodes.
//!
//! Each node keeps one [`ClusterResources`], which has its own [`NodeResources`] and the last report of each
//! linked peer. Every [`Writer`] asks [`ClusterResources::decide`]. It then waits for the next change of the
//! resources, or refuses the write if its caller cannot wait. No other code interprets an alarm.
//!
//! | module | job |
//! |---|---|
//! | `node` | one node's resources |
//! | `shares` | the virtual hosts that hold a large share of a node's memory or disk |
//! | `keys` | the virtual hosts and queues that lose keys when those exceed their memory |
//! | `majorities` | the shards that a set of full disks blocks |
//! | `cluster` | the resources of all nodes, and the effects that follow from them |
//! | `decide` | the rule for each writer |
//! | `rate` | the publish rates of a virtual host, for which a publish also waits |
//!
//! Cost: a change takes a few passes over the shards. A decision takes at most one over its destinations.

mod cluster;
mod decide;
mod keys;
mod majorities;
mod node;
mod rate;
mod shares;

pub use cluster::{Blocking, ClusterResources, Resource, ShareBlock};
pub use decide::{Account, Excess, Reason, TableShortage, Verdict, Writer};
pub use keys::{KeyLimits, KeyRoom, KeySizes};
pub use majorities::BlockedShards;
pub use node::{DiskRoom, MemoryLevel, NodeResources};
pub use rate::{Cost, PublishRate, REPORT_INTERVAL, RateQuota, UsageReport};
pub use shares::{ConsumerMemory, DiskHeadroom, Holders, Holdings, MemoryShortage, Shares};
