//! Membership of the metadata group: forming the cluster, joining it, and tracking which members
//! are up.

pub(super) mod bootstrap;
pub(super) mod duties;
pub(super) mod full_restart;
mod liveness;
pub(super) mod logged;
pub(super) mod presence;
mod voters;
