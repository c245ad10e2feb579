//! The promises. Each check returns its violations, and each of those begins with the name of the promise.

use std::collections::BTreeSet;

use quorate_tests::wait::PATIENCE;
use quorate_zookeeper_wire::{Create, Mode};
use serde_json::Value as Json;

use super::clients::{Clients, SECRET};
use super::view::View;

/// The keys of which a step has said that it takes their protection, or takes them from their holders.
pub type Said = BTreeSet<String>;

/// Nobody reads a secret, wherever it was copied. A protected node, and the list of its children, stay protected.
pub fn secrets(before: &View, after: &View, said: &Said) -> Vec<String> {
    let leaked = after.keys.iter().filter(|(_, seen)| seen.content.public == Ok(Some(SECRET.into())));
    let is_open = |path: &str| {
        after.keys.get(path).map_or(after.below(path).next().is_some(), |seen| seen.content.public.is_ok())
    };
    let opened = before
        .keys
        .iter()
        .filter(|(path, seen)| seen.content.public.is_err() && is_open(path) && !said.contains(*path));
    leaked.chain(opened).map(|(path, _)| format!("secrets: everybody reads {path}")).collect()
}

/// A held key has the same holder, or it is deleted, which its holder sees. Instances and hosts keep their health.
pub fn holders(before: &View, after: &View, said: &Said) -> Vec<String> {
    let is_given_up = |path: &String| said.contains(path) && !after.keys.contains_key(path);
    let lost = before.keys.iter().filter(|(path, seen)| {
        seen.holder.is_some() && after.keys.get(*path).is_none_or(|now| now.holder != seen.holder) && !is_given_up(path)
    });
    let changed =
        before.health.iter().filter(|(path, states)| after.health.get(*path) != Some(states) && !is_given_up(path));
    let lost = lost.map(|(path, _)| format!("holders: {path} has lost its holder"));
    lost.chain(changed.map(|(path, _)| format!("health: {path} has {:?}", after.health.get(path)))).collect()
}

pub fn is_job_record(path: &str) -> bool {
    path.contains("/nightly.")
}

/// No job would repeat a slot. Only a step that says so deletes a record.
pub fn slots(before: &View, after: &View, said: &Said) -> Vec<String> {
    let slot = |view: &View, path: &str| str::from_utf8(&view.keys.get(path)?.content.value).ok()?.parse::<i64>().ok();
    let records = before.keys.keys().filter(|path| path.ends_with("/nightly.slot") && !said.contains(*path));
    let fallen = records.filter(|path| slot(after, path) < slot(before, path));
    fallen.map(|path| format!("slots: {path} was {:?}, and is {:?}", slot(before, path), slot(after, path))).collect()
}

/// The doors of Consul and Eureka list the same instances as healthy.
pub async fn one_registry(clients: &Clients) -> Option<String> {
    let (_, text) = clients.eureka.text(&format!("GET /eureka/apps/{}", clients.name), "").await;
    let listed: Json = serde_json::from_str(&text).unwrap_or_default();
    let up = listed["application"]["instance"].as_array().into_iter().flatten().filter(|it| it["status"] == "UP");
    let up: BTreeSet<_> = up.map(|it| it["instanceId"].as_str()).collect();
    let passing = clients.consul.ok(&format!("GET /v1/health/service/{}?passing", clients.name), "").await;
    let passing: BTreeSet<_> = passing.as_array().unwrap().iter().map(|it| it["Service"]["ID"].as_str()).collect();
    (up != passing).then(|| format!("one registry: {up:?} are up, and {passing:?} pass"))
}

/// Whether the key is a contender or an ephemeral node, for whose end others wait.
pub fn waits(path: &str) -> bool {
    ["/Lock/", "/DelayedLock/", "/nightly/", "/Election/", "/NodeLock/", "/Ephemeral/"]
        .iter()
        .any(|queue| path.contains(queue))
}

