//! Who may come in and do what, and the record of what they did.
//!
//! Flow: [`logins`] checks a password, [`limits`] admits the connection, [`permissions`] decides on
//! each resource, and [`audit`] writes all of it down.

pub mod audit;
pub(crate) mod credentials;
pub(crate) mod denials;
pub(crate) mod limits;
pub(crate) mod login_counts;
pub(crate) mod logins;
pub(crate) mod permissions;
pub(crate) mod recovery;
pub(crate) mod roster;
pub(crate) mod tickets;
pub(crate) mod turns;
pub(crate) mod wrong_logins;
