//! `quorate import quorate` and `quorate at --status` as an operator runs them: the whole move, and each refusal.

use std::fs::Permissions;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

use quorate_proto::v1::move_subtree_request::Step;
use quorate_proto::v1::{MoveSubtreeRequest, OtherCluster};
use quorate_state::versions::FLOOR;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::released;
use quorate_tests::web::Web;
use quorate_tests::zookeeper::session;
use quorate_zookeeper_wire::{Create, Mode, Request};
use serde_json::{Value as Json, json};

use super::closed::{assert_ends, restored};
use super::{TwoClusters, with_doors};

pub(super) const CLOSE: &str = "--at main rule close /k --note now-at-shard";
pub(super) const IMPORT: &str = "--at shard import quorate /k --from-at main";
const HOUR: Duration = Duration::from_hours(1);

#[track_caller]
pub(super) fn expect(both: &TwoClusters, line: &str, code: i32, parts: &[&str]) {
    assert_ends(line, &both.run(line), code, parts);
}

#[track_caller]
pub(super) fn run_each(both: &TwoClusters, lines: &[&str]) {
    for line in lines {
        expect(both, line, 0, &[]);
    }
}

/// The rules, revisions and events of both clusters.
fn stored(both: &TwoClusters) -> [(Json, String); 2] {
    let of = |name| (both.json(&format!("--at {name} rule list")), both.run(&format!("--at {name} log /")).1);
    ["main", "shard"].map(of)
}

/// The import and its dry run are refused, and change neither cluster.
#[track_caller]
pub(super) fn assert_refused(both: &TwoClusters, line: &str, code: i32, parts: &[&str]) {
    let before = stored(both);
    expect(both, &format!("{line} --dry-run"), code, parts);
    expect(both, line, code, parts);
    assert_eq!(stored(both), before, "{line}");
}

async fn keys_below(cluster: &Cluster, prefix: &str) -> Vec<String> {
    let found = cluster.client().await.prefix(prefix).await.unwrap().kvs;
    found.iter().map(|kv| kv.key_text().into_owned()).collect()
}

/// Starts both clusters, and puts `/k/a` into the source.
pub(super) async fn start() -> TwoClusters {
    let both = TwoClusters::start(1).await;
    run_each(&both, &["--at main put /k/a 1"]);
    both
}

/// Lets a session of Consul hold a key of the source. Returns the id of the session.
async fn hold_in_consul(consul: &Web, key: &str, lock_delay: &str) -> String {
    let created = consul.ok("PUT /v1/session/create", json!({"LockDelay": lock_delay}).to_string()).await;
    let id = created["ID"].as_str().unwrap().to_owned();
    assert_eq!(consul.ok(&format!("PUT /v1/kv{key}?acquire={id}"), "").await, true);
    id
}

#[tokio::test]
async fn a_subtree_moves_with_its_rules_and_a_second_run_changes_nothing() {
    let both = start().await;
    run_each(&both, &["--at main put /k/team/b 2", "--at main put /kk beside", "--at main rule set /kk --keys 1"]);
    run_each(&both, &["--at main rule set /k --keys 9", "--at main rule set /k/team --team --keys 1"]);
    run_each(&both, &["--at main rule freeze /k/frozen --note incident"]);
    let (dry_run, promise) = (format!("{IMPORT} --dry-run"), "would move from main, with 2 keys and 3 rules");
    let before = stored(&both);
    expect(&both, &dry_run, 0, &[promise, "/k is not closed at main"]);
    assert_eq!(stored(&both), before);
    run_each(&both, &[CLOSE]);
    let before = stored(&both);
    expect(&both, &dry_run, 0, &[promise]);
    assert_eq!(stored(&both), before);

    expect(&both, IMPORT, 0, &["/k is open here, with 2 keys and 3 rules of main"]);
    assert_eq!(keys_below(&both.shard, "/").await, ["/k/a", "/k/team/b"]);
    let after = stored(&both);
    let rules = |list: &Json| -> Vec<Json> {
        let moved = list["rules"].as_array().unwrap().iter().filter(|rule| rule["path"] != "/kk");
        moved.map(|rule| json!([rule["path"], rule["team"], rule["limits"], rule["usage"]["keys"]])).collect()
    };
    assert_eq!(rules(&after[1].0), rules(&before[0].0));
    assert_eq!(after[1].0["rules"].as_array().unwrap().len(), 3);
    expect(&both, IMPORT, 0, &["/k has already moved here from main"]);
    assert_eq!(both.json(&dry_run)["already_moved"], true);
    assert_eq!(stored(&both), after);

    for (line, code, words) in [
        ("--at shard put /k/a 3", 0, ""),
        ("--at shard put /k/team/c 1", 11, "allows 1 key"),
        ("--at shard put /k/frozen 1", 11, "frozen (incident)"),
        ("--at shard rule list", 0, "imported from main"),
        ("--at shard log /k", 0, "open after its import"),
        ("--at main get /k/a", 11, "has moved to the cluster shard"),
        ("--at main put /k/a 3", 11, "closed (now-at-shard)"),
        ("--at main rule list", 0, "moved to shard"),
        ("--at main log /k", 0, "move to the cluster shard"),
        (IMPORT, 0, "already moved"),
        ("--at shard get /k/a", 0, "3"),
        ("--at main rm -r /k/team", 11, "closed"),
        ("--at main rm -r /k/team --override --note moved", 0, ""),
        ("--at main export /k/team --old-copy", 3, "no key"),
        ("--at main put /k/team/b 1 --override --note back", 11, "closed"),
    ] {
        expect(&both, line, code, &[words]);
    }
}

