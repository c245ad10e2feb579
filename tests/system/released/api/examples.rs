//! All examples in the documentation of the crate `quorate` at 737f6eb. Nearly every public function has one.

// client/src/admin.rs
fn example_1() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let status = client.status().await?;
        println!("{} runs {}", status.member.name, status.version);
        Ok(())
    }
}

fn example_2() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let digest = client.digest_of("127.0.0.1:2379", None).await?;
        println!("{:016x} at {}", digest.digest, digest.log_index);
        Ok(())
    }
}

fn example_3() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        println!("revision {}", client.status().await?.header.revision);
        Ok(())
    }
}

fn example_4() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let status = client.status_of("127.0.0.1:22379").await?;
        Ok(())
    }
}

fn example_5() {
    async fn example(client: quorate::Client) {
        for (endpoint, status) in client.status_of_all().await {
            match status {
                Ok(status) => println!("{endpoint}: revision {}", status.header.revision),
                Err(error) => println!("{endpoint}: {error}"),
            }
        }
    }
}

fn example_6() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let newest = client.digest_of("127.0.0.1:2379", None).await?;
        let other = client.digest_of("127.0.0.1:22379", newest.log_index).await?;
        assert_eq!(newest.digest, other.digest);
        Ok(())
    }
}

fn example_7() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let mut snapshot = client.snapshot().await?;
        println!("{} bytes as of revision {}", snapshot.total_bytes(), snapshot.revision());
        while let Some(bytes) = snapshot.try_next().await? { /* write them to a file */ }
        Ok(())
    }
}

fn example_8() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let snapshot: quorate::Snapshot = client.snapshot().await?;
        Ok(())
    }
}

fn example_9() {
    fn example(snapshot: quorate::Snapshot) {
        println!("{}", snapshot.total_bytes());
    }
}

fn example_10() {
    fn example(snapshot: quorate::Snapshot) {
        println!("{}", snapshot.revision());
    }
}

// client/src/client.rs
fn example_11() {
    async fn example() -> quorate::Result<()> {
        let client = quorate::Client::connect(["127.0.0.1:2379"]).await?;
        client.put("/greeting", "hello").await?;
        Ok(())
    }
}

fn example_12() {
    async fn example() -> quorate::Result<()> {
        let client = quorate::Client::connect(["127.0.0.1:12379", "127.0.0.1:22379"]).await?;
        Ok(())
    }
}

fn example_13() {
    async fn example() -> quorate::Result<()> {
        let client = quorate::Client::builder().endpoints(["127.0.0.1:2379"]).build()?;
        Ok(())
    }
}

fn example_14() {
    fn example(client: quorate::Client) {
        println!("{}", client.endpoints().join(", "));
    }
}

// client/src/cluster.rs
fn example_15() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for member in client.members().await?.members {
            println!("{} at {}", member.name, member.client_address);
        }
        Ok(())
    }
}

fn example_16() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let all = client.members().await?;
        println!("{} members, led by {:?}", all.members.len(), all.leader);
        Ok(())
    }
}

fn example_17() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let members = client.members().await?;
        Ok(())
    }
}

fn example_18() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let members = client.members_serializable().await?;
        Ok(())
    }
}

fn example_19() {
    async fn example(client: quorate::Client, member: quorate::Member) -> quorate::Result<()> {
        let members = client.member_add(member, 2).await?;
        Ok(())
    }
}

fn example_20() {
    async fn example(client: quorate::Client, id: quorate::MemberId) -> quorate::Result<()> {
        client.member_promote(id).await?;
        Ok(())
    }
}

fn example_21() {
    async fn example(client: quorate::Client, id: quorate::MemberId) -> quorate::Result<()> {
        client.member_remove(id).await?;
        Ok(())
    }
}

fn example_22() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let leader = client.transfer_leader(None).await?;
        Ok(())
    }
}

// client/src/config.rs
fn example_23() {
    async fn example() -> quorate::Result<()> {
        use std::time::Duration;
        let client = quorate::Client::builder()
            .endpoints(["127.0.0.1:12379", "127.0.0.1:22379", "127.0.0.1:32379"])
            .deadline(Duration::from_secs(2))
            .connect()
            .await?;
        Ok(())
    }
}

fn example_24() {
    let builder = quorate::Client::builder().endpoints(["10.0.0.1:2379,10.0.0.2:2379"]);
}

fn example_25() {
    let builder = quorate::Client::builder().deadline(std::time::Duration::from_secs(1));
}

fn example_26() {
    let builder = quorate::Client::builder().connect_timeout(std::time::Duration::from_secs(3));
}

fn example_27() {
    use std::time::Duration;
    let builder = quorate::Client::builder().probe(Duration::from_secs(10), Duration::from_secs(5));
}

fn example_28() {
    let builder = quorate::Client::builder().batching(false);
}

fn example_29() {
    async fn example() -> quorate::Result<()> {
        let client = quorate::Client::builder().endpoints(["127.0.0.1:2379"]).connect().await?;
        Ok(())
    }
}

fn example_30() {
    async fn example() -> quorate::Result<()> {
        let client = quorate::Client::builder().endpoints(["127.0.0.1:2379"]).build()?;
        Ok(())
    }
}

// client/src/discovery.rs
fn example_31() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
        let registration = client.register(instance).await?;
        registration.deregister().await?;
        Ok(())
    }
}

fn example_32() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let channel = client.service("orders").channel().await?;
        Ok(())
    }
}

fn example_33() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for each in client.services().await? {
            println!("{}: {} of {}", each.name, each.healthy, each.instances);
        }
        Ok(())
    }
}

fn example_34() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let was_there = client.deregister("orders", "orders-1").await?;
        Ok(())
    }
}

fn example_35() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.report_health("orders", "orders-1", quorate::Health::Warning, "queue is long").await?;
        Ok(())
    }
}

fn example_36() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.set_maintenance("orders", "orders-1", true, "new disk").await?;
        Ok(())
    }
}

// client/src/discovery/balance.rs
fn example_37() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let make = |instance: &quorate::Instance| {
            let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", instance.authority()));
            endpoint.map(|endpoint| endpoint.connect_lazy()).map_err(|error| error.to_string())
        };
        let channel: quorate::Balanced<tonic::transport::Channel> = client.service("orders").balanced(make).await?;
        Ok(())
    }
}

fn example_38() {
    let mut request = tonic::Request::new(());
    request.extensions_mut().insert(quorate::Idempotent);
}

fn example_39() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let channel: quorate::ServiceChannel = client.service("orders").zone("eu-1").channel().await?;
        // `OrdersClient::new(channel.clone())` and so on: it serves any generated client.
        for each in channel.snapshot().instances {
            println!("{} {:?}, {} calls under way", each.instance.id, each.breaker, each.in_flight);
        }
        Ok(())
    }
}

fn example_40() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let channel = client.service("orders").channel().await?.idempotent_methods(|path| path.ends_with("/Get"));
        Ok(())
    }
}

fn example_41() {
    fn example(channel: quorate::ServiceChannel) {
        let for_reads = channel.idempotent();
    }
}

fn example_42() {
    fn example(channel: quorate::ServiceChannel) {
        let channel = channel.idempotent_methods(|path| path.rsplit('/').next().is_some_and(|m| m.starts_with("Get")));
    }
}

