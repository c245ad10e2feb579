//! HTTP by service name: which requests are repeated, and which instances rest.
//!
//! Invariants:
//! - The failing instances are in the caller's zone, so the library tries them first.
//! - Each limit on a number of requests grows with the time that has passed, because the machine may be slow.

use std::net::SocketAddrV4;

use quorate_tests::address::free;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::backend::{Backend, Reply};
use crate::check::{Outcome, ensure, eventually, same};
use crate::driver::Adapter;
use crate::scene::{LONG_CALL_MS, Scene};

/// The first rest takes 500 ms, less a random quarter.
const REST_MIN_MS: u128 = 375;

/// A service that the adapter has opened.
struct Target<'a> {
    adapter: &'a Adapter,
    name: String,
    handle: u64,
}

impl<'a> Target<'a> {
    /// The ids of the instances are `near0`, `far0` and so on.
    async fn open(
        scene: &Scene,
        adapter: &'a Adapter,
        step: &str,
        near: &[SocketAddrV4],
        far: &[SocketAddrV4],
    ) -> Outcome<Self> {
        let name = format!("{}-{step}", scene.service);
        for (zone, addresses) in [("near", near), ("far", far)] {
            for (i, at) in addresses.iter().enumerate() {
                let document = json!({"address": at.ip().to_string(), "port": at.port(), "zone": zone});
                scene.put(&format!("/services/{name}/{zone}{i}"), &document.to_string()).await?;
            }
        }
        let handle = adapter.open("service", json!({"service": name, "prefer_zone": "near"})).await?;
        Ok(Self { adapter, name, handle })
    }

    fn request(&self, method: &str) -> Value {
        let mut request = json!({"handle": self.handle, "method": method, "path": "/a%2Fb?c=d"});
        if method != "GET" {
            request["body"] = "text".into();
        }
        request
    }

    async fn answers(&self, method: &str, status: u16) -> Outcome {
        let echo = format!("{method} {} /a%2Fb?c=d {}", self.name, if method == "GET" { "" } else { "text" });
        self.adapter.gives("http", self.request(method), json!({"status": status, "body": echo})).await.map(drop)
    }

    /// `pick` gives each of the resting near instances only as a trial.
    async fn picks_avoid(&self, resting: u128, since: Instant) -> Outcome {
        let picks = self.adapter.call("pick", json!({"handle": self.handle, "count": 500})).await?;
        let near = picks["ids"].as_array().into_iter().flatten().filter(|id| *id != "far0").count() as u128;
        ensure!(near <= resting * trials(since), "expected `pick` to avoid failed instances, but got {near} of 500");
        Ok(())
    }
}

fn trials(since: Instant) -> u128 {
    since.elapsed().as_millis() / REST_MIN_MS
}

pub async fn http(scene: &mut Scene) -> Outcome {
    let (good, web_proxy) = (Backend::start(200).await?, Backend::start(407).await?);
    let url = format!("http://{}", web_proxy.address);
    let adapter = scene.connect_with(&[("HTTP_PROXY", &url)], Some(LONG_CALL_MS)).await?;
    let empty = Target::open(scene, &adapter, "empty", &[], &[]).await?;
    adapter.fails("http", empty.request("GET"), json!({})).await?;
    // A cold process may miss the limit for its first connection.
    let plain = Target::open(scene, &adapter, "plain", &[], &[good.address]).await?;
    adapter.until("http", plain.request("GET"), json!({"error": null})).await?;
    plain.answers("GET", 200).await?;

    // More instances refuse the connection than a request has attempts.
    let closed: Vec<SocketAddrV4> = (0..5).map(|_| free()).collect();
    let (dead, since) = (Target::open(scene, &adapter, "dead", &closed, &[good.address]).await?, Instant::now());
    dead.answers("POST", 200).await?;
    dead.picks_avoid(5, since).await?;

    let reported = Target::open(scene, &adapter, "reported", &[free()], &[good.address]).await?;
    let since = Instant::now();
    adapter.call("report_failure", json!({"handle": reported.handle, "instance": "near0"})).await?;
    reported.picks_avoid(1, since).await?;
    adapter.call("report_failure", json!({"handle": plain.handle, "instance": "far0"})).await?;
    adapter.gives("pick", json!({"handle": plain.handle, "count": 2}), json!({"ids": ["far0", "far0"]})).await?;

    repetitions(scene, &adapter).await?;
    breaker(scene, &adapter, &good).await?;
    budget(scene, &adapter).await?;
    adapter.finish().await
}

