//! `quorate import zookeeper`: the guide against ZooKeeper itself, and refusals and faults against a second Quorate.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use quorate_tests::address::{free, loopback};
use quorate_tests::certificates::{Authority, wanted};
use quorate_tests::cluster::Cluster;
use quorate_tests::zookeeper::Reference;
use quorate_zookeeper_wire::{
    ANY_VERSION, Acl, Client, ConnectRequest, Create, CreateOp, Incoming, Mode, REQUEST_BYTES_MAX, Request, Response,
    Stat, WriteItem, permission, split_frame,
};
use serde_json::{Value as Json, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::migration::{assert_ends, begins_as_shown, guide, shell};

/// The hash is that of `super:secret`.
const SUPERUSER: &str = "-Dzookeeper.DigestAuthenticationProvider.superDigest=super:lK75jTNcA+U9vtVEw5vB51mj/w4=";

/// A session that is logged in as `ann`.
struct Session(Client<TcpStream>);

/// All that an import must keep of a node.
#[derive(Debug, PartialEq)]
struct Kept {
    data: Option<Bytes>,
    acl: Vec<Acl>,
    stat: Stat,
}

impl Session {
    async fn open(address: &str) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut session = Self(Client::connect(stream, &ConnectRequest::new_session(600_000)).await.unwrap());
        session.ok(Request::Auth { scheme: "digest".to_owned(), credentials: "ann:pw".into() }).await;
        session
    }

    /// Pipelines requests that must succeed.
    async fn all(&mut self, requests: impl IntoIterator<Item = Request>) -> Vec<Response> {
        let sent: Vec<_> = requests.into_iter().map(|request| (self.0.send(&request), request)).collect();
        let mut responses = Vec::new();
        for (_, request) in sent {
            let Incoming::Reply(reply) = self.0.next().await.unwrap() else { panic!("an event without a watch") };
            responses.push(reply.result.unwrap_or_else(|code| panic!("{code}: {:?}", request.path())));
        }
        responses
    }

    async fn ok(&mut self, request: Request) -> Response {
        self.all([request]).await.remove(0)
    }

    /// Creates a sequential child, and returns its path and its czxid.
    async fn append(&mut self, parent: &str) -> (String, i64) {
        match self.ok(Request::Create(Create::new(format!("{parent}/"), None, Mode::Sequential))).await {
            Response::Created { path, stat } => (path, stat.czxid),
            other => panic!("{other:?}"),
        }
    }

    /// The persistent nodes at and below a path, without their zxids. Ephemeral children count as deleted.
    async fn nodes(&mut self, top: &str) -> BTreeMap<String, Kept> {
        let (mut nodes, mut level) = (BTreeMap::<String, Kept>::new(), vec![(top.to_owned(), String::new())]);
        while !level.is_empty() {
            let reads = level.iter().flat_map(|(path, _)| {
                let (data, children) = (path.clone(), path.clone());
                let children = Request::GetChildren { path: children, watch: false };
                [Request::GetData { path: data, watch: false }, Request::GetAcl { path: path.clone() }, children]
            });
            let responses = self.all(reads).await;
            for ((path, parent), read) in std::mem::take(&mut level).into_iter().zip(responses.chunks(3)) {
                let [Response::Data { data, stat }, Response::Acl { acl, .. }, Response::Children(names)] = read else {
                    panic!("{read:?}");
                };
                if stat.ephemeral_owner != 0 {
                    let parent = &mut nodes.get_mut(&parent).unwrap().stat;
                    (parent.cversion, parent.num_children) = (parent.cversion + 1, parent.num_children - 1);
                    continue;
                }
                let children = names.iter().map(|name| format!("{}/{name}", path.trim_end_matches('/')));
                level.extend(children.filter(|child| child != "/zookeeper").map(|child| (child, path.clone())));
                let stat = Stat { czxid: 0, mzxid: 0, pzxid: 0, ..*stat };
                nodes.insert(path, Kept { data: data.clone(), acl: acl.clone(), stat });
            }
        }
        nodes
    }

    /// Asserts that both have the same nodes, and returns their number.
    async fn assert_same(&mut self, other: &mut Self, top: &str) -> usize {
        let (ours, theirs) = (self.nodes(top).await, other.nodes(top).await);
        ours.iter().zip(&theirs).for_each(|(our, their)| assert_eq!(our, their));
        assert_eq!(ours.len(), theirs.len());
        ours.len()
    }
}

