//! `quorate lock` and `quorate elect` with and without a command.
//!
//! Invariants:
//! - Each test has its own member.
use futures::future::try_join_all;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use quorate_zookeeper_wire::{Client, ConnectRequest, Create, Mode, Request};
use rustix::process::Signal;

use crate::support::{busy, json, quorate, run, signal, start};

async fn waiting(cluster: &Cluster, lock: &str, count: u64) {
    until("waiters", || async {
        let info = json(cluster, &["lock", lock, "--who"]);
        if info["waiting"] == count { Ok(()) } else { Err(info) }
    })
    .await;
}

#[tokio::test]
async fn a_command_runs_while_its_lock_is_held_and_its_exit_code_is_passed_on() {
    let cluster = Cluster::start(1).await;
    let shown = "echo $QUORATE_LOCK_NAME; echo $QUORATE_LOCK_KEY; quorate=$QUORATE_LOCK_TOKEN; echo $quorate; exit 3";
    let (code, stdout, _) = run(&cluster, &["lock", "jobs", "--", "sh", "-c", shown]);
    let lines: Vec<&str> = stdout.lines().collect();
    assert_eq!((code, lines[0]), (3, "jobs"));
    assert!(lines[1].starts_with("jobs/") && lines[2].parse::<i64>().unwrap() > 0, "{stdout}");
    assert_eq!(run(&cluster, &["lock", "jobs", "--", "sh", "-c", "kill -9 $$"]).0, 137);
    assert_eq!(run(&cluster, &["lock", "jobs", "--", "/no/such/command"]).0, 127);
    let (code, stdout, _) = run(&cluster, &["lock", "jobs", "--", "quorate-is-not-asked"]);
    assert_eq!((code, stdout.as_str()), (127, ""));
    assert!(json(&cluster, &["lock", "jobs", "--who"])["holders"].as_array().unwrap().is_empty(), "all given back");
    assert_eq!(json(&cluster, &["lease", "list"])["leases"].as_array().unwrap().len(), 0);
}

#[tokio::test]
async fn a_hold_ends_if_its_token_cannot_be_printed() {
    let cluster = Cluster::start(1).await;
    for verb in [&["lock", "told"][..], &["elect", "told", "me"]] {
        let full = std::fs::File::create("/dev/full").unwrap();
        let status = quorate(&cluster, &[verb, &["--ttl", "1h"]].concat()).stdout(full).status().unwrap();
        assert!(!status.success());
        assert_eq!(json(&cluster, &["lease", "list"])["leases"].as_array().unwrap().len(), 0, "{verb:?}");
    }
}

#[tokio::test]
async fn one_holds_others_wait_are_busy_or_are_shown() {
    let cluster = Cluster::start(1).await;
    let (mut holder, token) = start(&cluster, &["lock", "jobs", "--owner", "first"]);
    let (code, _, said) = run(&cluster, &["lock", "jobs", "--try", "--", "true"]);
    assert_eq!(code, 7, "{said}");
    busy(&cluster, &["lock", "jobs", "--wait", "50ms", "--", "true"]).await;
    let mut waiter = quorate(&cluster, &["lock", "jobs", "--", "true"]).spawn().unwrap();
    waiting(&cluster, "jobs", 1).await;
    let (_, table, _) = run(&cluster, &["lock", "jobs", "--who"]);
    assert!(table.starts_with("STATE") && table.contains("holds") && table.contains("first"), "{table}");
    assert!(table.contains(&token) && table.contains("waits"), "{table}");

    // A waiter that is interrupted leaves nothing behind.
    signal(&waiter, Signal::TERM);
    assert_eq!(waiter.wait().unwrap().code(), Some(143));
    waiting(&cluster, "jobs", 0).await;
    signal(&holder, Signal::INT);
    assert_eq!(holder.wait().unwrap().code(), Some(130));
    assert_eq!(run(&cluster, &["lock", "jobs", "--try", "--", "true"]).0, 0);
}

#[tokio::test]
async fn permits_and_shared_holds_go_together() {
    let cluster = Cluster::start(1).await;
    let (mut one, _) = start(&cluster, &["lock", "pool", "--permits", "2"]);
    assert_eq!(run(&cluster, &["lock", "pool", "--permits", "2", "--try", "--", "true"]).0, 0);
    assert_eq!(run(&cluster, &["lock", "pool", "--permits", "3", "--try", "--", "true"]).0, 4, "another number");
    let (mut two, _) = start(&cluster, &["lock", "doc", "--shared"]);
    assert_eq!(run(&cluster, &["lock", "doc", "--shared", "--try", "--", "true"]).0, 0);
    assert_eq!(run(&cluster, &["lock", "doc", "--try", "--", "true"]).0, 7);
    for child in [&mut one, &mut two] {
        signal(child, Signal::INT);
        child.wait().unwrap();
    }
}

