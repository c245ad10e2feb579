//! Three candidates and one leader. The leader first resigns, and the next one loses its session.
//!
//! The example needs a cluster on 127.0.0.1:2379 (`quorate serve`), or the endpoints in `QUORATE_ENDPOINTS`. It ends by
//! itself, with an error if a step has an unexpected result.

use std::time::{Duration, Instant};

use futures::StreamExt as _;
use quorate::{Client, Election, ErrorKind, Leader, Leaders, Op};

type Error = Box<dyn std::error::Error>;

/// The time after which another candidate replaces a silent leader.
const TTL: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<(), Error> {
    let name = format!("examples/election-{:08x}", rand::random::<u32>());
    let observer = connect().await?;
    let mut leaders = observer.election(&name).observe();

    // Each candidate has its own client. In practice, each is a separate program.
    let (ada, bob, cat) = (connect().await?, connect().await?, connect().await?);
    let candidate = |client: &Client| -> Election { client.election(&name).ttl(TTL) };

    let first = candidate(&ada).campaign("ada").await?;
    let leader = next_leader(&mut leaders).await?;
    println!("{} leads in term {}", leader.value_text(), leader.term);
    check(leader.term == first.term(), "the observer sees the leader's term")?;

    // The other candidates wait in the queue, in the order of their arrival.
    let (bobs, cats) = (candidate(&bob), candidate(&cat));
    let second = tokio::spawn(async move { bobs.campaign("bob").await });
    in_queue(&observer, &name, 2).await?;
    let third = tokio::spawn(async move { cats.campaign("cat").await });
    in_queue(&observer, &name, 3).await?;

    let resigned = Instant::now();
    first.resign().await?;
    let second = second.await??;
    println!("ada resigns; bob leads in term {} after {} ms", second.term(), resigned.elapsed().as_millis());
    check(next_leader(&mut leaders).await?.value_text() == "bob", "the first waiting candidate leads next")?;

    // Bob's session ends without his knowledge, as after a pause longer than its time to live.
    let session = second.lease();
    observer.lease_revoke(session).await?;
    let third = third.await??;
    println!("bob's session ends; cat leads in term {}", third.term());
    check(third.term() > second.term(), "terms only grow")?;

    // Bob still tries to write, and the cluster refuses it.
    let key = format!("/{name}/shards");
    let late = bob.txn(second.txn().then(Op::put(&key, "bob's"))).await?;
    check(!late.succeeded, "a former leader cannot write")?;
    let written = cat.txn(third.txn().then(Op::put(&key, "cat's"))).await?;
    check(written.succeeded, "the leader can write")?;
    println!("bob's late write is refused, cat's is taken: {key} = {}", value(&observer, &key).await?);
    let lost = tokio::time::timeout(PATIENCE, second.lost()).await?;
    println!("bob learns that he lost the leadership: {lost}");
    match second.proclaim("still bob").await {
        Err(error) if error.kind() == ErrorKind::Reacquire => {}
        other => return Err(format!("bob could still proclaim: {other:?}").into()),
    }

    third.resign().await?;
    observer.delete(&key).await?;
    println!("There was one leader at a time, and the terms only grew.");
    Ok(())
}

async fn connect() -> quorate::Result<Client> {
    let endpoints = std::env::var("QUORATE_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:2379".to_owned());
    Client::builder().endpoints(endpoints.split(',')).deadline(PATIENCE).connect().await
}

/// The next leader. Times without a leader are skipped.
async fn next_leader(leaders: &mut Leaders) -> Result<Leader, Error> {
    loop {
        let next = tokio::time::timeout(PATIENCE, leaders.next()).await?.ok_or("the stream of leaders ended")?;
        if let Some(leader) = next? {
            return Ok(leader);
        }
    }
}

/// Waits until the election has this many candidates.
async fn in_queue(client: &Client, name: &str, candidates: u64) -> Result<(), Error> {
    let until = Instant::now() + PATIENCE;
    while client.prefix(format!("{name}/")).count().await? < candidates {
        check(Instant::now() < until, "the candidates join the queue")?;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn value(client: &Client, key: &str) -> Result<String, Error> {
    let value = client.get(key).await?.into_value().unwrap_or_default();
    Ok(String::from_utf8_lossy(&value).into_owned())
}

fn check(holds: bool, claim: &str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(format!("this does not hold: {claim}").into()) }
}
