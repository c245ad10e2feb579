//! The forms for systems without `/proc`, control groups and `O_DIRECT`.

use std::fs::File;
use std::io::{self, ErrorKind};

use prometheus::proto::MetricFamily;
use sysinfo::{MemoryRefreshKind, RefreshKind, System};

use super::HostMachine;

/// macOS reports no hard limit of open files, but may refuse a soft limit above this number, its `OPEN_MAX`.
const OPEN_FILES_MAX: u64 = 10_240;

pub(super) struct PortableMachine;

impl HostMachine for PortableMachine {
    fn memory_bytes(&self) -> Option<usize> {
        let wanted = RefreshKind::nothing().with_memory(MemoryRefreshKind::nothing().with_ram());
        usize::try_from(System::new_with_specifics(wanted).ok()?.total_memory()).ok()
    }

    fn boot_id(&self) -> String {
        System::boot_time().map(|seconds| seconds.to_string()).unwrap_or_default()
    }

    fn open_files_max(&self, hard_limit: Option<u64>) -> Option<u64> {
        Some(hard_limit.map_or(OPEN_FILES_MAX, |limit| limit.min(OPEN_FILES_MAX)))
    }

    fn avoid_huge_pages(&self) -> io::Result<()> {
        Ok(())
    }

    fn process_metrics(&self) -> Vec<MetricFamily> {
        Vec::new()
    }

    fn set_direct_io(&self, _: &File, is_direct: bool) -> io::Result<()> {
        if is_direct { Err(ErrorKind::Unsupported.into()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_has_memory_and_one_boot() {
        assert!(PortableMachine.memory_bytes().is_some_and(|bytes| bytes > 256 << 20));
        assert!(PortableMachine.boot_id().parse::<u64>().unwrap() > 1_700_000_000);
    }

    #[test]
    fn the_limit_of_open_files_is_one_that_macos_accepts() {
        let limits = [None, Some(1 << 20), Some(4_096)].map(|hard| PortableMachine.open_files_max(hard));
        assert_eq!(limits, [Some(10_240), Some(10_240), Some(4_096)]);
    }
}
