//! Health checks for load balancers, orchestrators and operators.

pub(crate) mod checks;
pub(crate) mod quorum;
pub(super) mod routes;
mod schemas;
mod stop_turn;
