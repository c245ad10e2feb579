//! The examples that the documentation of the crate `quorate` has gained between 737f6eb and 9e8ea62.

// client/src/auth.rs
fn example_1() {
    async fn example(client: quorate::Client, root: String, alice: String) -> quorate::Result<()> {
        use quorate::{Access, Grant, KeySet};
        let auth = client.auth();
        auth.user_add("root", root).await?;
        auth.grant_role("root", "root").await?;
        auth.role_add("config").await?;
        auth.grant("config", Grant::keys(Access::Read, KeySet::subtree("/config"))).await?;
        auth.user_add("alice", alice).await?;
        auth.grant_role("alice", "config").await?;
        auth.enable().await?;
        Ok(())
    }
}

fn example_2() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for user in client.auth().users().await? {
            println!("{}: {}", user.name, user.roles.join(", "));
        }
        Ok(())
    }
}

fn example_3() {
    async fn example(client: quorate::Client, password: String) -> quorate::Result<()> {
        if let Some(session) = client.auth().log_in("alice", password).await? {
            println!("authorization: Bearer {}", session.token);
        }
        Ok(())
    }
}

fn example_4() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let status = client.auth().status().await?;
        println!("enabled: {}, logged in as {:?}", status.enabled, status.user);
        Ok(())
    }
}

fn example_5() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.auth().enable().await?;
        Ok(())
    }
}

fn example_6() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.auth().disable().await?;
        Ok(())
    }
}

fn example_7() {
    async fn example(client: quorate::Client, password: String) -> quorate::Result<()> {
        client.auth().user_add("alice", password).await?;
        Ok(())
    }
}

fn example_8() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.auth().user_add_without_password("billing").await?;
        Ok(())
    }
}

fn example_9() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.auth().user_delete("alice").await?;
        Ok(())
    }
}

fn example_10() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let users = client.auth().users().await?;
        Ok(())
    }
}

fn example_11() {
    async fn example(client: quorate::Client, password: String) -> quorate::Result<()> {
        client.auth().set_password("alice", password).await?;
        Ok(())
    }
}

fn example_12() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.auth().remove_password("billing").await?;
        Ok(())
    }
}

fn example_13() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.auth().grant_role("alice", "config").await?;
        Ok(())
    }
}

fn example_14() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.auth().revoke_role("alice", "config").await?;
        Ok(())
    }
}

fn example_15() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.auth().role_add("config").await?;
        Ok(())
    }
}

fn example_16() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.auth().role_delete("config").await?;
        Ok(())
    }
}

fn example_17() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for role in client.auth().roles().await? {
            println!("{}: {:?}", role.name, role.grants);
        }
        Ok(())
    }
}

fn example_18() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::{Access, Grant, KeySet};
        client.auth().grant("config", Grant::keys(Access::ReadWrite, KeySet::subtree("/config"))).await?;
        client.auth().grant("backup", Grant::Snapshot).await?;
        Ok(())
    }
}

fn example_19() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::{Access, Grant, KeySet};
        client.auth().revoke("config", Grant::keys(Access::ReadWrite, KeySet::subtree("/config"))).await?;
        Ok(())
    }
}

fn example_20() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let days_90 = std::time::Duration::from_secs(90 * 24 * 3600);
        let created = client.auth().token_create("config", days_90, "the web server").await?;
        println!("{}", created.token);
        Ok(())
    }
}

fn example_21() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        for token in client.auth().tokens().await? {
            println!("{} for {}: {}", token.id, token.role, token.note);
        }
        Ok(())
    }
}

fn example_22() {
    async fn example(client: quorate::Client, id: quorate::ApiTokenId) -> quorate::Result<()> {
        client.auth().token_revoke(id).await?;
        Ok(())
    }
}

fn example_23() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::{Access, Grant, KeySet};
        let answer = client.auth().can("alice", Grant::keys(Access::Write, KeySet::key("/config/db"))).await?;
        println!("{}: {}", answer.allowed, answer.reason);
        Ok(())
    }
}

// client/src/auth/types.rs
fn example_24() {
    use quorate::{Access, Grant, KeySet};
    let grants = [Grant::keys(Access::Read, KeySet::prefix("/jobs/")), Grant::Cluster];
}

// client/src/client.rs
fn example_25() {
    fn example(client: quorate::Client) -> quorate::Result<()> {
        let channel: tonic::transport::Channel = client.channel_of("10.0.0.7:2379")?;
        Ok(())
    }
}

// client/src/config.rs
fn example_26() {
    let tls = quorate::Tls::new().ca_file("ca.crt").identity_files("client.crt", "client.key");
    let builder = quorate::Client::builder().endpoints(["10.0.0.1,10.0.0.2"]).tls(tls);
}

