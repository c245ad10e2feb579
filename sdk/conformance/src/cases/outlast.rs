//! Each long-lived object outlasts each kind and length of outage. The works call the cluster, and let their errors out.
//!
//! Invariants:
//! - The longer outages end when the calls have failed, or when the leases have ended. So a slow machine shortens none.
//! - One adapter and its objects go through all outages of a case, so each object also meets a second one.

use quorate_proto::v1::error_detail::Kind;
use serde_json::{Value, json};

use super::configuration::set;
use super::discovery::{instance, put_instance};
use super::jobs::{ENDED, finish};
use crate::check::{Outcome, ensure, eventually, hex};
use crate::driver::Adapter;
use crate::proxy::{ALL_PORTS, Verdict, refusal};
use crate::scene::{LONG_CALL_MS, SHORT_TTL_MS, Scene};

/// The leases that an outage must not end. A contender that could not resign still leaves within the runner's patience.
const OUTLASTING_TTL_MS: u64 = 20_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum OutageLength {
    BelowDeadline,
    BelowLease,
    AboveLease,
}

#[derive(Debug, Clone, Copy)]
enum OutageKind {
    Down,
    Silent,
    NoQuorum,
}

pub async fn short(scene: &mut Scene) -> Outcome {
    outlast(scene, OutageLength::BelowDeadline).await
}

pub async fn middle(scene: &mut Scene) -> Outcome {
    outlast(scene, OutageLength::BelowLease).await
}

pub async fn long(scene: &mut Scene) -> Outcome {
    outlast(scene, OutageLength::AboveLease).await
}

async fn outlast(scene: &Scene, length: OutageLength) -> Outcome {
    let adapter = scene.connect_with(&[], (length == OutageLength::BelowDeadline).then_some(LONG_CALL_MS)).await?;
    let ttl_ms = if length == OutageLength::AboveLease { SHORT_TTL_MS } else { OUTLASTING_TTL_MS };
    let (followers, works) =
        (Followers::open(scene, &adapter, ttl_ms).await?, Work::all(scene, &adapter, ttl_ms).await?);
    for kind in [OutageKind::Down, OutageKind::Silent, OutageKind::NoQuorum] {
        let round = async {
            kind.begin(scene).await?;
            for work in &works {
                adapter.call("write", work.write.clone()).await?;
            }
            Followers::change(scene, kind).await?;
            length.pass(scene, &adapter, &works).await?;
            scene.proxy.heal();
            for work in &works {
                let next = if length == OutageLength::BelowDeadline { "wrote" } else { "began" };
                work.until(&adapter, next).await?;
            }
            followers.follow(scene, &adapter, kind).await
        };
        round.await.map_err(|error| format!("in the outage {kind:?}: {error}"))?;
    }
    ensure!(adapter.logged(ENDED).is_empty(), "expected no object to end, but got {:?}", adapter.logged(ENDED));
    for work in &works {
        finish(&adapter, work.handle).await?;
    }
    adapter.finish().await
}

impl OutageKind {
    async fn begin(self, scene: &Scene) -> Outcome {
        match self {
            Self::Down => scene.proxy.take_down(&ALL_PORTS).await?,
            Self::Silent => ALL_PORTS.into_iter().for_each(|port| scene.proxy.silence(port)),
            Self::NoQuorum => scene
                .proxy
                .inject(|message| if message.is("Admin/Status") { Verdict::Pass } else { refusal(Kind::NoQuorum, 0) }),
        }
        Ok(())
    }
}

impl OutageLength {
    async fn pass(self, scene: &Scene, adapter: &Adapter, works: &[Work]) -> Outcome {
        if self == Self::BelowDeadline {
            // This time is the fault. The calls have twenty times as long.
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            return Ok(());
        }
        for work in works {
            work.until(adapter, "failed").await?;
        }
        if self == Self::AboveLease {
            for work in works {
                scene.until_contenders(&work.name, 0).await?;
            }
            let own = scene.instance_key("own");
            eventually("the instance expires", async || Ok(scene.get(&own).await?.is_none())).await?;
        }
        Ok(())
    }
}

/// A leader or a job whose work runs.
struct Work {
    name: String,
    handle: u64,
    /// The fields of its `write`.
    write: Value,
}

impl Work {
    async fn all(scene: &Scene, adapter: &Adapter, ttl_ms: u64) -> Outcome<Vec<Self>> {
        let mut works = Vec::new();
        let objects = [("lead", json!({"value": "01"})), ("every", json!({"period_ms": 2_000, "steered": true}))];
        for (op, mut fields) in objects {
            for (form, fenced, hide) in [("plain", false, false), ("fenced", true, false), ("hiding", false, true)] {
                let name = scene.key(&format!("{op}-{form}"));
                (fields["name"], fields["ttl_ms"]) = (name.as_str().into(), ttl_ms.into());
                let handle = adapter.open(op, fields.clone()).await?;
                let write = json!({"handle": handle, "key": format!("{name}.data"), "fenced": fenced, "hide": hide});
                let work = Self { name, handle, write };
                work.until(adapter, "began").await?;
                works.push(work);
            }
        }
        Ok(works)
    }

    /// Only a signal to the work may come before this event.
    async fn until(&self, adapter: &Adapter, expected: &str) -> Outcome {
        loop {
            let event = adapter.next_event(self.handle, json!({})).await;
            let event = event.map_err(|error| format!("{} lacks `{expected}`: {error}", self.name))?;
            if event["event"] != "cancelled" {
                ensure!(event["event"] == expected, "expected `{expected}` of {}, but got {event}", self.name);
                return Ok(());
            }
        }
    }
}

/// The objects without a work. The service shows the registration.
struct Followers {
    cache: u64,
    config: u64,
    service: u64,
}

impl Followers {
    async fn open(scene: &Scene, adapter: &Adapter, ttl_ms: u64) -> Outcome<Self> {
        let path = scene.key("config");
        set(scene, &path, &[("name", "first"), ("size", "1")]).await?;
        adapter.call("register", instance(scene, "own", ttl_ms)).await?;
        Ok(Self {
            cache: adapter.open("cache", json!({"path": path})).await?,
            config: adapter.open("config", json!({"path": path})).await?,
            service: adapter.open("service", json!({"service": scene.service})).await?,
        })
    }

    async fn change(scene: &Scene, kind: OutageKind) -> Outcome {
        set(scene, &scene.key("config"), &[("name", &format!("{kind:?}"))]).await?;
        put_instance(scene, &format!("{kind:?}"), json!({})).await.map(drop)
    }

    async fn follow(&self, scene: &Scene, adapter: &Adapter, kind: OutageKind) -> Outcome {
        let name = format!("{kind:?}");
        let tree = json!({"kvs": [{"value": hex(&name)}, {}], "stale": false});
        adapter.until("snapshot", json!({"handle": self.cache}), tree).await?;
        adapter.until("value", json!({"handle": self.config}), json!({"name": name, "stale": false})).await?;
        let instances = json!({"ids": [name, "own"], "following": true});
        adapter.until("instances", json!({"handle": self.service}), instances).await?;
        scene.store.delete(scene.instance_key(&name)).await?;
        Ok(())
    }
}
