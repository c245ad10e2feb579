//! Runs a member under valgrind's callgrind, and reads what it has counted.
//!
//! Invariants:
//! - The counts cover all threads of the member, also those of `RocksDB`, but not the kernel.

use std::collections::HashSet;
use std::io::BufRead;
use std::ops::Add;
use std::path::{Path, PathBuf};

use tokio::process::Command;

use super::Member;
use crate::failure::{Result, io, wrong};

/// Starts valgrind with the variables below.
pub const LAUNCHER: &str = "env";
/// valgrind would count the instructions that copy or fill a large block once for each byte.
const NO_STRING_INSTRUCTIONS: &str =
    "GLIBC_TUNABLES=glibc.cpu.x86_rep_movsb_threshold=0x40000000:glibc.cpu.x86_rep_stosb_threshold=0x40000000";
/// jemalloc would tidy its caches every 10 ms, which is fifty times as often for a program that is this slow.
const NO_TIDYING_BY_TIME: &str = "MALLOC_CONF=experimental_tcache_gc:false";

/// The functions of jemalloc that give memory to Rust and to C++. None of them calls another one.
const ALLOCATORS: [&str; 7] = ["malloc", "calloc", "realloc", "mallocx", "rallocx", "posix_memalign", "aligned_alloc"];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counted {
    pub instructions: u64,
    pub allocations: u64,
}

impl Add for Counted {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { instructions: self.instructions + other.instructions, allocations: self.allocations + other.allocations }
    }
}

/// The arguments of [`LAUNCHER`], up to the name of the program. Nothing is counted at first, so the start is quick.
pub fn arguments(program: &Path, member: &Member) -> Vec<String> {
    let out = format!("--callgrind-out-file={}", member.data.with_extension("callgrind").display());
    let valgrind = ["valgrind", "--tool=callgrind", "--fair-sched=yes", "--instr-atstart=no", &out];
    let program = program.to_string_lossy();
    [NO_STRING_INSTRUCTIONS, NO_TIDYING_BY_TIME]
        .into_iter()
        .chain(valgrind)
        .chain([&*program])
        .map(str::to_owned)
        .collect()
}

/// The file of the first command `dump`.
pub fn profile(member: &Member) -> PathBuf {
    member.data.with_extension("callgrind.1")
}

/// Returns when the process has carried out the command.
pub async fn tell(process: u32, command: &str) -> Result<()> {
    let told = Command::new("vgdb").arg(format!("--pid={process}")).args(command.split(' ')).output().await;
    let told = told.map_err(io("cannot run valgrind's vgdb"))?;
    if told.status.success() { Ok(()) } else { wrong(format!("vgdb: {}", String::from_utf8_lossy(&told.stderr))) }
}

/// Reads a profile. It names a function once, as `(number) name`, and later only by that number.
pub fn read(profile: impl BufRead) -> Result<Counted> {
    let (mut counted, mut allocators, mut calls_allocator) = (Counted::default(), HashSet::new(), false);
    for line in profile.lines() {
        let line = line.map_err(io("cannot read a profile"))?;
        let number = |text: &str| text.split_whitespace().next()?.parse::<u64>().ok();
        match line.split_once(['=', ':']) {
            Some(("fn" | "cfn", function)) => {
                let (id, name) = function.split_once(' ').unwrap_or((function, ""));
                if ALLOCATORS.contains(&name) {
                    allocators.insert(id.to_owned());
                }
                calls_allocator = allocators.contains(id);
            }
            Some(("calls", calls)) if calls_allocator => counted.allocations += number(calls).unwrap_or(0),
            Some(("totals", total)) => counted.instructions = number(total).unwrap_or(0),
            _ => {}
        }
    }
    if counted.instructions == 0 || counted.allocations == 0 {
        return wrong("a profile has no instructions or no allocations; does the program have its symbols?");
    }
    Ok(counted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_the_calls_of_an_allocator_from_all_callers() {
        let profile = "events: Ir\nfn=(1) malloc\n0 90\nfn=(2) a::b\ncfn=(1)\ncalls=3 0\n0 60\ncfn=(3) free\ncalls=50 0\n0 1\n\
                       fn=(3)\ncfn=(4) realloc\ncalls=4 0\n0 9\ncfn=(1)\ncalls=1 0\n0 30\n\ntotals: 1234\n";
        assert_eq!(read(profile.as_bytes()).unwrap(), Counted { instructions: 1234, allocations: 8 });
        assert!(read(&b"fn=(1) 0x0001\ntotals: 5\n"[..]).is_err());
    }
}