fn example_27() {
    async fn example(password: String) -> quorate::Result<()> {
        let client = quorate::Client::builder().endpoints(["https://n1"]).user("alice", password).connect().await?;
        Ok(())
    }
}

fn example_28() {
    async fn example(token: String) -> quorate::Result<()> {
        let client = quorate::Client::builder().endpoints(["https://n1"]).token(token).connect().await?;
        Ok(())
    }
}

// client/src/discovery/balance.rs
fn example_29() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let channel: quorate::ServiceChannel = client.service("orders").zone("eu-1").channel().await?;
        // It serves any generated client, for example `OrdersClient::new(channel.clone())`.
        for each in channel.snapshot().instances {
            println!("{} {:?}, {} calls in flight", each.instance.id, each.breaker, each.in_flight);
        }
        Ok(())
    }
}

fn example_30() {
    fn example(channel: quorate::ServiceChannel) {
        let now = channel.snapshot();
        println!("{} instances, cluster reachable: {}", now.instances.len(), now.following);
    }
}

// client/src/discovery/balance/breaker.rs
fn example_31() {
    fn example(channel: quorate::ServiceChannel) {
        let open =
            channel.snapshot().instances.iter().filter(|each| each.breaker == quorate::BreakerState::Open).count();
        println!("{open} instances get no calls");
    }
}

// client/src/discovery/instance.rs
fn example_32() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let all = client.service("orders").worst(quorate::Health::Maintenance).resolve().await?;
        println!("{} are healthy", all.instances.iter().filter(|each| each.health == quorate::Health::Passing).count());
        Ok(())
    }
}

// client/src/discovery/register.rs
fn example_33() {
    async fn example(client: quorate::Client) {
        let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
        let register = client.register(instance);
        let mut status = register.subscribe();
        tokio::spawn(async move {
            while status.changed().await.is_ok() {
                println!("{:?}", status.borrow_and_update().last_error);
            }
        });
    }
}

fn example_34() {
    fn example(registration: quorate::Registration) {
        if registration.status().state == quorate::RegistrationState::Lost {
            eprintln!("callers cannot find this instance");
        }
    }
}

fn example_35() {
    fn example(registration: quorate::Registration) {
        println!("registered again {} times", registration.status().renewals);
    }
}

// client/src/discovery/service.rs
fn example_36() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let resolved = client.service("orders").resolve().await?;
        if resolved.protected {
            println!("many instances expired at once; they are included");
        }
        Ok(())
    }
}

// client/src/discovery/watch.rs
fn example_37() {
    fn example(change: quorate::ServiceChange) {
        for instance in &change.changed {
            println!("{} is {}", instance.id, instance.health);
        }
        for id in &change.removed {
            println!("{id} was removed");
        }
    }
}

// client/src/election.rs
fn example_38() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let mut leaders = client.election("services/billing").observe();
        while let Some(now) = leaders.try_next().await? {
            match now {
                Some(leader) => println!("{} leads", leader.value_text()),
                None => println!("there is no leader"),
            }
        }
        Ok(())
    }
}

// client/src/error.rs
fn example_39() {
    async fn example(client: quorate::Client) {
        if let Err(error) = client.put("/a", "1").await
            && error.happened() == quorate::Happened::Unknown
        {
            println!("read /a, or repeat the write under its id");
        }
    }
}

fn example_40() {
    async fn example(client: quorate::Client) {
        use quorate::ErrorKind;
        if let Err(error) = client.get("/a").await {
            match error.kind() {
                ErrorKind::Retry | ErrorKind::RetrySameId => println!("try again later: {error}"),
                ErrorKind::FixRequest | ErrorKind::Reacquire | ErrorKind::GiveUp => println!("do not repeat: {error}"),
            }
        }
    }
}

fn example_41() {
    async fn example(client: quorate::Client) {
        if let Err(error) = client.put("/a", "1").expect_absent().await
            && error.reason() == Some(quorate::Reason::Precondition)
        {
            println!("another client has created the key");
        }
    }
}

fn example_42() {
    async fn example(client: quorate::Client) {
        if let Err(error) = client.put("/a", "1").expect_absent().await
            && error.is_precondition()
        {
            println!("/a already exists");
        }
    }
}

// client/src/kv/point.rs
fn example_43() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        if client.delete("/a").await?.deleted == 0 {
            println!("the key did not exist");
        }
        Ok(())
    }
}

// client/src/lease.rs
fn example_44() {
    async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
        match client.lease_time_to_live(id).await?.remaining {
            Some(left) => println!("{left:?}"),
            None => println!("the lease does not exist"),
        }
        Ok(())
    }
}

// client/src/lock.rs
fn example_45() {
    fn example(guard: quorate::LockGuard) {
        if guard.mode() == quorate::LockMode::Exclusive {
            println!("no other client holds it");
        }
    }
}

