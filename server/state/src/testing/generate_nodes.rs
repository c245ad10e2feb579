//! Generates commands on nodes and claimed leases. They use few paths, so that most steps pass.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use quorate_proto::{Key, LeaseId};

use super::generate::{key, value};
use crate::command::Command;
use crate::nodes::{
    AccessEntry, AccessList, Claim, Create, Identity, Import, LeaseClaim, LeaseSecret, NodeKind, Nodes, Step,
    StepFailure,
};

/// Begins the session that most commands use.
pub(super) fn first_session() -> Command {
    let (lease, secret) = (LeaseId::new(1).expect("a lease"), LeaseSecret([0; 32]));
    Command::LeaseClaim(LeaseClaim::Grant { lease, ttl_ms: 5000, secret })
}

fn named(path: &'static str) -> Key {
    Key::new(path).expect("a key")
}

fn path() -> impl Strategy<Value = Key> {
    let common = prop::sample::select(vec!["/a", "/a", "/a/b", "/a/b", "/a/b/c", "/a/c", "/b"]).prop_map(named);
    prop_oneof![6 => common, 1 => key()]
}

fn claim() -> impl Strategy<Value = Claim> {
    (prop_oneof![9 => Just(1), 1 => Just(2)], prop_oneof![5 => Just(1), 1 => Just(2)])
        .prop_map(|(lease, holder)| Claim { lease: LeaseId::new(lease).expect("a lease"), holder })
}

fn access() -> impl Strategy<Value = AccessList> {
    let entry = (prop::sample::select(vec![("world", "anyone"), ("sasl", "a")]), prop_oneof![Just(31), 0..32])
        .prop_map(|((scheme, id), permissions)| AccessEntry { permissions, scheme: scheme.into(), id: id.into() });
    prop_oneof![
        20 => Just(AccessList::open()),
        10 => vec(entry, 1..3).prop_map(AccessList::new),
        1 => Just(AccessList::new(Vec::new())),
    ]
}

fn create() -> impl Strategy<Value = Create> {
    let kind = prop_oneof![
        5 => Just(NodeKind::Persistent),
        1 => Just(NodeKind::Ephemeral),
        2 => Just(NodeKind::Container),
        1 => (1u64..500).prop_map(|ttl_ms| NodeKind::Ttl { ttl_ms }),
    ];
    let flags = (prop::bool::weighted(0.03), prop::bool::weighted(0.15));
    (path(), flags, kind, option::weighted(0.7, value()), access()).prop_map(
        |(path, (has_bad_name, sequential), kind, data, access)| Create {
            path,
            has_bad_name,
            sequential,
            kind,
            data,
            access,
        },
    )
}

/// One step, or several that are likely to pass together.
fn steps() -> impl Strategy<Value = Vec<Step>> {
    let version = || option::weighted(0.2, 0..2);
    let data = || option::weighted(0.7, value());
    let import = (path(), data(), access(), -1..3, 0i64..1000, 0u64..4).prop_map(
        |(path, data, access, version, ms, children_created)| {
            let (created_ms, modified_ms) = (ms / 2, ms);
            Import { path, data, access, version, access_version: version, created_ms, modified_ms, children_created }
        },
    );
    let single = prop_oneof![
        12 => create().prop_map(Step::Create),
        6 => (path(), data(), version()).prop_map(|(path, data, version)| Step::Set { path, data, version }),
        8 => (path(), version()).prop_map(|(path, version)| Step::Delete { path, version }),
        1 => (path(), version()).prop_map(|(path, version)| Step::Check { path, version }),
        3 => (path(), access(), version()).prop_map(|(path, access, version)| Step::SetAccess { path, access, version }),
        4 => import.prop_map(Step::Import),
        1 => Just(Step::Fail(StepFailure::BadArgument)),
    ];
    let delete = |path: &Key| Step::Delete { path: path.clone(), version: None };
    prop_oneof![
        10 => single.prop_map(|step| vec![step]),
        2 => create().prop_map(move |create| vec![delete(&create.path), Step::Create(create)]),
        2 => create().prop_map(move |create| vec![Step::Create(create.clone()), delete(&create.path)]),
        1 => create().prop_map(move |create| {
            let again = Step::Create(Create { path: named("/a"), ..create });
            vec![delete(&named("/a/b")), delete(&named("/a")), again]
        }),
    ]
}

/// Boxed, because the value trees of such strategies take much stack.
pub(super) fn command() -> BoxedStrategy<Command> {
    let root = prop_oneof![6 => Just("/"), 2 => Just("/a"), 1 => Just("/a/b")].prop_map(named);
    let identities = option::weighted(0.7, Just(Identity { scheme: "sasl".into(), id: "a".into() }));
    let steps = prop_oneof![3 => steps(), 2 => vec(steps(), 0..4).prop_map(|parts| parts.concat())];
    let nodes =
        (root, option::weighted(0.3, claim()), identities, steps).prop_map(|(root, session, identity, steps)| {
            Command::Nodes(Nodes { root, session, identities: identity.into_iter().collect(), steps })
        });
    let secret = || prop::bool::weighted(0.2).prop_map(|is_other| LeaseSecret([u8::from(is_other); 32]));
    let lease_claim = prop_oneof![
        (claim(), secret()).prop_map(|(Claim { lease, .. }, secret)| LeaseClaim::Grant { lease, ttl_ms: 500, secret }),
        (claim(), secret()).prop_map(|(from, secret)| LeaseClaim::Resume { from, secret }),
        claim().prop_map(LeaseClaim::Revoke),
    ];
    prop_oneof![15 => nodes, 1 => lease_claim.prop_map(Command::LeaseClaim)].boxed()
}
