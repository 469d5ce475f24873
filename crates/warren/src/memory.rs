//! Determines how much memory the process may use: the machine's total, or a lower cgroup limit
//! such as a container's limit or systemd's `MemoryMax` and `MemoryHigh`. The memory watermark is a
//! fraction of this.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use warren_node::Node;

/// The value assumed if the machine's memory cannot be determined.
pub(crate) const FALLBACK_BYTES: u64 = 1 << 30;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reports the process's size to the ledger, and the limit of a container that is resized.
pub(crate) async fn follow_limit(node: Arc<Node>) {
    let ledger = &node.alarms().memory;
    loop {
        node.sleep_aligned(POLL_INTERVAL).await;
        let status = read(Path::new("/proc/self/status")).unwrap_or_default();
        if let Some(bytes) = parse_size(&status, "RssAnon:") {
            ledger.set_process_size(bytes);
        }
        if let Some(bytes) = available().filter(|bytes| *bytes != ledger.available()) {
            ledger.set_available(bytes);
            let (watermark, ceiling) = (ledger.watermark(), ledger.ceiling());
            tracing::info!(bytes, watermark, ceiling, "available memory changed");
        }
    }
}

/// Returns the bytes of memory that this process may use, if that can be determined now.
pub fn available() -> Option<u64> {
    memory_limit(
        Path::new("/proc/meminfo"),
        Path::new("/proc/self/cgroup"),
        Path::new("/sys/fs/cgroup"),
    )
}

fn memory_limit(meminfo: &Path, own_cgroup: &Path, groups: &Path) -> Option<u64> {
    let machine = parse_size(&read(meminfo)?, "MemTotal:").unwrap_or(FALLBACK_BYTES);
    Some(cgroup_limit(&read(own_cgroup)?, groups)?.min(machine))
}

/// Reads a missing or forbidden file as empty. A lack of descriptors must not appear to lift a limit.
fn read(file: &Path) -> Option<String> {
    match std::fs::read_to_string(file).map_err(|error| error.kind()) {
        Err(ErrorKind::NotFound | ErrorKind::PermissionDenied) => Some(String::new()),
        read => read.ok(),
    }
}

fn parse_size(text: &str, key: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(key))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

/// Returns the lowest memory limit of the process's cgroup and its ancestors.
fn cgroup_limit(own_cgroup: &str, groups: &Path) -> Option<u64> {
    // Each line is `id:controllers:/path`. The cgroup v2 hierarchy names no controller.
    let path_of = |controller: &str| {
        own_cgroup.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            let is_listed = controllers.split(',').any(|name| name == controller);
            is_listed.then_some(path)
        })
    };
    // Above `memory.high`, the kernel throttles the process so much that it appears to hang.
    let limits = [
        ("", "memory.max", ""),
        ("", "memory.high", ""),
        ("memory", "memory.limit_in_bytes", ""),
        // Only this shows the limit of a parent that the container cannot see, such as an ECS task.
        ("memory", "memory.stat", "hierarchical_memory_limit "),
    ];
    let mut lowest = u64::MAX;
    for (controller, file, prefix) in limits {
        let (root, path) = (groups.join(controller), path_of(controller));
        // A container may see the host's path while its own cgroup is mounted as the root.
        for group in Path::new(path.unwrap_or_default()).ancestors() {
            let text = read(&root.join(group).join(file))?;
            let value = text.lines().find_map(|line| line.strip_prefix(prefix));
            // A missing file, or one that contains `max`, sets no limit.
            let limit = value.and_then(|value| value.trim().parse().ok());
            lowest = lowest.min(limit.unwrap_or(u64::MAX));
        }
    }
    Some(lowest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn lowest_limit_applies() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let (meminfo, own_cgroup, groups) =
            (root.join("meminfo"), root.join("own"), root.join("groups"));
        let service = groups.join("system.slice/warren.service");
        fs::create_dir_all(&service).unwrap();
        let now = || memory_limit(&meminfo, &own_cgroup, &groups).unwrap();
        assert_eq!(now(), FALLBACK_BYTES);
        fs::write(&meminfo, "MemFree: 5 kB\nMemTotal:       4096 kB\n").unwrap();
        assert_eq!(now(), 4096 * 1024);
        fs::write(&own_cgroup, "0::/system.slice/warren.service\n").unwrap();
        fs::write(service.join("memory.max"), "max\n").unwrap();
        assert_eq!(now(), 4096 * 1024);
        fs::write(groups.join("system.slice/memory.max"), "2097152\n").unwrap();
        assert_eq!(now(), 2_097_152, "a parent cgroup's limit also applies");
        fs::write(service.join("memory.max"), "1048576\n").unwrap();
        assert_eq!(now(), 1_048_576);
        fs::write(&own_cgroup, "0::/\n").unwrap();
        fs::write(groups.join("memory.max"), "524288\n").unwrap();
        assert_eq!(now(), 524_288, "as seen from within a container");
        fs::write(groups.join("memory.high"), "262144\n").unwrap();
        assert_eq!(now(), 262_144);
        fs::write(groups.join("memory.high"), [0xff]).unwrap();
        assert_eq!(memory_limit(&meminfo, &own_cgroup, &groups), None);
    }

    #[test]
    fn cgroup_v1_limit_applies() {
        let dir = tempfile::tempdir().unwrap();
        let own_cgroup = "5:cpu,cpuacct:/other\n4:memory:/docker/abc\n0::/\n";
        let lowest = || cgroup_limit(own_cgroup, dir.path());
        let limit = |group: &str, bytes: &str| {
            let group = dir.path().join(group);
            fs::create_dir_all(&group).unwrap();
            fs::write(group.join("memory.limit_in_bytes"), bytes).unwrap();
        };
        limit("memory/other", "1\n");
        assert_eq!(lowest(), Some(u64::MAX));
        limit("memory", "4096\n");
        assert_eq!(lowest(), Some(4096), "as seen from within a container");
        limit("memory/docker/abc", "2048\n");
        assert_eq!(lowest(), Some(2048));
        let stat = "rss 1\nhierarchical_memory_limit 1024\nhierarchical_memsw_limit 2\n";
        fs::write(dir.path().join("memory/memory.stat"), stat).unwrap();
        assert_eq!(lowest(), Some(1024), "the limit of a hidden parent");
    }
}