fn example_43() {
    fn example(channel: quorate::ServiceChannel) {
        let now = channel.snapshot();
        println!(
            "{} instances, the cluster {}",
            now.instances.len(),
            if now.following { "answers" } else { "is away" }
        );
    }
}

fn example_44() {
    fn example(channel: quorate::ServiceChannel) {
        let now: quorate::ChannelSnapshot = channel.snapshot();
    }
}

fn example_45() {
    fn example(channel: quorate::ServiceChannel) {
        let ejected = channel.snapshot().instances.iter().filter(|each| each.ejected).count();
    }
}

// client/src/discovery/balance/breaker.rs
fn example_46() {
    fn example(channel: quorate::ServiceChannel) {
        let open =
            channel.snapshot().instances.iter().filter(|each| each.breaker == quorate::BreakerState::Open).count();
        println!("{open} instances are left alone");
    }
}

// client/src/discovery/balance/layer.rs
fn example_47() {
    async fn example() -> Result<(), Box<dyn std::error::Error>> {
        use tower::Layer as _;
        let channel = tonic::transport::Endpoint::from_static("http://10.0.0.7:8080").connect_lazy();
        let channel = quorate::ResilientLayer::default().idempotent().layer(channel);
        Ok(())
    }
}

fn example_48() {
    let layer = quorate::ResilientLayer::new(quorate::BalancePolicy::default());
}

fn example_49() {
    fn example(service: quorate::Resilient<tonic::transport::Channel>) {
        println!("{service:?}");
    }
}

// client/src/discovery/balance/policy.rs
fn example_50() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let mut policy = quorate::BalancePolicy::default();
        policy.attempts = 5;
        let channel = client.service("orders").policy(policy).channel().await?;
        Ok(())
    }
}

// client/src/discovery/discover.rs
fn example_51() {
    async fn example(client: quorate::Client) {
        use futures::StreamExt as _;
        let mut addresses = client.service("orders").discover(|instance| instance.authority());
        while let Some(Ok(change)) = addresses.next().await {
            println!("{change:?}");
        }
    }
}

// client/src/discovery/instance.rs
fn example_52() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let all = client.service("orders").worst(quorate::Health::Maintenance).resolve().await?;
        println!("{} pass", all.instances.iter().filter(|each| each.health == quorate::Health::Passing).count());
        Ok(())
    }
}

fn example_53() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::{HealthCheck, Instance};
        let instance = Instance::new("orders", "orders-1")
            .address("10.0.0.7")
            .port(8080)
            .tag("canary")
            .metadata("version", "2.4")
            .zone("eu-1")
            .check(HealthCheck::grpc("10.0.0.7:8080"));
        let registration = client.register(instance).await?;
        Ok(())
    }
}

fn example_54() {
    let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
}

fn example_55() {
    let instance = quorate::Instance::new("orders", "a").address("::1").port(80);
    assert_eq!(instance.authority(), "[::1]:80");
}

fn example_56() {
    fn example(check: quorate::HealthCheck) {
        if let quorate::CheckKind::Http(url) = &check.kind {
            println!("GET {url}");
        }
    }
}

fn example_57() {
    use quorate::HealthCheck;
    use std::time::Duration;
    let check = HealthCheck::http("http://10.0.0.7:8080/health")
        .interval(Duration::from_secs(5))
        .failures(2)
        .remove_after(Duration::from_secs(600));
}

fn example_58() {
    let check = quorate::HealthCheck::http("http://10.0.0.7:8080/health");
}

fn example_59() {
    let check = quorate::HealthCheck::tcp("10.0.0.7:8080");
}

fn example_60() {
    let check = quorate::HealthCheck::grpc("10.0.0.7:8080/shop.Orders");
}

fn example_61() {
    let check = quorate::HealthCheck::ttl(std::time::Duration::from_secs(30));
}

// client/src/discovery/live.rs
fn example_62() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let orders = client.service("orders").instances().await?;
        for instance in &orders.now().instances {
            println!("{} at {}", instance.id, instance.authority());
        }
        Ok(())
    }
}

fn example_63() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let orders = client.service("orders").instances().await?;
        let mut sets = orders.subscribe();
        while sets.changed().await.is_ok() {
            println!("{} instances", sets.borrow_and_update().instances.len());
        }
        Ok(())
    }
}

fn example_64() {
    fn example(orders: quorate::Instances) {
        println!("{}", orders.service());
    }
}

fn example_65() {
    fn example(orders: quorate::Instances) {
        println!("{}", orders.now().instances.len());
    }
}

fn example_66() {
    fn example(orders: quorate::Instances) {
        let sets: tokio::sync::watch::Receiver<std::sync::Arc<quorate::LiveSet>> = orders.subscribe();
    }
}

// client/src/discovery/register.rs
fn example_67() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use std::time::Duration;
        let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
        let registration = client.register(instance).ttl(Duration::from_secs(5)).await?;
        Ok(())
    }
}

fn example_68() {
    fn example(registration: quorate::Registration) {
        if registration.status().state == quorate::RegistrationState::Lost {
            eprintln!("nobody finds this instance now");
        }
    }
}

fn example_69() {
    fn example(registration: quorate::Registration) {
        println!("registered anew {} times", registration.status().renewals);
    }
}

fn example_70() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
        let registration = client.register(instance).await?;
        // serve
        registration.deregister().await?;
        Ok(())
    }
}

fn example_71() {
    fn example(registration: quorate::Registration) {
        println!("{:?}", registration.status().state);
    }
}

fn example_72() {
    async fn example(registration: quorate::Registration) {
        let mut status = registration.subscribe();
        while status.changed().await.is_ok() {
            println!("{:?}", status.borrow_and_update().state);
        }
    }
}

fn example_73() {
    async fn example(registration: quorate::Registration) {
        registration.lost().await;
    }
}

fn example_74() {
    async fn example(registration: quorate::Registration) -> quorate::Result<()> {
        let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
        registration.update(instance.weight(50)).await?;
        Ok(())
    }
}

fn example_75() {
    async fn example(registration: quorate::Registration) -> quorate::Result<()> {
        registration.report(quorate::Health::Warning, "queue is long").await?;
        Ok(())
    }
}

fn example_76() {
    async fn example(registration: quorate::Registration) -> quorate::Result<()> {
        registration.maintenance(true, "new disk").await?;
        Ok(())
    }
}

fn example_77() {
    async fn example(registration: quorate::Registration) -> quorate::Result<()> {
        registration.deregister().await?;
        Ok(())
    }
}

// client/src/discovery/service.rs
fn example_78() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let orders = client.service("orders").tag("v2").zone("eu-1");
        let channel = orders.channel().await?;
        Ok(())
    }
}

fn example_79() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for instance in client.service("orders").resolve().await?.instances {
            println!("{} at {}", instance.id, instance.authority());
        }
        Ok(())
    }
}

fn example_80() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let mut changes = client.service("orders").watch();
        while let Some(change) = changes.try_next().await? {
            println!("{} changed, {} gone", change.changed.len(), change.removed.len());
        }
        Ok(())
    }
}

