//! The forms for Linux.

use std::fs::File;
use std::io;
use std::path::Path;

use prometheus::core::Collector as _;
use prometheus::process_collector::ProcessCollector;
use prometheus::proto::MetricFamily;
use rustix::fs::{OFlags, fcntl_setfl};

use super::HostMachine;

pub(super) struct LinuxMachine;

impl HostMachine for LinuxMachine {
    fn memory_bytes(&self) -> Option<usize> {
        limit(|file| std::fs::read_to_string(file).unwrap_or_default())
    }

    fn boot_id(&self) -> String {
        std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
    }

    fn open_files_max(&self, hard_limit: Option<u64>) -> Option<u64> {
        hard_limit
    }

    fn avoid_huge_pages(&self) -> io::Result<()> {
        Ok(rustix::thread::disable_transparent_huge_pages(true)?)
    }

    fn process_metrics(&self) -> Vec<MetricFamily> {
        ProcessCollector::for_self().collect()
    }

    fn set_direct_io(&self, file: &File, is_direct: bool) -> io::Result<()> {
        Ok(fcntl_setfl(file, if is_direct { OFlags::DIRECT } else { OFlags::empty() })?)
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
