//! The signals that stop a development node.

use std::io;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The handlers. A signal that arrives before [`StopSignals::wait`] is kept for it.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// A deployed node reloads its certificates instead. This one must not outlive its terminal.
    hangup: Signal,
}

impl StopSignals {
    pub(super) fn register() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Returns the name of the first signal.
    pub(super) async fn wait(mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.hangup.recv() => "SIGHUP",
        }
    }
}
