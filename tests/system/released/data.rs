//! Data directories and snapshots of released versions can be opened, and accept writes. The clients of ZooKeeper and Consul
//! can use them too.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate::{LeaseId, Revision};
use quorate_state::versions::FLOOR;
use quorate_tests::cluster::{Cluster, Place};
use quorate_tests::process::{binary, releases, releases_at, without_settings};
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use quorate_tests::{eureka, zookeeper};
use quorate_zookeeper_wire::{Create, ErrorCode, Mode, Request, Response, Stat};
use serde_json::{Value, json};

use crate::support::{json as json_of, run};

/// A restored snapshot continues at least this many revisions after the saved one.
const RESTORED_AHEAD: i64 = 1_000_000_000;
const QUESTIONS: [(&str, [&str; 2]); 3] =
    [("ls", ["ls", "/"]), ("versioned", ["get", "/config/versioned"]), ("worker", ["get", "/workers/7"])];

/// The state versions of the first releases whose data has each of these parts.
const ACCOUNTS: u32 = 3;
const DOORS: u32 = 6;
const HOSTS: u32 = 7;
const RULES: u32 = 8;
const TEAM_RULES: u32 = 9;

/// Unpacks the data of a release into a directory, and returns the folder in it.
pub fn unpack(release: &Path, directory: &Path) -> PathBuf {
    let status = Command::new("tar").arg("xJf").arg(release.join("data.tar.xz")).arg("-C").arg(directory).status();
    assert!(status.expect("tar and xz are installed").success());
    directory.join(format!("released-{}", release.file_name().unwrap().to_str().unwrap()))
}

/// Runs commands against each member, and compares the output with that of the release.
fn answers_as_released(cluster: &Cluster, data: &Path, name: &str) {
    for place in &cluster.places {
        for (file, question) in QUESTIONS {
            let asked =
                Command::new(binary()).args(["--endpoints", &place.client, "-o", "json"]).args(question).output();
            let asked = asked.unwrap();
            assert!(asked.status.success(), "{}", String::from_utf8_lossy(&asked.stderr));
            let now: Value = serde_json::from_slice(&asked.stdout).unwrap();
            let released = std::fs::read(data.join(format!("expect.{name}.{file}"))).unwrap();
            let released: Value = serde_json::from_slice(&released).unwrap();
            assert!(contains(&now, &released), "{question:?} at {}: {now:#}\nreleased: {released:#}", place.name);
        }
    }
}

/// Whether `now` has everything that the release had. Objects may have more fields.
fn contains(now: &Value, released: &Value) -> bool {
    match (now, released) {
        (Value::Object(now), Value::Object(released)) => released.iter().all(|(name, value)| match now.get(name) {
            // A restored cluster has a higher revision.
            Some(revision) if name == "revision" => {
                let ahead = revision.as_i64().unwrap() - value.as_i64().unwrap();
                ahead == 0 || ahead >= RESTORED_AHEAD
            }
            Some(now) => contains(now, value),
            None => false,
        }),
        (Value::Array(now), Value::Array(released)) => {
            now.len() == released.len() && now.iter().zip(released).all(|(now, released)| contains(now, released))
        }
        _ => now == released,
    }
}

/// The released keys are nodes. Their directories had no counter of created children, so it starts at the present ones.
async fn nodes_are_read_and_extended(cluster: &Cluster) {
    let native = cluster.client().await;
    let mut session = zookeeper::session(cluster.zookeeper(0)).await.unwrap();
    let mut call = async |request: Request| session.call(&request).await.unwrap().result.unwrap();
    for path in ["/config/versioned", "/workers/7"] {
        let kv = native.get(path).await.unwrap().kv.unwrap();
        let read = call(Request::GetData { path: path.to_owned(), watch: false }).await;
        let Response::Data { data, stat } = read else { panic!("{read:?}") };
        assert_eq!((data, i64::from(stat.version)), (Some(kv.value), kv.version - 1));
        assert_eq!((stat.czxid, stat.mzxid), (kv.create_revision.get(), kv.mod_revision.get()));
        assert_eq!(stat.ephemeral_owner, kv.lease.map_or(0, LeaseId::get));
    }
    let config = Request::Exists { path: "/config".to_owned(), watch: false };
    let Stat { num_children: children, cversion, .. } = *call(config.clone()).await.stat().unwrap();
    assert!(children > 0 && cversion == children, "{children} children, cversion {cversion}");
    for number in [children, children + 1] {
        let created = call(Request::Create(Create::new("/config/n-", Some("new".into()), Mode::Sequential))).await;
        let Response::Created { path, .. } = created else { panic!("{created:?}") };
        assert_eq!(path, format!("/config/n-{number:010}"));
        assert_eq!(native.get(path.clone()).await.unwrap().into_value().unwrap(), "new");
        call(Request::Delete { path, version: 0 }).await;
    }
    let stat = *call(config).await.stat().unwrap();
    assert_eq!((stat.num_children, stat.cversion), (children, children + 4));
}