#[tokio::test]
async fn an_open_source_the_same_cluster_and_a_destination_with_keys_are_refused() {
    let both = start().await;
    let before = stored(&both);
    expect(&both, IMPORT, 4, &["/k is not closed at main", "quorate rule close /k"]);
    assert_eq!(stored(&both), before);
    run_each(&both, &[CLOSE, "--at shard put /k/own 1"]);
    assert_refused(&both, "--at main import quorate /k --from-at main", 2, &["the same cluster"]);
    assert_refused(&both, IMPORT, 4, &["at shard", "has keys there"]);
    run_each(&both, &["--at shard rm /k/own"]);
    expect(&both, &format!("--at shard import quorate /k --from {}", both.main.places[0].client), 0, &["1 key"]);
}

#[tokio::test]
async fn swapped_ends_are_named_at_each_step() {
    let (both, swapped) = (start().await, "--at main import quorate /k --from-at shard");
    for step in ["at", "--at shard rule close /k", CLOSE, IMPORT] {
        run_each(&both, &[step]);
        assert_refused(&both, swapped, 4, &["swapped"]);
    }
}

#[tokio::test]
async fn a_move_whose_end_the_source_does_not_record_fails() {
    let both = start().await;
    run_each(&both, &[CLOSE]);
    // The source has promised nothing, so it refuses the last step.
    let source = both.main.client().await.rule_list().await.unwrap();
    let other = Some(OtherCluster { id: source.origin_id, name: "main".to_owned() });
    let close_id = source.rules[0].close.as_ref().unwrap().id;
    let request = MoveSubtreeRequest { path: "/k".to_owned(), other, close_id, ..Default::default() };
    for step in [Step::Expect, Step::Complete] {
        both.shard
            .client()
            .await
            .move_subtree(MoveSubtreeRequest { step: step.into(), ..request.clone() })
            .await
            .unwrap();
    }
    expect(&both, IMPORT, 1, &["its source does not know that", "repeat the command"]);
}

#[tokio::test]
async fn maintenance_moves_along_and_a_query_that_only_the_source_can_read_is_named_first() {
    let both = start().await;
    let register =
        |at: &str, id: &str| format!("--at {at} service register web {id} --address 127.0.0.1 --port 1 --permanent");
    let with_query = format!("{} --check http://127.0.0.1:1/health?token=1", register("main", "probed"));
    run_each(&both, &[&register("main", "resting"), &with_query, "--at main service maintenance on web resting"]);
    run_each(&both, &["--at main rule close /services/web"]);
    let import = "--at shard import quorate /services/web --from-at main";
    expect(&both, import, 4, &["1 permanent instance: /services/web/probed.", "--accept-loss"]);
    assert_eq!(both.shard.client().await.rules().await.unwrap(), []);

    expect(&both, &format!("{import} --accept-loss"), 0, &["/services/web/probed;", "maintenance of 1 instance"]);
    run_each(&both, &[&register("shard", "resting")]);
    let stored = both.shard.client().await.get("/services/web/resting").await.unwrap().kv.unwrap();
    let document: Json = serde_json::from_slice(&stored.value).unwrap();
    assert_eq!(document["health"], "maintenance", "{document}");
}

