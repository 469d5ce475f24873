//! Commands for virtual hosts and the objects declared in them.

mod await_settled;
pub mod binding;
pub mod exchange;
pub mod limit;
pub mod parameter;
pub mod policy;
pub mod queue;
pub mod stream;
mod update;
pub mod vhost;
