//! Limits the duration of a shutdown, which waits for the disk and may block the control thread.

use crate::telemetry::logging;
use rustix::process::{Signal, getpid, kill_process};
use std::time::Duration;
use warren_node::Node;

/// Below the 60 s after which the shipped systemd unit and Kubernetes manifest kill the process.
const TIMEOUT: Duration = Duration::from_secs(50);
/// The timeout if the disk already hangs. The node has then given up its shards wherever it can.
const HUNG_DISK_TIMEOUT: Duration = Duration::from_secs(8);

/// Kills this process unless it exits or re-executes itself in time. That is as safe as a crash.
pub(crate) fn limit_shutdown(node: &Node) {
    let is_disk_hung = node.health().report().disk.hung_s.is_some();
    let timeout = match is_disk_hung {
        true => HUNG_DISK_TIMEOUT,
        false => TIMEOUT,
    };
    let watchdog = std::thread::Builder::new().name("warren-watchdog".into());
    let started = watchdog.spawn(move || {
        std::thread::sleep(timeout);
        tracing::error!(
            timeout_s = timeout.as_secs(),
            is_disk_hung,
            "the node has not stopped in time; killing the process"
        );
        logging::flush();
        // `exit` would run RocksDB's destructors, which wait for its threads.
        let _ = kill_process(getpid(), Signal::KILL);
        // A container's first process cannot send itself that signal.
        std::process::abort();
    });
    if let Err(error) = started {
        tracing::warn!(%error, "failed to start the shutdown watchdog");
    }
}