#[tokio::test]
async fn a_signal_reaches_the_command_and_the_lock_is_given_back_after_its_end() {
    let cluster = Cluster::start(1).await;
    let script = "trap 'echo told; exit 9' TERM; echo begun; while :; do sleep 0.05; done";
    let (mut child, line) = start(&cluster, &["lock", "jobs", "--", "sh", "-c", script]);
    assert_eq!(line, "begun");
    signal(&child, Signal::TERM);
    assert_eq!(child.wait().unwrap().code(), Some(9));
    assert_eq!(run(&cluster, &["lock", "jobs", "--try", "--", "true"]).0, 0);
}

#[tokio::test]
async fn a_lock_that_is_taken_away_ends_the_command() {
    let cluster = Cluster::start(1).await;
    let (code, _, said) = run(&cluster, &["lock", "jobs", "--force-release", "--yes"]);
    assert_eq!(code, 3, "{said}");
    // The command ignores SIGTERM, so it is killed after the grace period.
    let script = "trap '' TERM; echo begun; while :; do sleep 0.05; done";
    let arguments = ["lock", "jobs", "--owner", "stuck", "--grace", "200ms", "--", "sh", "-c", script];
    let (child, line) = start(&cluster, &arguments);
    assert_eq!(line, "begun");
    let (code, _, said) = run(&cluster, &["lock", "jobs", "--force-release"]);
    assert!(code == 2 && said.contains("--yes"), "{said}");
    let taken = json(&cluster, &["lock", "jobs", "--force-release", "-y"]);
    assert_eq!(taken["released"]["owner"], "stuck");
    let output = child.wait_with_output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(8), "{said}");
    assert!(said.contains("is lost") && said.contains("the command was ended"), "{said}");
}

#[tokio::test]
async fn one_leads_and_others_see_who() {
    let cluster = Cluster::start(1).await;
    assert_eq!(run(&cluster, &["elect", "db", "--who"]).0, 3);
    let (mut observer, line) = start(&cluster, &["elect", "--observe", "db"]);
    assert_eq!(line, "nobody leads");
    let (mut leader, term) = start(&cluster, &["elect", "db", "host-7"]);
    let seen = json(&cluster, &["elect", "db", "--who"]);
    assert_eq!((seen["value"].as_str(), seen["term"].to_string()), (Some("host-7"), term));
    busy(&cluster, &["elect", "db", "host-8", "--wait", "50ms", "--", "true"]).await;
    signal(&leader, Signal::INT);
    assert_eq!(leader.wait().unwrap().code(), Some(130));
    let (code, stdout, _) =
        run(&cluster, &["elect", "db", "host-8", "--", "sh", "-c", "echo $QUORATE_ELECTION_TERM; exit 5"]);
    assert!(code == 5 && stdout.trim().parse::<i64>().is_ok(), "{code} {stdout}");
    let (code, _, said) = run(&cluster, &["elect", "db", "host-9", "--ttl", "100ms", "--", "true"]);
    assert!(code != 0 && said.contains("500 ms"), "the grace must not make up for a short TTL: {said}");
    signal(&observer, Signal::INT);
    assert_eq!(observer.wait().unwrap().code(), Some(130));
}

