//! Authentication, authorization and connection limits.
//!
//! [`login`] turns credentials into a [`principal`], [`limits`] admits the connection,
//! [`permissions`] authorizes each access to a resource, and [`crate::audit`] records the results. Sessions
//! and the HTTP API use them through [`AccessControl`].

mod decisions;
pub(crate) mod denials;
pub mod limits;
pub mod link_authors;
pub mod link_check;
pub mod login;
pub mod permissions;
pub mod principal;
pub mod recovery;
pub mod roster;
pub mod tickets;

use crate::cluster::Cluster;
use crate::proposals::Proposer;
use std::sync::{Arc, OnceLock};

/// A node's logins, tickets and permissions.
pub struct AccessControl {
    cluster: Arc<Cluster>,
    proposer: Proposer,
    logins: login::Logins,
    pub login_counts: login::counts::LoginCounts,
    pub tickets: tickets::Tickets,
    pub denials: denials::Denials,
    pub binding_reviews: permissions::BindingReviews,
    pub usage: limits::UsageTracker,
    pub roster: OnceLock<roster::Roster>,
}

impl AccessControl {
    pub fn new(cluster: Arc<Cluster>, proposer: Proposer, login_key: [u8; 32]) -> Self {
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
