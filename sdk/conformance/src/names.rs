//! The forms of address that lead to three members: a list, DNS names, and balancers.
//!
//! Invariants:
//! - The names are in a file that replaces `/etc/hosts`, but only for the programs that the launcher starts.
//! - That file keeps its inode and never shrinks, so a reader never finds it empty.

use std::fmt::Write as _;
use std::fs::File;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_chaos::{Forwarder, Route};
use quorate_tests::address::{free, loopback};

use crate::check::Outcome;

const FIXED: &str = "members.quorate.test";
const CHANGING: &str = "pods.quorate.test";
const BALANCER: &str = "balancer.quorate.test";
pub const NAMES: [&str; 3] = [FIXED, CHANGING, BALANCER];
/// The lines of the names are padded to this length.
const ENTRIES_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    List,
    /// One name with the addresses of all members.
    Name,
    /// One name with an address of IPv6 and two of IPv4, which change.
    ChangingName,
    /// One address that gives each connection to the next member.
    Balancer,
}

pub const FORMS: [Form; 4] = [Form::List, Form::Name, Form::ChangingName, Form::Balancer];

pub struct Names {
    hosts: PathBuf,
    members: Vec<SocketAddr>,
    /// The present addresses of the changing name. They have one port, and the first one is of IPv6.
    pods: Vec<Forwarder>,
    balancers: Vec<Forwarder>,
}

impl Names {
    pub async fn new(hosts: PathBuf, members: Vec<SocketAddr>) -> Outcome<Self> {
        let first = Forwarder::direct((Ipv6Addr::LOCALHOST, 0).into(), members[0]).await?;
        let mut names = Self { hosts, members, pods: vec![first], balancers: Vec::new() };
        for member in 1..names.members.len() {
            names.pods.push(names.new_pod(member).await?);
        }
        names.write()?;
        Ok(names)
    }

    /// The words before a command that shall see the names.
    pub fn launcher(&self) -> Vec<String> {
        let script = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
        ["unshare", "--mount", "sh", "-c", script, &self.hosts.display().to_string()].map(str::to_owned).into()
    }

    /// A value for `QUORATE_ENDPOINTS`. Each caller gets its own balancer, so that its next connection has the next member.
    pub async fn endpoints(&mut self, form: Form) -> Outcome<String> {
        Ok(match form {
            Form::List => self.members.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
            Form::Name => format!("{FIXED}:{}", self.members[0].port()),
            Form::ChangingName => format!("{CHANGING}:{}", self.pods[0].address().port()),
            Form::Balancer => {
                let (members, next, address) = (self.members.clone(), AtomicUsize::new(self.balancers.len()), free());
                let route = move |_| Route {
                    to: members[next.fetch_add(1, Ordering::Relaxed) % members.len()],
                    delay: Arc::new(|_| Duration::ZERO),
                };
                self.balancers.push(Forwarder::open(address.into(), route).await?);
                format!("{BALANCER}:{}", address.port())
            }
        })
    }

    /// Gives a member another address in the changing name, as a new pod gets. Loopback has no second address of IPv6.
    pub async fn move_member(&mut self, member: usize) -> Outcome {
        if member > 0 {
            self.pods[member] = self.new_pod(member).await?;
        }
        self.write()
    }

    pub fn keep_only_ipv6(&mut self) -> Outcome {
        self.pods.truncate(1);
        self.write()
    }

    async fn new_pod(&self, member: usize) -> Outcome<Forwarder> {
        Ok(Forwarder::direct((loopback(), self.pods[0].address().port()).into(), self.members[member]).await?)
    }

    fn write(&self) -> Outcome {
        let fixed = self.members.iter().map(|member| (member.ip(), FIXED));
        let changing = self.pods.iter().map(|pod| (pod.address().ip(), CHANGING));
        let mut entries = String::new();
        for (address, name) in fixed.chain([(IpAddr::V4(*free().ip()), BALANCER)]).chain(changing) {
            writeln!(entries, "{address} {name}")?;
        }
        let text = format!("{}\n{entries:ENTRIES_BYTES$}\n", std::fs::read_to_string("/etc/hosts")?);
        let file = File::options().create(true).truncate(false).write(true).open(&self.hosts)?;
        Ok(file.write_all_at(text.as_bytes(), 0)?)
    }
}