#[tokio::test]
async fn a_destination_with_a_low_revision_is_refused_and_the_advice_works() {
    let mut both = TwoClusters::of(with_doors(1, &[]).await, with_doors(1, &[]).await);
    let lock = both.main.client().await.lock("/k/lock").acquire().await.unwrap();
    let token = lock.token();
    lock.release().await.unwrap();
    let revision = both.main.client().await.put("/k/a", "1").await.unwrap().header.revision.to_string();
    run_each(&both, &[CLOSE]);
    assert_refused(&both, IMPORT, 4, &[&format!("--revision-above {revision}`")]);

    both.shard = with_doors(1, &["--revision-above", &revision]).await;
    both.name_them("");
    run_each(&both, &[IMPORT]);
    let lock = both.shard.client().await.lock("/k/lock").acquire().await.unwrap();
    assert!(lock.token() > token);
    assert!(lock.token().to_string().len() <= 14, "Lua writes numbers with 14 digits");
}

#[tokio::test]
async fn a_moved_subtree_gets_no_second_destination_and_opens_only_with_accept_loss() {
    let mut both = start().await;
    run_each(&both, &[CLOSE, IMPORT]);
    let first = both.json("--at main rule list")["rules"][0]["close"]["destination"]["id"].take();
    let first = format!("has moved to the cluster shard ({})", first.as_str().unwrap());
    // The second destination has the same name, so only its id differs.
    both.shard = with_doors(1, &["--revision-above", "0"]).await;
    both.name_them("");
    assert_refused(&both, IMPORT, 4, &["at main", &first]);

    expect(&both, "--at main rule open /k", 4, &[&first, "--accept-loss"]);
    expect(&both, "--at main put /k/a 2", 11, &["closed"]);
    run_each(&both, &["--at main rule open /k --accept-loss", "--at main put /k/a 2", CLOSE, IMPORT]);
    expect(&both, "--at shard get /k/a", 0, &["2"]);
}

/// Enables access control in one cluster. Returns a token of root, and one with all rights that a role can get.
fn secure(both: &TwoClusters, name: &str) -> [String; 2] {
    let rights = ["read-write /", "cluster", "snapshot", "rules"].map(|right| format!("role grant operator {right}"));
    for line in ["user add root --no-password", "role add operator"].map(str::to_owned).iter().chain(&rights) {
        expect(both, &format!("--at {name} {line}"), 0, &[]);
    }
    let token = |role| both.json(&format!("--at {name} token create --role {role}"))["token"].take();
    let tokens = ["root", "operator"].map(|role| token(role).as_str().unwrap().to_owned());
    expect(both, &format!("--at {name} auth enable"), 0, &[]);
    tokens
}

/// Gives these named clusters a token, and the other one none.
fn log_in(both: &TwoClusters, tokens: &[(&str, &String)]) {
    both.name_them("");
    let folder = both.home.path().join("quorate");
    let mut text = std::fs::read_to_string(folder.join("config.toml")).unwrap();
    for (name, token) in tokens {
        std::fs::write(folder.join(name), token).unwrap();
        std::fs::set_permissions(folder.join(name), Permissions::from_mode(0o600)).unwrap();
        let section = format!("[clusters.{name}]\n");
        text = text.replace(&section, &format!("{section}token-file = \"{name}\"\n"));
    }
    std::fs::write(folder.join("config.toml"), text).unwrap();
}

#[tokio::test]
async fn a_move_keeps_access_control_and_names_roles_and_roots() {
    let roots = ["--zookeeper-root", "/zk", "--consul-kv-root", "/kv"];
    let both = TwoClusters::beside(with_doors(1, &[]).await, 1, &roots).await;
    for (role, keys) in [("inner", "/k/inner/"), ("stranger", "/kk/")] {
        run_each(&both, &[&format!("--at main role add {role}"), &format!("--at main role grant {role} read {keys}")]);
    }
    run_each(&both, &["--at main put /k/a 1", "--at main rule set / --keys 100", CLOSE]);
    let [main_root, _] = secure(&both, "main");
    log_in(&both, &[("main", &main_root)]);
    assert_refused(&both, IMPORT, 4, &["main has access control", "quorate auth enable"]);

    let [shard_root, _] = secure(&both, "shard");
    log_in(&both, &[("main", &main_root), ("shard", &shard_root)]);
    let hints = [
        "have grants on the subtree: inner, operator\n",
        "zookeeper-root is / at main and /zk here",
        "consul-kv-root is / at main and /kv here",
        "lies above the subtree, and does not move",
    ];
    expect(&both, &format!("{IMPORT} --dry-run"), 0, &hints);
    expect(&both, IMPORT, 0, &hints);
}

