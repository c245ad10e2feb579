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

/// The places of `utime` and `cutime` in /proc/PID/stat, behind the program's name. The time in system mode follows each.
const OWN_TIMES: usize = 11;
const CHILDREN_TIMES: usize = 13;

pub fn cpu(pid: u32) -> Result<Duration> {
    read_times(pid, OWN_TIMES)
}

/// The CPU time of all processes whose end the bench has awaited.
pub fn cpu_of_ended_children() -> Result<Duration> {
    read_times(std::process::id(), CHILDREN_TIMES)
}

fn read_times(pid: u32, place: usize) -> Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let text = std::fs::read_to_string(&path).map_err(io(format!("cannot read {path}")))?;
    match ticks(&text, place) {
        Some(ticks) => Ok(TICK * ticks),
        None => wrong(format!("cannot parse {path}: {text}")),
    }
}

/// Adds the times in user and system mode. The program name is in parentheses, and may contain spaces and parentheses.
fn ticks(stat: &str, place: usize) -> Option<u32> {
    let (_, after) = stat.rsplit_once(')')?;
    let mut fields = after.split_whitespace().skip(place);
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

/// Whether a process has a connection to one of the addresses. Java reaches them through sockets of IPv6.
pub fn is_connected(pid: u32, addresses: &[SocketAddrV4]) -> Result<bool> {
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).map_err(io("cannot list the files of a process"))?;
    let files: Vec<_> = files.flatten().filter_map(|file| std::fs::read_link(file.path()).ok()).collect();
    // A kernel without IPv6 has no such table.
    let tables = ["tcp", "tcp6"].map(|table| std::fs::read_to_string(format!("/proc/net/{table}")).unwrap_or_default());
    Ok(tables.iter().flat_map(|table| table.lines()).any(|line| {
        let [_, _, remote, state, _, _, _, _, _, inode, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return false;
        };
        state == ESTABLISHED
            && addresses.iter().any(|address| remote.ends_with(&as_in_table(*address)))
            && files.contains(&format!("socket:[{inode}]").into())
    }))
}

/// The kernel prints an address in the byte order of the machine.
fn as_in_table(address: SocketAddrV4) -> String {
    format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port())
}

fn established(table: &str, address: SocketAddrV4) -> usize {
    let local = as_in_table(address);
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
        assert_eq!([ticks(stat, OWN_TIMES), ticks(stat, CHILDREN_TIMES)], [Some(155), Some(18)]);
        assert_eq!(ticks("7 (a) S 1", OWN_TIMES), None);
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
    fn a_connection_belongs_to_its_process() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = [SocketAddrV4::new(Ipv4Addr::LOCALHOST, listener.local_addr().unwrap().port())];
        assert!(!is_connected(std::process::id(), &address).unwrap());
        let _connection = std::net::TcpStream::connect(address[0]).unwrap();
        assert!(is_connected(std::process::id(), &address).unwrap());
        assert!(!is_connected(std::os::unix::process::parent_id(), &address).unwrap());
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
