//! Changes the log level of a running node.

use crate::admin::Admin;
use std::time::Duration;
use tokio::time::Instant;
use tracing::Level;
use warren_model::NodeId;
use warren_node_core::audit::{self, Actor};
use warren_node_core::cluster::rpc::AdminRequest;

/// Why a node's log level was not changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SetLogLevelError {
    /// The node has no [`crate::LogControl`].
    #[error("the node does not control its process's log")]
    NoLog,
    /// The request timed out.
    #[error("the node is not responding")]
    Unresponsive,
}

impl Admin {
    /// Sets a node's log level on behalf of `actor`, until that node restarts.
    ///
    /// # Errors
    /// See [`SetLogLevelError`].
    pub async fn set_log_level(
        &self,
        actor: &Actor,
        (node, name): (NodeId, &str),
        level: Level,
        timeout: Duration,
    ) -> Result<(), SetLogLevelError> {
        let request = AdminRequest::SetLogLevel {
            level: level_name(level),
            user: actor.user.clone(),
        };
        let until = Instant::now() + timeout;
        let (result, outcome) = match self.cluster.admin_request(node, &request, until).await {
            Some(true) => (Ok(()), "ok"),
            Some(false) => (Err(SetLogLevelError::NoLog), "not done"),
            None => (Err(SetLogLevelError::Unresponsive), "unknown"),
        };
        audit::log_level_set(actor, name, &level_name(level), outcome);
        result
    }

    /// Returns the name of each of this node's sinks, with the number of lines or spans that it has dropped.
    pub fn dropped_telemetry(&self) -> Vec<(&'static str, u64)> {
        let log = self.cluster.local.config.log.as_ref();
        log.map(|log| log.dropped()).unwrap_or_default()
    }

    /// Returns the name of this node's log level.
    pub(in crate::admin) fn log_level(&self) -> Option<String> {
        let log = self.cluster.local.config.log.as_ref()?;
        Some(level_name(log.level()))
    }

    /// Sets this node's log level, and returns whether that was possible.
    pub(in crate::admin) fn set_own_log_level(&self, name: &str, user: &str) -> bool {
        let (Some(log), Ok(level)) = (&self.cluster.local.config.log, name.parse::<Level>()) else {
            return false;
        };
        // Log under the more verbose of the two levels, so that the line explains a later silence.
        log.set_level(level.max(log.level()));
        tracing::info!(level = name, user, "log level changed");
        log.set_level(level);
        true
    }
}

fn level_name(level: Level) -> String {
    level.as_str().to_ascii_lowercase()
}