#[tokio::test]
async fn a_move_needs_root_in_both_clusters() {
    let both = start().await;
    run_each(&both, &[CLOSE]);
    let [[main_root, main_other], [shard_root, shard_other]] = ["main", "shard"].map(|name| secure(&both, name));
    for (main, shard, refusing) in [(&main_other, &shard_root, "at main"), (&main_root, &shard_other, "at shard")] {
        log_in(&both, &[("main", main), ("shard", shard)]);
        assert_refused(&both, IMPORT, 10, &[refusing, "root"]);
    }
}

#[tokio::test]
async fn holders_that_never_let_go_are_named_and_nothing_is_copied() {
    let both = start().await;
    let lock = both.main.client().await.lock("/k/lock").ttl(HOUR).acquire().await.unwrap();
    let mut zookeeper = session(both.main.zookeeper(0)).await.unwrap();
    let node = Request::Create(Create::new("/k/node", None, Mode::Ephemeral));
    zookeeper.call(&node).await.unwrap().result.unwrap();
    let consul = Web::new(both.main.consul(0));
    let id = hold_in_consul(&consul, "/k/leader", "0s").await;
    run_each(&both, &[CLOSE]);

    let contender = format!("{} by a lock or an election", String::from_utf8_lossy(lock.key()));
    let holder = format!("/k/leader by the Consul session {id}");
    let names = ["3 keys in use", &contender, "/k/node by the ZooKeeper session 0x", &holder];
    for (flags, code) in [("--dry-run", 0), ("--wait 300ms", 7), ("--wait 0s --skip-leased", 7)] {
        expect(&both, &format!("{IMPORT} {flags}"), code, &names);
        assert_eq!(keys_below(&both.shard, "/").await, [""; 0]);
    }
    expect(&both, "--at shard put /k/a 2", 11, &["it is being imported"]);
    expect(&both, "--at shard rule open /k", 4, &["incomplete import from the cluster main", "--accept-loss"]);
    expect(&both, "at --status", 0, &["the import of /k from main is not complete"]);
    // The source has promised nothing yet, so the operator can call the move off.
    run_each(&both, &["--at main rule open /k", "--at main put /k/b 2", CLOSE]);

    lock.release().await.unwrap();
    zookeeper.call(&Request::CloseSession).await.unwrap();
    consul.ok(&format!("PUT /v1/session/destroy/{id}"), "").await;
    run_each(&both, &[IMPORT]);
    assert_eq!(keys_below(&both.shard, "/").await, ["/k", "/k/a", "/k/b", "/k/leader"]);
}

#[tokio::test]
async fn rules_that_change_while_the_import_waits_move_as_they_are_at_its_end() {
    let both = start().await;
    let lock = both.main.client().await.lock("/k/lock").ttl(HOUR).acquire().await.unwrap();
    run_each(&both, &["--at main rule set /k/gone --keys 1", "--at main rule set /k/changed --keys 1", CLOSE]);
    let mut import = both.command(IMPORT).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(import.stderr.take().unwrap()).lines();
    assert!(notes.any(|line| line.unwrap().contains("waiting for")));
    run_each(&both, &["--at main rule set /k --keys 7", "--at main rule set /k/changed --keys 2"]);
    run_each(&both, &["--at main rule delete /k/gone"]);
    lock.release().await.unwrap();

    let said = String::from_utf8(import.wait_with_output().unwrap().stdout).unwrap();
    assert!(said.contains("1 key and 2 rules"), "{said}");
    let rules = both.shard.client().await.rules().await.unwrap();
    let quotas: Vec<_> = rules.iter().map(|rule| (&*rule.path, rule.limits.as_ref().unwrap().keys)).collect();
    assert_eq!(quotas, [("/k", Some(7)), ("/k/changed", Some(2))]);
}

