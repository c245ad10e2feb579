//! Loopback addresses that no other test on this machine uses at the same time.
//!
//! Invariants:
//! - An address is given out again only after 1 022 others. Two processes never share one, because each claims a block.
//!   All of 127.0.0.0/8 is this machine, so the ports can be the same everywhere.
//! - No outgoing connection uses such an address, because those come from 127.0.0.1. So the address is free as soon as
//!   its listener is closed, and a restarted member can use it again.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};

/// A process has this many addresses. A long test keeps its own while the tests beside it use hundreds.
const ADDRESSES: u32 = 1 << 10;
/// The blocks of addresses from 127.64.0.0 on.
const BLOCKS: u32 = 0x1fff;

/// A number that no other process has until this value is dropped.
pub(crate) struct Claim {
    pub number: u32,
    _name: UnixDatagram,
}

impl Claim {
    /// Claims a number below `count`. The search begins at the process id, so a number that has just become free rests.
    pub fn one_of(kind: &str, count: u32) -> Self {
        let claim = |number| {
            let name = SocketAddr::from_abstract_name(format!("quorate-tests-{kind}-{number}")).ok()?;
            Some(Self { number, _name: UnixDatagram::bind_addr(&name).ok()? })
        };
        (0..count).map(|step| (std::process::id() + step) % count).find_map(claim).expect("a free number")
    }
}

/// A loopback address for one listener.
pub fn loopback() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    match NEXT.fetch_add(1, Ordering::Relaxed) % ADDRESSES {
        // This address belongs to `free`.
        0 => loopback(),
        number => of_this_process(number),
    }
}

/// A loopback address with a free port.
pub fn free() -> SocketAddrV4 {
    // These ports are below the ones that the kernel chooses.
    static NEXT: AtomicU16 = AtomicU16::new(10_000);
    SocketAddrV4::new(of_this_process(0), NEXT.fetch_add(1, Ordering::Relaxed))
}

fn of_this_process(number: u32) -> Ipv4Addr {
    static BLOCK: LazyLock<Claim> = LazyLock::new(|| Claim::one_of("addresses", BLOCKS));
    let [_, high, middle, low] = (BLOCK.number * ADDRESSES + number).to_be_bytes();
    // The range starts at 127.64.x.y, so that 127.0.0.1 and its neighbours stay free.
    Ipv4Addr::new(127, 64 + high, middle, low)
}

pub fn at(address: Ipv4Addr, port: u16) -> String {
    SocketAddrV4::new(address, port).to_string()
}
