//! `warren-bench idle`: measures the CPU use of a broker that has no clients.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use crate::cli::IdleOptions;
use crate::report::cpu::CpuMeter;

/// Returns the average number of cores that the processes keep busy.
///
/// # Errors
/// Fails if a process does not exist.
pub fn run(options: &IdleOptions) -> Result<f64> {
    sleep(Duration::from_secs(options.warmup.into()));
    let meter = CpuMeter::start(&options.pids)?;
    sleep(Duration::from_secs(options.seconds.into()));
    meter.cores()
}