#[tokio::test]
async fn the_whole_tree_moves_with_a_warning_and_so_does_the_longest_path() {
    let both = start().await;
    run_each(&both, &["--at main put /.slot 5", "--at main rule close /"]);
    expect(&both, "--at shard import quorate / --from-at main", 0, &["2 keys", "do not begin with /"]);
    expect(&both, "--at shard rule delete /", 0, &["the record of an import"]);

    let (both, path) = (start().await, format!("/{}", "p".repeat(quorate::Key::BYTES_MAX - 1)));
    run_each(&both, &[&format!("--at main put {path} 1"), &format!("--at main rule close {path}")]);
    expect(&both, &format!("--at shard import quorate {path} --from-at main"), 0, &["1 key"]);
}

#[tokio::test]
async fn a_move_waits_for_the_lock_delay_of_consul() {
    let both = start().await;
    let consul = Web::new(both.main.consul(0));
    let long = hold_in_consul(&consul, "/long/leader", "60s").await;
    let short = hold_in_consul(&consul, "/k/leader", "1s").await;
    run_each(&both, &[CLOSE, "--at main rule close /long"]);
    consul.ok(&format!("PUT /v1/session/destroy/{long}"), "").await;
    let line = "--at shard import quorate /long --from-at main --wait 0s --skip-leased";
    expect(&both, line, 7, &["/long/leader by a lock delay of Consul"]);

    let began = Instant::now();
    consul.ok(&format!("PUT /v1/session/destroy/{short}"), "").await;
    run_each(&both, &[IMPORT]);
    assert!(began.elapsed() >= Duration::from_secs(1), "the subtree has opened within the delay");
    hold_in_consul(&Web::new(both.shard.consul(0)), "/k/leader", "0s").await;
}

