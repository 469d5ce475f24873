//! The signals that stop a development node.

use futures::future::OptionFuture;
use std::io;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The handlers. A signal that arrives before [`StopSignals::wait`] is kept for it.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// A deployed node reloads its certificates instead. This one outlives its terminal only under
    /// `nohup`, and then has no handler.
    hangup: Option<Signal>,
}

impl StopSignals {
    pub(super) fn register() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: (!is_hangup_ignored())
                .then(|| signal(SignalKind::hangup()))
                .transpose()?,
        })
    }

    /// Returns the name of the first signal.
    pub(super) async fn wait(mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            Some(_) = OptionFuture::from(self.hangup.as_mut().map(Signal::recv)) => "SIGHUP",
        }
    }
}

/// Returns whether this process has inherited the disposition that `nohup` sets.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (libc::SIGHUP - 1)) != 0)
}