fn create(path: &str, data: Option<&str>, mode: Mode) -> Request {
    Request::Create(Create::new(path, data.map(|data| data.to_owned().into()), mode))
}

fn set(path: &str, data: Option<&str>) -> Request {
    Request::SetData { path: path.to_owned(), data: data.map(|data| data.to_owned().into()), version: ANY_VERSION }
}

fn delete(path: &str) -> Request {
    Request::Delete { path: path.to_owned(), version: ANY_VERSION }
}

/// Gives all rights to `ann`, and these to all others.
fn protect(path: &str, others: i32) -> Request {
    let acl = vec![Acl::new(permission::ALL, "auth", ""), Acl::new(permission::READ, "ip", "10.0.0.0/8")];
    Request::SetAcl { path: path.to_owned(), acl: [acl, vec![Acl::anyone(others)]].concat(), aversion: ANY_VERSION }
}

/// Creates 1 108 persistent nodes at and below `/app`, which is more than one batch or page, and an ephemeral one.
async fn fill(source: &mut Session) {
    let parents = ["/app", "/app/null", "/app/queue", "/app/many"].map(|path| create(path, None, Mode::Persistent));
    source.all(parents).await;
    let item = |n: usize| WriteItem::Create(Create::new("/app/many/", Some(n.to_string().into()), Mode::Sequential));
    let ttl = Create { op: CreateOp::Ttl { ttl_ms: 3_600_000 }, ..Create::new("/app/ttl", None, Mode::Ttl) };
    let changes = [
        Request::Multi((0..1_100).map(item).collect()),
        Request::Create(ttl),
        create("/app/container", None, Mode::Container),
        create("/app/ä b", Some(""), Mode::Persistent),
        create("/app/config", Some("1"), Mode::Persistent),
        set("/app/config", None),
        set("/app/config", Some("3")),
        create("/app/queue/", None, Mode::Sequential),
        delete("/app/queue/0000000000"),
        create("/app/queue/", None, Mode::EphemeralSequential),
    ];
    source.all(changes).await;
}

async fn import(cluster: &Cluster, flags: &str) -> (i32, String) {
    shell(cluster, cluster.dir(), &format!("quorate import zookeeper {flags}")).await
}

/// The counts of a successful import with JSON output: nodes, written, deleted and ephemeral.
#[track_caller]
fn counts((code, said): &(i32, String)) -> Json {
    assert_eq!(*code, 0, "{said}");
    let all: Json = serde_json::Deserializer::from_str(said).into_iter().next().unwrap().unwrap();
    json!(["nodes", "written", "deleted", "ephemeral"].map(|name| &all[name]))
}

