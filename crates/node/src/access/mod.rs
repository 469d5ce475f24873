//! Logins, permissions and limits, and the record of what users did.
//!
//! Flow: [`logins`] checks a password, [`limits`] admits the connection, [`permissions`] decides on
//! each resource, and [`audit`] writes all of it down.

pub mod audit;
pub(crate) mod credentials;
pub(crate) mod denials;
mod guesses;
pub(crate) mod limits;
pub(crate) mod login_counts;
pub(crate) mod logins;
pub(crate) mod permissions;
pub(crate) mod recovery;
mod remembered;
pub(crate) mod roster;
pub(crate) mod tickets;
pub(crate) mod turns;
pub(crate) mod wrong_logins;

use crate::node::Node;
use std::sync::{Arc, OnceLock};

/// A node's logins, tickets and permissions.
#[derive(Clone, Copy)]
pub struct AccessControl<'a> {
    pub(crate) node: &'a Arc<Node>,
}

/// This room's part of a node.
pub(crate) struct AccessState {
    logins: logins::Logins,
    pub(crate) login_counts: login_counts::LoginCounts,
    pub(crate) tickets: tickets::Tickets,
    pub(crate) denials: denials::Denials,
    pub(crate) usage: limits::UsageTracker,
    pub(crate) roster: OnceLock<roster::Roster>,
}

impl AccessState {
    pub(crate) fn new(login_key: [u8; 32]) -> Self {
        Self {
            logins: logins::Logins::new(login_key),
            login_counts: Default::default(),
            tickets: Default::default(),
            denials: Default::default(),
            usage: Default::default(),
            roster: OnceLock::new(),
        }
    }
}
