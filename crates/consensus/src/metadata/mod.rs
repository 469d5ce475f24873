//! The metadata group, which replicates the routing table to every node. [`Metadata`] is its
//! handle; the crate's documentation describes the flow of a change.

mod attribution;
mod batcher;
pub(crate) mod config;
mod damage;
mod dedup;
mod election_timer;
mod handle;
mod hooks;
mod identity;
mod lease;
mod log_size;
pub(crate) mod machine;
mod membership;
mod open;
mod proposer;
mod restored_backup;
mod serve;
mod shared_table;
mod snapshots;
mod status;
mod sweeper;
mod transfer;
mod withdrawal;

pub use config::{Config, OpenError, PeerRefusal, ProposeError};
pub use handle::Metadata;
pub(crate) use handle::MetadataCore;
use handle::{BOOTSTRAP, DUTIES, PRESENCE, SWEEPER};
pub use hooks::MetadataHooks;
pub use identity::WrongName;
pub use machine::has_stored_cluster;
pub use proposer::{ProposalTimeout, Proposed};
pub use shared_table::SharedTable;
pub use status::{MemberStatus, Status};

/// The metadata group's openraft instance.
pub(crate) type Raft = openraft::Raft<crate::raft::TypeConfig, machine::MetadataMachine>;
