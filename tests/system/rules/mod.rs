//! Rules, readers and rollouts, with the command line of an operator and the clients of all APIs.

mod clients;
mod doors;
mod files;
mod outages;
mod oversight;
mod rollouts;
mod siblings;
mod teams;

use std::process::{Child, Stdio};

use futures::future::join_all;
use quorate::{Client, Configuration, Reason};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};

use crate::support::{json, quorate, run};

#[derive(Debug, PartialEq, serde::Deserialize)]
struct Settings {
    pool: u32,
}

type Program = Configuration<Settings>;

struct Operator {
    cluster: Cluster,
    client: Client,
}

impl Operator {
    async fn of(cluster: Cluster) -> Self {
        Self { client: cluster.client().await, cluster }
    }

    fn file(&self, name: &str, content: &str) -> String {
        let path = self.cluster.dir().join(name);
        std::fs::write(&path, content).unwrap();
        path.display().to_string()
    }

    /// Runs a command that must end with `code`, and returns stdout and stderr.
    #[track_caller]
    fn expect(&self, code: i32, line: &str) -> String {
        let (actual, stdout, stderr) = run(&self.cluster, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(actual, code, "{line}: {stdout}{stderr}");
        stdout + &stderr
    }

    #[track_caller]
    fn json(&self, line: &str) -> Json {
        json(&self.cluster, &line.split(' ').collect::<Vec<_>>())
    }

    /// Starts a command that knows all members.
    fn start(&self, line: &str) -> Child {
        let mut command = quorate(&self.cluster, &line.split(' ').collect::<Vec<_>>());
        command.env("QUORATE_ENDPOINTS", self.cluster.endpoints().join(","));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    async fn value(&self, key: &str) -> Option<String> {
        self.client.get(key).await.unwrap().kv.map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
    }

    /// Starts the programs `p0`, `p1` and so on, and waits until the members list them.
    async fn programs(&self, path: &str, count: usize) -> Vec<Program> {
        let mut programs = Vec::new();
        for number in 0..count {
            programs.push(self.client.named_config(path, &format!("p{number}")).await.unwrap());
        }
        self.until_readers(path, count).await;
        programs
    }

    async fn until_readers(&self, path: &str, count: usize) {
        until("the readers are listed", || async {
            let readers = self.client.readers(path).await.unwrap().readers;
            if readers.len() == count { Ok(()) } else { Err(readers.len()) }
        })
        .await;
    }
}

/// Waits until the programs have these values of `pool`.
async fn until_pools(programs: &[Program], wanted: &[u32]) {
    until("the programs have their values", || async {
        let pools: Vec<u32> = programs.iter().map(|program| program.get().pool).collect();
        if pools == wanted { Ok(()) } else { Err(pools) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn racing_writers_at_all_members_exceed_no_quota_and_meet_a_new_schema() {
    let operator = Operator::of(Cluster::start(3).await).await;
    let mut clients = Vec::new();
    for endpoint in operator.cluster.endpoints() {
        clients.push(Client::builder().endpoints([endpoint]).connect().await.unwrap());
    }
    operator.client.put("/team/first", "1").await.unwrap();
    operator.expect(0, "rule set /team --keys 100");
    let writers = clients.iter().cycle().take(64).enumerate().map(|(writer, client)| async move {
        for number in 0.. {
            if let Err(error) = client.put(format!("/team/{writer}/{number}"), "1").await {
                return assert_eq!(error.reason(), Some(Reason::Rule), "{error}");
            }
        }
    });
    join_all(writers).await;
    let (stored, rule) =
        (operator.client.prefix("/team/").await.unwrap().kvs, operator.json("rule list")["rules"][0].clone());
    let bytes: usize = stored.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
    assert_eq!(
        json!([stored.len(), rule["usage"]["keys"], rule["usage"]["bytes"], rule["refusals"]]),
        json!([100, 100, bytes, 64])
    );
    assert!(operator.expect(1, "doctor --slow-disk 1m --clock-difference 1m").contains("/team has 100 % of the keys"));
    let web = Web::new(&operator.cluster.endpoints()[0]);
    assert_eq!(web.ok("GET /v1/rules", "").await["rules"][0]["last_refusal"], "keys");
    assert_eq!(web.metric("quorate_rule_usage_percent").await, Some(100.0));

    // A follower may not have applied the newest schema when the write arrives.
    for (round, client) in clients.iter().cycle().take(12).enumerate() {
        let schema = Some(json!({"const": round}).to_string());
        operator.client.set_rule("/only", quorate::rules::Limits { schema, ..Default::default() }).await.unwrap();
        let (wrong, right) =
            tokio::join!(client.put("/only", (round + 1).to_string()), client.put("/only", round.to_string()));
        assert_eq!((wrong.unwrap_err().reason(), right.is_ok()), (Some(Reason::Rule), true));
    }
    operator.cluster.assert_same_digests().await;
}

#[tokio::test]
async fn an_override_needs_its_right_and_a_team_sees_only_its_own_rules_and_readers() {
    let operator = Operator::of(Cluster::start(1).await).await;
    operator.client.put("/teams/a/pool", "1").await.unwrap();
    for line in [
        "user add root --no-password",
        "role add a",
        "role grant a read-write /teams/a/",
        "rule freeze /teams/a",
        "rule set /teams/b --keys 1",
    ] {
        operator.expect(0, line);
    }
    let [root, team] = ["root", "a"]
        .map(|role| operator.json(&format!("token create --role {role}"))["token"].as_str().unwrap().to_owned());
    operator.expect(0, "auth enable");
    let of_root = Client::builder().endpoints(operator.cluster.endpoints()).token(&root).connect().await.unwrap();
    let _wide = of_root.reader("/teams").name("wide").start().unwrap();
    until("the reader is listed", || async { of_root.readers("/teams/a").await.unwrap().readers.pop().ok_or("none") })
        .await;

    operator.expect(11, &format!("put /teams/a/pool 2 --token {team}"));
    for line in [
        "put /teams/a/pool 2 --override --note mine",
        "rule unfreeze /teams/a",
        "rule delete /teams/a",
        "log /teams/a --forget",
    ] {
        operator.expect(10, &format!("{line} --token {team}"));
    }
    assert_eq!(operator.json(&format!("rule list --token {team}"))["rules"].as_array().unwrap().len(), 1);
    assert_eq!(operator.json(&format!("readers /teams/a --token {team}"))["readers"], json!([]));
    operator.expect(0, &format!("put /teams/a/pool 2 --override --note repair --token {root}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_freeze_names_the_holders_in_its_subtree_and_asks() {
    let operator = Operator::of(Cluster::start(1).await).await;
    let _held = operator.client.lock("/vault/core/lock").acquire().await.unwrap();
    operator.expect(0, "put /patroni/leader a --ttl 1h");
    operator.expect(0, "rule freeze /vau");
    for (path, key) in [("/vault", "/vault/core/lock/"), ("/patroni", "/patroni/leader")] {
        let said = operator.expect(2, &format!("rule freeze {path}"));
        assert!(said.contains(key) && said.contains("--yes"), "{said}");
        operator.expect(0, &format!("put {path}/a 1"));
        assert!(operator.expect(0, &format!("rule freeze {path} --yes")).contains(key));
        operator.expect(11, &format!("put {path}/a 2"));
    }
}