fn example_46() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        match client.lock("jobs/nightly").try_acquire().await? {
            Some(guard) => guard.release().await?,
            None => println!("another client holds the lock"),
        }
        Ok(())
    }
}

// client/src/lock/describe.rs
fn example_47() {
    async fn example(client: quorate::Client, token: quorate::Token) -> quorate::Result<()> {
        match client.lock_force_release("jobs/nightly").token(token).await? {
            Some(taken) => println!("taken from {}", taken.owner),
            None => println!("no client holds it with that token"),
        }
        Ok(())
    }
}

// client/src/lock/guard.rs
fn example_48() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::Op;
        let guard = client.lock("jobs/nightly").acquire().await?;
        tokio::select! {
            _ = guard.lost() => return guard.check(),
            () = async { /* work */ } => {}
        }
        let written = client.txn(guard.txn().then(Op::put("/jobs/nightly/last", "today"))).await?;
        println!("{}", if written.succeeded { "written" } else { "not written: the lock was lost" });
        guard.release().await?;
        Ok(())
    }
}

// client/src/recipes.rs
fn example_49() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        client.queue("/mail/outgoing").push("hello").await?;
        Ok(())
    }
}

// client/src/recipes/counter.rs
fn example_50() {
    async fn example(counter: quorate::Counter) -> quorate::Result<()> {
        match counter.compare_and_set(7, 0).await? {
            Ok(()) => println!("reset"),
            Err(now) => println!("the counter is {now}"),
        }
        Ok(())
    }
}

// client/src/recipes/multi_lock.rs
fn example_51() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::Op;
        let both = client.multi_lock(["accounts/8", "accounts/7"]).acquire().await?;
        let transfer = both.txn().then(Op::put("/accounts/7", "90")).then(Op::put("/accounts/8", "110"));
        if !client.txn(transfer).await?.succeeded {
            println!("nothing was written: a lock was lost");
        }
        both.release().await?;
        Ok(())
    }
}

// client/src/recipes/queue.rs
fn example_52() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        let queue = client.queue("/mail/outgoing").capacity(1000);
        queue.push("hello").await?;
        let first = queue.pop().await?;
        Ok(())
    }
}

// client/src/reflector.rs
fn example_53() {
    async fn example(config: quorate::Reflector) -> quorate::Result<()> {
        use futures::TryStreamExt as _;
        let mut changes = config.changes();
        println!("starts with {} keys", changes.begins_with().len());
        while let Some(change) = changes.try_next().await? {
            match change {
                quorate::Change::Events(changes) => println!("{} events", changes.events.len()),
                quorate::Change::Reset(tree) => println!("a new tree with {} keys", tree.len()),
            }
        }
        Ok(())
    }
}

// client/src/tls.rs
fn example_54() {
    async fn example() -> quorate::Result<()> {
        let tls = quorate::Tls::new().ca_file("ca.crt").identity_files("client.crt", "client.key");
        let client = quorate::Client::builder().endpoints(["10.0.0.7:2379"]).tls(tls).connect().await?;
        Ok(())
    }
}

fn example_55() {
    let builder = quorate::Client::builder().endpoints(["n1.example"]).tls(quorate::Tls::new());
}

fn example_56() {
    let tls = quorate::Tls::new().ca_file("ca.crt").server_name("n1.example");
    let builder = quorate::Client::builder().endpoints(["127.0.0.1:12379"]).tls(tls);
}

// client/src/tls/fault.rs
fn example_57() {
    async fn example(client: quorate::Client) {
        if let Err(quorate::Error::Tls { fault: quorate::TlsFault::Expired, endpoint, .. }) = client.get("/a").await {
            println!("renew the certificate of {endpoint}");
        }
    }
}

// client/src/txn.rs
fn example_58() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use quorate::{Compare, Op, Txn};
        let taken = client
            .txn(Txn::when(Compare::absent("/leader")).then(Op::put("/leader", "me")).otherwise(Op::get("/leader")))
            .await?;
        println!("{}", if taken.succeeded { "this process leads" } else { "another process leads" });
        Ok(())
    }
}

// client/src/watch.rs
fn example_59() {
    async fn example(client: quorate::Client) -> quorate::Result<()> {
        use futures::StreamExt as _;
        let mut watch: quorate::WatchStream = client.watch("/jobs").children().start().await?;
        match watch.next().await {
            Some(Ok(changes)) => println!("{} events", changes.events.len()),
            Some(Err(quorate::Error::Compacted { compact_revision, .. })) => {
                println!("the oldest is {compact_revision}")
            }
            Some(Err(error)) => return Err(error),
            None => {}
        }
        Ok(())
    }
}
