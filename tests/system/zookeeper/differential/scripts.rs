//! The parts of the protocol that are no steps: handshakes, timers, SASL and four-letter words.
//!
//! Each script runs at one server and returns lines. Both servers must give the same lines.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::zookeeper::{Connection, connect, session, word};
use quorate_zookeeper_wire::{
    ClientError, ConnectRequest, Create, CreateOp, Incoming, Mode, Request, Response, WriteItem,
};

/// The user of the SASL exchange, in a file that both servers read.
pub const JAAS: &str =
    "Server {\n org.apache.zookeeper.server.auth.DigestLoginModule required\n user_ann=\"one\";\n};\n";

pub async fn all(address: &str) -> Vec<String> {
    let (handshakes, expiry, removals, sasl, words) =
        tokio::join!(handshakes(address), expiry(address), removals(address), sasl(address), words(address));
    [handshakes, expiry, removals, sasl, words].concat()
}

async fn succeeds(client: &mut Connection, request: impl Into<Request>) -> Response {
    client.call(&request.into()).await.unwrap().result.unwrap()
}

async fn next(client: &mut Connection) -> String {
    match tokio::time::timeout(PATIENCE, client.next()).await.expect("a frame or a close") {
        Ok(Incoming::Event(event)) => format!("{} {}", event.kind, event.path),
        Ok(Incoming::Reply(reply)) => format!("{:?} with zxid {}", reply.result, reply.zxid),
        Err(error) if error.is_connection_loss() => "closed".to_owned(),
        Err(error) => error.to_string(),
    }
}

fn create(path: &str, mode: Mode) -> WriteItem {
    WriteItem::Create(Create::new(path, None, mode))
}

async fn answer(address: &str, request: &ConnectRequest) -> String {
    match connect(address, request).await {
        Ok(client) => {
            let session = client.session();
            let (is_resumed, password_bytes) = (session.session_id == request.session_id, session.password.len());
            format!("{} ms, resumed: {is_resumed}, {password_bytes} bytes, {:?}", session.timeout_ms, session.read_only)
        }
        Err(ClientError::Expired) => "expired".to_owned(),
        Err(error) => panic!("the handshake at {address} failed: {error}"),
    }
}

async fn handshakes(address: &str) -> Vec<String> {
    let (live, mut ended) = (session(address).await.unwrap(), session(address).await.unwrap());
    succeeds(&mut ended, Request::CloseSession).await;
    let (new, resume) = (ConnectRequest::new_session, live.resume_request());
    let mut lines = Vec::new();
    for (name, request) in [
        ("a usual timeout", new(30_000)),
        ("a short timeout", new(1)),
        ("a negative timeout", new(-5)),
        ("a long timeout", new(i32::MAX)),
        ("no readOnly", ConnectRequest { read_only: None, ..new(30_000) }),
        ("readOnly", ConnectRequest { read_only: Some(true), ..new(30_000) }),
        ("no password", ConnectRequest { password: Bytes::new(), ..new(30_000) }),
        ("a wrong password", ConnectRequest { password: vec![1; 16].into(), ..resume.clone() }),
        ("a short password", ConnectRequest { password: resume.password.slice(..8), ..resume.clone() }),
        ("an unknown session", ConnectRequest { session_id: 77, ..resume.clone() }),
        ("a negative session", ConnectRequest { session_id: -77, ..resume.clone() }),
        ("a closed session", ended.resume_request()),
        ("a resume", resume),
    ] {
        lines.push(format!("{name}: {}", answer(address, &request).await));
    }
    lines
}

/// A silent session loses its node and its connection.
async fn expiry(address: &str) -> Vec<String> {
    let mut watcher = session(address).await.unwrap();
    succeeds(&mut watcher, create("/expiry", Mode::Persistent)).await;
    for mode in [0, 1] {
        succeeds(&mut watcher, Request::AddWatch { path: "/expiry".to_owned(), mode }).await;
    }
    // On a busy machine, the short session may end before its create.
    let mut silent = until("an ephemeral node", || async {
        let mut silent = connect(address, &ConnectRequest::new_session(3_000)).await?;
        silent.call(&create("/expiry/node", Mode::Ephemeral).into()).await.map(|reply| (silent, reply))
    })
    .await
    .0;
    let mut lines = Vec::new();
    for _ in 0..4 {
        lines.push(next(&mut watcher).await);
    }
    lines.extend([next(&mut silent).await, answer(address, &silent.resume_request()).await]);
    assert_eq!(lines[2..], ["deleted /expiry/node", "children changed /expiry", "closed", "expired"], "at {address}");
    lines
}