fn example_81() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let orders = client.service("orders").instances().await?;
        println!("{}", orders.now().instances.len());
        Ok(())
    }
}

fn example_82() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let channel = client.service("orders").channel().await?;
        // let orders = OrdersClient::new(channel);
        Ok(())
    }
}

fn example_83() {
    fn example(client: quorate::Client) {
        let channel = client.service("orders").channel_lazy();
    }
}

fn example_84() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let channel = client.service("orders").channel_with(|_, endpoint| endpoint.tcp_nodelay(true)).await?;
        Ok(())
    }
}

fn example_85() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use tonic::transport::Endpoint;
        let make = |instance: &quorate::Instance| {
            let endpoint = Endpoint::from_shared(format!("http://{}", instance.authority()));
            endpoint.map(|endpoint| endpoint.connect_lazy()).map_err(|error| error.to_string())
        };
        let balanced = client.service("orders").balanced(make).await?;
        Ok(())
    }
}

fn example_86() {
    async fn example(client: quorate::Client) {
        let addresses = client.service("orders").discover(|instance| instance.authority());
    }
}

fn example_87() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let resolved = client.service("orders").resolve().await?;
        if resolved.protected {
            println!("many have vanished at once; they are listed too");
        }
        Ok(())
    }
}

// client/src/discovery/services.rs
fn example_88() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for each in client.services().await? {
            println!("{}", each.name);
        }
        Ok(())
    }
}

fn example_89() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let first = client.services().page_size(100).page().await?;
        Ok(())
    }
}

fn example_90() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let empty = client.services().await?.into_iter().filter(|each| each.healthy == 0).count();
        Ok(())
    }
}

fn example_91() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let page: quorate::ServicesPage = client.services().page().await?;
        Ok(())
    }
}

// client/src/discovery/watch.rs
fn example_92() {
    fn example(change: quorate::ServiceChange) {
        for instance in &change.changed {
            println!("{} is {}", instance.id, instance.health);
        }
        for id in &change.removed {
            println!("{id} is gone");
        }
    }
}

fn example_93() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let mut changes = client.service("orders").watch();
        while let Some(change) = changes.try_next().await? {
            println!("{change:?}");
        }
        Ok(())
    }
}

// client/src/election.rs
fn example_94() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use std::time::Duration;
        let election = client.election("services/billing").ttl(Duration::from_secs(5));
        let leadership = election.campaign("host-7:8080").await?;
        println!("leading in term {}", leadership.term());
        leadership.resign().await?;
        Ok(())
    }
}

fn example_95() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let leader = client.election("services/billing").leader().await?;
        Ok(())
    }
}

fn example_96() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let leadership = client.election("services/billing").campaign("host-7:8080").await?;
        Ok(())
    }
}

fn example_97() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        if let Some(leader) = client.election("services/billing").leader().await? {
            println!("{} leads in term {}", leader.value_text(), leader.term);
        }
        Ok(())
    }
}

fn example_98() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let mut leaders = client.election("services/billing").observe();
        while let Some(now) = leaders.try_next().await? {
            match now {
                Some(leader) => println!("{} leads", leader.value_text()),
                None => println!("nobody leads"),
            }
        }
        Ok(())
    }
}

fn example_99() {
    fn example(leader: quorate::Leader) {
        println!("{} in term {}", leader.value_text(), leader.term);
    }
}

fn example_100() {
    fn example(leader: quorate::Leader) {
        println!("{}", leader.value_text());
    }
}

// client/src/election/leadership.rs
fn example_101() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let leadership = client.election("services/billing").campaign("host-7:8080").await?;
        leadership.proclaim("host-7:8080, warmed up").await?;
        println!("no longer leading: {}", leadership.lost().await);
        Ok(())
    }
}

fn example_102() {
    fn example(leadership: quorate::Leadership) {
        println!("{}", leadership.term());
    }
}

fn example_103() {
    fn example(leadership: quorate::Leadership) {
        println!("{:?}", leadership.key());
    }
}

fn example_104() {
    fn example(leadership: quorate::Leadership) {
        println!("{}", leadership.lease());
    }
}

fn example_105() {
    async fn example(leadership: quorate::Leadership) -> quorate::Result<()> {
        leadership.proclaim("host-7:8080, 12 shards").await?;
        Ok(())
    }
}

fn example_106() {
    async fn example(leadership: quorate::Leadership) {
        println!("{}", leadership.lost().await);
    }
}

fn example_107() {
    fn example(leadership: quorate::Leadership) -> quorate::Result<()> {
        leadership.check()?;
        Ok(())
    }
}

fn example_108() {
    async fn example(client: quorate::Client, leadership: quorate::Leadership) -> quorate::Result<()> {
        let txn = leadership.txn().then(quorate::Op::put("/billing/shards", "12"));
        let done = client.txn(txn).await?.succeeded;
        Ok(())
    }
}

fn example_109() {
    fn example(leadership: quorate::Leadership, guard: quorate::LockGuard) {
        let both = quorate::Txn::when(leadership.fence()).and(guard.fence());
    }
}

fn example_110() {
    async fn example(leadership: quorate::Leadership) -> quorate::Result<()> {
        leadership.resign().await?;
        Ok(())
    }
}

// client/src/election/observe.rs
fn example_111() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::StreamExt as _;
        let mut leaders: quorate::Leaders = client.election("services/billing").observe();
        let now = leaders.next().await;
        Ok(())
    }
}

// client/src/error.rs
fn example_112() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.put("/a", "1").await?;
        Ok(())
    }
}

fn example_113() {
    async fn example(client: quorate::Client) {
        if let Err(error) = client.put("/a", "1").await
            && error.happened() == quorate::Happened::Unknown
        {
            println!("read /a, or put it again under the same id");
        }
    }
}

fn example_114() {
    async fn example(client: quorate::Client) {
        use quorate::ErrorKind;
        if let Err(error) = client.get("/a").await {
            match error.kind() {
                ErrorKind::Retry | ErrorKind::RetrySameId => println!("later: {error}"),
                ErrorKind::FixRequest | ErrorKind::Reacquire | ErrorKind::GiveUp => println!("no use: {error}"),
            }
        }
    }
}

fn example_115() {
    async fn example(client: quorate::Client) {
        if let Err(error) = client.put("/a", "1").expect_absent().await
            && error.reason() == Some(quorate::Reason::Precondition)
        {
            println!("somebody was faster");
        }
    }
}

fn example_116() {
    async fn example(client: quorate::Client) {
        if let Err(quorate::Error::Refused(refusal)) = client.put("/a", "1").expect_absent().await {
            println!("{:?} from {}: {}", refusal.reason, refusal.endpoint, refusal.message);
        }
    }
}

fn example_117() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let lease = client.lease(std::time::Duration::from_secs(10)).grant().await?;
        println!("lost: {}", lease.lost().await);
        Ok(())
    }
}

fn example_118() {
    async fn example(client: quorate::Client) {
        match client.get("/a").at(quorate::Revision(7)).await {
            Ok(answer) => println!("{:?}", answer.kv),
            Err(quorate::Error::Compacted { compact_revision, .. }) => println!("the oldest is {compact_revision}"),
            Err(error) => println!("{:?}: {error}", error.kind()),
        }
    }
}

