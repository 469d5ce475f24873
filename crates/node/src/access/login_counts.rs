//! How many logins were tried at this node, by protocol: RabbitMQ's `auth_attempts`. Only sums are kept, whatever addresses and users there are.
//!
//! A login over HTTP counts with each request, since each brings a password. A session that the HTTP API opens for a request counts no second time.

use crate::access::AccessControl;
use crate::node::inquiry::AdminRequest;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;

/// The protocol that clients log in over.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LoginProtocol {
    /// AMQP 0-9-1.
    Amqp,
    /// The HTTP API.
    Http,
}

impl LoginProtocol {
    /// RabbitMQ's name.
    fn name(self) -> &'static str {
        match self {
            Self::Amqp => "amqp091",
            Self::Http => "http",
        }
    }
}

/// Logins over one protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoginCount {
    /// Logins that succeeded.
    pub succeeded: u64,
    /// Logins that were refused.
    pub failed: u64,
}

/// By protocol. One over which nobody has tried is not there.
#[derive(Debug, Default)]
pub(crate) struct LoginCounts(Mutex<BTreeMap<LoginProtocol, LoginCount>>);

impl LoginCounts {
    pub(crate) fn count(&self, protocol: LoginProtocol, succeeded: bool) {
        let mut all = self.0.lock();
        let count = all.entry(protocol).or_default();
        if succeeded {
            count.succeeded += 1;
        } else {
            count.failed += 1;
        }
    }

    /// The counts, by RabbitMQ's names of the protocols.
    pub(crate) fn snapshot(&self) -> BTreeMap<String, LoginCount> {
        let all = self.0.lock();
        let named = all
            .iter()
            .map(|(protocol, count)| (protocol.name().into(), *count));
        named.collect()
    }

    /// Begins anew.
    pub(crate) fn reset(&self) {
        self.0.lock().clear();
    }
}

impl AccessControl<'_> {
    /// Counts a login at this node.
    pub fn count_login(self, protocol: LoginProtocol, succeeded: bool) {
        self.node.access.login_counts.count(protocol, succeeded);
    }

    /// Logins at a node since its start, or since they were forgotten, by protocol; `None` if it does not answer in time.
    pub async fn logins_at(
        self,
        node: NodeId,
        timeout: Duration,
    ) -> Option<BTreeMap<String, LoginCount>> {
        self.node
            .admin_request(node, &AdminRequest::Logins, Instant::now() + timeout)
            .await
    }

    /// Lets a node count logins anew. `None` if it does not answer in time.
    pub async fn reset_logins_at(self, node: NodeId, timeout: Duration) -> Option<()> {
        self.node
            .admin_request(node, &AdminRequest::ForgetLogins, Instant::now() + timeout)
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_are_counted_by_protocol_and_outcome_until_reset() {
        let counts = LoginCounts::default();
        assert!(counts.snapshot().is_empty());
        for (protocol, succeeded) in [
            (LoginProtocol::Http, true),
            (LoginProtocol::Amqp, false),
            (LoginProtocol::Http, false),
            (LoginProtocol::Http, true),
        ] {
            counts.count(protocol, succeeded);
        }
        let expected = [("amqp091", 0, 1), ("http", 2, 1)];
        let snapshot = counts.snapshot();
        assert!(
            snapshot
                .iter()
                .map(|(name, count)| (name.as_str(), count.succeeded, count.failed))
                .eq(expected),
            "{snapshot:?}"
        );
        counts.reset();
        assert!(counts.snapshot().is_empty());
    }
}
