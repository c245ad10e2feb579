//! Channels to real instances, some of which are killed, with a fake registry that is sometimes unreachable.
//!
//! Invariants:
//! - No test depends on which instance is chosen first.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::kv_client::KvClient;
use tower::Layer as _;

use super::{BalancePolicy, BreakerState, ResilientLayer, ServiceChannel};
use crate::discovery::fake::{Member, Registry, client};
use crate::fake::{Authority, Fake, PATIENCE, Reply, Script, TlsServer, until, usual, with_growing_limit};
use crate::{Instance, Tls};

/// Starts and registers an instance that answers by script.
fn register(registry: &Registry, id: &str, zone: &str, script: Script) -> Fake {
    let fake = script.start();
    registry.put(instance(id, &fake.address).zone(zone).wire());
    fake
}

pub(super) fn instance(id: &str, address: &str) -> Instance {
    let (address, port) = address.split_once(':').unwrap();
    Instance::new("orders", id).address(address).port(port.parse().unwrap())
}

async fn channel(member: &Member) -> ServiceChannel {
    client([member]).service("orders").channel().await.unwrap()
}

async fn get(channel: &ServiceChannel) -> Result<(), tonic::Status> {
    KvClient::new(channel.clone()).get(v1::GetRequest::default()).await.map(drop)
}

fn calls(fake: &Fake) -> usize {
    fake.script.seen.lock().items.len()
}

