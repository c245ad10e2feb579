//! The differences that the comparison tolerates, and the facts of a sequence that decide where they apply.
//!
//! Invariants:
//! - `docs/reference/consul-compatibility.md` lists each exception, and each one occurs in a run with the default seeds.
//! - An exception without a rule here applies only to the steps of `scenarios.txt` that name it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use super::compare::Difference;
use super::step::{HOSTS, Step, operations};
use super::target::is_of_host;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exception {
    IdsAreUnique,
    OnlyHolder,
    SameInstance,
    NodeWithoutRecord,
    ServiceConsul,
    ServicesAreNoKeys,
    RefusedRoutes,
    RefusedFields,
    LockIndexStays,
    IndexRisesMore,
    IndexRisesLess,
    NetEffect,
    LongerTxn,
    InstanceIndexes,
    ChecksFollowInstance,
    Maintenance,
    OnlyGivenAddresses,
    RawIsText,
    SessionNode,
    WrongInput,
    UnknownIds,
    LessStrict,
    OtherFields,
    NoRedirect,
    EmptyPart,
    MoreFilters,
}

impl Exception {
    /// Each exception, with the words that begin its entry in the document.
    pub const LISTED: &[(Self, &str)] = &[
        (Self::IdsAreUnique, "A registration does not push out a working instance"),
        (Self::OnlyHolder, "An id that the caller's host lacks reaches the one instance with that id"),
        (Self::SameInstance, "An equal id, address and port are one instance"),
        (Self::NodeWithoutRecord, "A node has only the fields that were registered"),
        (Self::ServiceConsul, "The service `consul` lists the members"),
        (Self::ServicesAreNoKeys, "A read of one key below `services/` can find an instance"),
        (Self::RefusedRoutes, "Routes get 501"),
        (Self::RefusedFields, "Fields get 400"),
        (Self::LockIndexStays, "A plain put keeps `LockIndex`"),
        (Self::IndexRisesMore, "An index may rise without a change of the answer"),
        (Self::IndexRisesLess, "An index may stay where Consul's rises"),
        (Self::NetEffect, "A transaction writes only its net effect"),
        (Self::LongerTxn, "A transaction may have [more operations]"),
        (Self::InstanceIndexes, "An instance, its checks and its node share their indexes"),
        (Self::ChecksFollowInstance, "A check shows the current name and tags of its instance"),
        (Self::Maintenance, "Maintenance outlasts `?replace-existing-checks`"),
        (Self::OnlyGivenAddresses, "`TaggedAddresses` has only the registered entries"),
        (Self::RawIsText, "`?raw` is always `text/plain`"),
        (Self::SessionNode, "The `Node` of a session need not exist"),
        (Self::WrongInput, "Wrong input gets 400"),
        (Self::UnknownIds, "An unknown instance or check gets 404"),
        (Self::LessStrict, "Requests may be less exact"),
        (Self::OtherFields, "Fields without content differ"),
        (Self::NoRedirect, "There are no redirects"),
        (Self::EmptyPart, "A delete with `//` or a leading slash in its key gets 400"),
        (Self::MoreFilters, "Filters accept more"),
    ];

    pub fn named(name: &str) -> Self {
        Self::LISTED.iter().map(|(exception, _)| *exception).find(|it| format!("{it:?}") == name).expect(name)
    }

    /// The exception for these statuses of Consul and Quorate. Neither server has changed anything.
    pub fn of_statuses(step: &Step, expected: &Json, statuses: [u16; 2]) -> Option<Self> {
        let says = |words: &str| expected["body"].as_str().is_some_and(|text| text.contains(words));
        match statuses {
            [500, 404] if says("does not have associated TTL") || says("does not exist") => Some(Self::UnknownIds),
            // The next read shows whether Consul has known the id.
            [200, 404] if step.route().ends_with("/deregister") => Some(Self::UnknownIds),
            [404, 404] if step.route() == "agent/health/service" => Some(Self::UnknownIds),
            _ => None,
        }
    }
}

/// The facts that the requests and Consul's answers have shown so far.
#[derive(Default)]
pub struct History {
    /// The keys that a session has acquired, and those of them that got a plain put afterwards.
    locked: BTreeSet<String>,
    overwritten: BTreeSet<String>,
    /// The keys that the last write has changed several times.
    repeated: BTreeSet<String>,
    /// The last registration of each instance, by its host and id.
    registrations: BTreeMap<[String; 2], Json>,
}

impl History {
    pub fn learn(&mut self, step: &Step, answer: &Json) {
        if step.verb == "GET" {
            return;
        }
        self.repeated.clear();
        if answer["status"] != 200 || answer["body"] == false {
            return;
        }
        match step.route().as_str() {
            "kv" if step.verb == "PUT" && step.param("release").is_none() => {
                self.learn_put(step.subject(), step.param("acquire").is_some());
            }
            "txn" => self.learn_txn(&step.body),
            "agent/service/register" => {
                let body: Json = serde_json::from_str(&step.body).unwrap();
                let id = ["ID", "Name", "name"].iter().find_map(|name| body[name].as_str()).unwrap().to_owned();
                self.registrations.insert([HOSTS[step.host].to_owned(), id], body);
            }
            _ => {}
        }
    }

    fn learn_txn(&mut self, body: &str) {
        let (mut changed, mut trees) = (Vec::new(), Vec::new());
        for (verb, key) in operations(body) {
            if ["set", "cas", "lock"].contains(&verb) {
                self.learn_put(key, verb == "lock");
            }
            if verb == "delete-tree" {
                trees.push(key);
            } else if ["set", "cas", "lock", "unlock", "delete", "delete-cas"].contains(&verb) {
                if changed.contains(&key) || trees.iter().any(|tree| key.starts_with(tree)) {
                    self.repeated.insert(key.to_owned());
                }
                changed.push(key);
            }
        }
    }

