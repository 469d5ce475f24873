//! Reads what the operating system reports about this process.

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
            descriptors: std::fs::read_dir("/proc/self/fd").map_or(0, |all| all.count() as u64),
            descriptors_max: resource_limit("Max open files").unwrap_or(0),
            threads: threads().unwrap_or(0),
            threads_max: resource_limit("Max processes").or_else(host_thread_limit),
        }
    }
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

/// Returns this process's soft limit on a resource, or `None` if it is unlimited.
fn resource_limit(resource: &str) -> Option<u64> {
    let limits = std::fs::read_to_string("/proc/self/limits").ok()?;
    let line = limits
        .lines()
        .find_map(|line| line.strip_prefix(resource))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_usage_is_read_from_procfs() {
        assert!(memory_used().unwrap() > 1 << 20);
        assert!(resource_limit("Max open files").unwrap() >= 64);
        assert!(threads().unwrap() >= 1);
        assert!(host_thread_limit().unwrap() > 1);
        assert_eq!(resource_limit("Max moons"), None);
    }
}
