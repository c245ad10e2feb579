//! The tree as the doors show it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate::{InspectedKey, LeaseId};
use quorate_tests::wait::until;
use quorate_tests::zookeeper::Connection;
use quorate_zookeeper_wire::{Acl, Incoming, Request, Response};
use serde_json::Value as Json;

use super::clients::{Clients, NODE_CHECK};
use super::steps::{Kind, Place};

#[derive(Debug, Clone, PartialEq)]
pub struct View {
    pub revision: i64,
    pub keys: BTreeMap<String, Seen>,
    /// The states of the own checks of each instance and host.
    pub health: BTreeMap<String, Vec<Json>>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Seen {
    pub content: Content,
    /// The lease or Consul's session, and the revision that gives the key its place in a queue.
    pub holder: Option<(Option<LeaseId>, Json, i64)>,
    pub mod_revision: i64,
}

/// All that an undo must bring back.
#[derive(Debug, Clone, PartialEq)]
pub struct Content {
    pub value: Bytes,
    /// What a session without a login reads: nothing, null, or data.
    pub public: Result<Option<Bytes>, ()>,
    acl: Vec<Acl>,
    flags: Json,
    /// The member's description of the attributes, which also has those that no door shows.
    details: Vec<(String, String)>,
}

impl Content {
    pub fn has_attributes_of(&self, other: &Self) -> bool {
        (&self.acl, &self.flags, &self.details) == (&other.acl, &other.flags, &other.details)
    }
}

impl View {
    pub async fn read(clients: &mut Clients) -> Self {
        let health = until("the host's record in its instance", || health(clients)).await;
        let (mut found, mut revision) = (Vec::new(), 0);
        for top in clients.tops() {
            let answer = clients.native.range(top.clone(), format!("{top}0")).inspect().await.unwrap();
            revision = answer.header.revision.get();
            found.extend(answer.keys);
        }
        let paths: Vec<String> = found.iter().map(|key| String::from_utf8(key.kv.key.to_vec()).unwrap()).collect();
        let data = ask(&mut clients.stranger, &paths, |path| Request::GetData { path, watch: false }).await;
        let acls = ask(&mut clients.owner, &paths, |path| Request::GetAcl { path }).await;
        let (status, entries) = clients.consul.text(&format!("GET /v1/kv/{}/?recurse", clients.name), "").await;
        let entries: Vec<Json> = if status == 404 { Vec::new() } else { serde_json::from_str(&entries).unwrap() };
        let mut keys = BTreeMap::new();
        for (((key, path), data), acl) in found.into_iter().zip(paths).zip(data).zip(acls) {
            let InspectedKey { kv, mut details, .. } = key;
            // A counter never falls.
            details.retain(|(name, _)| name != "next sequence number");
            let entry = entries.iter().find(|entry| entry["Key"] == path[1..]).unwrap_or(&Json::Null);
            let Some(Response::Acl { acl, .. }) = acl else { panic!("{path} is no node") };
            let public = if let Some(Response::Data { data, .. }) = data { Ok(data) } else { Err(()) };
            let is_held = kv.lease.is_some() || entry["Session"].is_string();
            let holder = is_held.then(|| (kv.lease, entry["Session"].clone(), kv.create_revision.get()));
            let content = Content { value: kv.value, public, acl, flags: entry["Flags"].clone(), details };
            keys.insert(path, Seen { content, holder, mod_revision: kv.mod_revision.get() });
        }
        Self { revision, keys, health }
    }

    pub fn below(&self, path: &str) -> impl Iterator<Item = (&String, &Seen)> {
        self.keys.range(format!("{path}/")..format!("{path}0"))
    }

    /// The first key at or below `path` that has a holder or is a job's slot, or else `path`.
    pub fn key_in_use(&self, path: &str) -> String {
        let mut keys = self.keys.get_key_value(path).into_iter().chain(self.below(path));
        keys.find(|(key, seen)| seen.holder.is_some() || key.ends_with("/nightly.slot"))
            .map_or(path, |(key, _)| key)
            .to_owned()
    }

    pub fn has_lease(&self, path: &str) -> bool {
        self.keys.get(path).is_some_and(|seen| matches!(seen.holder, Some((Some(_), ..))))
    }
}

/// Fails until the leader has copied a changed record of the host into its instance.
async fn health(clients: &Clients) -> Result<BTreeMap<String, Vec<Json>>, String> {
    let states = |checks: &Json, of_host: bool| -> Vec<Json> {
        let chosen = checks.as_array().unwrap().iter().filter(|check| (check["CheckID"] == NODE_CHECK) == of_host);
        // A host without a record has `serfHealth`, which always passes.
        chosen.filter(|check| check["CheckID"] != "serfHealth").map(|check| check["Status"].clone()).collect()
    };
    let (name, mut health) = (clients.name.as_str(), BTreeMap::new());
    let of_host = states(&clients.consul.ok(&format!("GET /v1/health/node/{name}"), "").await, true);
    let record = clients.path(Place::Thing(0, Kind::Host));
    if clients.native.get(record.clone()).await.unwrap().kv.is_some() {
        health.insert(record.clone(), of_host);
    }
    for instance in clients.consul.ok(&format!("GET /v1/health/service/{name}"), "").await.as_array().unwrap() {
        let path = format!("/services/{name}/{}", instance["Service"]["ID"].as_str().unwrap());
        let copied = states(&instance["Checks"], true);
        if instance["Node"]["Node"] == name && copied != health.get(&record).cloned().unwrap_or_default() {
            return Err(instance.to_string());
        }
        health.insert(path, states(&instance["Checks"], false));
    }
    Ok(health)
}

async fn ask(session: &mut Connection, paths: &[String], request: fn(String) -> Request) -> Vec<Option<Response>> {
    for path in paths {
        session.send(&request(path.clone()));
    }
    let mut responses = Vec::new();
    for _ in paths {
        let Incoming::Reply(reply) = session.next().await.unwrap() else { panic!("an event without a watch") };
        responses.push(reply.result.ok());
    }
    responses
}
