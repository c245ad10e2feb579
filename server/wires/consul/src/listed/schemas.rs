//! The fields that `?filter` may select in each kind of answer.
//!
//! They include the fields of the service mesh and of tenants, which are always empty here. So a filter that leaves out
//! proxies works unchanged.

use crate::filter::Schema::{self, Flag, List, Map, Number, Object, Text};

const TEXTS: Schema = List(&Text);
const PAIRS: Schema = Map(&Text);
const ADDRESSES: Schema = Map(&Object(&[("Address", Text), ("Port", Number)]));
const PORTS: Schema = List(&Object(&[("Default", Flag), ("Name", Text), ("Port", Number)]));
const WEIGHTS: Schema = Object(&[("Passing", Number), ("Warning", Number)]);
const LOCALITY: Schema = Object(&[("Region", Text), ("Zone", Text)]);
const CONNECT: Schema = Object(&[("Native", Flag)]);
const GATEWAY: Schema = Object(&[("Mode", Text)]);
const UPSTREAM: Schema = Object(&[
    ("Datacenter", Text),
    ("DestinationName", Text),
    ("DestinationNamespace", Text),
    ("DestinationType", Text),
    ("LocalBindAddress", Text),
    ("LocalBindPort", Number),
    ("MeshGateway", GATEWAY),
]);
const PROXY: Schema = Object(&[
    ("DestinationServiceID", Text),
    ("DestinationServiceName", Text),
    ("LocalServiceAddress", Text),
    ("LocalServicePort", Number),
    ("MeshGateway", GATEWAY),
    ("Mode", Text),
    ("TransparentProxy", Object(&[("OutboundListenerPort", Number)])),
    ("Upstreams", List(&UPSTREAM)),
]);

pub const NODE: Schema = Object(&[
    ("Address", Text),
    ("Datacenter", Text),
    ("ID", Text),
    ("Locality", LOCALITY),
    ("Meta", PAIRS),
    ("Node", Text),
    ("Partition", Text),
    ("PeerName", Text),
    ("TaggedAddresses", PAIRS),
]);

pub const SERVICE: Schema = Object(&[
    ("Address", Text),
    ("Connect", CONNECT),
    ("EnableTagOverride", Flag),
    ("ID", Text),
    ("Kind", Text),
    ("Locality", LOCALITY),
    ("Meta", PAIRS),
    ("Namespace", Text),
    ("Partition", Text),
    ("PeerName", Text),
    ("Port", Number),
    ("Ports", PORTS),
    ("Proxy", PROXY),
    ("Service", Text),
    ("SocketPath", Text),
    ("TaggedAddresses", ADDRESSES),
    ("Tags", TEXTS),
    ("Weights", WEIGHTS),
]);

pub const CHECK: Schema = Object(&[
    ("CheckID", Text),
    ("Name", Text),
    ("Namespace", Text),
    ("Node", Text),
    ("Notes", Text),
    ("Output", Text),
    ("Partition", Text),
    ("PeerName", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", TEXTS),
    ("Status", Text),
    ("Type", Text),
]);

pub const HEALTH_ENTRY: Schema = Object(&[("Checks", List(&CHECK)), ("Node", NODE), ("Service", SERVICE)]);

pub const FLAT_SERVICE: Schema = Object(&[
    ("Address", Text),
    ("Datacenter", Text),
    ("ID", Text),
    ("Namespace", Text),
    ("Node", Text),
    ("NodeMeta", PAIRS),
    ("Partition", Text),
    ("PeerName", Text),
    ("ServiceAddress", Text),
    ("ServiceConnect", CONNECT),
    ("ServiceEnableTagOverride", Flag),
    ("ServiceID", Text),
    ("ServiceKind", Text),
    ("ServiceLocality", LOCALITY),
    ("ServiceMeta", PAIRS),
    ("ServiceName", Text),
    ("ServicePort", Number),
    ("ServicePorts", PORTS),
    ("ServiceProxy", PROXY),
    ("ServiceSocketPath", Text),
    ("ServiceTaggedAddresses", ADDRESSES),
    ("ServiceTags", TEXTS),
    ("ServiceWeights", WEIGHTS),
    ("TaggedAddresses", PAIRS),
]);
