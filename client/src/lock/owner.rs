//! The name of this process in the list of locks, and in the last run of a job.

use std::sync::LazyLock;

/// An owner has at most 256 bytes. The colon and the id of the process take up to 11.
const HOST_BYTES_MAX: usize = 245;

/// `HOST:PID`. The id is read each time, because a fork changes it.
pub(crate) fn default_owner() -> String {
    static HOST: LazyLock<String> = LazyLock::new(host);
    let host = HOST.trim();
    format!("{}:{}", &host[..host.floor_char_boundary(HOST_BYTES_MAX)], std::process::id())
}

#[cfg(target_vendor = "apple")]
fn host() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(not(target_vendor = "apple"))]
fn host() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname")
        .or_else(|_| std::env::var(if cfg!(windows) { "COMPUTERNAME" } else { "HOSTNAME" }))
        .unwrap_or_else(|_| "unknown".to_owned())
}
