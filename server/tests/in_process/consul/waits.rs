//! How a blocking query ends: by a change, a time-out, its client, a stopping member, or a lost leader.

use futures::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;
use crate::harness::TestCluster;

async fn until_watches(server: &TestServer, wanted: u64) {
    until("a number of watches", || async {
        let watches = server.member.status().watches;
        if watches == wanted { Ok(()) } else { Err((watches, wanted)) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_ends_with_a_change_its_time_its_client_or_its_member() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    agent.put("kv/a", "1").await;
    let (index, idle) = (agent.get("kv/a").await.index(), server.member.status().watches);
    agent.get(&format!("kv/a?raw&index={}", index - 1)).await.is(200, "1");
    let timed_out = agent.get(&format!("kv/a?raw&index={index}&wait=20ms")).await;
    assert_eq!((timed_out.text().as_str(), timed_out.index()), ("1", index));

    let hanging_up = agent.begin_wait("kv/a", index).await;
    until_watches(&server, idle + 1).await;
    drop(hanging_up);
    until_watches(&server, idle).await;

    // After a restore, the index of a client can be ahead of all revisions.
    let waiting = [agent.begin_wait("kv/a?raw", index).await, agent.begin_wait("kv/a?raw&stale", u64::MAX).await];
    agent.put("kv/ab", "other").await;
    agent.put("kv/a", "2").await;
    for answer in join_all(waiting.map(WaitingQuery::answer)).await {
        assert!(answer.text() == "2" && answer.index() > index, "{answer:?}");
    }

    let index = agent.get("kv/a").await.index();
    let waiting = agent.begin_wait("kv/a?raw", index).await;
    server.owner.close();
    agent.port.drain(quorate_tests::wait::PATIENCE).await;
    let answer = waiting.answer().await;
    assert_eq!((answer.status, answer.index()), (200, index));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_that_leave_the_answer_as_it_is_do_not_each_cause_a_read() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    agent.put("kv/d/a", "").await;
    let waiting = agent.begin_wait("kv/d/?keys", agent.get("kv/d/?keys").await.index()).await;
    let reads = || u128::from(server.member.tasks().metrics.read_seconds.get_sample_count());
    let (began, before) = (std::time::Instant::now(), reads());
    for value in 0..100 {
        assert!(agent.put("kv/d/a", value.to_string()).await.is_true());
    }
    // Each rest lasts at least 50 ms, so this holds at any speed of the machine.
    let (count, count_max) = (reads() - before, 2 + began.elapsed().as_millis() / 50);
    assert!(count <= count_max, "{count} reads, at most {count_max}");
    agent.put("kv/d/b", "").await;
    assert_eq!(waiting.answer().await.json(), serde_json::json!(["d/a", "d/b"]));
    server.stop().await;
}

/// A balancer makes all clients come from one address.
#[tokio::test(flavor = "multi_thread")]
async fn five_thousand_queries_of_one_address_wait_within_the_default_limits() {
    const QUERIES: u64 = 5_000;
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    agent.put("kv/a", "old").await;
    let (index, idle) = (agent.get("kv/a").await.index(), server.member.status().watches);
    // In HTTP/2, the test needs no 10 000 open files. A few more queries have a connection each.
    let stream = TcpStream::connect(agent.address()).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    let (mut tasks, path) = (JoinSet::new(), format!("/v1/kv/a?raw&index={index}"));
    tasks.spawn(connection);
    let (mut streams, mut connections) = (Vec::new(), Vec::new());
    for _ in 0..QUERIES {
        let request = http::Request::get(format!("http://{}{path}", agent.address())).body(()).unwrap();
        streams.push(client.clone().ready().await.unwrap().send_request(request, true).unwrap().0);
    }
    for _ in 0..100 {
        let mut stream = TcpStream::connect(agent.address()).await.unwrap();
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        connections.push(stream);
    }
    until_watches(&server, idle + QUERIES + 100).await;
    agent.put("kv/a", "new").await;
    let body =
        async |stream: h2::client::ResponseFuture| stream.await.unwrap().into_body().data().await.unwrap().unwrap();
    assert!(join_all(streams.into_iter().map(body)).await.iter().all(|body| body == "new"));
    for mut stream in connections {
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.ends_with("\r\n\r\nnew"), "{answer}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_leader_answers_500_unless_the_query_is_stale() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let [cut_off, other] = cluster.others(leader)[..] else { panic!("there are two followers") };
    let (agent, at_other) = (TestAgent::at(&cluster[cut_off]), TestAgent::at(&cluster[other]));
    assert!(agent.put("kv/a", "1").await.is_true());
    let index = agent.get("kv/a").await.index();
    let (holder, stale) = (agent.begin_wait("kv/a", index).await, agent.begin_wait("kv/a?stale&raw", index).await);

    cluster.net.partition(&[cut_off], &[leader, other]);
    holder.answer().await.is(500, "No cluster leader");
    assert_eq!(agent.get("status/leader").await.json(), "");
    let old = agent.get("kv/a?stale").await;
    assert_eq!((old.status, old.header("x-consul-knownleader")), (200, "false"));
    assert!(old.header("x-consul-lastcontact").parse::<u64>().unwrap() > 0);
    agent.get("kv/a").await.is(500, "No cluster leader");

    assert!(at_other.put("kv/a", "2").await.is_true());
    cluster.net.heal();
    stale.answer().await.is(200, "2");
    cluster.stop().await;
}

/// Spring waits on its prefixes in turn, and never updates the index of an empty one.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_prefix_does_not_keep_a_client_with_an_old_index_waiting() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    assert!(agent.put("kv/config/shop/pool", "20").await.is_true());
    let first = agent.get("kv/config/application/?recurse").await.index();
    assert!(agent.put("kv/config/shop/pool", "40").await.is_true());

    let query = format!("kv/config/application/?recurse&wait=10m&index={first}");
    let answer = tokio::time::timeout(quorate_tests::wait::PATIENCE, agent.get(&query)).await.unwrap();
    assert_eq!((answer.status, answer.index()), (404, first + 1));

    let waiting = agent.begin_wait("kv/config/application/?recurse", answer.index()).await;
    assert!(agent.put("kv/config/shop/pool", "60").await.is_true());
    let answer = tokio::time::timeout(quorate_tests::wait::PATIENCE, waiting.answer()).await.unwrap();
    assert_eq!((answer.status, answer.index()), (404, first + 2));

    let waiting = agent.begin_wait("kv/config/application/?recurse", answer.index()).await;
    assert!(agent.put("kv/jobs/backup", "done").await.is_true());
    assert!(agent.put("kv/config/application/mode", "fast").await.is_true());
    let answer = waiting.answer().await;
    assert_eq!(answer.json()[0]["Key"], "config/application/mode");

    let waiting = agent.begin_wait("kv/services/?recurse", answer.index()).await;
    assert!(agent.put("kv/services/web/timeout", "5").await.is_true());
    let answer = tokio::time::timeout(quorate_tests::wait::PATIENCE, waiting.answer()).await.unwrap();
    assert_eq!(answer.json()[0]["Key"], "services/web/timeout");
}
