//! Ctrl-C, and the signals that ask a program to end, as a flag: the nodes must be stopped before this program ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// The exit code that a shell reports for a program that Ctrl-C ended.
const EX_INTERRUPTED: u8 = 130;

/// Whether one of the signals has come.
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Watches for nothing: Ctrl-C ends this program at once, as it ends any.
    pub fn none() -> Self {
        Self(Arc::default())
    }

    /// Watches from now on.
    pub fn watch() -> Result<Self> {
        let flag = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, flag.clone()).context("cannot watch for Ctrl-C")?;
        }
        Ok(Self(flag))
    }

    /// Whether a signal has come since.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// An error if a signal has come since.
    pub fn check(&self) -> Result<()> {
        if self.is_set() {
            return Err(crate::run::ExitError::error(EX_INTERRUPTED, "interrupted"));
        }
        Ok(())
    }
}