/// No tool makes a contender, an ephemeral node or a holder.
pub fn blockers(before: &View, after: &View) -> Vec<String> {
    let made = after.keys.iter().filter(|(path, seen)| {
        let is_held = seen.holder.as_ref().is_some_and(|(_, session, _)| session.is_string());
        (waits(path) || is_held) && before.keys.get(*path).is_none_or(|old| old.holder != seen.holder)
    });
    made.map(|(path, _)| format!("blockers: no client has made {path}")).collect()
}

/// The library tells each holder whose key is gone, and no other.
pub async fn guards(clients: &mut Clients, view: &View) -> Vec<String> {
    let mut broken = Vec::new();
    for guard in &clients.guards {
        let key = std::str::from_utf8(guard.key()).unwrap();
        let is_right = if view.keys.contains_key(key) {
            guard.check().is_ok()
        } else {
            tokio::time::timeout(PATIENCE, guard.lost()).await.is_ok()
        };
        broken.extend((!is_right).then(|| format!("holders: the holder of {key} is wrong about its lock")));
    }
    broken
}

/// Each queue accepts a new item, behind all others.
pub async fn queues(clients: &mut Clients, view: &View) -> Vec<String> {
    let mut broken = Vec::new();
    let queues: BTreeSet<&str> = view.keys.keys().filter_map(|path| Some(path.split_once("/Queue/item-")?.0)).collect();
    for queue in queues.into_iter().map(|area| format!("{area}/Queue")) {
        let new = clients.create(Create::new(format!("{queue}/item-"), None, Mode::Sequential)).await;
        let last = view.below(&queue).map(|(path, _)| path).last();
        broken.extend((new.as_ref() <= last).then(|| format!("queues: {new:?} follows {last:?}")));
        if let Some(new) = new {
            clients.delete_node(new).await;
        }
    }
    broken
}

/// The tree is as before. Leases, holders and instances do not return, and what a client uses now stays.
pub fn undo(before: &View, after: &View) -> Vec<String> {
    let is_in_use = |path: &str| {
        let holds_up = !before.keys.contains_key(path) && after.below(path).any(|(_, seen)| seen.holder.is_some());
        let stays_held = [before, after].iter().all(|view| view.keys.get(path).is_some_and(|it| it.holder.is_some()));
        let is_new_record = is_job_record(path) && !before.keys.contains_key(path);
        is_new_record
            || holds_up
            || stays_held
            || before.has_lease(path)
            || after.has_lease(path)
            || before.health.contains_key(path)
    };
    let paths: BTreeSet<&String> =
        before.keys.keys().chain(after.keys.keys()).filter(|path| !is_in_use(path)).collect();
    let difference = |path: &String| {
        let [was, is] = [before, after].map(|view| view.keys.get(path).map(|seen| &seen.content));
        (was != is).then(|| format!("undo: {path} was {was:?}, and is {is:?}"))
    };
    paths.into_iter().filter_map(difference).collect()
}

/// Exactly the `rotated` keys have a new value, and each key keeps its attributes.
pub fn rotation(before: &View, after: &View, rotated: &Said) -> Vec<String> {
    let fault = |path: &String| {
        let (was, is) = (&before.keys[path].content, after.keys.get(path).map(|seen| &seen.content));
        let is_right =
            is.is_some_and(|is| (was.value != is.value) == rotated.contains(path) && was.has_attributes_of(is));
        (!is_right).then(|| format!("rotation: {path} was {was:?}, and is {is:?}"))
    };
    before.keys.keys().filter_map(fault).collect()
}

/// The real run has changed exactly the keys that the dry run has named.
pub fn dry_run(before: &View, after: &View, named: &Said) -> Vec<String> {
    let paths = before.keys.keys().chain(after.keys.keys());
    let changed: Said = paths.filter(|path| before.keys.get(*path) != after.keys.get(*path)).cloned().collect();
    let wrong = changed.symmetric_difference(named);
    wrong
        .map(|path| format!("dry run: {path} is named: {}, changed: {}", named.contains(path), changed.contains(path)))
        .collect()
}