#[tokio::test]
async fn the_list_shows_all_locks_and_elections() {
    let cluster = Cluster::start(1).await;
    let (code, stdout, said) = run(&cluster, &["lock", "--list"]);
    assert!(code == 0 && stdout.is_empty() && said.contains("no lock"), "{code} {stdout} {said}");
    let client = cluster.client().await;
    let guard = client.lock("jobs\x1b[2J").owner("first\u{202e}").acquire().await.unwrap();
    let _leadership = client.election("leader").campaign("host\n7").await.unwrap();
    let _waiter = tokio::spawn(client.lock("jobs\x1b[2J").owner("second").acquire());
    until("a waiter", || async {
        let info = client.lock_info("jobs\x1b[2J").await.unwrap();
        if info.waiting == 1 { Ok(()) } else { Err(info) }
    })
    .await;

    let (_, table, _) = run(&cluster, &["lock", "--list"]);
    let rows: Vec<Vec<&str>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["NAME", "KIND", "HOLDER", "TOKEN", "AGE", "WAITING", "NEXT"]);
    assert_eq!(rows[1][..4], ["jobs\\u{1b}[2J", "exclusive", "first\\u{202e}", &guard.token().to_string()]);
    assert!(rows[1][4].ends_with('s') && rows[1].ends_with(&["1", "second"]), "{table}");
    assert_eq!(rows[2][..3], ["leader", "election", "host\\n7"]);
    let locks = &json(&cluster, &["lock", "--list"])["locks"];
    assert_eq!((&locks[0]["name"], &locks[0]["kind"]), (&"jobs\x1b[2J".into(), &"lock".into()));
    assert_eq!(locks[0]["holders"][0]["token"], guard.token().0);
    assert_eq!(locks[0]["waiters"][0]["owner"], "second");
    assert_eq!((&locks[1]["kind"], &locks[1]["leader_value"]), (&"election".into(), &"host\n7".into()));

    // One more lock than a page holds. A contender is a key that is named after its lease.
    let lease = client.lease(PATIENCE * 10).grant_unattended().await.unwrap().id;
    let names: Vec<String> = (0..1001).map(|number| format!("many/{number:04}")).collect();
    let contenders = names.iter().map(|name| client.put(format!("{name}/{:x}", lease.get()), "").lease(lease));
    try_join_all(contenders.map(IntoFuture::into_future)).await.unwrap();
    // The member reads each lock on another thread, which takes long on a busy machine.
    let many = json(&cluster, &["lock", "--list", "many/", "--timeout", &format!("{}s", PATIENCE.as_secs())]);
    assert!(many["locks"].as_array().unwrap().iter().map(|lock| lock["name"].as_str().unwrap()).eq(&names));

    assert_eq!(run(&cluster, &["lock"]).0, 2);
    assert_eq!(run(&cluster, &["lock", "", "--who"]).0, 2);
    assert_eq!(run(&cluster, &["lock", "jobs", "--list", "--", "true"]).0, 2);
    // The peer port lacks the call.
    let (code, _, said) = run(&cluster, &["lock", "--list", "--endpoints", &cluster.places[0].peer]);
    assert!(code == 1 && said.contains("not its peer address"), "{code} {said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_shows_the_locks_of_consul_and_zookeeper_to_those_who_may_read_them() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.places[0].open_zookeeper_port();
    cluster.places[0].open_consul_port();
    let cluster = cluster.started().await;
    let (web, consul) = (Web::new(&cluster.places[0].client), Web::new(cluster.consul(0)));
    let session = consul.ok("PUT /v1/session/create", r#"{"Name": "nightly"}"#).await;
    let id = session["ID"].as_str().unwrap();
    for key in ["both", "deleted", "mine/a"] {
        assert_eq!(consul.ok(&format!("PUT /v1/kv/{key}?acquire={id}"), "").await, true);
    }
    web.ok("DELETE /v1/keys/deleted", "").await;
    web.ok("PUT /v1/keys/orders/1234567890?ttl=1h", "").await;
    let stream = tokio::net::TcpStream::connect(cluster.zookeeper(0)).await.unwrap();
    let mut nodes = Client::connect(stream, &ConnectRequest::new_session(300_000)).await.unwrap();
    for (path, data, mode) in [
        ("/both/item-", "stays", Mode::Sequential),
        ("/both/z-", "first", Mode::EphemeralSequential),
        ("/both/a-", "second", Mode::EphemeralSequential),
        ("/top-", "top", Mode::EphemeralSequential),
    ] {
        nodes.call(&Request::Create(Create::new(path, Some(data.into()), mode))).await.unwrap().result.unwrap();
    }

    let (_, table, _) = run(&cluster, &["lock", "--list"]);
    let rows: Vec<Vec<&str>> = table.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    let holders: Vec<_> = rows.iter().map(|row| row[..3].join(" ")).collect();
    assert_eq!(holders, ["/ zookeeper top", "/both consul nightly", "/both zookeeper first", "/mine/a consul nightly"]);
    assert!(rows[2].ends_with(&["1", "second"]), "{table}");
    let page = web.ok("GET /v1/locks?limit=1&after=/", "").await;
    assert!(page["locks"][1]["kind"] == "node_queue" && page["more"] == true, "{page}");
    assert!(run(&cluster, &["lock", "/mine/a", "--who"]).2.contains("consul port"));

    web.ok("POST /v1/auth/user-add", r#"{"name": "root", "password": "correct horse"}"#).await;
    web.ok("POST /v1/auth/grant-role", r#"{"user": "root", "role": "root"}"#).await;
    web.ok("POST /v1/auth/role-add", r#"{"name": "narrow"}"#).await;
    assert_eq!(run(&cluster, &["role", "grant", "narrow", "read", "/mine/"]).0, 0);
    let token = web.ok("POST /v1/auth/token-create", r#"{"role": "narrow"}"#).await;
    web.ok("POST /v1/auth/enable", "").await;
    let page = web.with_header("token", token["token"].as_str().unwrap()).ok("GET /v1/locks", "").await;
    // The session holds other keys too, so its name is hidden.
    let holder = &page["locks"][0]["holders"][0];
    assert!(holder["key"] == "/mine/a" && holder["owner"] == "" && holder["metadata"]["session"] == id, "{page}");
}
