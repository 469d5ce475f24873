//! Health checks for load balancers, orchestrators and operators.

pub(crate) mod checks;
pub(crate) mod quorum;
