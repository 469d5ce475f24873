//! Determines how much memory the process may use: the machine's total, or a lower cgroup limit
//! such as a container's limit or systemd's `MemoryMax`. The memory watermark is a fraction of
//! this.

use std::path::Path;

/// The value assumed if the machine's memory cannot be determined.
const FALLBACK_BYTES: u64 = 1 << 30;

/// Returns the bytes of memory that this process may use.
pub fn available() -> u64 {
    memory_limit(
        Path::new("/proc/meminfo"),
        Path::new("/proc/self/cgroup"),
        Path::new("/sys/fs/cgroup"),
    )
}

fn memory_limit(meminfo: &Path, own_cgroup: &Path, groups: &Path) -> u64 {
    let machine = std::fs::read_to_string(meminfo).ok();
    let machine = machine
        .and_then(|text| parse_mem_total(&text))
        .unwrap_or(FALLBACK_BYTES);
    let own_cgroup = std::fs::read_to_string(own_cgroup).unwrap_or_default();
    cgroup_limits(&own_cgroup, groups).fold(machine, u64::min)
}

fn parse_mem_total(meminfo: &str) -> Option<u64> {
    let line = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

/// Returns the memory limits of the process's cgroup and its ancestors. Only cgroup v2 is
/// supported, whose unified hierarchy is listed as `0::/path`.
fn cgroup_limits(own_cgroup: &str, groups: &Path) -> impl Iterator<Item = u64> {
    let path = own_cgroup
        .lines()
        .find_map(|line| line.strip_prefix("0::/"));
    let path = groups.join(path.unwrap_or_default());
    let all: Vec<_> = path
        .ancestors()
        .take_while(|group| group.starts_with(groups))
        .map(|group| group.join("memory.max"))
        .collect();
    // A missing file, or one that contains `max`, sets no limit.
    all.into_iter()
        .filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok())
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
        let now = || memory_limit(&meminfo, &own_cgroup, &groups);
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
    }
}
