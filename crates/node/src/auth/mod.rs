//! Authentication, authorization, connection limits and auditing.
//!
//! [`logins`] verifies a password, [`limits`] admits the connection, [`permissions`] authorizes
//! each access to a resource, and [`audit`] records the results. Sessions and the HTTP API use them
//! through [`AccessControl`].

pub mod audit;
pub(crate) mod denials;
pub(crate) mod limits;
pub(crate) mod login;
pub(crate) mod permissions;
pub(crate) mod recovery;
pub(crate) mod roster;
pub(crate) mod tickets;

use crate::node::Node;
use std::sync::{Arc, OnceLock};

/// Handle to a node's logins, tickets and permissions.
#[derive(Clone, Copy)]
pub struct AccessControl<'a> {
    pub(crate) node: &'a Arc<Node>,
}

/// The per-node state of access control.
pub(crate) struct AccessState {
    logins: login::Logins,
    pub(crate) login_counts: login::counts::LoginCounts,
    pub(crate) tickets: tickets::Tickets,
    pub(crate) denials: denials::Denials,
    pub(crate) usage: limits::UsageTracker,
    pub(crate) roster: OnceLock<roster::Roster>,
}

impl AccessState {
    pub(crate) fn new(login_key: [u8; 32]) -> Self {
        Self {
            logins: login::Logins::new(login_key),
            login_counts: Default::default(),
            tickets: Default::default(),
            denials: Default::default(),
            usage: Default::default(),
            roster: OnceLock::new(),
        }
    }
}