    fn learn_put(&mut self, key: &str, is_lock: bool) {
        if is_lock {
            self.locked.insert(key.to_owned());
        } else if self.locked.contains(key) {
            self.overwritten.insert(key.to_owned());
        }
    }

    pub fn excuse(&self, difference: &Difference) -> Option<Exception> {
        if difference.pointer == "/index/relation" {
            return excuse_index(difference);
        }
        if difference.field() == "Content-Type" && difference.step.param("raw").is_some() {
            return (difference.got? == "text/plain").then_some(Exception::RawIsText);
        }
        if is_without_content(difference) {
            return Some(Exception::OtherFields);
        }
        match (difference.parent["Key"].as_str(), difference.step.route().split('/').next()?) {
            (Some(key), _) => self.excuse_key(key, difference),
            (None, "agent" | "catalog" | "health") => {
                excuse_node(difference).or_else(|| self.excuse_service(difference))
            }
            _ => None,
        }
    }

    fn excuse_key(&self, key: &str, difference: &Difference) -> Option<Exception> {
        let (is_modify, has_not_risen) = (difference.field() == "ModifyIndex", difference.is("higher", "equal"));
        let stays = is_modify && has_not_risen;
        let is_higher = difference.got?.as_u64() > difference.expected?.as_u64();
        if (stays && difference.step.route() == "txn") || (has_not_risen && self.repeated.contains(key)) {
            return Some(Exception::NetEffect);
        }
        let follows_reset = stays || (difference.field() == "LockIndex" && is_higher);
        (follows_reset && self.overwritten.contains(key)).then_some(Exception::LockIndexStays)
    }

    fn excuse_service(&self, difference: &Difference) -> Option<Exception> {
        let Difference { parent, expected, got, .. } = difference;
        if parent["CheckID"].is_string() {
            let registered =
                self.registrations.get(&["Node", "ServiceID"].map(|name| parent[name].as_str().unwrap().to_owned()));
            let field =
                [("ServiceTags", "Tags"), ("ServiceName", "Name")].into_iter().find(|it| it.0 == difference.field());
            if field.zip(registered).is_some_and(|((_, name), registered)| Some(&registered[name]) == *got) {
                return Some(Exception::ChecksFollowInstance);
            }
        }
        match difference.field() {
            "CreateIndex" | "ModifyIndex" if (*got)? != "lower" => Some(Exception::InstanceIndexes),
            "TaggedAddresses" | "ServiceTaggedAddresses" if got.is_none() => {
                let is_added = |name: &String| ["lan_ipv4", "wan_ipv4"].contains(&name.as_str());
                (*expected)?.as_object()?.keys().all(is_added).then_some(Exception::OnlyGivenAddresses)
            }
            _ => None,
        }
    }
}

fn excuse_index(difference: &Difference) -> Option<Exception> {
    let Difference { step, answers: [expected, got], .. } = difference;
    let is_empty = expected["status"] == 404 || is_empty(Some(&expected["body"]));
    let is_exact = step.reads_one_key() || step.path == "kv/~/?recurse" || step.route() == "health/service";
    // Folders alone make no directory, so their prefix has the index of a directory above.
    let is_folder = |entry: &Json| entry["Key"].as_str().is_some_and(|key| key.ends_with('/'));
    let has_only_folders = expected["body"].as_array().is_some_and(|entries| entries.iter().all(is_folder));
    if difference.is("equal", "higher") && (is_empty || !is_exact || (has_only_folders && !step.reads_one_key())) {
        return Some(Exception::IndexRisesMore);
    }
    let is_unchanged = got["index"]["changed"] == false && (*difference.got?) == "equal";
    // Consul's index of an answer even falls at times.
    (is_unchanged || difference.is("lower", "higher")).then_some(Exception::IndexRisesLess)
}

fn excuse_node(difference: &Difference) -> Option<Exception> {
    let Difference { parent, expected, got, .. } = difference;
    let is_node = parent["Node"].is_string() && parent["Address"].is_string();
    let is_of_node = match difference.field() {
        "ID" | "Address" if is_node && (is_of_host(parent) || is_empty(*expected)) => got.is_some_and(Json::is_string),
        "lan" | "lan_ipv4" | "wan" | "wan_ipv4" => parent["lan"].is_string(),
        "consul-network-segment" => true,
        _ => false,
    };
    is_of_node.then_some(Exception::NodeWithoutRecord)
}

/// Whether the field says nothing in both answers, or is one that only Consul's agent needs.
fn is_without_content(difference: &Difference) -> bool {
    let Difference { pointer, expected, got, .. } = difference;
    let is_optional = match difference.field() {
        "Type" | "ServiceTags" if difference.step.route() == "agent/health/service" => return is_empty(*expected),
        "ContentHash" | "Index" | "LastContact" | "KnownLeader" | "ConsistencyLevel" => return got.is_none(),
        "Definition"
        | "Proxy"
        | "Connect"
        | "ServiceProxy"
        | "ServiceConnect"
        | "ServiceKind"
        | "Meta"
        | "NodeMeta"
        | "ServiceMeta"
        | "TaggedAddresses"
        | "ServiceTaggedAddresses" => true,
        _ => pointer.contains("/Definition/"),
    };
    is_optional && is_empty(*expected) && is_empty(*got)
}

fn is_empty(value: Option<&Json>) -> bool {
    match value {
        None | Some(Json::Null | Json::Bool(false)) => true,
        Some(Json::String(text)) => ["", "0s"].contains(&text.as_str()),
        Some(Json::Array(elements)) => elements.is_empty(),
        Some(Json::Object(fields)) => fields.values().all(|field| is_empty(Some(field))),
        Some(_) => false,
    }
}
