//! Handlers for virtual hosts and the objects declared in them.

pub(crate) mod bindings;
pub(crate) mod effects;
pub(crate) mod exchanges;
pub(crate) mod globals;
pub(crate) mod ignored_arguments;
pub(crate) mod limits;
pub(crate) mod parameters;
pub(crate) mod policies;
pub(crate) mod queue_details;
mod queue_holders;
pub(crate) mod queues;
pub(super) mod routes;
pub(super) mod schemas;
mod updates;
pub(crate) mod vhosts;