fn example_119() {
    fn example(error: quorate::Error) {
        if error.kind() == quorate::ErrorKind::FixRequest {
            eprintln!("{error}");
        }
    }
}

fn example_120() {
    fn example(error: quorate::Error) {
        println!("{:?}", error.happened());
    }
}

fn example_121() {
    fn example(error: quorate::Error) {
        if error.reason() == Some(quorate::Reason::DiskSpace) {
            eprintln!("free some disk");
        }
    }
}

fn example_122() {
    async fn example(client: quorate::Client) {
        if let Err(error) = client.put("/a", "1").expect_absent().await
            && error.is_precondition()
        {
            println!("/a is there already");
        }
    }
}

fn example_123() {
    fn example(error: quorate::Error) {
        if let Some(pause) = error.retry_after() {
            println!("again in {pause:?}");
        }
    }
}

fn example_124() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        if let Err(error) = client.put("/a", "1").await
            && let Some(id) = error.write_id()
        {
            client.put("/a", "1").write_id(id).await?;
        }
        Ok(())
    }
}

// client/src/fence.rs
fn example_125() {
    use quorate::{FenceGate, Token};
    let gate = FenceGate::new();
    gate.admit(Token(8)).unwrap();
    let refused = gate.admit(Token(7)).unwrap_err();
    assert_eq!((refused.token, refused.highest), (Token(7), Token(8)));
}

fn example_126() {
    use quorate::{FenceGate, Token};
    let (gate, mut file) = (FenceGate::starting_at(Token(40)), Vec::new());
    let written = gate.admit_then(Token(41), || file.push("line"));
    assert!(written.is_ok() && gate.admit(Token(40)).is_err());
}

fn example_127() {
    let gate = quorate::FenceGate::new();
}

fn example_128() {
    let gate = quorate::FenceGate::starting_at(quorate::Token(40));
    assert!(gate.admit(quorate::Token(39)).is_err());
}

fn example_129() {
    let gate = quorate::FenceGate::new().named("the ledger");
}

fn example_130() {
    let gate = quorate::FenceGate::new();
    gate.admit(quorate::Token(7)).unwrap();
    gate.admit(quorate::Token(7)).unwrap();
}

fn example_131() {
    let gate = quorate::FenceGate::new();
    let mut value = 1;
    gate.admit_then(quorate::Token(7), || value = 2).unwrap();
    assert_eq!(value, 2);
}

fn example_132() {
    let gate = quorate::FenceGate::new();
    assert_eq!(gate.highest(), quorate::Token(0));
}

fn example_133() {
    use quorate::{FenceGates, Token};
    let gates = FenceGates::new();
    gates.gate("/accounts/7").admit(Token(12)).unwrap();
    gates.gate("/accounts/8").admit(Token(3)).unwrap();
    assert!(gates.gate("/accounts/7").admit(Token(3)).is_err());
}

fn example_134() {
    let gates = quorate::FenceGates::new();
}

fn example_135() {
    let gates = quorate::FenceGates::load([("/accounts/7".to_owned(), quorate::Token(12))]);
    assert!(gates.gate("/accounts/7").admit(quorate::Token(11)).is_err());
}

fn example_136() {
    let gates = quorate::FenceGates::new();
    let gate = gates.gate("/accounts/7");
}

fn example_137() {
    let gates = quorate::FenceGates::new();
    for (name, token) in gates.highest() {
        println!("{name} {token}");
    }
}

// client/src/kv/point.rs
fn example_138() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let now = client.get("/a").await?;
        let then = client.get("/a").at(quorate::Revision(7)).await?;
        let quick = client.get("/a").serializable().min_revision(now.header.revision).await?;
        Ok(())
    }
}

fn example_139() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let answer = client.get("/a").await?;
        match answer.kv {
            Some(kv) => println!("{} since revision {}", kv.value_text(), kv.mod_revision),
            None => println!("absent at revision {}", answer.header.revision),
        }
        Ok(())
    }
}

fn example_140() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let value = client.get("/a").await?.into_value().unwrap_or_default();
        Ok(())
    }
}

fn example_141() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use std::time::Duration;
        client.put("/once", "1").expect_absent().await?;
        client.put("/session/7", "here").ttl(Duration::from_secs(30)).await?;
        let job = client.put("/queue", "work").sequential().await?;
        println!("written as {}", job.key_text());
        Ok(())
    }
}

fn example_142() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let written = client.put("/a", "2").previous().await?;
        if let Some(before) = written.previous {
            println!("was {}", before.value_text());
        }
        Ok(())
    }
}

fn example_143() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        println!("{}", client.put("/queue", "work").sequential().await?.key_text());
        Ok(())
    }
}

fn example_144() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.delete("/a").expect_revision(quorate::Revision(7)).await?;
        let gone = client.delete_subtree("/old").previous().await?;
        println!("{} keys", gone.deleted);
        Ok(())
    }
}

fn example_145() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        if client.delete("/a").await?.deleted == 0 {
            println!("there was none");
        }
        Ok(())
    }
}

// client/src/kv/range.rs
fn example_146() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let few = client.prefix("/config/").limit(10).await?.kvs;
        let count = client.prefix("/config/").count().await?;
        let mut all = client.range("/a", "/b").descending().keys_only().stream();
        while let Some(kv) = all.try_next().await? {
            println!("{}", kv.key_text());
        }
        Ok(())
    }
}

fn example_147() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        println!("{} keys", client.prefix("/config/").count().await?);
        Ok(())
    }
}

fn example_148() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let page = client.prefix("/config/").limit(100).page().await?;
        println!("{} keys{}", page.kvs.len(), if page.more { ", and more" } else { "" });
        Ok(())
    }
}

fn example_149() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let mut kvs = client.prefix("/config/").stream();
        while let Some(kv) = kvs.try_next().await? {
            println!("{}", kv.key_text());
        }
        Ok(())
    }
}

fn example_150() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let all = client.prefix("/config/").await?;
        println!("{} keys at revision {}", all.kvs.len(), all.header.revision);
        Ok(())
    }
}

fn example_151() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::StreamExt as _;
        let mut kvs: quorate::KeyValues = client.prefix("/config/").stream();
        while let Some(kv) = kvs.next().await {
            println!("{}", kv?.key_text());
        }
        Ok(())
    }
}

// client/src/kv/tree.rs
fn example_152() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for child in client.list("/config").await?.children {
            println!("{}{}", child.name, if child.is_directory { "/" } else { "" });
        }
        Ok(())
    }
}

fn example_153() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let first = client.list("/big").page_size(100).page().await?;
        if let Some(cursor) = first.next {
            let second = client.list("/big").page_size(100).after(cursor).page().await?;
        }
        Ok(())
    }
}

fn example_154() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let mut children = client.list("/big").stream();
        while let Some(child) = children.try_next().await? {
            println!("{}", child.name);
        }
        Ok(())
    }
}

fn example_155() {
    fn example(page: quorate::ListResponse) {
        let cursor: Option<quorate::Cursor> = page.next;
    }
}

fn example_156() {
    fn example(child: quorate::Child) {
        println!("{} (key: {}, directory: {})", child.name, child.is_key, child.is_directory);
    }
}