#[tokio::test]
async fn keys_with_a_lease_are_awaited_or_left_out_and_instances_are_left_out() {
    let both = start().await;
    run_each(&both, &["--at main put /k/event 1 --ttl 1h", CLOSE]);
    expect(&both, &format!("{IMPORT} --wait 0s"), 7, &["/k/event by the lease ", "--skip-leased"]);
    let moved = both.json(&format!("{IMPORT} --wait 0s --skip-leased"));
    assert_eq!(json!([moved["keys"], moved["skipped_leased"]]), json!([1, 1]));

    let http = Web::new(&both.main.places[0].client);
    http.ok("PUT /v1/services/web/a?ttl=1h", r#"{"address": "::1", "port": 1}"#).await;
    run_each(&both, &["--at main rule close /services/web"]);
    let line = "--at shard import quorate /services/web --from-at main --wait 0s";
    expect(&both, line, 0, &["0 keys with a lease, 1 instance", "register the instances here again"]);
    assert_eq!(keys_below(&both.shard, "/").await, ["/k/a"]);
}

#[tokio::test]
async fn a_job_whose_lock_is_the_path_does_not_run_twice() {
    let both = start().await;
    expect(&both, "--at main once /job --per 1000d --zone UTC -- echo RAN", 0, &["RAN"]);
    run_each(&both, &["--at main rule close /job"]);
    let (import, slot) = ("--at shard import quorate /job --from-at main", both.run("--at main get /job.slot").1);
    assert_refused(&both, import, 4, &[&format!("`quorate put /job.slot {slot}`")]);
    run_each(&both, &[&format!("--at shard put /job.slot {slot}"), import]);
    let (code, said) = both.run("--at shard once /job --per 1000d --zone UTC -- echo RAN");
    assert!(code == 0 && !said.contains("RAN"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_shows_a_dead_cluster_and_a_source_that_has_lost_its_close() {
    let mut both = start().await;
    let backup = both.shard.dir().join("backup");
    run_each(&both, &[&format!("--at main snapshot save {}", backup.display()), CLOSE, IMPORT]);
    let status = both.json("at --status");
    let row = |it: &Json| json!([it["name"], it["leader"], it["answering"], it["keys"], it["closed"], it["error"]]);
    assert_eq!(
        status["clusters"].as_array().unwrap().iter().map(row).collect::<Json>(),
        json!([["main", "n1", 1, 1, ["/k"], null], ["shard", "n1", 1, 1, [], null]])
    );
    assert_eq!(json!([status["unsafe_moves"], status["notes"]]), json!([[], []]));

    let cluster_id = async |cluster: &Cluster| cluster.status(0).await.unwrap().header.unwrap().cluster_id;
    let old_id = cluster_id(&both.main).await;
    both.main.kill(0);
    let unchecked = ["no answer", "1 of 1", "do not serve: main\n", "/k came from main, which could not be checked"];
    expect(&both, "at --status --timeout 2s", 5, &unchecked);

    both.main = restored(&backup).await;
    both.name_them("");
    assert_ne!(cluster_id(&both.main).await, old_id);
    let danger = ["/k has moved, but is open in main and shard", "`quorate --at main rule close /k`"];
    expect(&both, "at --status", 1, &danger);
    run_each(&both, &["--at main rule close /k", "at --status"]);
    // The keys of the backup are older than those of the destination.
    assert_refused(&both, IMPORT, 4, &["it was imported earlier"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_move_the_old_cluster_a_copy_and_a_restored_destination_say_where_the_subtree_is() {
    let mut both = start().await;
    let [before, after, rules] = ["before", "after", "rules.yaml"].map(|name| both.main.dir().join(name));
    let save = |file: &std::path::Path| format!("--at shard snapshot save {}", file.display());
    run_each(&both, &[&save(&before), CLOSE, IMPORT, &save(&after)]);
    std::fs::write(&rules, "path: /k\nrules: {/k/a: {keys: 5}}").unwrap();
    for line in ["rule freeze /k/a".to_owned(), format!("rule apply {} --yes", rules.display())] {
        expect(&both, &format!("--at main {line}"), 0, &["/k has moved to shard; a rule of this cluster"]);
    }

    both.shard.kill(0);
    let copy = Cluster::prepare(1, &[]);
    run_each(
        &both,
        &[&format!("snapshot restore {} --copy {}", after.display(), copy.places[0].arguments().join(" "))],
    );
    both.shard = copy.started().await;
    both.name_them("");
    assert_eq!(both.run(IMPORT), (0, "/k has already moved here from main\n".to_owned()));

    both.shard.kill(0);
    both.shard = restored(&before).await;
    both.name_them("");
    expect(&both, "at --status", 0, &["/k has moved from main to shard, which has no record of that"]);
    assert_refused(&both, IMPORT, 4, &["has moved to this cluster, which has no record"]);
    run_each(&both, &["--at shard rule close /k", "--at main rule open /k --accept-loss", CLOSE, IMPORT]);
    assert_eq!(keys_below(&both.shard, "/").await, ["/k/a"]);
}

#[tokio::test]
#[ignore = "slow: needs the programs of released versions"]
async fn a_released_program_below_the_floor_gets_no_command_that_it_would_misunderstand() {
    let dir = tempfile::tempdir().unwrap();
    let mut old = Cluster::prepare(1, &[]);
    old.places[0].program = released(dir.path(), FLOOR - 1..FLOOR).remove(0);
    old.run_all().await;
    old.wait_for_state_version(FLOOR - 1).await;
    let both = TwoClusters::beside(old, 1, &[]).await;
    run_each(&both, &["--at main put /k/a 1", "--at shard rule close /other"]);
    let before = stored(&both);
    let (rules, export) = (dir.path().join("rules.yaml"), dir.path().join("consul.json"));
    std::fs::write(&rules, "path: /\nrules: {/k: {keep: 9}}").unwrap();
    std::fs::write(&export, r#"[{"key": "c", "flags": 1, "value": "MQ=="}]"#).unwrap();
    for line in [
        "--at main cp /k /copy",
        "--at main mv /k /moved",
        "--at main log /k/a --forget",
        "--at main rule set /k --keys 5 --team",
        &format!("--at main rule apply {} --yes", rules.display()),
        &format!("--at main import consul --file {} --to /consul", export.display()),
        "--at shard import quorate /k --from-at main",
        "--at main import quorate /other --from-at shard",
    ] {
        expect(&both, line, 1, &["use the command line of its release"]);
    }
    expect(&both, "--at main rule close /k", 1, &["too old"]);
    assert_eq!(stored(&both), before);

    // An operator needs these for the upgrade.
    let save = format!("--at main snapshot save {}", dir.path().join("before.qsnap").display());
    run_each(&both, &["--at main status", &save, "--at main upgrade finish"]);
    expect(&both, "at --status", 0, &["/other"]);
}
