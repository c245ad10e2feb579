//! `quorate log` and `--note`: each tool stores its note.

use std::time::Duration;

use quorate::{Fence, Op, Txn};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};

use super::User;

async fn user_of(cluster: Cluster) -> User {
    User { client: cluster.client().await, cluster, dir: tempfile::tempdir().unwrap() }
}

fn notes(log: &Json) -> Vec<&str> {
    log["revisions"].as_array().unwrap().iter().rev().map(|it| it["author"]["note"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn each_tool_stores_its_note_and_the_log_shows_it() {
    let user = user_of(Cluster::start(1).await).await;
    each_tool_stores_its_note(&user).await;
    each_page_of_a_large_change_has_the_note(&user).await;
    a_note_stays_text_within_its_limit(&user).await;
    a_repeated_or_fenced_write_keeps_its_note(&user).await;
    an_expiry_names_the_cluster(&user).await;

    let revision = user.put("/mark", "").await;
    user.client.compact(revision).await.unwrap();
    assert!(user.expect(3, "log /n").contains(&format!("compacted up to revision {revision}")));
    assert_eq!(user.json("history /n/a")["versions"][0]["author"], Json::Null);
}

async fn each_tool_stores_its_note(user: &User) {
    let first = user.json("put /n/a 1 --note put")["revision"].clone();
    user.put("/n-other", "").await;
    user.expect(0, &format!("txn {} --note txn", user.file("txn", "put /n/a 2\nput /n/b 2\nput /elsewhere 2\n")));
    user.expect(0, "cp /n/a /n/c --note cp");
    user.expect(0, "mv /n/c /n/d --note mv");
    user.expect(0, "delete /n/d --note delete");
    user.expect(0, &format!("import file {} --to /n --yes --note import", user.file("n.yaml", "a: 3")));
    user.expect(0, &format!("revert /n -r --revision {first} --yes --note revert"));
    let mut edit = crate::support::quorate(&user.cluster, &["edit", "/n/a", "--note", "edit"]);
    edit.env("VISUAL", format!("sh {}", user.file("editor", "printf 4 > \"$1\"")));
    assert!(edit.env("XDG_STATE_HOME", user.path("state")).status().unwrap().success());
    let web = Web::new(&user.cluster.endpoints()[0]);
    web.ok("PUT /v1/keys/n/a?note=over%20HTTP", "5").await;

    let log = user.json("log /n --diff");
    assert_eq!(notes(&log), ["put", "txn", "cp", "mv", "delete", "import", "revert", "edit", "over HTTP"]);
    let changes = json!([
        {"key": "/n/a", "change": "changed", "before": "1", "after": "2"},
        {"key": "/n/b", "change": "created", "after": "2"},
    ]);
    assert_eq!(log["revisions"][7]["changes"], changes, "only keys of the subtree are named");
    assert!(log["revisions"][0]["author"]["address"].as_str().unwrap().starts_with("127."));
    assert_eq!(notes(&user.json("log /n/d")), ["mv", "delete"]);
    assert_eq!(user.json("history /n/d")["versions"][0]["author"]["note"], "delete");
    assert_eq!(user.json("log /n --prefix")["revisions"].as_array().unwrap().len(), 10);
    for path in ["n?log&limit=1", "n/?log&limit=1", "?log&limit=1"] {
        assert_eq!(web.ok(&format!("GET /v1/keys/{path}"), "").await["entries"][0]["author"]["note"], "over HTTP");
    }

    let next = user.json("log /n --limit 7")["next_before"].clone();
    assert_eq!(notes(&user.json(&format!("log /n --before {next}"))), ["put", "txn"]);
    let shown = user.expect(0, "log /n --diff --limit 1");
    assert!(shown.contains(": over HTTP\n~ /n/a\n    - 4\n    + 5\n") && shown.contains("--before"), "{shown}");
    assert!(user.expect(0, "log").contains("~ /n/a and 2 more"));
    user.expect(3, "log /nothing");
}

async fn each_page_of_a_large_change_has_the_note(user: &User) {
    for numbers in [0..10_000, 10_000..10_001] {
        user.client.apply(numbers.map(|number| quorate::KeyEdit::put(format!("/big/{number}"), ""))).await.unwrap();
    }
    user.expect(0, "delete /big -r --note pages");
    let log = user.json("log /big");
    assert_eq!(notes(&log), ["", "", "pages", "pages", "pages"]);
    let first = &log["revisions"][4];
    assert_eq!((first["changes"].as_array().unwrap().len(), &first["change_count"]), (100, &json!(10_000)));
}

async fn a_note_stays_text_within_its_limit(user: &User) {
    user.client.put("/text", "").note("a\n\u{1b}[2Jb").await.unwrap();
    for line in ["log /text", "log /text --diff", "history /text", "history /text --diff"] {
        assert!(user.expect(0, line).contains("a\\n\\u{1b}[2Jb"), "{line}");
    }
    user.client.put("/text", "").note("ä".repeat(128)).await.unwrap();
    let long = "ä".repeat(129);
    assert!(user.expect(2, &format!("put /text x --note {long}")).contains("258 bytes"));
    assert!(user.client.put("/text", "x").note(long).await.unwrap_err().to_string().contains("258 bytes"));
    let inner = Txn::new().then(Op::from(user.client.put("/text", "x").note("inner")));
    assert!(user.client.txn(inner).await.unwrap_err().to_string().contains("give it to the whole transaction"));
}

async fn a_repeated_or_fenced_write_keeps_its_note(user: &User) {
    let holder = user.put("/holder", "").await;
    let fence = Fence::new("/holder", quorate::Token(holder.get()));
    user.client.put("/fenced", "").fence(fence).note("fenced").await.unwrap();
    let web = Web::new(&user.cluster.endpoints()[0]);
    let seen = web.ok("GET /v1/status", "").await["applied_index"].clone();
    let id = json!({"client_id": "7", "sequence": 1, "seen_log_index": seen});
    for (note, is_replayed) in [("first", false), ("second", true)] {
        let request = json!({"id": id, "key": "/fenced", "value": "x", "note": note}).to_string();
        assert_eq!(web.ok("POST /v1/kv/put", request).await["replayed"], is_replayed);
    }
    assert_eq!(notes(&user.json("log /fenced")), ["fenced", "first"]);
}

async fn an_expiry_names_the_cluster(user: &User) {
    user.client.put("/brief", "").ttl(Duration::from_millis(500)).await.unwrap();
    let is_gone = || async { user.client.get("/brief").await.unwrap().kv.map_or(Ok(()), |_| Err("it exists")) };
    until("the key has expired", is_gone).await;
    assert!(user.expect(0, "log /brief --limit 1").contains("the cluster  - /brief (lease ended)"));
}
