//! How a replica gains and keeps the leadership of a group: elections, heartbeats and leases.

pub(crate) mod election_gate;
pub(crate) mod follower_acks;
pub(crate) mod heartbeat_ack;
pub(crate) mod heartbeat_schedule;
pub(crate) mod lease_clock;
pub(crate) mod vote_policy;
