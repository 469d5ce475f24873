//! Settings of virtual hosts: details, limits, runtime parameters and topic permissions.

mod access_digest;
pub(crate) mod authors;
mod byte_limit;
pub(crate) mod creation;
pub(crate) mod default_limits;
pub(crate) mod details;
pub(crate) mod limits;
pub(crate) mod link_progress;
pub(crate) mod links;
pub(crate) mod migration;
pub(crate) mod parameters;
pub(crate) mod system_exchanges;
pub(crate) mod topic_permissions;
