//! Reads and writes that a session sends without waiting for replies.

use futures::future::join_all;
use quorate_tests::chaos::rng::Rng;
use quorate_zookeeper_wire::{Acl, AddWatchMode, Reply};

use super::*;
use crate::harness::TestCluster;

const PATHS: [&str; 3] = ["/a", "/a/b", "/c"];

/// A request, its reply, and the number of events that its session had got before that.
struct Exchange {
    request: Request,
    reply: Reply,
    events: usize,
}

impl Exchange {
    /// The path of a write that has taken effect.
    fn written(&self) -> Option<&str> {
        match &self.request {
            Request::Create(Create { path, .. }) | Request::SetData { path, .. } | Request::Delete { path, .. } => {
                self.reply.result.is_ok().then_some(path.as_str())
            }
            _ => None,
        }
    }
}

/// Sends all requests at once, and adds their exchanges to the earlier ones.
async fn pipeline(session: &mut Session, requests: Vec<Request>, exchanges: &mut Vec<Exchange>) {
    for request in &requests {
        session.0.send(request);
    }
    let mut events = exchanges.last().map_or(0, |last| last.events);
    for request in requests {
        let reply = loop {
            match session.next().await.unwrap() {
                Incoming::Event(_) => events += 1,
                Incoming::Reply(reply) => break reply,
            }
        };
        exchanges.push(Exchange { request, reply, events });
    }
}

fn random_request(rng: &Rng) -> Request {
    let path = *rng.choose(&PATHS);
    match rng.below(12) {
        0 | 1 => create(path),
        2 => delete(path),
        3 => Request::SetData { path: path.to_owned(), data: None, version: ANY_VERSION },
        4 | 5 => set(path, rng.below(100_000).to_string()),
        _ => get(path),
    }
}

/// A node after these writes, without its times.
fn node_after(writes: &[&Exchange], path: &str) -> Option<(Option<Bytes>, Stat)> {
    let (mut data, mut stat) = (None, Stat::default());
    for write in writes.iter().filter(|write| write.written().unwrap().starts_with(path)) {
        let zxid = write.reply.zxid;
        match (&write.request, write.written() == Some(path)) {
            (Request::Create(create), true) => {
                data = Some(create.data.clone());
                stat = Stat { czxid: zxid, mzxid: zxid, pzxid: zxid, ..Stat::default() };
            }
            (Request::SetData { data: new, .. }, true) => {
                data = Some(new.clone());
                stat = Stat { mzxid: zxid, version: stat.version + 1, ..stat };
            }
            (_, true) => data = None,
            (Request::SetData { .. }, false) => {}
            // A node has at most one child, which comes and goes.
            (_, false) => {
                stat = Stat { pzxid: zxid, cversion: stat.cversion + 1, num_children: 1 - stat.num_children, ..stat };
            }
        }
    }
    let data = data?;
    stat.data_length = data.as_ref().map_or(0, Bytes::len).try_into().unwrap();
    Some((data, stat))
}

/// `writes` are those of all sessions, in the order of their zxids.
fn check(session: &[Exchange], writes: &[&Exchange]) {
    let mut last_zxid = 0;
    for exchange in session {
        let Exchange { request, reply, events } = exchange;
        assert!(reply.zxid >= last_zxid + i64::from(exchange.written().is_some()), "{request:?} after {last_zxid}");
        last_zxid = reply.zxid;
        let earlier = &writes[..writes.partition_point(|write| write.reply.zxid <= reply.zxid)];
        assert!(*events >= earlier.len(), "{reply:?} has overtaken an event");
        if let Request::GetData { path, .. } = request {
            assert_eq!(*events, earlier.len(), "{reply:?} is older than an event");
            let shown = reply.result.clone().map(|response| {
                let Response::Data { data, stat } = response else { panic!("no data") };
                (data, Stat { ctime: 0, mtime: 0, ..stat })
            });
            assert_eq!(shown, node_after(earlier, path).ok_or(ErrorCode::NoNode), "{path} at {last_zxid}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_pipelined_read_shows_the_state_at_its_place() {
    let (cluster, rng) = (TestCluster::start().await, Rng::from_environment());
    let ports: Vec<_> = cluster.members.values().map(open).collect();
    let mut sessions = Vec::new();
    for port in ports.iter().chain(&ports) {
        let mut session = Session::new(port).await;
        session.ok(Request::AddWatch { path: "/".to_owned(), mode: AddWatchMode::Recursive.number() }).await;
        sessions.push((session, rng.named(sessions.len())));
    }
    let histories = join_all(sessions.into_iter().map(|(mut session, rng)| async move {
        let mut exchanges = Vec::new();
        for _ in 0..20 {
            let requests = (0..=rng.below(32)).map(|_| random_request(&rng)).collect();
            pipeline(&mut session, requests, &mut exchanges).await;
        }
        exchanges
    }))
    .await;

    let mut writes: Vec<_> = histories.iter().flatten().filter(|exchange| exchange.written().is_some()).collect();
    writes.sort_by_key(|write| write.reply.zxid);
    for history in &histories {
        check(history, &writes);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_behind_reads_share_a_log_entry() {
    let server = TestServer::single().await;
    let port = open(&server);
    let (mut session, mut exchanges) = (Session::new(&port).await, Vec::new());
    session.ok(create("/a")).await;
    let before = server.member.position().log_index;
    let requests = (0..100).flat_map(|number| [set("/a", number.to_string()), get("/a")]).collect();
    pipeline(&mut session, requests, &mut exchanges).await;

    for (number, pair) in exchanges.chunks(2).enumerate() {
        let Ok(Response::Stat(stat)) = pair[0].reply.result else { panic!("{:?}", pair[0].reply) };
        assert_eq!(pair[1].reply.result, Ok(Response::Data { data: Some(number.to_string().into()), stat }));
    }
    // The member's own jobs write entries too.
    let entries = server.member.position().log_index - before;
    assert!(entries < 10, "100 writes took {entries} entries");
}

/// A change of an ACL makes no revision, so history could not tell these reads apart.
#[tokio::test(flavor = "multi_thread")]
async fn a_pipelined_read_obeys_the_acl_at_its_place() {
    let server = TestServer::single().await;
    let port = open(&server);
    let (mut session, mut exchanges) = (Session::new(&port).await, Vec::new());
    let allow = |permissions| {
        let acl = vec![Acl { permissions, scheme: "world".to_owned(), id: "anyone".to_owned() }];
        Request::SetAcl { path: "/a".to_owned(), acl, aversion: ANY_VERSION }
    };
    let (admin, all) = (allow(16), allow(31));
    let requests = vec![create("/a"), get("/a"), admin, get("/a"), all, get("/a"), delete("/a"), get("/a")];
    pipeline(&mut session, requests, &mut exchanges).await;

    let reads = exchanges.into_iter().skip(1).step_by(2);
    let versions: Vec<_> = reads.map(|read| read.reply.result.map(|node| node.stat().unwrap().aversion)).collect();
    assert_eq!(versions, [Ok(0), Err(ErrorCode::NoAuth), Ok(2), Err(ErrorCode::NoNode)]);
}
