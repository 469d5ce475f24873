//! Authentication, authorization and connection limits.
//!
//! [`login`] turns credentials into a [`principal`], [`limits`] admits the connection,
//! [`permissions`] authorizes each access to a resource, and [`crate::audit`] records the results. Sessions
//! and the HTTP API use them through [`AccessControl`].

mod decisions;
pub(crate) mod denials;
pub(crate) mod limits;
pub(crate) mod link_authors;
pub(crate) mod link_check;
pub(crate) mod login;
pub(crate) mod permissions;
pub(crate) mod principal;
pub(crate) mod recovery;
pub(crate) mod roster;
pub(crate) mod tickets;

use crate::cluster::Cluster;
use crate::proposals::Proposer;
use std::sync::{Arc, OnceLock};

/// A node's logins, tickets and permissions.
pub struct AccessControl {
    cluster: Arc<Cluster>,
    proposer: Proposer,
    logins: login::Logins,
    pub(crate) login_counts: login::counts::LoginCounts,
    pub(crate) tickets: tickets::Tickets,
    pub(crate) denials: denials::Denials,
    pub(crate) binding_reviews: permissions::BindingReviews,
    pub(crate) usage: limits::UsageTracker,
    pub(crate) roster: OnceLock<roster::Roster>,
}

impl AccessControl {
    pub(crate) fn new(cluster: Arc<Cluster>, proposer: Proposer, login_key: [u8; 32]) -> Self {
        let backends = cluster.settings().auth.backends.len();
        Self {
            cluster,
            proposer,
            logins: login::Logins::new(login_key, backends),
            login_counts: Default::default(),
            tickets: Default::default(),
            denials: Default::default(),
            binding_reviews: Default::default(),
            usage: Default::default(),
            roster: OnceLock::new(),
        }
    }
}
