//! Shovels and federation: their status, and starting, pausing and restarting them. Their
//! definitions are parameters.

pub(crate) mod authorize;
pub(super) mod backlogs;
pub(crate) mod control;
pub(crate) mod failures;
pub(crate) mod imports;
pub(super) mod routes;
pub(crate) mod status;
