//! Measures the CPU use of a broker's processes through `/proc`.

use std::time::Instant;

use anyhow::{Context as _, Result};

/// Linux's `USER_HZ`, which is the same on all supported architectures.
const TICKS_PER_SECOND: f64 = 100.0;

/// Measures the CPU time that some processes use from its start.
#[derive(Debug)]
pub struct CpuMeter<'a> {
    pids: &'a [u32],
    started: Instant,
    ticks: u64,
}

impl<'a> CpuMeter<'a> {
    /// Starts the measurement.
    ///
    /// # Errors
    /// Fails if a process does not exist.
    pub fn start(pids: &'a [u32]) -> Result<Self> {
        Ok(Self {
            pids,
            ticks: total_ticks(pids)?,
            started: Instant::now(),
        })
    }

    /// Returns the average number of busy cores since the start.
    ///
    /// # Errors
    /// Fails if a process no longer exists.
    pub fn cores(&self) -> Result<f64> {
        let ticks = total_ticks(self.pids)?.saturating_sub(self.ticks);
        Ok(ticks as f64 / TICKS_PER_SECOND / self.started.elapsed().as_secs_f64())
    }
}

fn total_ticks(pids: &[u32]) -> Result<u64> {
    let of_process = |pid| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok();
        stat.as_deref()
            .and_then(parse_ticks)
            .with_context(|| format!("failed to read the CPU time of process {pid}"))
    };
    pids.iter().map(of_process).sum()
}

/// Returns the sum of the user and system times. They follow the command name, which may contain
/// any character.
fn parse_ticks(stat: &str) -> Option<u64> {
    let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    times.map(|time| time.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_user_plus_system_time() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194304 1 2 3 4 500 60 7 8 20 0 1 0 4242";
        assert_eq!(parse_ticks(stat), Some(560));
    }

    #[test]
    fn missing_process_is_an_error() {
        assert!(CpuMeter::start(&[std::process::id()]).is_ok());
        assert!(CpuMeter::start(&[u32::MAX]).is_err());
    }
}
