//! `quorate exec`.

use quorate::Txn;
use quorate_tests::cluster::Cluster;
use rustix::process::Signal;
use serde_json::json;

use super::{Running, finish, is_alive, is_gone, refuses};
use crate::support::{json, signal};

#[tokio::test]
async fn keys_become_variables_or_are_refused_with_the_cause() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let text = "$(touch x) `y` 'z'\n";
    let keys =
        [("/a/db/max-size", "1"), ("/a/text", text), ("/a/path", "/x"), ("/a/2fa", "on"), ("/b/db.max_size", "2")];
    for (key, value) in keys {
        client.put(key, value).await.unwrap();
    }
    let (code, said) = finish(&cluster, &["exec", "/a", "/b", "--", "printenv", "DB_MAX_SIZE", "TEXT"]).await;
    // The warnings may come before or after the output of the program.
    assert!(code == 0 && said.contains(&format!("2\n{text}\n")), "{said}");
    assert!(said.contains("--allow PATH") && said.contains("/a/2fa is left out"), "{said}");
    let allowed = json(&cluster, &["exec", "/a", "--dry-run", "--allow", "PATH"]);
    assert_eq!(allowed["variables"][1], json!({"name": "PATH", "key": "/a/path", "value": "/x"}));

    assert_eq!(finish(&cluster, &["exec", "/b", "--once", "--", "sh", "-c", "exit 42"]).await.0, 42);
    assert_eq!(finish(&cluster, &["exec", "/b", "--", "sh", "-c", "kill -9 $$"]).await.0, 137);
    assert_eq!(finish(&cluster, &["exec", "/none", "--allow-empty", "--", "true"]).await.0, 0);
    refuses(&cluster, &["exec", "/b", "--", "/no/such/program"], 127, "cannot start").await;
    refuses(&cluster, &["exec", "/none", "--", "true"], 3, "no keys below /none").await;

    let longest = vec![b'x'; (128 << 10) - "A=\0".len()];
    client.put("/longest/a", longest.clone()).await.unwrap();
    assert_eq!(finish(&cluster, &["exec", "/longest", "--", "true"]).await.0, 0);
    client.put("/long/ab", longest.clone()).await.unwrap();
    client.put("/zero/a", "a\0b").await.unwrap();
    client.put("/b/db/max/size", "3").await.unwrap();
    for name in 'a'..='h' {
        client.put(format!("/many/{name}"), longest.clone()).await.unwrap();
    }
    for (path, cause) in
        [("/long", "128 KiB"), ("/many", "1 MiB"), ("/zero", "zero byte"), ("/b", "both set DB_MAX_SIZE")]
    {
        refuses(&cluster, &["exec", path, "--", "true"], 1, cause).await;
    }
}

#[tokio::test]
async fn a_change_restarts_the_program_with_a_whole_revision_and_leaves_no_process() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let put_both = async |value: &str| {
        client.txn(Txn::new().then(client.put("/x/a", value)).then(client.put("/y/b", value))).await.unwrap();
    };
    put_both("0").await;
    let script = "setsid sleep 600 & echo child $!; echo run $A $B.; wait";
    let mut exec = Running::start(&cluster, &["exec", "/x", "/y", "--settle", "0s", "--", "sh", "-c", script]);
    exec.says("run 0 0.").await;
    for value in 1..=30 {
        put_both(&value.to_string()).await;
    }
    exec.says("run 30 30.").await;
    let runs = exec.lines("run ");
    assert!(runs.iter().all(|run| run.split_once(' ').is_some_and(|(a, b)| b == format!("{a}."))), "{runs:?}");
    let children = exec.lines("child ");
    assert_eq!(children.iter().filter(|child| is_alive(child)).count(), 1);

    // Neither the same values nor unusable ones disturb the program.
    put_both("30").await;
    put_both("\0").await;
    exec.says("the program keeps running").await;
    put_both("last").await;
    exec.says("run last last.").await;
    assert_eq!(exec.lines("run ").len(), runs.len() + 1);

    assert_eq!(exec.end_by(Signal::KILL).await, None);
    is_gone(exec.lines("child ").last().unwrap()).await;
    let (code, said) = finish(&cluster, &["exec", "/x", "--", "sh", "-c", "sleep 600 & echo $!; exit 3"]).await;
    assert!(code == 3 && !is_alive(said.lines().next().unwrap()), "{said}");
}

#[tokio::test]
async fn signals_reach_the_program_and_one_that_ignores_them_is_killed() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    client.put("/app/a", "1").await.unwrap();
    let script = "trap 'echo got HUP' HUP; trap 'echo got USR1' USR1; trap 'exit 9' TERM
        sleep 600 & echo child $!; while :; do wait; done";
    let mut told =
        Running::start(&cluster, &["exec", "/app", "--signal", "hup", "-o", "json", "--", "sh", "-c", script]);
    let deaf = "trap '' TERM HUP; echo run $A.; exec sleep 600";
    let mut killed = Running::start(&cluster, &["exec", "/app", "--grace", "50ms", "--", "sh", "-c", deaf]);
    told.says("child ").await;
    killed.says("run 1.").await;
    let revision = client.put("/app/a", "2").await.unwrap().header.revision.get();
    told.says("got HUP").await;
    told.says(&json!({"event": "signal", "changed": ["A"], "revision": revision}).to_string()).await;
    killed.says("run 2.").await;
    signal(&told.child, Signal::USR1);
    told.says("got USR1").await;
    assert!(is_alive(&told.lines("child ")[0]), "workers do not get these signals");
    assert_eq!(told.end_by(Signal::TERM).await, Some(9));
    assert!(!is_alive(&told.lines("child ")[0]));
    assert_eq!(killed.end_by(Signal::INT).await, Some(130));
}
