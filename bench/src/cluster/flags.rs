//! The command-line arguments of a member of each system.
//!
//! Invariants:
//! - All other settings keep their defaults, including fsync.

use super::{Member, Paths, System, callgrind, consul, eureka, secure, zookeeper};
use crate::plan::PEER_QUOTA_BYTES;

/// The arguments of member `i`.
pub fn of(system: System, paths: &Paths, members: &[Member], i: usize) -> Vec<String> {
    let member = &members[i];
    let (client, peer, data) = (member.client_address(), member.peer_address(), member.data.display());
    let listen = member.peer_listen_address();
    // etcd takes URLs, and Quorate addresses.
    let scheme = if system == System::Peer { "http://" } else { "" };
    let all: Vec<_> = members.iter().map(|one| format!("{}={scheme}{}", one.name, one.peer_address())).collect();
    let all = all.join(",");
    let mut arguments = vec![format!("--name={}", member.name), format!("--data-dir={data}")];
    match system {
        System::Peer => arguments.extend([
            format!("--listen-client-urls=http://{client}"),
            format!("--advertise-client-urls=http://{client}"),
            format!("--listen-peer-urls=http://{listen}"),
            format!("--initial-advertise-peer-urls=http://{peer}"),
            format!("--initial-cluster={all}"),
            "--initial-cluster-state=new".to_owned(),
            format!("--quota-backend-bytes={PEER_QUOTA_BYTES}"),
        ]),
        System::ZooKeeper => return zookeeper::arguments(&paths.zookeeper_jars, member),
        System::Consul => return consul::arguments(members, member),
        System::Eureka => return eureka::arguments(&paths.eureka, members, member),
        System::Quorate
        | System::Secured
        | System::QuorateForZooKeeper
        | System::QuorateForConsul
        | System::QuorateForEureka
        | System::QuorateForAll
        | System::Counted(_) => {
            arguments.insert(0, "serve".to_owned());
            arguments.extend([
                format!("--listen={client}"),
                format!("--peer-listen={listen}"),
                format!("--peer-advertise={peer}"),
                format!("--cluster={all}"),
            ]);
        }
    }
    if system == System::Secured {
        arguments.push(secure::argument(member));
    }
    if let System::Counted(_) = system {
        // The members are fifty times slower than usual. Their threads must not depend on the machine.
        let settings = ["--heartbeat-ms=1000", "--election-min-ms=4000", "--election-max-ms=6000", "--door-threads=2"];
        arguments.extend(settings.map(str::to_owned));
        arguments.splice(..0, callgrind::arguments(&paths.quorate, member));
    }
    if matches!(system, System::QuorateForZooKeeper | System::QuorateForAll | System::Counted(_)) {
        arguments.push(format!("--zookeeper-listen={}", member.zookeeper_address()));
    }
    if matches!(system, System::QuorateForConsul | System::QuorateForAll) {
        arguments.push(format!("--consul-listen={}", member.consul_address()));
    }
    if matches!(system, System::QuorateForEureka | System::QuorateForAll) {
        arguments.push(format!("--eureka-listen={}", member.eureka_address()));
    }
    if system == System::QuorateForAll {
        arguments.push(format!("--dns-listen={}", member.dns_address()));
    }
    arguments
}
