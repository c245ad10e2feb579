//! Reads CPU time, memory, disk traffic and connections of processes from /proc.
//!
//! Invariants:
//! - CPU time includes all threads, in user and in system mode.

use std::net::SocketAddrV4;
use std::time::Duration;

use crate::failure::{Result, io, wrong};

/// The unit of CPU times in /proc, on every architecture that Quorate runs on.
const TICK: Duration = Duration::from_millis(10);
/// `ESTABLISHED` in /proc/net/tcp.
const ESTABLISHED: &str = "01";

pub fn cpu(pid: u32) -> Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let text = std::fs::read_to_string(&path).map_err(io(format!("cannot read {path}")))?;
    match ticks(&text) {
        Some(ticks) => Ok(TICK * ticks),
        None => wrong(format!("cannot parse {path}: {text}")),
    }
}

/// Returns utime + stime. The program name is in parentheses, and may contain spaces and parentheses.
fn ticks(stat: &str) -> Option<u32> {
    let (_, after) = stat.rsplit_once(')')?;
    let mut fields = after.split_whitespace().skip(11);
    let user: u32 = fields.next()?.parse().ok()?;
    let system: u32 = fields.next()?.parse().ok()?;
    Some(user + system)
}

pub fn resident_bytes(pid: u32) -> Result<u64> {
    Ok(read_field(pid, "status", "VmRSS:")? * 1024)
}

pub fn anonymous_bytes(pid: u32) -> Result<u64> {
    Ok(read_field(pid, "status", "RssAnon:")? * 1024)
}

/// The highest resident memory since the start of the process.
pub fn peak_resident_bytes(pid: u32) -> Result<u64> {
    Ok(read_field(pid, "status", "VmHWM:")? * 1024)
}

/// The bytes that the process has written to disk so far. The kernel counts a whole page each time it becomes dirty.
pub fn written_bytes(pid: u32) -> Result<u64> {
    read_field(pid, "io", "write_bytes:")
}

/// The bytes that the process has read from disk so far. Reads from the page cache do not count.
pub fn read_bytes(pid: u32) -> Result<u64> {
    read_field(pid, "io", "read_bytes:")
}

fn read_field(pid: u32, file: &str, name: &str) -> Result<u64> {
    let path = format!("/proc/{pid}/{file}");
    let text = std::fs::read_to_string(&path).map_err(io(format!("cannot read {path}")))?;
    match field(&text, name) {
        Some(number) => Ok(number),
        None => wrong(format!("{path} has no line {name:?}")),
    }
}

fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The number of established connections to a member that listens at this address.
pub fn connections_to(address: SocketAddrV4) -> Result<usize> {
    let text = std::fs::read_to_string("/proc/net/tcp").map_err(io("cannot read /proc/net/tcp"))?;
    Ok(established(&text, address))
}

fn established(table: &str, address: SocketAddrV4) -> usize {
    // The kernel prints the address in the byte order of the machine.
    let local = format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port());
    let is_connection = |line: &&str| {
        let mut fields = line.split_whitespace().skip(1);
        fields.next() == Some(local.as_str()) && fields.nth(1) == Some(ESTABLISHED)
    };
    table.lines().filter(is_connection).count()
}

pub fn machine() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cpus = read("/proc/cpuinfo");
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or_default();
    let model = model.trim_start_matches([' ', '\t', ':']).trim();
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let memory = field(&read("/proc/meminfo"), "MemTotal:").unwrap_or(0) >> 20;
    let kernel = read("/proc/sys/kernel/osrelease");
    format!("{cores} cores of {model}, {memory} GiB, Linux {}", kernel.trim())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn cpu_time_is_found_behind_a_name_with_spaces_and_parentheses() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 1 0 0 0 120 35 9 9 20 0 12 0 1 1 1";
        assert_eq!(ticks(stat), Some(155));
        assert_eq!(ticks("7 (a) S 1"), None);
    }

    #[test]
    fn own_cpu_time_grows_with_work() {
        let pid = std::process::id();
        let before = cpu(pid).unwrap();
        let mut sum = 0_u64;
        while cpu(pid).unwrap() < before + 3 * TICK {
            sum = std::hint::black_box(sum.wrapping_mul(31).wrapping_add(7));
        }
        assert!(resident_bytes(pid).unwrap() > 100_000);
        assert!(peak_resident_bytes(pid).unwrap() > 100_000);
    }

    #[test]
    fn written_bytes_are_not_the_cancelled_ones() {
        assert_eq!(field("wchar: 9\ncancelled_write_bytes: 1\nwrite_bytes: 4096\n", "write_bytes:"), Some(4096));
    }

    #[test]
    fn connections_are_counted_at_the_end_that_listens() {
        let listener = std::net::TcpListener::bind((Ipv4Addr::new(127, 9, 8, 7), 0)).unwrap();
        let std::net::SocketAddr::V4(address) = listener.local_addr().unwrap() else { panic!("not IPv4") };
        assert_eq!(connections_to(address).unwrap(), 0);
        let clients = [(); 2].map(|()| std::net::TcpStream::connect(address).unwrap());
        assert_eq!(connections_to(address).unwrap(), 2);
        drop(clients);
    }
}