/// Starts ZooKeeper with a superuser. Its port also accepts TLS, with the certificates that this writes to `dir`.
async fn start_zookeeper(dir: &Path) -> Reference {
    let authority = Authority::new("CA");
    let signed = authority.sign(&wanted("zk", &[&free().ip().to_string()]));
    signed.write(dir, &authority.certificate());
    std::fs::write(dir.join("store.pem"), signed.key + &signed.certificate).unwrap();
    let store = |kind, file| format!("-Dzookeeper.ssl.{kind}Store.location={}", dir.join(file).display());
    Reference::start_with(&[
        SUPERUSER,
        "-Djute.maxbuffer=2000000",
        "-Dzookeeper.serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
        "-Dzookeeper.authProvider.x509=org.apache.zookeeper.server.auth.X509AuthenticationProvider",
        "-Dzookeeper.client.portUnification=true",
        "-Dzookeeper.ssl.hostnameVerification=false",
        "-Dzookeeper.ssl.trustStore.type=PEM",
        &store("key", "store.pem"),
        &store("trust", "ca.crt"),
    ])
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs ZooKeeper"]
async fn the_guide_leads_from_zookeeper_to_a_cluster_with_higher_revisions() {
    let cluster = Cluster::start_with_zookeeper(1, &[]).await;
    let zookeeper = start_zookeeper(cluster.dir()).await;
    let (from, dir) = (zookeeper.address(), cluster.dir());
    let mut theirs = Session::open(from).await;
    fill(&mut theirs).await;
    // The names of these children make a reply of more than 1 MiB.
    let long = |n| create(&format!("/app/null/{n:04000}"), None, Mode::Persistent);
    theirs.all((0..270).map(long).chain([create("/large", Some(&"x".repeat(1_048_000)), Mode::Persistent)])).await;
    theirs.all([set("/", Some("top")), protect("/app/config", 0)]).await;
    assert_ends(&import(&cluster, &format!("--from {from}")).await, 10, "cannot read /app/config");

    std::fs::write(dir.join("super.password"), "secret\n").unwrap();
    let run = async |(command, shown): &(String, Vec<String>), cluster: &Cluster| {
        let command = command.replace("zk1:2181,zk2:2181,zk3:2181", from);
        assert_ends(&shell(cluster, dir, &command).await, 4, "who may read /app/config");
        let (code, said) = shell(cluster, dir, &format!("{command} --accept-open")).await;
        assert!(code == 0 && begins_as_shown(&said, shown) && said.contains("this pass took"), "{command}: {said}");
        said
    };
    let [first, last] = &guide("ZooKeeper")[..] else { panic!("the guide has other commands") };
    run(first, &cluster).await;
    let mut trial = Session::open(cluster.zookeeper(0)).await;
    assert_eq!(trial.assert_same(&mut theirs, "/").await, 1_380);

    theirs.all([delete("/app/ttl"), set("/app/config", None), Request::CloseSession]).await;
    let said = run(last, &cluster).await;
    assert!(said.contains("written: 1, deleted: 1, left out because they are ephemeral: 0"), "{said}");
    let zxid = said.split_once("--revision-above ").unwrap().1.split_once('`').unwrap().0;
    let with_tls = format!("{} --accept-open --from-ca ca.crt", last.0.replace("zk1:2181,zk2:2181,zk3:2181", from));
    assert_ends(&shell(&cluster, dir, &with_tls).await, 5, "--from-cert");
    let with_tls = format!("{with_tls} --from-cert member.crt --from-key member.key -o json");
    assert_eq!(counts(&shell(&cluster, dir, &with_tls).await), json!([1_379, 0, 0, 0]));

    let raised = Cluster::start_with_zookeeper(1, &["--revision-above", zxid]).await;
    assert!(!run(first, &raised).await.contains("--revision-above"));
    let (mut ours, mut theirs) = (Session::open(raised.zookeeper(0)).await, Session::open(from).await);
    assert_eq!(ours.assert_same(&mut theirs, "/").await, 1_379);
    for parent in ["", "/app/queue", "/app/many", "/app/container"] {
        let (ours, theirs) = (ours.append(parent).await, theirs.append(parent).await);
        assert!(ours.0 == theirs.0 && ours.1 > zxid.parse().unwrap(), "{ours:?} {theirs:?}");
    }
    assert_differences_are_named(&cluster, from, &mut theirs).await;
}

async fn assert_differences_are_named(cluster: &Cluster, from: &str, theirs: &mut Session) {
    let acl = vec![Acl::new(permission::ALL, "digest", format!("bob:{}=", "A".repeat(43)))];
    let sha256 = Request::SetAcl { path: "/app/container".to_owned(), acl, aversion: ANY_VERSION };
    let (large, reserved) =
        (set("/large", Some(&"x".repeat(1_300_000))), create("/zookeeper/mine", None, Mode::Persistent));
    theirs.all([sha256, large, reserved, protect("/app", 0)]).await;
    let flags = "--from-user super --from-password-file super.password --overwrite --accept-open";
    let ended = import(cluster, &format!("--from {from} {flags}")).await;
    for text in ["found 3 differences", "such as /zookeeper/mine", "such as /large", "such as /app/container"] {
        assert_ends(&ended, 0, text);
    }
    let ended = import(cluster, &format!("--from {from}/app/queue {flags} --dry-run")).await;
    assert_ends(&ended, 0, "! the ACL of /app is not copied");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs ZooKeeper"]
async fn a_hard_quota_refuses_nothing_until_the_operator_enforces_it() {
    let (cluster, zookeeper) = (Cluster::start_with_zookeeper(1, &[]).await, Reference::start().await);
    let (mut theirs, keys) = (Session::open(zookeeper.address()).await, cluster.client().await);
    let nodes = [
        ("/app", None),
        ("/zookeeper/quota/app", None),
        ("/zookeeper/quota/app/zookeeper_limits", Some("count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1")),
        ("/zookeeper/quota/app/zookeeper_stats", Some("count=0,bytes=0")),
        ("/app/beyond-the-quota", None),
    ];
    theirs.all(nodes.map(|(path, data)| create(path, data, Mode::Persistent))).await;
    let flags = format!("--from {} --overwrite", zookeeper.address());
    assert_ends(&import(&cluster, &flags).await, 0, "the quota of /app becomes a rule that only warns");
    keys.put("/app/more", "").await.unwrap();
    keys.delete("/app/more").await.unwrap();

    assert_ends(&shell(&cluster, cluster.dir(), "quorate rule set /app --enforce").await, 0, "");
    assert_ends(&import(&cluster, &flags).await, 0, "the path has a rule that refuses");
    assert_eq!(keys.put("/app/more", "").await.unwrap_err().reason(), Some(quorate::Reason::Rule));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_checks_first_and_a_repetition_writes_only_the_differences() {
    let flags = ["--zookeeper-root", "/zk", "--value-bytes-max", "4096"];
    let (target, source) =
        tokio::join!(Cluster::start_with_zookeeper(1, &flags), Cluster::start_with_zookeeper(1, &[]));
    let (from, keys) = (source.zookeeper(0), target.client().await);
    let (mut ours, mut theirs) = (Session::open(target.zookeeper(0)).await, Session::open(from).await);
    fill(&mut theirs).await;
    theirs.all([set("/app/null", Some(&"x".repeat(5_000))), protect("/app/config", permission::READ)]).await;
    std::fs::write(target.dir().join("password"), "pw").unwrap();
    // A socket that does not listen refuses connections.
    let (socket, down) = (TcpSocket::new_v4().unwrap(), free());
    socket.bind(down.into()).unwrap();
    let anonymous = format!("--from {down},{from}/app -o json");
    let as_ann = format!("{anonymous} --from-user ann --from-password-file password");

    assert_ends(&import(&target, &format!("--from {down}")).await, 5, "check --from");
    assert_ends(&import(&target, &format!("--from {from}/none")).await, 3, "no persistent node /none");
    assert_ends(&import(&target, &format!("--from {}", target.zookeeper(0))).await, 2, "this cluster itself");
    assert_ends(&import(&target, &anonymous).await, 10, "hides the digests in the ACL of /app/config");
    assert_ends(&import(&target, &as_ann).await, 1, "/app/null has 5000 bytes, but this cluster allows 4096");
    assert!(keys.prefix("/").await.unwrap().kvs.is_empty());

    theirs.ok(set("/app/null", None)).await;
    let neighbours = ["/zk/app-other", "/zk/app//no-path", "/zk/other", "/app/null"];
    for key in neighbours {
        keys.put(key, "stays").await.unwrap();
    }
    assert_eq!(counts(&import(&target, &as_ann).await), json!([1_108, 1_108, 0, 1]));
    assert_eq!(ours.assert_same(&mut theirs, "/app").await, 1_108);
    assert_ends(&import(&target, &as_ann).await, 4, "--overwrite replaces them");
    let again = format!("{as_ann} --overwrite --accept-sessions");
    assert_eq!(counts(&import(&target, &again).await), json!([1_108, 0, 0, 1]));

    ours.all([create("/app/queue/", None, Mode::EphemeralSequential), delete("/app/ä b")]).await;
    theirs.all([delete("/app/many/0000000007"), protect("/app/null", 0)]).await;
    assert_ends(&import(&target, &again).await, 4, "who may read /app/null");
    assert_ends(&import(&target, &format!("{again} --accept-open")).await, 4, "/zk/app/ä b was deleted here");
    let again = format!("{again} --accept-open --accept-loss");
    // The ephemeral node stays, and a new contender comes after it.
    assert_eq!(counts(&import(&target, &again).await), json!([1_107, 2, 1, 1]));
    assert_eq!(ours.append("/app/queue").await.0, "/app/queue/0000000003");
    assert_eq!(counts(&import(&target, &format!("{again} --include-leased")).await), json!([1_107, 1, 2, 1]));
    assert_eq!(ours.assert_same(&mut theirs, "/app").await, 1_107);
    assert_eq!(ours.append("/app/queue").await.0, "/app/queue/0000000002");
    for key in neighbours {
        assert_eq!(keys.get(key).await.unwrap().kv.unwrap().value, "stays");
    }

    let relay = TcpListener::bind((loopback(), 0)).await.unwrap();
    let disturbed = again.replace(from, &relay.local_addr().unwrap().to_string());
    tokio::select! {
        ended = import(&target, &disturbed) => {
            assert_ends(&ended, 4, "1106 nodes are copied, but 4 have changed in ZooKeeper meanwhile");
        }
        () = disturb(relay, from, &mut theirs) => {}
    }
    assert_eq!(counts(&import(&target, &again).await), json!([1_106, 3, 1, 1]));
    assert_eq!(ours.assert_same(&mut theirs, "/app").await, 1_106);
}

/// Relays an import's connections to the source. When the copy begins, it deletes a node and cuts the connection. When
/// the second walk begins, it changes one node, deletes another, and creates a third, which also changes its parent.
async fn disturb(relay: TcpListener, source: &str, writer: &mut Session) {
    let (mut is_cut, mut walks) = (false, 0);
    loop {
        let (mut requests, mut replies) = relay.accept().await.unwrap().0.into_split();
        let (mut from_source, mut to_source) = TcpStream::connect(source).await.unwrap().into_split();
        let forward = async {
            let mut input = BytesMut::new();
            while requests.read_buf(&mut input).await.is_ok_and(|bytes| bytes > 0) {
                while let Some(frame) = split_frame(&mut input, REQUEST_BYTES_MAX).unwrap() {
                    match Request::decode(frame.clone()) {
                        Ok((_, Request::GetData { .. })) if !std::mem::replace(&mut is_cut, true) => {
                            writer.ok(delete("/app/ttl")).await;
                            return;
                        }
                        Ok((_, Request::Sync { path })) if path == "/app" => walks += 1,
                        _ => {}
                    }
                    if walks == 2 {
                        walks += 1;
                        let new = create("/app/container/new", None, Mode::Persistent);
                        writer.all([set("/app/config", None), delete("/app/many/0000000008"), new]).await;
                    }
                    let length = u32::try_from(frame.len()).unwrap().to_be_bytes();
                    to_source.write_all(&[&length[..], &frame].concat()).await.unwrap();
                }
            }
        };
        tokio::select! {
            () = forward => {}
            _ = tokio::io::copy(&mut from_source, &mut replies) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs ZooKeeper"]
async fn an_export_brings_data_acls_and_sequence_numbers_back_and_undoes_nothing_unasked() {
    let cluster = Cluster::start_with_zookeeper(1, &[]).await;
    let zookeeper = Reference::start_with(&[SUPERUSER]).await;
    let (at, mut theirs) = (zookeeper.address(), Session::open(zookeeper.address()).await);
    fill(&mut theirs).await;
    std::fs::write(cluster.dir().join("pw"), "secret\n").unwrap();
    assert_ends(&import(&cluster, &format!("--from {at}")).await, 0, "");
    let mut ours = Session::open(cluster.zookeeper(0)).await;
    ours.all([create("/app/new", Some("1"), Mode::Persistent), protect("/app/new", 0), protect("/app/config", 0)])
        .await;
    ours.all([delete("/app/ä b"), set("/app/null", Some("")), set("/app/config", None)]).await;
    for _ in 0..50 {
        let (path, _) = ours.append("/app/queue").await;
        ours.ok(delete(&path)).await;
    }
    let export = async |flags: &str| shell(&cluster, cluster.dir(), &format!("quorate export zookeeper {flags}")).await;
    let (before, all) =
        (theirs.nodes("/").await, format!("--to {at} --overwrite --to-user super --to-password-file pw"));
    for (flags, code, text) in [
        (format!("--to {}", cluster.zookeeper(0)), 2, "--to names this cluster itself"),
        (all.clone(), 4, "a program still has /app/queue/"),
        (format!("--to {at} --accept-sessions"), 4, "--overwrite"),
        (format!("--to {at} --accept-sessions --overwrite"), 4, "the ACL of /app/"),
        (format!("{all} --accept-sessions --sequence-steps-max 49"), 4, "need 50 steps"),
        (format!("{all} --accept-sessions --dry-run"), 0, "written: 3, deleted: 1, steps of sequence numbers: 50"),
    ] {
        assert_ends(&export(&flags).await, code, text);
        assert!(theirs.nodes("/").await == before, "{flags}");
    }
    theirs.ok(Request::CloseSession).await;
    let mut theirs = Session::open(at).await;
    theirs.ok(set("/app/ttl", Some("later"))).await;
    assert_ends(&export(&all).await, 4, "has changed in ZooKeeper");
    assert_ends(&export(&format!("{all} --accept-loss")).await, 0, "the check found no difference");
    assert_ends(&export(&all).await, 0, "written: 0, deleted: 0, steps of sequence numbers: 0");

    let contents = |nodes: BTreeMap<String, Kept>| nodes.into_iter().map(|(path, node)| (path, node.data, node.acl));
    assert!(contents(ours.nodes("/").await).eq(contents(theirs.nodes("/").await)));
    for parent in ["/app", "/app/queue", "/app/many"] {
        assert_eq!(ours.append(parent).await.0, theirs.append(parent).await.0);
    }
}