fn example_157() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        println!("{} children", client.list("/").await?.children.len());
        Ok(())
    }
}

fn example_158() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::StreamExt as _;
        let mut children: quorate::ListChildren = client.list("/").stream();
        while let Some(child) = children.next().await {
            println!("{}", child?.name);
        }
        Ok(())
    }
}

fn example_159() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let stat = client.stat("/config").await?;
        println!("{} children", stat.directory.map_or(0, |directory| directory.children));
        Ok(())
    }
}

fn example_160() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let stat = client.stat("/a").await?;
        if stat.kv.is_none() && stat.directory.is_none() {
            println!("nothing there");
        }
        Ok(())
    }
}

fn example_161() {
    fn example(directory: quorate::Directory) {
        println!("{} children since revision {}", directory.children, directory.children_revision);
    }
}

fn example_162() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.copy("/config", "/config-backup").await?;
        client.rename("/jobs/new", "/jobs/taken").keep_leases().await?;
        Ok(())
    }
}

fn example_163() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        println!("{} keys copied", client.copy("/a", "/b").await?.keys);
        Ok(())
    }
}

fn example_164() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let now = client.get("/a").await?.header.revision;
        client.compact(now).await?;
        Ok(())
    }
}

fn example_165() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let answer: quorate::CompactResponse = client.compact(quorate::Revision(7)).await?;
        Ok(())
    }
}

// client/src/kv/verbs.rs
fn example_166() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let value = client.get("/a").await?.into_value();
        Ok(())
    }
}

fn example_167() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.put("/a", "1").await?;
        Ok(())
    }
}

fn example_168() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.delete("/a").await?;
        Ok(())
    }
}

fn example_169() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.delete_subtree("/old").await?;
        Ok(())
    }
}

fn example_170() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.delete_range("log/2024-", "log/2025-").await?;
        Ok(())
    }
}

fn example_171() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let kvs = client.range("/a", "/b").limit(100).await?.kvs;
        Ok(())
    }
}

fn example_172() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let kvs = client.prefix("/config/").await?.kvs;
        Ok(())
    }
}

fn example_173() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let children = client.list("/config").await?.children;
        Ok(())
    }
}

fn example_174() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let stat = client.stat("/config").await?;
        Ok(())
    }
}

fn example_175() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.copy("/config", "/config-backup").await?;
        Ok(())
    }
}

fn example_176() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.rename("/config-new", "/config").await?;
        Ok(())
    }
}

fn example_177() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.compact(quorate::Revision(1000)).await?;
        Ok(())
    }
}

// client/src/lease.rs
fn example_178() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use std::time::Duration;
        let session = client.lease(Duration::from_secs(10)).grant().await?;
        client.put("/workers/7", "here").lease(&session).await?;
        Ok(())
    }
}

fn example_179() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let session = client.lease(std::time::Duration::from_secs(10)).grant().await?;
        Ok(())
    }
}

fn example_180() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let lease = client.lease(std::time::Duration::from_secs(3600)).grant_unattended().await?;
        println!("{} for {:?}", lease.id, lease.ttl);
        Ok(())
    }
}

fn example_181() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let lease = client.lease(std::time::Duration::from_secs(60)).grant_unattended().await?;
        client.put("/a", "1").lease(lease.id).await?;
        Ok(())
    }
}

fn example_182() {
    async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
        let left = client.lease_time_to_live(id).with_keys().await?;
        println!("{:?} for {} keys", left.remaining, left.keys.len());
        Ok(())
    }
}

fn example_183() {
    async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
        let first = client.lease_time_to_live(id).with_keys().page_size(100).page().await?;
        if let Some(cursor) = first.next {
            let second = client.lease_time_to_live(id).with_keys().page_size(100).after(cursor).page().await?;
        }
        Ok(())
    }
}

fn example_184() {
    async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
        match client.lease_time_to_live(id).await?.remaining {
            Some(left) => println!("{left:?}"),
            None => println!("it does not exist"),
        }
        Ok(())
    }
}

fn example_185() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for id in client.leases().await? {
            println!("{id}");
        }
        Ok(())
    }
}

fn example_186() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let first = client.leases().page_size(100).page().await?;
        if let Some(cursor) = first.next {
            let second = client.leases().page_size(100).after(cursor).page().await?;
        }
        Ok(())
    }
}

fn example_187() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let page: quorate::LeasesPage = client.leases().page().await?;
        Ok(())
    }
}

fn example_188() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let session = client.lease(std::time::Duration::from_secs(10)).grant().await?;
        Ok(())
    }
}

fn example_189() {
    async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
        let guard = client.lease_attend(id).await?;
        println!("lost: {}", guard.lost().await);
        Ok(())
    }
}

fn example_190() {
    async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
        let ttl = client.lease_keep_alive(id).await?;
        Ok(())
    }
}

fn example_191() {
    async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
        let deleted = client.lease_revoke(id).await?;
        Ok(())
    }
}

fn example_192() {
    async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
        let left = client.lease_time_to_live(id).await?.remaining;
        Ok(())
    }
}

fn example_193() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for id in client.leases().await? {
            println!("{id}");
        }
        Ok(())
    }
}

// client/src/lease/guard.rs
fn example_194() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let session = client.lease(std::time::Duration::from_secs(10)).grant().await?;
        client.put("/workers/7", "here").lease(&session).await?;
        tokio::select! {
            lost = session.lost() => println!("stop working: {lost}"),
            () = async { /* work */ } => session.revoke().await.map(drop)?,
        }
        Ok(())
    }
}

fn example_195() {
    fn example(session: quorate::LeaseGuard) {
        println!("{}", session.id());
    }
}

fn example_196() {
    fn example(session: quorate::LeaseGuard) {
        println!("{:?}", session.ttl());
    }
}

fn example_197() {
    fn example(session: quorate::LeaseGuard) {
        println!("{:?}", session.remaining());
    }
}

fn example_198() {
    fn example(session: quorate::LeaseGuard) -> quorate::Result<()> {
        session.check()?;
        Ok(())
    }
}

fn example_199() {
    async fn example(session: quorate::LeaseGuard) {
        println!("{}", session.lost().await);
    }
}

fn example_200() {
    async fn example(session: quorate::LeaseGuard) -> quorate::Result<()> {
        let deleted = session.revoke().await?;
        Ok(())
    }
}

fn example_201() {
    fn example(session: quorate::LeaseGuard) {
        let id = session.leave();
    }
}

// client/src/lib.rs
fn example_202() {
    use quorate::Client;

    async fn example() -> quorate::Result<()> {
        let client = Client::connect(["127.0.0.1:2379"]).await?;
        client.put("/config/db/url", "postgres://db").await?;
        if let Some(kv) = client.get("/config/db/url").await?.kv {
            println!("{} = {}", kv.key_text(), kv.value_text());
        }
        Ok(())
    }
}

// client/src/lock.rs
fn example_203() {
    fn example(guard: quorate::LockGuard) {
        if guard.mode() == quorate::LockMode::Exclusive {
            println!("nobody else holds it");
        }
    }
}

fn example_204() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use std::time::Duration;
        let guard = client.lock("jobs/nightly").ttl(Duration::from_secs(10)).owner("host-7").acquire().await?;
        println!("held with token {}", guard.token());
        guard.release().await?;
        Ok(())
    }
}

