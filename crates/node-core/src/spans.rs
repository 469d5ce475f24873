//! Tracing spans for trace export. This crate creates spans for definition changes and AMQP
//! connections; the HTTP API adds spans for its requests.
//!
//! The spans use a dedicated target that has a subscriber only when traces are exported. Without
//! one, a span costs a flag check. Messages never get spans.

use tracing::Span;
use tracing::field::Empty;

/// The tracing target of all exported spans.
pub const TARGET: &str = "warren_span";

/// Returns whether a subscriber collects these spans.
pub fn is_enabled() -> bool {
    tracing::span_enabled!(target: TARGET, tracing::Level::INFO)
}

/// Creates the span of a definition change, from proposal to result.
pub(crate) fn change(action: &str, vhost: &str, object: &str) -> Span {
    tracing::info_span!(target: TARGET, "metadata.change", action, vhost, object, outcome = Empty)
}

/// Creates the span of a client connection, from open to close.
pub fn connection(user: &str, vhost: &str, peer: &str) -> Span {
    tracing::info_span!(target: TARGET, parent: None, "amqp.connection", user, vhost, peer, reason = Empty)
}