async fn repetitions(scene: &Scene, adapter: &Adapter) -> Outcome {
    let (bad, good) = (Backend::start(200).await?, Backend::start(200).await?);
    let target = Target::open(scene, adapter, "repeated", &[bad.address], &[good.address]).await?;
    for (method, reply, is_repeated) in [
        ("POST", Reply::Status(503), false),
        ("POST", Reply::Break, false),
        ("PATCH", Reply::Status(502), false),
        ("GET", Reply::Status(500), false),
        ("GET", Reply::Break, true),
        ("GET", Reply::Status(504), true),
        ("PUT", Reply::Status(502), true),
    ] {
        // A success between the failures keeps the breaker closed, and leaves a connection to use again.
        bad.reply(Reply::Status(200));
        eventually("the near instance answers", async || {
            bad.take_requests();
            target.answers("GET", 200).await?;
            Ok(bad.take_requests() > 0)
        })
        .await?;
        good.take_requests();
        bad.reply(reply);
        match reply {
            _ if is_repeated => target.answers(method, 200).await?,
            Reply::Status(status) => target.answers(method, status).await?,
            Reply::Break => adapter.fails("http", target.request(method), json!({})).await.map(drop)?,
        }
        let sent = bad.take_requests() + good.take_requests();
        ensure!(is_repeated || sent == 1, "expected one {method} with the reply {reply:?}, but got {sent}");
    }
    Ok(())
}

async fn breaker(scene: &Scene, adapter: &Adapter, good: &Backend) -> Outcome {
    let (bad, since) = (Backend::start(503).await?, Instant::now());
    let target = Target::open(scene, adapter, "breaker", &[bad.address], &[good.address]).await?;
    for _ in 0..20 {
        target.answers("GET", 200).await?;
    }
    let failed = bad.take_requests();
    ensure!(failed <= 5 + trials(since), "expected an instance to rest after 5 failures, but it got {failed} requests");
    let opened = format!("stopped calling the instance {}/near0 at {}", target.name, bad.address);
    adapter.logs_once(&opened).await?;

    bad.reply(Reply::Status(200));
    let is_tried = async || target.answers("GET", 200).await.map(|()| bad.take_requests() > 0);
    eventually("a resting instance gets a trial", is_tried).await?;
    adapter.until("pick", json!({"handle": target.handle, "count": 2}), json!({"ids": ["near0", "near0"]})).await?;
    adapter.logs_once(&format!("calling the instance {}/near0 again", target.name)).await?;
    adapter.logs_once(&opened).await.map(drop)
}

/// All instances fail. Without a budget, 80 requests would cause 240 retries.
async fn budget(scene: &Scene, adapter: &Adapter) -> Outcome {
    let all = futures::future::try_join_all((0..5).map(|_| Backend::start(503))).await?;
    let addresses: Vec<SocketAddrV4> = all.iter().map(|backend| backend.address).collect();
    let take_requests = || all.iter().map(Backend::take_requests).sum::<u128>();
    let since = Instant::now();
    let target = Target::open(scene, adapter, "budget", &addresses, &[]).await?;
    target.answers("GET", 503).await?;
    let attempts = take_requests();
    ensure!(attempts == 4, "expected 4 attempts of a request, but got {attempts}");

    for _ in 0..20 {
        for call in [(); 4].map(|()| adapter.send("http", target.request("GET"))) {
            same("a request while all instances rest", &adapter.answer(call).await?, &json!({"status": 503}))?;
        }
    }
    // The budget has 10 retries for each second, and begins with those of 10 s. It may count in whole seconds.
    let (retries, allowed) = (take_requests().saturating_sub(80), 110 + since.elapsed().as_millis() / 100);
    ensure!(retries <= allowed, "expected at most {allowed} retries within the budget, but got {retries}");
    for backend in &all {
        backend.reply(Reply::Status(200));
    }
    target.answers("POST", 200).await
}