fn example_205() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let guard = client.lock("jobs/nightly").acquire().await?;
        Ok(())
    }
}

fn example_206() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let report = client
            .with_lock("jobs/nightly", async |guard| {
                println!("token {}", guard.token());
                "done"
            })
            .await?;
        Ok(())
    }
}

fn example_207() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let guard = client.lock("jobs/nightly").acquire().await?;
        Ok(())
    }
}

fn example_208() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        match client.lock("jobs/nightly").try_acquire().await? {
            Some(guard) => guard.release().await?,
            None => println!("somebody else is at it"),
        }
        Ok(())
    }
}

fn example_209() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::Op;
        let written = client
            .lock("jobs/nightly")
            .wait(std::time::Duration::from_secs(5))
            .with(async |guard| client.txn(guard.txn().then(Op::put("/jobs/nightly/last", "today"))).await)
            .await??;
        Ok(())
    }
}

// client/src/lock/describe.rs
fn example_210() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let info = client.lock_info("jobs/nightly").waiters_max(10).await?;
        Ok(())
    }
}

fn example_211() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for holder in client.lock_info("jobs/nightly").await?.holders {
            println!("{} with token {:?}", holder.owner, holder.token);
        }
        Ok(())
    }
}

fn example_212() {
    async fn example(client: quorate::Client, token: quorate::Token) -> quorate::Result<()> {
        match client.lock_force_release("jobs/nightly").token(token).await? {
            Some(taken) => println!("taken from {}", taken.owner),
            None => println!("nobody holds it with that token"),
        }
        Ok(())
    }
}

fn example_213() {
    async fn example(client: quorate::Client, stuck: quorate::Contender) -> quorate::Result<()> {
        client.lock_force_release("jobs/nightly").key(stuck.key).await?;
        Ok(())
    }
}

fn example_214() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let info: quorate::LockInfo = client.lock_info("jobs/nightly").await?;
        println!("{} hold it, {} wait", info.holders.len(), info.waiting);
        Ok(())
    }
}

fn example_215() {
    fn example(contender: quorate::Contender) {
        println!("{} since {:?}", contender.owner, contender.since());
    }
}

fn example_216() {
    fn example(contender: quorate::Contender) {
        println!("{:?} ago", contender.since().elapsed());
    }
}

// client/src/lock/guard.rs
fn example_217() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::Op;
        let guard = client.lock("jobs/nightly").acquire().await?;
        tokio::select! {
            lost = guard.lost() => println!("stop working: {lost}"),
            () = async { /* work */ } => {}
        }
        let written = client.txn(guard.txn().then(Op::put("/jobs/nightly/last", "today"))).await?;
        println!("{}", if written.succeeded { "written" } else { "not written: the lock was lost" });
        guard.release().await?;
        Ok(())
    }
}

fn example_218() {
    fn example(guard: quorate::LockGuard) {
        println!("{}", guard.token());
    }
}

fn example_219() {
    fn example(guard: quorate::LockGuard) {
        println!("{}", String::from_utf8_lossy(guard.key()));
    }
}

fn example_220() {
    fn example(guard: quorate::LockGuard) {
        println!("{}", String::from_utf8_lossy(guard.name()));
    }
}

fn example_221() {
    fn example(guard: quorate::LockGuard) {
        println!("{}", guard.lease());
    }
}

fn example_222() {
    fn example(guard: quorate::LockGuard) {
        println!("{:?}", guard.mode());
    }
}

fn example_223() {
    async fn example(guard: quorate::LockGuard) {
        println!("{}", guard.lost().await);
    }
}

fn example_224() {
    fn example(guard: quorate::LockGuard) -> quorate::Result<()> {
        guard.check()?;
        Ok(())
    }
}

fn example_225() {
    async fn example(client: quorate::Client, guard: quorate::LockGuard) -> quorate::Result<()> {
        let done = client.txn(guard.txn().then(quorate::Op::put("/stock/7", "11"))).await?.succeeded;
        Ok(())
    }
}

fn example_226() {
    fn example(a: quorate::LockGuard, b: quorate::LockGuard) {
        let both = quorate::Txn::when(a.fence()).and(b.fence());
    }
}

fn example_227() {
    async fn example(mut guard: quorate::LockGuard) -> quorate::Result<()> {
        guard.downgrade().await?;
        Ok(())
    }
}

fn example_228() {
    async fn example(guard: quorate::LockGuard) -> quorate::Result<()> {
        guard.release().await?;
        Ok(())
    }
}

// client/src/recipes.rs
fn example_229() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.barrier("/migration/running").wait().await?;
        Ok(())
    }
}

fn example_230() {
    fn example(client: quorate::Client) {
        let barrier = client.double_barrier("/training/round", 8);
    }
}

fn example_231() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let ticket = client.counter("/tickets/last").add(1).await?;
        Ok(())
    }
}

fn example_232() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.queue("/mail/outgoing").push("to everybody").await?;
        Ok(())
    }
}

fn example_233() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let guard = client.multi_lock(["accounts/7", "accounts/8"]).acquire().await?;
        Ok(())
    }
}

// client/src/recipes/barrier.rs
fn example_234() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let barrier = client.barrier("/migration/running");
        barrier.raise().await?;
        // Elsewhere: barrier.wait().await?
        barrier.lift().await?;
        Ok(())
    }
}

fn example_235() {
    async fn example(barrier: quorate::Barrier) -> quorate::Result<()> {
        barrier.raise().await?;
        Ok(())
    }
}

fn example_236() {
    async fn example(barrier: quorate::Barrier, session: quorate::LeaseGuard) -> quorate::Result<()> {
        barrier.raise_with(&session).await?;
        Ok(())
    }
}

fn example_237() {
    async fn example(barrier: quorate::Barrier) -> quorate::Result<()> {
        barrier.lift().await?;
        Ok(())
    }
}

fn example_238() {
    async fn example(barrier: quorate::Barrier) -> quorate::Result<()> {
        barrier.wait().await?;
        Ok(())
    }
}

// client/src/recipes/counter.rs
fn example_239() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let counter = client.counter("/tickets/last");
        let ticket = counter.add(1).await?;
        println!("ticket {ticket} of {}", counter.get().await?);
        Ok(())
    }
}

fn example_240() {
    async fn example(counter: quorate::Counter) -> quorate::Result<()> {
        println!("{}", counter.get().await?);
        Ok(())
    }
}

fn example_241() {
    async fn example(counter: quorate::Counter) -> quorate::Result<()> {
        let after = counter.add(-1).await?;
        Ok(())
    }
}

fn example_242() {
    async fn example(counter: quorate::Counter) -> quorate::Result<()> {
        match counter.compare_and_set(7, 0).await? {
            Ok(()) => println!("set back"),
            Err(now) => println!("it says {now}"),
        }
        Ok(())
    }
}

// client/src/recipes/double_barrier.rs
fn example_243() {
    async fn example(client: quorate::Client, session: quorate::LeaseGuard) -> quorate::Result<()> {
        let mut barrier = client.double_barrier("/training/round", 8);
        barrier.enter(&session).await?;
        // All eight are at work.
        barrier.leave().await?;
        // All eight are done.
        Ok(())
    }
}

