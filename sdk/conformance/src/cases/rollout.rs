//! A typed configuration as a reader: its verdicts, and the candidates of rollouts.

use std::time::Duration;

use quorate::rules::{ListedReader, Offer, Presence, ReaderState};
use quorate::{KeyEdit, LeaseGuard};
use serde_json::json;

use super::configuration::set;
use crate::check::{Outcome, ensure, eventually};
use crate::proxy::ALL_PORTS;
use crate::scene::Scene;

pub const READER: &str = "orders-1";
const SECRET: &str = "12-secret";
const TTL: Duration = Duration::from_secs(5);

pub struct Subtree<'a> {
    pub scene: &'a Scene,
    pub path: String,
}

impl Subtree<'_> {
    /// Waits until the members list the reader in such a state.
    async fn listed(
        &self,
        what: &str,
        presence: Presence,
        holds: impl Fn(&ReaderState) -> bool,
    ) -> Outcome<ReaderState> {
        let is_wanted = |it: ListedReader| (it.presence() == presence).then_some(it.state).flatten().filter(&holds);
        let mut found = None;
        eventually(what, async || {
            found = self.scene.store.readers(&self.path).await?.readers.into_iter().find_map(is_wanted);
            Ok(found.is_some())
        })
        .await?;
        Ok(found.unwrap_or_default())
    }

    /// Begins a rollout of one field, and waits for the verdict.
    pub async fn offer(&self, field: &str, value: &str) -> Outcome<(LeaseGuard, ReaderState)> {
        let lease = self.scene.store.lease(TTL).grant().await?;
        let edits = vec![KeyEdit::put(format!("{}/{field}", self.path), value)];
        let offer = Offer { edits, readers: vec![READER.to_owned()], ..Offer::default() };
        let id = self.scene.store.offer(&self.path, lease.id(), offer).await?;
        Ok((lease, self.listed("a verdict on the candidate", Presence::Present, |it| it.candidate_id == id).await?))
    }
}

pub async fn rollout(scene: &mut Scene) -> Outcome {
    let (adapter, path) = (scene.connect().await?, scene.key("config"));
    let tree = Subtree { scene, path: path.clone() };
    set(scene, &path, &[("size", "7"), ("name", "a")]).await?;
    let config = adapter.open("config", json!({"path": path, "reader": READER})).await?;
    let of_config = || json!({"handle": config});
    tree.listed("the reader", Presence::Present, |it| it.name == READER && it.revision > 0).await?;

    let revision = set(scene, &path, &[("size", SECRET)]).await?;
    let refused =
        tree.listed("a refusal", Presence::Present, |it| it.refused_revision >= revision.parse().unwrap_or(0)).await?;
    ensure!(
        !refused.fault.is_empty() && !refused.fault.contains(SECRET),
        "expected a fault without values: {refused:?}"
    );
    set(scene, &path, &[("size", "7")]).await?;
    tree.listed("the end of the refusal", Presence::Present, |it| it.refused_revision == 0).await?;

    let (lease, verdict) = tree.offer("size", SECRET).await?;
    let fault = verdict.candidate_fault;
    ensure!(!fault.is_empty() && !fault.contains(SECRET), "expected a fault without values, but got {fault:?}");
    adapter.gives("value", of_config(), json!({"size": 7, "candidate": false})).await?;
    lease.revoke().await?;

    let (lease, verdict) = tree.offer("size", "8").await?;
    ensure!(verdict.candidate_fault.is_empty(), "expected the candidate to be accepted: {verdict:?}");
    adapter.gives("value", of_config(), json!({"name": "a", "size": 8, "candidate": true, "stale": false})).await?;
    adapter.later_event(config, json!({"event": "changed", "size": 8})).await?;
    lease.revoke().await?;
    adapter.next_event(config, json!({"event": "changed", "keys": [format!("{path}/size")], "size": 7})).await?;

    // The value does not go back between the end of the candidate and the change of the tree.
    let (lease, _) = tree.offer("size", "9").await?;
    adapter.next_event(config, json!({"event": "changed", "size": 9})).await?;
    scene.store.finish_rollout(&path, lease.id(), "").await?;
    adapter.until("value", of_config(), json!({"size": 9, "candidate": false})).await?;
    set(scene, &path, &[("name", "b")]).await?;
    adapter.next_event(config, json!({"event": "changed", "name": "b", "size": 9})).await?;

    // A reader without a member goes back by itself. It takes the candidate again if that still exists.
    let (_lease, _) = tree.offer("size", "10").await?;
    scene.proxy.take_down(&ALL_PORTS).await?;
    adapter.until("value", of_config(), json!({"size": 9, "candidate": false})).await?;
    scene.proxy.heal();
    adapter.until("value", of_config(), json!({"size": 10, "candidate": true})).await?;

    adapter.disconnect().await?;
    tree.listed("a reader that has left in good order", Presence::Left, |it| it.name == READER).await?;
    adapter.finish().await
}
