//! The descriptions of the services at the client port. The JSON APIs and the metrics follow them, so a new call needs no
//! code there.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MethodDescriptor};

/// The package of the calls between members.
const BETWEEN_MEMBERS: &str = "quorate.peer.v1";

#[expect(clippy::expect_used, reason = "the build has written these bytes")]
static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("valid descriptors"));

pub fn pool() -> &'static DescriptorPool {
    &POOL
}

/// All methods of the native API and of etcd's.
pub fn methods() -> impl Iterator<Item = MethodDescriptor> {
    let services = POOL.services().filter(|service| service.package_name() != BETWEEN_MEMBERS);
    services.flat_map(|service| service.methods().collect::<Vec<_>>())
}

/// The method with a name such as `quorate.v1.Kv/Put`.
pub fn method(name: &str) -> Option<MethodDescriptor> {
    let (service, method) = name.split_once('/')?;
    POOL.get_service_by_name(service)?.methods().find(|candidate| candidate.name() == method)
}

/// The path of a method in gRPC, such as `/quorate.v1.Kv/Put`.
pub fn path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}