fn failing() -> Script {
    Script::default().on_item(|_, _| Reply::Refuse(tonic::Status::unavailable("not now")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_three_is_killed_under_load_and_no_idempotent_call_fails() {
    let registry = Registry::new();
    let member = registry.member();
    let mut instances: Vec<Fake> =
        ["a", "b", "c"].iter().map(|id| register(&registry, id, "", Script::default())).collect();
    let channel = channel(&member).await.idempotent();
    let (done, failed) = (Arc::new(AtomicUsize::new(0)), Arc::new(parking_lot::Mutex::new(Vec::new())));
    let callers: Vec<_> = (0..16)
        .map(|_| {
            let (channel, done, failed) = (channel.clone(), done.clone(), failed.clone());
            tokio::spawn(async move {
                while done.fetch_add(1, Ordering::Relaxed) < 6000 {
                    if let Err(error) = get(&channel).await {
                        failed.lock().push(error);
                    }
                }
            })
        })
        .collect();
    until(|| instances.iter().all(|each| calls(each) > 100)).await;
    drop(instances.remove(1));
    for caller in callers {
        caller.await.unwrap();
    }
    assert!(failed.lock().is_empty(), "{:?}", failed.lock());
    let snapshot = channel.snapshot();
    let states: Vec<_> = snapshot.instances.iter().map(|each| each.breaker).collect();
    assert_eq!((states[0], states[2]), (BreakerState::Closed, BreakerState::Closed));
    assert_ne!(states[1], BreakerState::Closed);
    assert!(snapshot.instances.iter().all(|each| each.in_flight == 0), "{snapshot:?}");
}

#[tokio::test]
async fn a_canary_with_one_percent_of_the_weight_gets_about_one_percent_of_the_calls() {
    let registry = Registry::new();
    let member = registry.member();
    let [stable, canary] = [("stable", 99), ("canary", 1)].map(|(id, weight)| {
        let fake = Script::default().start();
        registry.put(instance(id, &fake.address).weight(weight).wire());
        fake
    });
    let channel = channel(&member).await;
    for _ in 0..3_000 {
        get(&channel).await.unwrap();
    }
    println!("the canary got {} of 3000 calls", calls(&canary));
    // The upper bound leaves room for the calls that avoid a slow answer of the other instance.
    assert!((1..=100).contains(&calls(&canary)), "{} and {}", calls(&canary), calls(&stable));
}

#[tokio::test]
async fn only_idempotent_calls_are_made_again_after_an_instance_worked_on_them() {
    let registry = Registry::new();
    let member = registry.member();
    let ill = [register(&registry, "a", "", failing()), register(&registry, "b", "", failing())];
    let channel = channel(&member).await;
    assert_eq!(get(&channel).await.unwrap_err().message(), "not now");
    assert_eq!(ill.iter().map(calls).sum::<usize>(), 1);

    let well = register(&registry, "c", "", Script::default());
    until(|| channel.snapshot().instances.len() == 3).await;
    get(&channel.idempotent()).await.unwrap();
    get(&channel.idempotent_methods(|path| path == "/quorate.v1.Kv/Get")).await.unwrap();
    let mut request = tonic::Request::new(v1::GetRequest::default());
    request.extensions_mut().insert(super::Idempotent);
    KvClient::new(channel.clone()).get(request).await.unwrap();
    assert_eq!(calls(&well), 3);
}

#[tokio::test]
async fn answers_of_the_application_are_neither_retried_nor_held_against_the_instance() {
    let registry = Registry::new();
    let member = registry.member();
    let one = register(
        &registry,
        "a",
        "",
        Script::default().on_item(|_, _| Reply::Refuse(tonic::Status::not_found("no such order"))),
    );
    let channel = channel(&member).await.idempotent();
    for _ in 0..20 {
        assert_eq!(get(&channel).await.unwrap_err().code(), tonic::Code::NotFound);
    }
    assert_eq!(calls(&one), 20);
    assert_eq!(channel.snapshot().instances[0].breaker, BreakerState::Closed);
}

#[tokio::test]
async fn a_call_that_was_never_sent_goes_elsewhere_whatever_it_does() {
    let registry = Registry::new();
    let member = registry.member();
    let gone = ["a", "b", "c"].map(|id| register(&registry, id, "", Script::default()).address.clone());
    // A server that is still closing accepts a connection and then resets it.
    until(|| gone.iter().all(|address| std::net::TcpStream::connect(address).is_err())).await;
    let well = register(&registry, "d", "", Script::default());
    let channel = channel(&member).await;
    for _ in 0..10 {
        get(&channel).await.unwrap();
    }
    assert_eq!(calls(&well), 10);
}

#[tokio::test]
async fn retries_stay_within_their_budget() {
    let registry = Registry::new();
    let member = registry.member();
    let ill = [register(&registry, "a", "", failing()), register(&registry, "b", "", failing())];
    let policy = BalancePolicy { retry_share: 0.0, retries_per_second: 1, ..BalancePolicy::default() };
    let channel = client([&member]).service("orders").policy(policy).channel().await.unwrap().idempotent();
    let began = std::time::Instant::now();
    for _ in 0..30 {
        get(&channel).await.unwrap_err();
    }
    let sent = ill.iter().map(calls).sum::<usize>();
    let most = 41 + usize::try_from(began.elapsed().as_secs()).unwrap();
    assert!((31..=most).contains(&sent), "30 calls, ten saved retries, and one for each second: {sent}");
}

#[tokio::test]
async fn the_cluster_goes_and_the_channel_goes_on_with_the_last_known_instances() {
    let registry = Registry::new();
    let member = registry.member();
    let _instances = [register(&registry, "a", "", Script::default()), register(&registry, "b", "", Script::default())];
    let channel = channel(&member).await;
    get(&channel).await.unwrap();
    drop(member);
    until(|| !channel.snapshot().following).await;
    for _ in 0..20 {
        get(&channel).await.unwrap();
    }
    assert_eq!(channel.snapshot().instances.len(), 2);
}

#[tokio::test]
async fn a_watch_that_broke_is_taken_up_at_another_member_after_what_it_saw() {
    let registry = Registry::new();
    let (first, second) = (registry.member(), registry.member());
    let _one = register(&registry, "a", "", Script::default());
    let channel = client([&first, &second]).service("orders").channel().await.unwrap();
    let watched = registry.watches().len();
    assert_eq!(watched, 1);
    // One of the two members serves the watch. Both are stopped, one after the other.
    drop(first);
    registry.put(Instance::new("orders", "b").address("127.0.0.1").port(1).wire());
    until(|| channel.snapshot().instances.len() == 2).await;
    assert!(registry.watches().iter().skip(1).all(|watch| watch.after_revision == 1), "{:?}", registry.watches());
    drop(second);
}

#[tokio::test]
async fn the_own_zone_comes_first_and_the_others_serve_when_nobody_is_there() {
    let registry = Registry::new();
    let member = registry.member();
    let near = register(&registry, "a", "here", Script::default());
    let far = register(&registry, "b", "there", Script::default());
    let channel = client([&member]).service("orders").zone("here").channel().await.unwrap();
    for _ in 0..20 {
        get(&channel).await.unwrap();
    }
    assert_eq!((calls(&near), calls(&far)), (20, 0));
    drop(near);
    for _ in 0..5 {
        get(&channel.idempotent()).await.unwrap();
    }
    assert_eq!(calls(&far), 5);
}

#[tokio::test]
async fn an_instance_that_is_removed_finishes_what_it_has_and_gets_no_more() {
    let registry = Registry::new();
    let member = registry.member();
    let gate = Arc::new(std::sync::Barrier::new(2));
    let held = gate.clone();
    let slow = Script::default().on_item(move |_, item| {
        held.wait();
        Reply::Answer(usual(item))
    });
    let slow = register(&registry, "a", "", slow);
    let channel = channel(&member).await;
    let call = tokio::spawn({
        let channel = channel.clone();
        async move { get(&channel).await }
    });
    until(|| calls(&slow) == 1).await;
    registry.remove("a");
    let other = register(&registry, "b", "", Script::default());
    until(|| channel.snapshot().instances.iter().map(|each| each.instance.id.as_str()).eq(["b"])).await;
    get(&channel).await.unwrap();
    assert_eq!((calls(&slow), calls(&other)), (1, 1));
    tokio::task::spawn_blocking(move || gate.wait()).await.unwrap();
    call.await.unwrap().unwrap();
}

#[tokio::test]
async fn without_an_instance_it_says_so() {
    let registry = Registry::new();
    let member = registry.member();
    let error = get(&channel(&member).await).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::Unavailable);
    assert!(error.message().contains("no instance of orders"), "{error}");
}

#[tokio::test]
async fn a_lazy_channel_waits_for_the_first_instances() {
    let registry = Registry::new();
    let member = registry.member();
    let one = register(&registry, "a", "", Script::default());
    let channel = client([&member]).service("orders").channel_lazy();
    get(&channel).await.unwrap();
    assert_eq!(calls(&one), 1);
}

#[tokio::test]
async fn the_layer_fails_at_once_while_its_breaker_is_open_and_heals() {
    let script = Script::default().on_item(|nth, item| match nth {
        0..5 => Reply::Refuse(tonic::Status::unavailable("not now")),
        _ => Reply::Answer(usual(item)),
    });
    let fake = script.start();
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", fake.address)).unwrap();
    let policy = BalancePolicy { open_min: Duration::from_millis(50), ..BalancePolicy::default() };
    let guarded = ResilientLayer::new(policy).layer(endpoint.connect_lazy());
    let mut kv = KvClient::new(guarded);
    for _ in 0..5 {
        kv.get(v1::GetRequest::default()).await.unwrap_err();
    }
    let error = kv.get(v1::GetRequest::default()).await.unwrap_err();
    assert!(error.message().contains("breaker is open"), "{error}");
    assert_eq!(calls(&fake), 5);
    let healed = async {
        while kv.get(v1::GetRequest::default()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, healed).await.unwrap();
}

#[tokio::test]
async fn a_long_answer_is_not_sent_again_once_its_first_message_was_handed_on() {
    let registry = Registry::new();
    let member = registry.member();
    let script = || {
        Script::default().on_watch(|_, _, pipe| async move {
            pipe.created(1).await;
            drop(pipe.answers.send(Err(tonic::Status::unavailable("broken"))).await);
        })
    };
    let fakes = [register(&registry, "a", "", script()), register(&registry, "b", "", script())];
    let channel = channel(&member).await.idempotent();
    let create = v1::WatchRequest {
        request: Some(v1::watch_request::Request::Create(v1::WatchCreate { watch_id: 1, ..Default::default() })),
    };
    let mut watch = v1::watch_client::WatchClient::new(channel);
    let requests = futures::StreamExt::chain(futures::stream::iter([create]), futures::stream::pending());
    let mut answers = watch.watch(requests).await.unwrap().into_inner();
    assert!(answers.message().await.unwrap().unwrap().created);
    assert_eq!(answers.message().await.unwrap_err().message(), "broken");
    assert_eq!(fakes.iter().map(|fake| fake.script.seen.lock().watches.len()).sum::<usize>(), 1);
}

#[tokio::test]
async fn a_failure_before_the_first_message_is_hidden_from_an_idempotent_call() {
    let registry = Registry::new();
    let member = registry.member();
    let broken = Script::default().on_watch(|_, _, pipe| async move {
        drop(pipe.answers.send(Err(tonic::Status::unavailable("broken"))).await);
    });
    let well = Script::default().on_watch(|_, _, pipe| async move { pipe.created(1).await });
    let fakes = [register(&registry, "a", "", broken), register(&registry, "b", "", well)];
    let channel = channel(&member).await.idempotent();
    // The choice is random, so call until the broken instance was tried.
    for _ in 0..200 {
        if !fakes[0].script.seen.lock().watches.is_empty() {
            break;
        }
        let create = v1::WatchRequest {
            request: Some(v1::watch_request::Request::Create(v1::WatchCreate { watch_id: 1, ..Default::default() })),
        };
        let mut watch = v1::watch_client::WatchClient::new(channel.clone());
        let requests = futures::StreamExt::chain(futures::stream::iter([create]), futures::stream::pending());
        let mut answers = watch.watch(requests).await.unwrap().into_inner();
        assert!(answers.message().await.unwrap().unwrap().created);
    }
    assert_eq!(fakes[0].script.seen.lock().watches.len(), 1);
}

#[tokio::test]
async fn an_answer_that_is_no_grpc_counts_as_the_failure_that_its_status_says() {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let proxy = tower::service_fn(move |_: http::Request<tonic::body::Body>| {
        counted.fetch_add(1, Ordering::Relaxed);
        let page = tonic::body::Body::new(http_body_util::Full::from("no upstream"));
        let response = http::Response::builder().status(503).body(page).unwrap();
        std::future::ready(Ok::<_, tonic::Status>(response))
    });
    let policy = BalancePolicy { attempts: 3, failures_in_a_row: 3, ..BalancePolicy::default() };
    let channel = ResilientLayer::new(policy).idempotent().layer(proxy);
    let mut client = KvClient::new(channel.clone());
    let error = client.get(v1::GetRequest::default()).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::Unavailable);
    assert!(error.message().contains("503"), "{error}");
    assert_eq!(calls.load(Ordering::Relaxed), 3, "an idempotent call is made again");
    let error = client.get(v1::GetRequest::default()).await.unwrap_err();
    assert!(error.message().contains("breaker is open"), "{error}");
    assert_eq!(calls.load(Ordering::Relaxed), 3);
}

#[tokio::test]
async fn a_first_call_waits_for_instances_no_longer_than_its_deadline() {
    // All limits stay far below the client's own deadline of 5 s.
    with_growing_limit(Duration::from_millis(50), async |limit| {
        let registry = Registry::new();
        let member = registry.member();
        let client = client([&member]);
        drop(member);
        let lazy = client.service("orders").channel_lazy();
        let mut request = tonic::Request::new(v1::GetRequest::default());
        request.set_timeout(limit);
        let began = std::time::Instant::now();
        let error = KvClient::new(lazy).get(request).await.unwrap_err();
        assert_eq!(error.code(), tonic::Code::DeadlineExceeded);
        began.elapsed() < limit * 2
    })
    .await;
}

#[tokio::test]
async fn a_channel_that_asks_for_tls_uses_it_or_fails() {
    let registry = Registry::new();
    let (member, authority) = (registry.member(), Authority::new("ca"));
    let policy = BalancePolicy { connect_timeout: PATIENCE, ..BalancePolicy::default() };
    let service = client([&member]).service("orders").policy(policy);
    let secure = service.clone().tls(Tls::new().ca_pem(&authority.pem));
    let plain = register(&registry, "a", "", Script::default());
    let https = |instance: &Instance, _| {
        tonic::transport::Endpoint::from_shared(format!("https://{}", instance.authority())).unwrap()
    };
    get(&service.channel_with(https).await.unwrap()).await.unwrap_err();
    get(&secure.channel().await.unwrap()).await.unwrap_err();
    assert_eq!(calls(&plain), 0);
    assert!(service.tls(Tls::new().ca_pem("none")).channel().await.is_err());

    let front = TlsServer::new(authority.issue(&["orders"])).in_front_of(&plain);
    registry.put(instance("a", &front.address).wire());
    get(&secure.channel().await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn a_reported_instance_rests_and_then_gets_one_trial() {
    let registry = Registry::new();
    let member = registry.member();
    registry.put(instance("near", "127.0.0.1:1").zone("here").wire());
    registry.put(instance("far", "127.0.0.1:2").wire());
    let orders = client([&member]).service("orders").zone("here").instances().await.unwrap();
    let near_picks = || (0..10).filter(|_| orders.pick().unwrap().id == "near").count();
    tokio::time::pause();
    orders.report_failure("near");
    for (seconds, expected) in [(0, 0), (1, 1), (1, 0), (30, 1)] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        assert_eq!(near_picks(), expected, "after {seconds} s more");
    }
    orders.report_success("near");
    assert_eq!(near_picks(), 10);
}