fn example_244() {
    async fn example(mut barrier: quorate::DoubleBarrier, session: quorate::LeaseGuard) -> quorate::Result<()> {
        barrier.enter(&session).await?;
        Ok(())
    }
}

fn example_245() {
    async fn example(mut barrier: quorate::DoubleBarrier) -> quorate::Result<()> {
        barrier.leave().await?;
        Ok(())
    }
}

// client/src/recipes/multi_lock.rs
fn example_246() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::Op;
        let both = client.multi_lock(["accounts/8", "accounts/7"]).acquire().await?;
        client.txn(both.txn().then(Op::put("/accounts/7", "90")).then(Op::put("/accounts/8", "110"))).await?;
        both.release().await?;
        Ok(())
    }
}

fn example_247() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let guard = client.multi_lock(["a", "b"]).acquire().await?;
        Ok(())
    }
}

fn example_248() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let guard = client.multi_lock(["a", "b"]).try_acquire().await?;
        Ok(())
    }
}

fn example_249() {
    fn example(guard: quorate::MultiLockGuard) {
        for lock in guard.locks() {
            println!("{} with token {}", String::from_utf8_lossy(lock.name()), lock.token());
        }
    }
}

fn example_250() {
    fn example(guard: quorate::MultiLockGuard) {
        println!("{}", guard.locks().len());
    }
}

fn example_251() {
    async fn example(guard: quorate::MultiLockGuard) {
        println!("{}", guard.lost().await);
    }
}

fn example_252() {
    fn example(guard: quorate::MultiLockGuard) -> quorate::Result<()> {
        guard.check()?;
        Ok(())
    }
}

fn example_253() {
    async fn example(client: quorate::Client, guard: quorate::MultiLockGuard) -> quorate::Result<()> {
        let done = client.txn(guard.txn().then(quorate::Op::put("/a", "1"))).await?.succeeded;
        Ok(())
    }
}

fn example_254() {
    async fn example(guard: quorate::MultiLockGuard) -> quorate::Result<()> {
        guard.release().await?;
        Ok(())
    }
}

// client/src/recipes/queue.rs
fn example_255() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let queue = client.queue("/mail/outgoing").capacity(1000);
        queue.push("to everybody").await?;
        let first = queue.pop().await?;
        Ok(())
    }
}

fn example_256() {
    async fn example(queue: quorate::Queue) -> quorate::Result<()> {
        if let Err(full) = queue.try_push("x").await? {
            println!("{full}");
        }
        Ok(())
    }
}

fn example_257() {
    async fn example(queue: quorate::Queue) -> quorate::Result<()> {
        queue.push("to everybody").await?;
        Ok(())
    }
}

fn example_258() {
    async fn example(queue: quorate::Queue) -> quorate::Result<()> {
        queue.try_push("to everybody").await?.expect("there is room");
        Ok(())
    }
}

fn example_259() {
    async fn example(queue: quorate::Queue) -> quorate::Result<()> {
        loop {
            let item = queue.pop().await?;
            println!("{}", String::from_utf8_lossy(&item));
        }
    }
}

fn example_260() {
    async fn example(queue: quorate::Queue) -> quorate::Result<()> {
        while let Some(item) = queue.try_pop().await? {
            println!("{} bytes", item.len());
        }
        Ok(())
    }
}

fn example_261() {
    async fn example(queue: quorate::Queue) -> quorate::Result<()> {
        println!("{}", queue.len().await?);
        Ok(())
    }
}

// client/src/reflector.rs
fn example_262() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use std::time::Duration;
        let config = client.reflector("/config").deadline(Duration::from_secs(30)).await?;
        Ok(())
    }
}

fn example_263() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let config = client.reflector("/config").await?;
        println!("{:?}", config.get("/config/db/url"));
        Ok(())
    }
}

fn example_264() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let config = client.reflector("/config").await?;
        let written = client.put("/config/a", "1").await?;
        config.wait_until(written.header.revision).await?;
        assert!(config.get("/config/a").is_some());
        Ok(())
    }
}

fn example_265() {
    fn example(config: quorate::Reflector) {
        let url = config.get("/config/db/url").map(|kv| kv.value);
    }
}

fn example_266() {
    fn example(config: quorate::Reflector) {
        let tree = config.snapshot();
        for kv in tree.iter() {
            println!("{} at {}", kv.key_text(), tree.revision());
        }
    }
}

fn example_267() {
    fn example(config: quorate::Reflector) {
        println!("{}", config.revision());
    }
}

fn example_268() {
    async fn example(config: quorate::Reflector) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let mut changes = config.changes();
        println!("begins with {} keys", changes.begins_with().len());
        while let Some(change) = changes.try_next().await? {
            match change {
                quorate::Change::Events(changes) => println!("{} events", changes.events.len()),
                quorate::Change::Reset(tree) => println!("anew with {} keys", tree.len()),
            }
        }
        Ok(())
    }
}

fn example_269() {
    async fn example(client: quorate::Client, config: quorate::Reflector) -> quorate::Result<()> {
        let written = client.put("/config/a", "1").await?;
        config.wait_until(written.header.revision).await?;
        Ok(())
    }
}

fn example_270() {
    fn example(config: quorate::Reflector) {
        let tree: quorate::Tree = config.snapshot();
        println!("{} keys at revision {}", tree.len(), tree.revision());
    }
}

fn example_271() {
    fn example(tree: quorate::Tree) {
        println!("{}", tree.revision());
    }
}

fn example_272() {
    fn example(tree: quorate::Tree) {
        println!("{:?}", tree.get("/config/a"));
    }
}

fn example_273() {
    fn example(tree: quorate::Tree) {
        for kv in tree.iter() {
            println!("{}", kv.key_text());
        }
    }
}

fn example_274() {
    fn example(tree: quorate::Tree) {
        println!("{}", tree.len());
    }
}

fn example_275() {
    fn example(tree: quorate::Tree) {
        println!("{}", tree.is_empty());
    }
}

fn example_276() {
    fn example(change: quorate::Change) {
        if let quorate::Change::Events(changes) = change {
            println!("revision {}", changes.revision);
        }
    }
}

fn example_277() {
    async fn example(config: quorate::Reflector) {
        let changes: quorate::Changes = config.changes();
    }
}

fn example_278() {
    fn example(config: quorate::Reflector) {
        println!("{} keys", config.changes().begins_with().len());
    }
}

// client/src/txn.rs
fn example_279() {
    use quorate::{Compare, Relation};
    let changed_three_times = Compare::version("/a", Relation::Greater, 3);
}

fn example_280() {
    use quorate::{Compare, Relation, Revision};
    let free = Compare::absent("/lock");
    let unchanged = Compare::mod_revision("/a", Relation::Equal, Revision(7));
    let all_old = Compare::version("/a/", Relation::Greater, 1).for_prefix();
}

fn example_281() {
    let compare = quorate::Compare::exists("/a");
}

fn example_282() {
    let compare = quorate::Compare::absent("/a");
}

fn example_283() {
    let compare = quorate::Compare::value_is("/a", "1");
}

