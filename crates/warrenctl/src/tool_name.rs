//! Detects whether the program was started under the name of one of RabbitMQ's tools.
//!
//! Every name accepts every command. Where `warrenctl` behaves differently from RabbitMQ's tools,
//! for example in an exit code, the name decides.

use std::path::PathBuf;
use std::time::Duration;

/// The names that the container image links to `warrenctl`.
const RABBITMQ_TOOLS: [&str; 6] = [
    "rabbitmqctl",
    "rabbitmq-diagnostics",
    "rabbitmq-plugins",
    "rabbitmq-queues",
    "rabbitmq-streams",
    "rabbitmq-upgrade",
];

/// Returns the request timeout of RabbitMQ's tools, whose probes tolerate a busy node.
pub fn default_timeout() -> Option<Duration> {
    is_rabbitmq_tool().then_some(Duration::from_secs(60))
}

/// Returns whether the program runs as one of RabbitMQ's tools.
pub fn is_rabbitmq_tool() -> bool {
    RABBITMQ_TOOLS.into_iter().any(runs_as)
}

/// Returns whether the program was started under this name.
pub fn runs_as(name: &str) -> bool {
    PathBuf::from(std::env::args_os().next().unwrap_or_default()).ends_with(name)
}