/// Emptied containers and old TTL nodes go, also one after the other. The other nodes stay.
async fn removals(address: &str) -> Vec<String> {
    let mut client = session(address).await.unwrap();
    let with_ttl = |path: &str, ttl_ms| {
        WriteItem::Create(Create { op: CreateOp::Ttl { ttl_ms }, ..Create::new(path, None, Mode::Ttl) })
    };
    let mut items = vec![create("/timers", Mode::Persistent)];
    let containers = ["/unused", "/full", "/outer", "/outer/inner", "/emptied"];
    items.extend(containers.map(|name| create(&format!("/timers{name}"), Mode::Container)));
    items.extend(
        [("/timers/old", 1), ("/timers/young", 3_600_000), ("/timers/parent", 1)].map(|(path, ms)| with_ttl(path, ms)),
    );
    let children = ["/timers/outer/inner/x", "/timers/emptied/x", "/timers/full/x", "/timers/parent/x"];
    items.extend(children.map(|path| create(path, Mode::Persistent)));
    let delete = |path: &str| WriteItem::Delete { path: path.to_owned(), version: -1 };
    items.push(delete(children[1]));
    succeeds(&mut client, Request::AddWatch { path: "/timers".to_owned(), mode: 1 }).await;
    succeeds(&mut client, Request::Multi(items)).await;
    succeeds(&mut client, delete(children[0])).await;
    // The outer container goes in a later search than the inner one. So a whole search has passed the other nodes.
    let mut events = BTreeSet::new();
    while !["outer", "old", "emptied"].iter().all(|name| events.contains(&format!("deleted /timers/{name}"))) {
        let event = next(&mut client).await;
        assert_ne!(event, "closed");
        events.insert(event);
    }
    let listed = succeeds(&mut client, Request::GetChildren2 { path: "/timers".to_owned(), watch: false }).await;
    let Response::Children2 { mut names, stat } = listed else { panic!("{listed:?}") };
    names.sort();
    assert_eq!(names, ["full", "parent", "unused", "young"], "at {address}");
    events.into_iter().chain([format!("cversion {}", stat.cversion)]).collect()
}

/// The challenge, and the end of an exchange with a wrong password. The tests with real clients have the right one.
async fn sasl(address: &str) -> Vec<String> {
    let mut client = session(address).await.unwrap();
    let Response::Sasl { token: Some(token) } = succeeds(&mut client, Request::Sasl { token: Bytes::new() }).await
    else {
        panic!("{address} sent no challenge");
    };
    let challenge = String::from_utf8(token.to_vec()).unwrap();
    let nonce = challenge.split('"').nth(3).unwrap();
    let response = format!(
        "charset=utf-8,username=\"ann\",realm=\"zk-sasl-md5\",nonce=\"{nonce}\",nc=00000001,cnonce=\"abc\",\
         digest-uri=\"zookeeper/zk-sasl-md5\",response={:032},qop=auth",
        0
    );
    client.send(&Request::Sasl { token: response.into() });
    let (refusal, end) = (next(&mut client).await, next(&mut client).await);
    vec![challenge.replace(nonce, "…"), refusal, end, answer(address, &client.resume_request()).await]
}

/// The names in each answer, and the values that tools compare.
async fn words(address: &str) -> Vec<String> {
    let mut lines = vec![word(address, "ruok").await.unwrap(), word(address, "isro").await.unwrap()];
    let summary = word(address, "srvr").await.unwrap();
    lines.extend(summary.lines().map(|line| line.split(':').next().unwrap().to_owned()));
    for (asked, wanted) in [
        ("srvr", &["Zookeeper version: 3.9.5-"][..]),
        ("stat", &["Zookeeper version: 3.9.5-", "Clients:", "Mode: ", "Zxid: 0x"]),
        ("envi", &["Environment:", "zookeeper.version=3.9.5-"]),
        ("conf", &["clientPort=", "tickTime=", "minSessionTimeout=1000", "maxSessionTimeout=600000", "serverId="]),
        ("mntr", &["zk_version\t3.9.5-", "zk_server_state\t", "zk_znode_count\t", "zk_watch_count\t"]),
        ("mntr", &["zk_num_alive_connections\t", "zk_outstanding_requests\t", "zk_avg_latency\t"]),
    ] {
        let answer = word(address, asked).await.unwrap();
        for start in wanted {
            assert!(
                answer.lines().any(|line| line.starts_with(start)),
                "{asked} at {address} lacks {start}:\n{answer}"
            );
        }
    }
    lines
}