fn example_284() {
    let compare = quorate::Compare::value("/a", quorate::Relation::NotEqual, "1");
}

fn example_285() {
    let compare = quorate::Compare::version("/a", quorate::Relation::Equal, 1);
}

fn example_286() {
    use quorate::{Compare, Relation, Revision};
    let compare = Compare::create_revision("/lock/mine", Relation::Equal, Revision(7));
}

fn example_287() {
    use quorate::{Compare, Relation, Revision};
    let compare = Compare::mod_revision("/a", Relation::Less, Revision(7));
}

fn example_288() {
    let compare = quorate::Compare::lease("/a", None);
}

fn example_289() {
    use quorate::{Compare, Relation};
    let compare = Compare::version("/a", Relation::Less, 2).for_range_to("/b");
}

fn example_290() {
    use quorate::{Compare, Relation};
    let compare = Compare::version("/a/", Relation::Less, 2).for_prefix();
}

fn example_291() {
    fn example(client: quorate::Client) {
        use quorate::{Op, Txn};
        let txn = Txn::new()
            .then(Op::put("/a", "1"))
            .then(client.put("/b", "2").expect_present().previous())
            .then(Op::prefix("/c/"));
    }
}

fn example_292() {
    let op = quorate::Op::get("/a");
}

fn example_293() {
    let op = quorate::Op::prefix("/a/");
}

fn example_294() {
    let op = quorate::Op::put("/a", "1");
}

fn example_295() {
    let op = quorate::Op::delete("/a");
}

fn example_296() {
    let op = quorate::Op::delete_subtree("/a");
}

fn example_297() {
    use quorate::{Compare, Op, Txn};
    let op = Op::txn(Txn::when(Compare::absent("/a")).then(Op::put("/a", "1")));
}

fn example_298() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::{Compare, Op, Txn};
        let taken = client
            .txn(Txn::when(Compare::absent("/leader")).then(Op::put("/leader", "me")).otherwise(Op::get("/leader")))
            .await?;
        println!("{}", if taken.succeeded { "mine" } else { "somebody else's" });
        Ok(())
    }
}

fn example_299() {
    let both = quorate::Txn::new().then(quorate::Op::put("/a", "1")).then(quorate::Op::put("/b", "2"));
}

fn example_300() {
    use quorate::{Compare, Txn};
    let one = Txn::when(Compare::exists("/a"));
    let two = Txn::when(vec![Compare::exists("/a"), Compare::absent("/b")]);
}

fn example_301() {
    use quorate::{Compare, Txn};
    let two = Txn::when(Compare::exists("/a")).and(Compare::absent("/b"));
}

fn example_302() {
    let txn = quorate::Txn::new().then(quorate::Op::put("/a", "1"));
}

fn example_303() {
    use quorate::{Compare, Op, Txn};
    let txn = Txn::when(Compare::absent("/a")).then(Op::put("/a", "1")).otherwise(Op::get("/a"));
}

fn example_304() {
    async fn example(client: quorate::Client, txn: quorate::Txn) -> quorate::Result<()> {
        let answer = client.txn(txn).deadline(std::time::Duration::from_secs(1)).await?;
        Ok(())
    }
}

fn example_305() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::{Op, Txn};
        client.txn(Txn::new().then(Op::put("/a", "1")).then(Op::put("/b", "2"))).await?;
        Ok(())
    }
}

fn example_306() {
    async fn example(client: quorate::Client, txn: quorate::Txn) -> quorate::Result<()> {
        for result in client.txn(txn).await?.results {
            println!("{result:?}");
        }
        Ok(())
    }
}

fn example_307() {
    fn example(answer: quorate::TxnResponse) {
        if let Some(quorate::OpResult::Get(Some(kv))) = answer.results.first() {
            println!("{}", kv.value_text());
        }
    }
}

// client/src/types.rs
fn example_308() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let written = client.put("/a", "1").await?;
        println!("at revision {}", written.header.revision);
        Ok(())
    }
}

fn example_309() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for kv in client.prefix("/config/").await?.kvs {
            println!("{} = {} (version {})", kv.key_text(), kv.value_text(), kv.version);
        }
        Ok(())
    }
}

fn example_310() {
    fn example(kv: quorate::KeyValue) {
        println!("{}", kv.key_text());
    }
}

fn example_311() {
    fn example(kv: quorate::KeyValue) {
        println!("{}", kv.value_text());
    }
}

fn example_312() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let name = String::from("/users/7");
        client.put(&name, "text").await?;
        client.put(format!("{name}/photo"), vec![0xff, 0xd8]).await?;
        client.put(b"any \x00 bytes", &[1, 2, 3][..]).await?;
        Ok(())
    }
}

// client/src/watch.rs
fn example_313() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let now = client.get("/config/db").await?.header.revision;
        let mut watch = client.watch("/config").subtree().from(now.next()).previous().start().await?;
        while let Some(changes) = watch.try_next().await? {
            for event in &changes.events {
                println!("{:?} {} at {}", event.kind, event.kv.key_text(), changes.revision);
            }
        }
        Ok(())
    }
}

fn example_314() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let mut watch = client.watch("/config/db/url").start().await?;
        Ok(())
    }
}

fn example_315() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let watch = client.watch("/config").subtree().start().await?;
        println!("from revision {}", watch.next_revision());
        Ok(())
    }
}

fn example_316() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::StreamExt as _;
        let mut watch: quorate::WatchStream = client.watch("/jobs").children().start().await?;
        match watch.next().await {
            Some(Ok(changes)) => println!("{} events", changes.events.len()),
            Some(Err(quorate::Error::Compacted { compact_revision, .. })) => println!("begin at {compact_revision}"),
            Some(Err(error)) => return Err(error),
            None => {}
        }
        Ok(())
    }
}

fn example_317() {
    async fn example(client: quorate::Client, watch: quorate::WatchStream) -> quorate::Result<()> {
        let next = watch.next_revision();
        drop(watch);
        let again = client.watch("/jobs").children().from(next).start().await?;
        Ok(())
    }
}

fn example_318() {
    async fn example(watch: quorate::WatchStream) {
        watch.request_progress();
    }
}

fn example_319() {
    fn example(changes: quorate::WatchEvents) {
        if changes.is_progress() {
            println!("all seen up to {}", changes.revision);
        }
    }
}

fn example_320() {
    fn example(changes: quorate::WatchEvents) {
        assert_eq!(changes.is_progress(), changes.events.is_empty());
    }
}

fn example_321() {
    fn example(event: quorate::Event) {
        if event.kind == quorate::EventKind::Delete && event.lease_ended {
            println!("{} expired", event.kv.key_text());
        }
    }
}

fn example_322() {
    fn example(event: quorate::Event) {
        match event.kind {
            quorate::EventKind::Put => println!("+ {}", event.kv.key_text()),
            quorate::EventKind::Delete => println!("- {}", event.kv.key_text()),
        }
    }
}

// client/src/write_id.rs
fn example_323() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let id: Option<quorate::WriteId> = client.put("/a", "1").await.err().and_then(|error| error.write_id());
        Ok(())
    }
}

fn example_324() {
    fn example(id: quorate::WriteId) {
        println!("write {} is in doubt", id.sequence());
    }
}
