//! The budget of memory, and how much memory this process may have.

use std::path::Path;

use super::{Config, ConfigError, Settings};

/// The most that store and log hold in tables that are not yet on disk. The caches get the rest of the budget.
pub const WRITE_BUFFER_BYTES: usize = 72 << 20;
/// A default budget has at least this much for caches.
const CACHE_BYTES_MIN: usize = 32 << 20;
/// The largest `cache-bytes` and the smallest `memory-bytes`. Derived sizes keep to them too, so they are valid settings.
pub(super) const CACHE_BYTES_MAX: usize = 64 << 30;
pub(super) const BUDGET_BYTES_MIN: usize = 80 << 20;
/// The default budget is a quarter. Connections, watches and the kernel's cache of the files need the rest.
const SHARES: usize = 4;

impl Config {
    /// The smallest budget that has room for the caches and the write buffers.
    pub fn memory_bytes(&self) -> usize {
        (self.cache_bytes + WRITE_BUFFER_BYTES).max(BUDGET_BYTES_MIN)
    }
}

pub(super) fn cache_bytes(settings: &Settings) -> Result<usize, ConfigError> {
    let given = |name: &str| (!settings.text(name).is_empty()).then(|| settings.size(name)).transpose();
    let of_budget = given("memory-bytes")?.map(|budget| budget.saturating_sub(WRITE_BUFFER_BYTES));
    match (given("cache-bytes")?, of_budget) {
        (Some(caches), Some(room)) if caches > room => {
            let reason = format!("memory-bytes leaves {room} bytes for caches; set only memory-bytes");
            Err(settings.refuse("cache-bytes", &reason))
        }
        (Some(caches), _) | (None, Some(caches)) => Ok(caches.min(CACHE_BYTES_MAX)),
        (None, None) => {
            let budget = limit(|file| std::fs::read_to_string(file).unwrap_or_default()).unwrap_or(0) / SHARES;
            Ok(budget.saturating_sub(WRITE_BUFFER_BYTES).clamp(CACHE_BYTES_MIN, CACHE_BYTES_MAX))
        }
    }
}

/// The lowest limit of the machine, of this process's control group, and of the groups above that.
fn limit(read: impl Fn(&Path) -> String) -> Option<usize> {
    let of_machine = read("/proc/meminfo".as_ref()).lines().find_map(|line| {
        line.strip_prefix("MemTotal:")?.trim_end_matches("kB").trim().parse::<usize>().ok()?.checked_mul(1024)
    });
    let mut limits = Vec::from_iter(of_machine);
    for line in read("/proc/self/cgroup".as_ref()).lines() {
        let (root, files, group): (_, &[&str], _) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"], group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"], group),
            _ => continue,
        };
        // A container may see its group as the root, under whatever name.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let folder = Path::new(root).join(group);
            limits.extend(files.iter().filter_map(|file| read(&folder.join(file)).trim().parse::<usize>().ok()));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_counts() {
        for (groups, file, value, wanted) in [
            ("0::/\n", "memory.max", "max\n", 8192),
            ("0::/\n", "memory.max", "5000\n", 5000),
            ("0::/a.slice/b:c.service\n", "a.slice/b:c.service/memory.high", "6000\n", 6000),
            ("0::/a.slice/b.service\n", "a.slice/memory.max", "7000\n", 7000),
            ("0::/a\n", "b/memory.max", "7000\n", 8192),
            ("5:cpu:/x\n4:memory:/docker/1f\n", "memory/memory.limit_in_bytes", "4096\n", 4096),
            ("4:memory:/\n", "memory/memory.limit_in_bytes", "9223372036854771712\n", 8192),
        ] {
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/meminfo" => "MemTotal:       8 kB\nMemFree:  1 kB\n",
                "/proc/self/cgroup" => groups,
                _ if path == Path::new("/sys/fs/cgroup").join(file) => value,
                _ => "",
            };
            assert_eq!(limit(|path| read(path).to_owned()), Some(wanted), "{groups} {file}");
        }
        assert_eq!(limit(|_| String::new()), None);
    }
}
