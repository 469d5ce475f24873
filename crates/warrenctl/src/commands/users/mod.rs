//! Commands for users, their passwords and their permissions.

pub mod auth;
pub mod password;
pub mod permission;
pub mod topic_permission;
pub mod user;
