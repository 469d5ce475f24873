//! Turns SIGINT, SIGTERM and SIGHUP into a flag, so that a test tool can stop its nodes before it
//! exits.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use thiserror::Error;

/// The exit code that a shell reports for a process terminated by SIGINT.
pub const EX_INTERRUPTED: u8 = 130;

/// The error returned after a termination signal has arrived.
#[derive(Debug, Error)]
#[error("interrupted")]
pub struct Interrupted;

/// A flag that is set when a termination signal arrives.
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Returns a flag that is never set. Signals keep their default action.
    pub fn none() -> Self {
        Self(Arc::default())
    }

    /// Installs the signal handlers.
    pub fn watch() -> io::Result<Self> {
        let flag = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, flag.clone()).map_err(|error| {
                io::Error::other(format!("failed to install the signal handler: {error}"))
            })?;
        }
        Ok(Self(flag))
    }

    /// Returns whether a signal has arrived.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns an error if a signal has arrived.
    pub fn check(&self) -> Result<(), Interrupted> {
        if self.is_set() {
            Err(Interrupted)
        } else {
            Ok(())
        }
    }
}
