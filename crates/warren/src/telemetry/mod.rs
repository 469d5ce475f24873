//! The server's log, audit log and trace export.

mod audit_file;
pub(crate) mod certificate_expiry;
pub(crate) mod collector;
mod line;
pub(crate) mod logging;
mod message_spans;
mod operator_log;
mod otel_variables;
mod rate_limit;
mod sink;
mod span_counts;
pub(crate) mod traces;

/// Runs `test` with `subscriber` as the default. Tests take turns, because tracing caches for the
/// whole process whether a call site is enabled.
#[cfg(test)]
fn with_subscriber<T>(
    subscriber: impl tracing::Subscriber + Send + Sync,
    test: impl FnOnce() -> T,
) -> T {
    static TURN: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _turn = TURN.lock();
    tracing::subscriber::with_default(subscriber, test)
}
