//! Reads what the operating system reports about this process.

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use std::time::Duration;
use tokio::time::Instant;

const DESCRIPTORS: &str = "/proc/self/fd";
/// For how long a listing of the descriptors is reused, for each of them.
const REUSE_PER_DESCRIPTOR: Duration = Duration::from_micros(100);

/// The resources of the process. A value that cannot be read is 0.
#[derive(Default)]
pub(in crate::admin) struct ProcessUsage {
    pub(in crate::admin) pid: u32,
    pub(in crate::admin) processors: u64,
    pub(in crate::admin) memory: u64,
    pub(in crate::admin) descriptors: u64,
    pub(in crate::admin) descriptors_max: u64,
    pub(in crate::admin) threads: u64,
    pub(in crate::admin) threads_max: Option<u64>,
}

impl ProcessUsage {
    pub(in crate::admin) fn read() -> Self {
        Self {
            pid: std::process::id(),
            processors: std::thread::available_parallelism().map_or(1, |n| n.get() as u64),
            memory: memory_used().unwrap_or(0),
            descriptors: descriptors().unwrap_or(0),
            descriptors_max: getrlimit(Resource::Nofile).current.unwrap_or(0),
            threads: threads().unwrap_or(0),
            threads_max: getrlimit(Resource::Nproc)
                .current
                .or_else(host_thread_limit),
        }
    }
}

/// Returns the number of open descriptors. Since Linux 6.2, that is the size of their directory.
fn descriptors() -> Option<u64> {
    let size = std::fs::metadata(DESCRIPTORS).ok()?.len();
    (size > 0).then_some(size).or_else(listed_descriptors)
}

/// Lists the descriptors. That takes longer with each connection, so the result is reused for longer.
fn listed_descriptors() -> Option<u64> {
    static LAST: Mutex<Option<(Instant, u32)>> = Mutex::new(None);
    let last = *LAST.lock();
    if let Some((at, count)) = last
        && at.elapsed() < REUSE_PER_DESCRIPTOR * count
    {
        return Some(count.into());
    }
    let count = u32::try_from(std::fs::read_dir(DESCRIPTORS).ok()?.count()).ok()?;
    *LAST.lock() = Some((Instant::now(), count));
    Some(count.into())
}

/// Returns the resident memory of this process in bytes.
fn memory_used() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    let kibibytes: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kibibytes * 1024)
}

/// Returns the number of threads in this process.
fn threads() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("Threads:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// Returns the host-wide thread limit.
fn host_thread_limit() -> Option<u64> {
    let most = std::fs::read_to_string("/proc/sys/kernel/threads-max").ok()?;
    most.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_usage_is_read_from_procfs() {
        assert!(memory_used().unwrap() > 1 << 20);
        assert!(ProcessUsage::read().descriptors_max >= 64);
        assert!(descriptors().unwrap() >= 3 && listed_descriptors().unwrap() >= 3);
        assert!(threads().unwrap() >= 1);
        assert!(host_thread_limit().unwrap() > 1);
    }
}
