//! Network namespaces: members in a separate network that can lose their packets.
//!
//! Invariants:
//! - A namespace and its link are removed on drop, also when the test fails. Declare the network before the cluster in
//!   it.
//! - A cut member gets no error: the switch drops the packets, and no interface goes down.

use std::io;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

use crate::address::Claim;

/// The host number of this process.
const OWN_HOST: usize = 254;

/// A switch with a namespace for each member. This process is connected to it, too.
pub struct Network {
    switch: String,
    namespaces: Vec<String>,
    prefix: String,
    _subnet: Claim,
}

impl Network {
    /// Creates a namespace for each member. The test fails if that is not allowed here.
    pub fn new(members: usize) -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(0);
        let (pid, n) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let name = format!("q{:x}.{n}", pid & 0xff_ffff);
        // Each network has one of the subnets /24 of 10.64.0.0/10.
        let subnet = Claim::one_of("subnet", 1 << 14);
        let [_, _, high, low] = subnet.number.to_be_bytes();
        let prefix = format!("10.{}.{low}", 64 + high);
        let mut network = Self { switch: name, namespaces: Vec::new(), prefix, _subnet: subnet };
        network.build(members).expect("this test makes network namespaces, which takes root");
        network
    }

    fn build(&mut self, members: usize) -> io::Result<()> {
        let (switch, prefix) = (self.switch.clone(), self.prefix.clone());
        ip(&format!("link add {switch} type bridge"))?;
        ip(&format!("addr add {prefix}.{OWN_HOST}/24 dev {switch}"))?;
        ip(&format!("link set {switch} up"))?;
        for i in 0..members {
            let (namespace, port) = (format!("{switch}-{i}"), self.port(i));
            ip(&format!("netns add {namespace}"))?;
            self.namespaces.push(namespace.clone());
            ip(&format!("link add {port} type veth peer name eth0 netns {namespace}"))?;
            ip(&format!("link set {port} master {switch} up"))?;
            ip(&format!("-n {namespace} addr add {} dev eth0", self.address(i) + "/24"))?;
            ip(&format!("-n {namespace} link set lo up"))?;
            ip(&format!("-n {namespace} link set eth0 up"))?;
        }
        Ok(())
    }

    fn port(&self, i: usize) -> String {
        format!("{}p{i}", self.switch)
    }

    /// The address of member `i`.
    pub fn address(&self, i: usize) -> String {
        format!("{}.{}", self.prefix, i + 1)
    }

    /// The address with this host number.
    pub fn host(&self, number: usize) -> Ipv4Addr {
        format!("{}.{number}", self.prefix).parse().expect("a host number")
    }

    /// Gives this process a further address in the network.
    pub fn add_own_address(&self, number: usize) -> Ipv4Addr {
        ip(&format!("addr add {}/24 dev {}", self.host(number), self.switch)).expect("add an address");
        self.host(number)
    }

    /// Replaces the address of member `i`, as a new lease of DHCP does.
    pub fn renumber(&self, i: usize, number: usize) -> Ipv4Addr {
        self.remove_address(i);
        ip(&format!("-n {} addr add {}/24 dev eth0", self.namespaces[i], self.host(number))).expect("add an address");
        self.host(number)
    }

    /// Leaves member `i` without an address in the network.
    pub fn remove_address(&self, i: usize) {
        ip(&format!("-n {} -4 addr flush dev eth0", self.namespaces[i])).expect("remove an address");
    }

    /// Gives member `i` an interface whose address no other host reaches, as Docker does.
    pub fn add_private_bridge(&self, i: usize) {
        for step in ["link add docker0 type bridge", "addr add 172.17.0.1/16 dev docker0", "link set docker0 up"] {
            ip(&format!("-n {} {step}", self.namespaces[i])).expect("add a bridge");
        }
    }

    /// The namespace of member `i`.
    pub fn namespace(&self, i: usize) -> String {
        self.namespaces[i].clone()
    }

    /// Drops all packets from and to member `i` from now on.
    pub fn cut(&self, i: usize) {
        ip(&format!("link set {} nomaster", self.port(i))).expect("pull a cable");
    }

    /// Connects member `i` again.
    pub fn mend(&self, i: usize) {
        ip(&format!("link set {} master {}", self.port(i), self.switch)).expect("put a cable back");
    }

    /// Limits what member `i` sends to this many Mbit/s, with a queue of 100 ms.
    pub fn throttle(&self, i: usize, mbit: u32) {
        let limit = format!("tc qdisc replace dev eth0 root tbf rate {mbit}mbit burst 32kb latency 100ms");
        ip(&format!("netns exec {} {limit}", self.namespaces[i])).expect("limit a link");
    }

    /// Lets the switch drop the packets of member `i` that have more than this many bytes. The usual MTU is 1 500.
    ///
    /// Only the routes between this process and the member know the new MTU. So the test still gets a large answer.
    pub fn set_mtu(&self, i: usize, bytes: u32) {
        let (namespace, own) = (&self.namespaces[i], self.host(OWN_HOST));
        ip(&format!("-n {namespace} route replace {own} dev eth0 mtu {bytes}")).expect("send smaller answers");
        ip(&format!("route replace {} dev {} mtu {bytes}", self.address(i), self.switch)).expect("send smaller calls");
        // The kernel passes a group of segments whole, whatever their size.
        for namespace in &self.namespaces {
            ip(&format!("-n {namespace} link set eth0 gso_max_segs 1")).expect("send single segments");
        }
        ip(&format!("link set {} mtu {bytes}", self.port(i))).expect("set an MTU");
        ip(&format!("link set {} mtu 1500", self.switch)).expect("keep the MTU of this process");
    }

    /// Drops only the large packets towards member `i`.
    pub fn drop_large_to(&self, i: usize) {
        let limit = format!("qdisc replace dev {} root tbf rate 100mbit burst 1300 latency 50ms", self.port(i));
        assert!(Command::new("tc").args(limit.split(' ')).status().expect("run tc").success(), "tc {limit}");
    }

    /// Drops the packets from member `i` to member `j` from now on.
    pub fn sever(&self, i: usize, j: usize) {
        // The packets go to a hardware address that does not exist.
        let (namespace, to) = (&self.namespaces[i], self.address(j));
        ip(&format!("-n {namespace} neigh replace {to} lladdr 02:00:00:00:00:01 nud permanent dev eth0"))
            .expect("send packets nowhere");
    }

    /// Delivers the packets from member `i` to member `j` again.
    pub fn rejoin(&self, i: usize, j: usize) {
        let (namespace, to) = (&self.namespaces[i], self.address(j));
        ip(&format!("-n {namespace} neigh del {to} dev eth0")).expect("send packets where they belong");
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // A link disappears with its namespace, but only after the last process there. So the links are removed first.
        for i in 0..self.namespaces.len() {
            let _ = ip(&format!("link del {}", self.port(i)));
        }
        for namespace in &self.namespaces {
            let _ = ip(&format!("netns del {namespace}"));
        }
        let _ = ip(&format!("link del {}", self.switch));
    }
}

fn ip(arguments: &str) -> io::Result<()> {
    let output = Command::new("ip").args(arguments.split_whitespace()).output()?;
    let failed = || io::Error::other(format!("ip {arguments}: {}", String::from_utf8_lossy(&output.stderr).trim()));
    if output.status.success() { Ok(()) } else { Err(failed()) }
}