/// The released directories give Consul's clients an index. It is equal at all members, and follows a folder that comes and goes.
async fn prefixes_have_indexes(cluster: &Cluster) {
    let doors: Vec<Web> = (0..cluster.places.len()).map(|member| Web::new(cluster.consul(member))).collect();
    let read = async |door: &Web| {
        let reply = door.send("GET /v1/kv/config/?recurse", "").await.unwrap();
        let index: i64 = reply.headers["x-consul-index"].to_str().unwrap().parse().unwrap();
        (index, reply.rest().await.unwrap())
    };
    let (mut index, released) = read(&doors[0]).await;
    assert!(released.contains("config/versioned"), "{released}");
    for (line, is_as_released) in [("PUT /v1/kv/config/folder/", false), ("DELETE /v1/kv/config/folder/", true)] {
        assert_eq!(doors[0].ok(line, "").await, true);
        let now = read(&doors[0]).await;
        assert!(now.0 > index && (now.1 == released) == is_as_released, "{line}: {now:?} after the index {index}");
        for door in &doors[1..] {
            assert_eq!(read(door).await, now);
        }
        index = now.0;
    }
}

fn open_ports(place: &mut Place) {
    place.open_zookeeper_port();
    place.open_consul_port();
}

async fn writes_succeed(cluster: &Cluster) {
    let client = cluster.client().await;
    let before = client.get("/config/versioned").await.unwrap().kv.unwrap();
    let put = client.put("/config/versioned", "v6").expect_revision(before.mod_revision).await.unwrap();
    assert!(put.header.revision > before.mod_revision);
    let after = client.get("/config/versioned").await.unwrap().kv.unwrap();
    assert_eq!((after.version, after.create_revision), (before.version + 1, before.create_revision));
    let old = client.get("/config/versioned").at(Revision(put.header.revision.get() - 1)).await.unwrap().kv;
    assert_eq!(old, Some(before), "history is there");
    let lease = client.get("/workers/7").await.unwrap().kv.unwrap().lease.unwrap();
    client.lease_revoke(lease).await.unwrap();
    assert_eq!(client.get("/workers/7").await.unwrap().kv, None, "the lease still owns its key");
    cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_member_opens() {
    for release in releases() {
        let mut cluster = Cluster::prepare(1, &[]);
        let data = unpack(&release, cluster.dir());
        std::fs::rename(data.join("one/n1"), &cluster.places[0].data).unwrap();
        // The name is part of the directory.
        cluster.places[0].name = "quorate".to_owned();
        open_ports(&mut cluster.places[0]);
        cluster.run_all().await;
        answers_as_released(&cluster, &data, "one");
        nodes_are_read_and_extended(&cluster).await;
        prefixes_have_indexes(&cluster).await;
        writes_succeed(&cluster).await;
        cluster.stop(0);
        cluster.run_all().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_members_of_a_release_form_their_cluster_again() {
    for release in releases() {
        let mut cluster = Cluster::prepare(3, &[]);
        let data = unpack(&release, cluster.dir());
        cluster.places.iter_mut().for_each(open_ports);
        for (i, place) in cluster.places.iter_mut().enumerate() {
            std::fs::rename(data.join("three").join(&place.name), &place.data).unwrap();
            // The members know each other by these addresses.
            place.client = format!("127.0.0.1:271{}1", i + 1);
            place.peer = format!("127.0.0.1:271{}2", i + 1);
            for address in [&place.client, &place.peer] {
                // Another run of this test may use the addresses.
                until("a free port", || async { TcpListener::bind(address) }).await;
            }
        }
        cluster.run(0);
        cluster.run(1);
        cluster.wait_for_leader().await;
        // The silent member holds back neither the floor nor the doors. It then replays the entries of the release.
        assert_eq!(cluster.status(0).await.unwrap().state_version, FLOOR);
        assert_eq!(Web::new(cluster.consul(0)).text("GET /v1/kv/config/versioned", "").await.0, 200);
        cluster.run_all().await;
        answers_as_released(&cluster, &data, "three");
        nodes_are_read_and_extended(&cluster).await;
        prefixes_have_indexes(&cluster).await;
        writes_succeed(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_snapshot_is_restored() {
    for release in releases() {
        let mut cluster = Cluster::prepare(1, &["--replace"]);
        let data = unpack(&release, cluster.dir());
        let restored = Command::new(binary())
            // With a floor, the clock of this machine may be behind the one that made the snapshot.
            .args(["snapshot", "restore", "--revision-above", "0"])
            .arg(data.join("one/backup.qsnap"))
            .args(cluster.places[0].arguments())
            .output()
            .unwrap();
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
        open_ports(&mut cluster.places[0]);
        cluster.run_all().await;
        answers_as_released(&cluster, &data, "one");
        nodes_are_read_and_extended(&cluster).await;
        prefixes_have_indexes(&cluster).await;
        writes_succeed(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_member_keeps_its_accounts_locks_and_services() {
    for release in &releases_at(ACCOUNTS..) {
        let mut cluster = Cluster::prepare(1, &[]);
        let data = unpack(release, cluster.dir()).join("secured");
        std::fs::rename(data.join("n1"), &cluster.places[0].data).unwrap();
        cluster.places[0].name = "quorate".to_owned();
        cluster.run_all().await;
        let secret = |file: &str| std::fs::read_to_string(data.join(file)).unwrap().trim().to_owned();
        let (password, token) = (secret("root.password"), secret("orders.token"));
        let root = [("QUORATE_USER", "root"), ("QUORATE_PASSWORD", &password)];
        let orders = [("QUORATE_TOKEN", token.as_str())];
        for (credentials, typed, code, said) in [
            (&[][..], "get /orders/7", 10, "--user"),
            (&[("QUORATE_USER", "root"), ("QUORATE_PASSWORD", "wrong")], "get /other", 10, "password is wrong"),
            (&root, "get /orders/7", 0, "paid"),
            (&root, "get /other", 0, "x"),
            (&orders, "put /orders/8 new", 0, ""),
            (&orders, "put /other changed", 10, "may not write /other"),
            (&root, "service resolve web", 0, "w1"),
            (&root, "service list web", 0, "maintenance"),
            (&root, "lock backup --try -- true", 7, "backup is held by "),
        ] {
            let mut command = without_settings(Command::new(binary()));
            command.args(["--endpoints", &cluster.places[0].client, "--timeout", "1m"]).args(typed.split(' '));
            let output = command.envs(credentials.iter().copied()).output().unwrap();
            let text = quorate_tests::foreign::text(&output);
            assert!(output.status.code() == Some(code) && text.contains(said), "{typed}: {}\n{text}", output.status);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_member_keeps_the_data_of_zookeepers_and_consuls_clients() {
    for release in releases_at(DOORS..) {
        let mut cluster = Cluster::prepare(1, &[]);
        let data = unpack(&release, cluster.dir());
        std::fs::rename(data.join("doors/n1"), &cluster.places[0].data).unwrap();
        cluster.places[0].name = "quorate".to_owned();
        open_ports(&mut cluster.places[0]);
        cluster.run_all().await;
        let released: Value = serde_json::from_slice(&std::fs::read(data.join("expect.doors")).unwrap()).unwrap();
        nodes_are_as_released(&cluster, &released["nodes"]).await;

        let consul = Web::new(cluster.consul(0));
        let keys = consul.ok("GET /v1/kv/app?recurse", "").await;
        assert!(contains(&keys, &released["kv/app?recurse"]), "{keys:#}");
        let entries = consul.ok("GET /v1/health/service/api", "").await;
        let instances: Value = entries.as_array().unwrap().iter().map(|entry| entry["Service"].clone()).collect();
        assert!(contains(&instances, &released["health/service/api"]), "{instances:#}");
        // The released session still holds its key.
        let holder = keys[2]["Session"].as_str().unwrap();
        let other = consul.ok("PUT /v1/session/create", "").await["ID"].as_str().unwrap().to_owned();
        consul.ok(&format!("PUT /v1/session/renew/{holder}"), "").await;
        for (query, session, is_done) in
            [("acquire", &*other, false), ("release", holder, true), ("acquire", &*other, true)]
        {
            assert_eq!(consul.ok(&format!("PUT /v1/kv/app/leader?{query}={session}"), "").await, is_done, "{query}");
        }
    }
}

/// `released` has the data, the stat, the ACL and the children of each node. The data is in the notation of Python.
async fn nodes_are_as_released(cluster: &Cluster, released: &Value) {
    let mut session = zookeeper::session(cluster.zookeeper(0)).await.unwrap();
    let mut call = async |request: Request| session.call(&request).await.unwrap().result;
    let private = Request::GetData { path: "/zk/private".to_owned(), watch: false };
    assert_eq!(call(private).await.err(), Some(ErrorCode::NoAuth));
    call(Request::Auth { scheme: "digest".to_owned(), credentials: "app:fixture".into() }).await.unwrap();
    for (path, released) in released.as_object().unwrap() {
        let (Ok(Response::Data { data, stat }), Ok(Response::Acl { acl, .. }), Ok(Response::Children(mut children))) = (
            call(Request::GetData { path: path.clone(), watch: false }).await,
            call(Request::GetAcl { path: path.clone() }).await,
            call(Request::GetChildren { path: path.clone(), watch: false }).await,
        ) else {
            panic!("{path} cannot be read");
        };
        let data = data.map_or("None".to_owned(), |data| format!("b'{}'", String::from_utf8_lossy(&data)));
        let stat = json!({
            "aversion": stat.aversion, "ctime": stat.ctime, "cversion": stat.cversion, "czxid": stat.czxid,
            "dataLength": stat.data_length, "ephemeralOwner": stat.ephemeral_owner, "mtime": stat.mtime,
            "mzxid": stat.mzxid, "numChildren": stat.num_children, "pzxid": stat.pzxid, "version": stat.version,
        });
        let acl: Value = acl.iter().map(|entry| json!([entry.permissions, entry.scheme, entry.id])).collect();
        children.sort();
        assert_eq!(&json!([data, stat, acl, children]), released, "{path}");
    }
    let created = call(Request::Create(Create::new("/zk/queue/n-", None, Mode::Sequential))).await;
    assert!(matches!(&created, Ok(Response::Created { path, .. }) if path == "/zk/queue/n-0000000003"), "{created:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_member_keeps_its_hosts_and_the_instances_of_eureka() {
    for release in releases_at(HOSTS..) {
        let mut cluster = Cluster::prepare(1, &[]);
        let data = unpack(&release, cluster.dir());
        std::fs::rename(data.join("fleet/n1"), &cluster.places[0].data).unwrap();
        cluster.places[0].name = "quorate".to_owned();
        cluster.places[0].open_consul_port();
        cluster.places[0].open_eureka_port();
        cluster.run_all().await;
        let (consul, eureka) = (Web::new(cluster.consul(0)), eureka::client(cluster.eureka(0)));
        let released = std::fs::read_to_string(data.join("expect.fleet")).unwrap();
        let released: Vec<Value> = released.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(fleet(&consul, &eureka).await, released);

        // The maintenance and the override are records that can end.
        cluster.client().await.set_host_maintenance("host-b", false, "").await.unwrap();
        assert_eq!(eureka.text("DELETE /eureka/apps/SHOP/s1/status?value=UP", "").await.0, 200);
        until("an instance without maintenance, and one without an override", || async {
            let now = fleet(&consul, &eureka).await;
            if now[1][4] == released[0][4] && now[2][1] == "UP" { Ok(()) } else { Err(now) }
        })
        .await;
    }
}

/// The lines of `expect.fleet`: each instance of `web` with its host and its checks, and the instance of Eureka.
async fn fleet(consul: &Web, eureka: &Web) -> Vec<Value> {
    let of_host = |entry: &Value| {
        let (host, instance, checks) = (&entry["Node"], &entry["Service"], entry["Checks"].as_array().unwrap());
        let mut checks: Vec<_> = checks.iter().map(|it| [&it["CheckID"], &it["Status"]].map(Value::as_str)).collect();
        checks.sort_unstable();
        json!([host["Node"], host["Meta"]["rack"], instance["ID"], instance["Port"], checks])
    };
    let entries = consul.ok("GET /v1/health/service/web", "").await;
    let shop = &eureka.ok("GET /eureka/apps/SHOP/s1", "").await["instance"];
    let shop = json!([shop["app"], shop["status"], shop["vipAddress"], shop["port"], shop["metadata"]["zone"]]);
    entries.as_array().unwrap().iter().map(of_host).chain([shop]).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_member_keeps_its_rules_and_their_history() {
    for release in releases_at(RULES..) {
        let mut cluster = Cluster::prepare(1, &[]);
        let data = unpack(&release, cluster.dir());
        std::fs::rename(data.join("ruled/n1"), &cluster.places[0].data).unwrap();
        cluster.places[0].name = "quorate".to_owned();
        cluster.run_all().await;
        let code = |typed: &str| run(&cluster, &typed.split(' ').collect::<Vec<_>>()).0;
        let log = json_of(&cluster, &["log", "/config/orders"]);
        let notes = log["revisions"].as_array().unwrap().iter().map(|it| it["author"]["note"].as_str().unwrap());
        let puts = ["put /config/orders/pool 0", "put /team/c 3", "put /ice/a 2"];
        let refusals = puts.map(|typed| format!("{typed} ends with {}", code(typed)));
        let now: Vec<&str> = notes.chain(refusals.iter().map(String::as_str)).collect();
        assert_eq!(now, std::fs::read_to_string(data.join("expect.ruled")).unwrap().lines().collect::<Vec<_>>());

        // The kept values can be restored, the quota counts on, and the freeze can end.
        let kept = log["revisions"][2]["revision"].to_string();
        assert_eq!(code(&format!("revert /config/orders --recursive --revision {kept} --yes")), 0);
        assert_eq!(run(&cluster, &["get", "/config/orders/pool"]).1, "3");
        for typed in ["delete /team/a", "put /team/c 3", "rule unfreeze /ice", "put /ice/a 2"] {
            assert_eq!(code(typed), 0, "{typed}");
        }
        assert_eq!(code("put /team/d 4"), 11);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_member_keeps_its_issuers_teams_sealed_values_and_closes() {
    for release in releases_at(TEAM_RULES..) {
        let mut cluster = Cluster::prepare(1, &[]);
        let data = unpack(&release, cluster.dir());
        let teams = data.join("teams");
        std::fs::rename(teams.join("n1"), &cluster.places[0].data).unwrap();
        cluster.places[0].name = "quorate".to_owned();
        cluster.run_all().await;
        let ask = |credentials: &str, typed: &str| {
            let mut command = crate::support::quorate(&cluster, &[]);
            let output =
                command.current_dir(&teams).args(typed.split(' ')).args(credentials.split(' ')).output().unwrap();
            (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
        };
        let (job, root) = ("--token-file job.jwt", "--user root --password-file root.password");
        let password = ask(job, "get /shop/password --open --identity shop.identity").1;
        let log: Value = serde_json::from_str(&ask(job, "log /shop/limited --output json").1).unwrap();
        let [note, subject] = ["note", "subject"].map(|field| log["revisions"][0]["author"][field].as_str().unwrap());
        let puts = [(job, "put /shop/limited/b 2"), (root, "put /gone/a 2"), (job, "put /other 1")];
        let refusals = puts.map(|(credentials, typed)| format!("{typed} ends with {}\n", ask(credentials, typed).0));
        let now = format!("{password}{note}\n{subject}\n{}", refusals.concat());
        assert_eq!(now, std::fs::read_to_string(data.join("expect.teams")).unwrap());

        // The rule still belongs to the team, and the close can end.
        for (credentials, typed) in
            [(job, "rule set /shop/limited --keys 2"), puts[0], (root, "rule open /gone"), puts[1]]
        {
            assert_eq!(ask(credentials, typed).0, 0, "{typed}");
        }
    }
}
