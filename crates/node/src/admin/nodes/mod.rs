//! Admin queries and operations that concern nodes.

pub(crate) mod certificates;
pub(crate) mod identity;
pub(crate) mod integrity;
pub(crate) mod log_level;
pub(crate) mod membership;
pub(crate) mod process;
pub(super) mod process_usage;
pub(crate) mod standing;
