//! The fields that `?filter` may select in each kind of answer.
//!
//! They include the fields of the service mesh and of tenants, which are always empty here. So a filter that leaves out
//! proxies works unchanged.

use crate::filter::Shape::{self, Flag, List, Map, Number, Object, Text};

const TEXTS: Shape = List(&Text);
const PAIRS: Shape = Map(&Text);
const ADDRESSES: Shape = Map(&Object(&[("Address", Text), ("Port", Number)]));
const WEIGHTS: Shape = Object(&[("Passing", Number), ("Warning", Number)]);
const LOCALITY: Shape = Object(&[("Region", Text), ("Zone", Text)]);
const CONNECT: Shape = Object(&[("Native", Flag)]);
const GATEWAY: Shape = Object(&[("Mode", Text)]);
const UPSTREAM: Shape = Object(&[
    ("Datacenter", Text),
    ("DestinationName", Text),
    ("DestinationNamespace", Text),
    ("DestinationType", Text),
    ("LocalBindAddress", Text),
    ("LocalBindPort", Number),
    ("MeshGateway", GATEWAY),
]);
const PROXY: Shape = Object(&[
    ("DestinationServiceID", Text),
    ("DestinationServiceName", Text),
    ("LocalServiceAddress", Text),
    ("LocalServicePort", Number),
    ("MeshGateway", GATEWAY),
    ("Mode", Text),
    ("TransparentProxy", Object(&[("OutboundListenerPort", Number)])),
    ("Upstreams", List(&UPSTREAM)),
]);

pub(crate) const NODE: Shape = Object(&[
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

pub(crate) const SERVICE: Shape = Object(&[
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
    ("Proxy", PROXY),
    ("Service", Text),
    ("SocketPath", Text),
    ("TaggedAddresses", ADDRESSES),
    ("Tags", TEXTS),
    ("Weights", WEIGHTS),
]);

pub(crate) const CHECK: Shape = Object(&[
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

pub(crate) const HEALTH_ENTRY: Shape = Object(&[("Checks", List(&CHECK)), ("Node", NODE), ("Service", SERVICE)]);

pub(crate) const FLAT_SERVICE: Shape = Object(&[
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
    ("ServiceProxy", PROXY),
    ("ServiceSocketPath", Text),
    ("ServiceTaggedAddresses", ADDRESSES),
    ("ServiceTags", TEXTS),
    ("ServiceWeights", WEIGHTS),
    ("TaggedAddresses", PAIRS),
]);
