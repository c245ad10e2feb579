//! The facts and switches of a member that differ between operating systems. Each has a form for Linux, and a portable
//! form for other systems such as macOS.
//!
//! Invariants:
//! - An optimised program for Linux uses only the forms for Linux.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::fs::File;
use std::io;

use prometheus::proto::MetricFamily;

pub trait HostMachine: Sync {
    /// The memory that this process may use, in bytes.
    fn memory_bytes(&self) -> Option<usize>;

    /// A text that changes with each boot. It is empty if the system does not tell.
    fn boot_id(&self) -> String;

    /// The highest limit of open files that the system accepts, given the hard limit. `None` means no limit.
    fn open_files_max(&self, hard_limit: Option<u64>) -> Option<u64>;

    /// With huge pages, a new member needs 60 MiB more, because each thread touches pages that it does not fill.
    fn avoid_huge_pages(&self) -> io::Result<()>;

    /// The metrics `process_*`.
    fn process_metrics(&self) -> Vec<MetricFamily>;

    /// Turns direct I/O on or off for this file.
    fn set_direct_io(&self, file: &File, is_direct: bool) -> io::Result<()>;
}

pub fn machine() -> &'static dyn HostMachine {
    #[cfg(target_os = "linux")]
    if !is_portable() {
        return &linux::LinuxMachine;
    }
    &portable::PortableMachine
}

/// Whether this process uses the portable forms. With `TEST_PORTABLE=1`, a development build uses them on Linux too.
pub fn is_portable() -> bool {
    !cfg!(target_os = "linux")
        || cfg!(debug_assertions) && std::env::var_os("TEST_PORTABLE").is_some_and(|it| it == "1")
}

pub fn host_name() -> String {
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}
