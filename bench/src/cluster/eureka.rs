//! Servers of Eureka: their Java arguments, and their version.
//!
//! Invariants:
//! - Each server replicates to the two others, and has Eureka's caches.
//! - The servers listen only on their loopback addresses, and do not ask DNS.

use std::path::Path;

use super::{Member, zookeeper};
use crate::failure::{Failure, Result, io};
use crate::plan::EUREKA_HEAP_MIB;

/// With the defaults, Tomcat would close a connection after 100 requests, and a busy peer would get a batch again after
/// 200 ms.
const SETTINGS: [&str; 3] = [
    "--server.tomcat.max-keep-alive-requests=-1",
    "--eureka.server.peer-node-connect-timeout-ms=20000",
    "--eureka.server.peer-node-read-timeout-ms=20000",
];

/// The arguments of `java` for a member.
pub fn arguments(installed: &Path, members: &[Member], member: &Member) -> Vec<String> {
    let others = members.iter().filter(|other| other.address != member.address);
    let peers: Vec<_> = others.map(|other| format!("http://{}/eureka/", other.eureka_address())).collect();
    let mut arguments = vec![
        format!("-Xmx{EUREKA_HEAP_MIB}m"),
        "-XX:+ExitOnOutOfMemoryError".to_owned(),
        "-Djdk.net.hosts.file=/dev/null".to_owned(),
        "-Djava.net.preferIPv4Stack=true".to_owned(),
        format!("-Djava.io.tmpdir={}", member.data.with_file_name("").display()),
        format!("--class-path={0}/classes:{0}/server/*", installed.display()),
        "conformance.Registry".to_owned(),
        format!("--server.address={}", member.address),
        format!("--server.port={}", member.eureka_address().port()),
        format!("--eureka.instance.hostname={}", member.address),
        format!("--eureka.client.service-url.defaultZone={}", peers.join(",")),
    ];
    arguments.extend(SETTINGS.map(str::to_owned));
    arguments
}

/// The versions of Eureka and Java, and the heap.
pub fn version(installed: &Path) -> Result<String> {
    let jars = std::fs::read_dir(installed.join("server")).map_err(io("cannot list the jars of Eureka"))?;
    let number = jars.flatten().find_map(|jar| {
        let name = jar.file_name();
        let number = name.to_str()?.strip_prefix("eureka-core-")?.strip_suffix(".jar")?;
        number.starts_with(char::is_numeric).then(|| number.to_owned())
    });
    let number = number.ok_or_else(|| Failure(format!("{} has no jar of eureka-core", installed.display())))?;
    Ok(format!("Eureka {number} ({}, -Xmx{EUREKA_HEAP_MIB}m)", zookeeper::java_version()?))
}
