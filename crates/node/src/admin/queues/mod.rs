//! Admin queries and operations that concern the messages in queues.

pub(crate) mod counts;
pub(super) mod import;
pub(super) mod losses;
mod pending_deletion;
pub(super) mod queue_totals;
pub(crate) mod reorder;
pub(crate) mod stored;
