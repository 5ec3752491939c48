//! How much memory the process may use before the kernel kills it, and how much of that indexes may take.

use std::fs;
use std::path::Path;

/// The least that is left to transfers, streams and the program itself.
const MIN_RESERVE: u64 = 64 << 20;

/// The lowest limit of this process's cgroup and its ancestors, or the size of RAM. `None` where neither is known.
pub fn memory_limit() -> Option<u64> {
    limit_below(Path::new("/"))
}

/// The bytes that all indexes in memory may take together under this limit.
pub fn memory_budget(limit: u64) -> u64 {
    limit.saturating_sub(MIN_RESERVE.max(limit / 8))
}

fn limit_below(root: &Path) -> Option<u64> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    groups.lines().filter_map(|line| cgroup_limit(root, line)).chain(ram(root)).min()
}

/// `line` is `ID:CONTROLLERS:PATH`, without controllers in cgroup v2. A container often has its own group mounted as the
/// root, which is the last ancestor of any path.
fn cgroup_limit(root: &Path, line: &str) -> Option<u64> {
    let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
    let (mount, file) = match controllers {
        "" => ("sys/fs/cgroup", "memory.max"),
        _ if controllers.split(',').any(|name| name == "memory") => ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
        _ => return None,
    };
    let limit = |group: &Path| fs::read_to_string(root.join(mount).join(group).join(file)).ok()?.trim().parse().ok();
    Path::new(group.trim_start_matches('/')).ancestors().filter_map(limit).min()
}

fn ram(root: &Path) -> Option<u64> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        limit_below(root.path())
    }

    #[test]
    fn the_lowest_limit_applies() {
        let ram = ("proc/meminfo", "MemTotal:        8 kB\nMemFree: 1 kB\n");
        assert_eq!(limit_with(&[]), None);
        assert_eq!(limit_with(&[ram]), Some(8192));

        let v2 = ("proc/self/cgroup", "0::/slice/unit\n");
        let unlimited = ("sys/fs/cgroup/slice/unit/memory.max", "max\n");
        assert_eq!(limit_with(&[ram, v2, unlimited]), Some(8192));
        assert_eq!(limit_with(&[ram, v2, unlimited, ("sys/fs/cgroup/slice/memory.max", "4096\n")]), Some(4096));

        let v1 = ("proc/self/cgroup", "3:cpu,cpuacct:/pod\n2:memory:/pod\n");
        let file = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit_with(&[ram, v1, (file, "2048\n")]), Some(2048));
        assert_eq!(limit_with(&[ram, v1, (file, "9223372036854771712\n")]), Some(8192));
    }
}
