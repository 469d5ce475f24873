//! Counts login attempts on this node per protocol, like RabbitMQ's `auth_attempts`. Only totals
//! are kept, so memory does not depend on the number of addresses or users.
//!
//! Each HTTP request counts as a login, because each carries a password. An AMQP session that the
//! HTTP API opens for a request is not counted again.

use crate::auth::AccessControl;
use crate::cluster::rpc::AdminRequest;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;

/// The protocol of a login attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LoginProtocol {
    /// AMQP 0-9-1.
    Amqp,
    /// AMQP 1.0.
    Amqp10,
    /// The HTTP API.
    Http,
    /// The stream protocol.
    Stream,
    /// MQTT.
    Mqtt,
    /// STOMP.
    Stomp,
}

impl LoginProtocol {
    /// Returns RabbitMQ's name for the protocol.
    fn name(self) -> &'static str {
        match self {
            Self::Amqp => "amqp091",
            Self::Amqp10 => "amqp10",
            Self::Http => "http",
            Self::Stream => "stream",
            Self::Mqtt => "mqtt",
            Self::Stomp => "stomp",
        }
    }
}

/// Login attempts over one protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoginCount {
    /// Logins that succeeded.
    pub succeeded: u64,
    /// Logins that were refused.
    pub failed: u64,
}

/// Login attempts per protocol. Protocols without any attempt are absent.
#[derive(Debug, Default)]
pub struct LoginCounts(Mutex<BTreeMap<LoginProtocol, LoginCount>>);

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

    /// Returns the counts, keyed by RabbitMQ's protocol names.
    pub fn snapshot(&self) -> BTreeMap<String, LoginCount> {
        let all = self.0.lock();
        let named = all
            .iter()
            .map(|(protocol, count)| (protocol.name().into(), *count));
        named.collect()
    }

    /// Resets all counts.
    pub fn reset(&self) {
        self.0.lock().clear();
    }
}

impl AccessControl {
    /// Counts a login at this node.
    pub fn count_login(&self, protocol: LoginProtocol, succeeded: bool) {
        self.login_counts.count(protocol, succeeded);
    }

    /// Returns a node's login counts per protocol since its start or the last reset, or `None` on
    /// timeout.
    pub async fn logins_at(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Option<BTreeMap<String, LoginCount>> {
        self.cluster
            .admin_request(node, &AdminRequest::Logins, Instant::now() + timeout)
            .await
    }

    /// Resets a node's login counts. Returns `None` on timeout.
    pub async fn reset_logins_at(&self, node: NodeId, timeout: Duration) -> Option<()> {
        self.cluster
            .admin_request(node, &AdminRequest::ResetLogins, Instant::now() + timeout)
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
