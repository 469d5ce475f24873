//! Commands for users, their passwords and their permissions.

pub mod auth;
pub mod lost_rights;
pub mod password;
pub mod permission;
pub mod topic_permission;
pub mod user;
