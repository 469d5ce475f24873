//! Commands for virtual hosts and the objects declared in them.

mod await_settled;
pub mod binding;
mod binding_list;
pub mod exchange;
pub mod limit;
pub mod parameter;
pub mod policy;
pub mod queue;
mod show;
pub mod stream;
mod update;
pub mod vhost;
mod watch;
