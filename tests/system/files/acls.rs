//! No tool opens a node to a client of ZooKeeper's API, unless a flag says so.
//!
//! Invariants:
//! - Each case ends with its flag, after which the stranger must find the secret. That is the control of the search.

use quorate_zookeeper_wire::{ANY_VERSION, Acl, Request, Response, permission};
use serde_json::json;

use super::doors::{Doors, call, only_ann};

const SECRET: &str = "Zq7secret7qZ";

/// Steps that follow the revision `{open}`, the last command, and its exit code without the flag. Each case has its own
/// directory `@`, with the keys `value`, which has the secret, `parent`, `parent/SECRET` and `sibling`.
const CASES: &[(&str, &str, i32)] = &[
    ("protect value; put @/sibling 2", "revert @ -r --revision {open} --yes", 0),
    ("protect value; put @/value 2", "revert @/value --revision {open} --yes", 0),
    ("protect parent; put @/sibling 2", "revert @ -r --revision {open} --yes", 0),
    ("protect value; delete @/value", "revert @ -r --revision {open} --yes", 0),
    ("protect value; delete @/value", "revert @/value --revision {open} --yes", 4),
    ("protect parent; delete @/parent -r", "revert @ -r --revision {open} --yes", 0),
    ("protect parent; delete @/parent -r", "revert @/parent/{secret} --revision {open} --yes", 4),
    ("protect parent; mark; delete @/parent -r", "revert @/parent/{secret} --revision {mark} --yes", 4),
    ("protect parent; mark; delete @/parent -r", "revert @/parent/{secret} -r --revision {mark} --yes", 0),
    ("publish value; mark; protect value", "revert @ -r --revision {mark} --yes", 0),
    ("publish value; export @ --to {file}; protect value", "import file {file} --to @ --yes", 0),
    ("publish value; export @ --to {file}; protect value", "import file {file} --to @ --prune --yes", 0),
    ("protect parent", "delete @/parent", 4),
    ("protect parent", "txn {script}", 4),
];

#[tokio::test]
async fn only_a_flag_opens_a_protected_node() {
    let mut doors = Doors::start().await;
    for (number, (steps, command, code)) in CASES.iter().enumerate() {
        let top = format!("/case{number}");
        let open = doors.fill(&top).await;
        let mut mark = open.clone();
        let file = doors.user.path(&format!("{number}.json"));
        let script = doors.user.file("script", &format!("delete {top}/parent"));
        let filled = |line: &str, mark: &str| {
            let line = line.replace('@', &top).replace("{open}", &open).replace("{mark}", mark);
            line.replace("{file}", &file).replace("{script}", &script).replace("{secret}", SECRET)
        };
        for step in steps.split("; ") {
            match step.split_once(' ') {
                Some(("protect", name)) => doors.set_acl(&format!("{top}/{name}"), only_ann()).await,
                Some(("publish", name)) => doors.set_acl(&format!("{top}/{name}"), published()).await,
                None => mark = doors.closed_revision().await,
                Some(_) => drop(doors.user.expect(0, &filled(step, &mark))),
            }
        }
        let (command, name) = (filled(command, &mark), if steps.contains("parent") { "parent" } else { "value" });
        let flag = if command.contains("--yes") { "--widen-access" } else { "--force" };
        // A repetition must not finish what the first run has spared.
        for _ in 0..2 {
            let said = doors.user.expect(*code, &command);
            assert!(said.contains(flag), "{steps}; {command}: {said}");
            assert!(!doors.leaks(&format!("{top}/{name}")).await, "{steps}; {command}");
        }
        assert_eq!(doors.user.expect(0, &format!("get {top}/sibling")), "1", "{steps}; {command}");
        doors.user.expect(0, &format!("{command} {flag}"));
        assert!(doors.leaks(&format!("{top}/{name}")).await, "the control: {steps}; {command}");
    }
}

#[tokio::test]
async fn only_a_flag_moves_a_node_below_a_wider_parent() {
    let mut doors = Doors::start().await;
    for top in ["/a", "/b", "/c"] {
        doors.fill(top).await;
    }
    for (parent, acl) in [("/a/parent", only_ann()), ("/b/parent", only_ann()), ("/c/parent", published())] {
        doors.set_acl(parent, acl).await;
    }
    doors.user.expect(0, &format!("mv /a/parent/{SECRET} /a/parent/node"));
    doors.user.expect(0, "mv /a/parent/node /b/parent/node");
    doors.user.expect(0, &format!("delete /c/parent/{SECRET}"));
    for parent in ["/b/parent/new", "/b/sibling", "/c/parent"] {
        let there = format!("mv /b/parent/node {parent}/{SECRET}");
        assert!(doors.user.expect(4, &there).contains("--widen-access") && !doors.leaks(parent).await);
        doors.user.expect(0, &format!("{there} --widen-access"));
        assert!(doors.leaks(parent).await, "the control: {parent}");
        doors.user.expect(0, &format!("mv {parent}/{SECRET} /b/parent/node"));
    }
}

#[tokio::test]
async fn values_flags_and_narrower_acls_return_without_a_flag() {
    let mut doors = Doors::start().await;
    let open = doors.fill("/a").await;
    doors.set_acl("/a/value", only_ann()).await;
    let protected = doors.user.put("/mark", "").await;
    doors.consul.ok("PUT /v1/kv/a/value?flags=7", "2").await;
    let done = doors.user.json(&format!("revert /a -r --revision {open} --yes"));
    assert_eq!((&done["acl_kept"], &done["acl_replaced"]), (&json!(["/a/value"]), &json!([])));
    assert_eq!(doors.consul.ok("GET /v1/kv/a/value", "").await[0]["Flags"], 0);
    assert!(doors.user.expect(0, "get /a/value") == SECRET && !doors.leaks("/a/value").await);

    doors.set_acl("/a/value", published()).await;
    assert!(doors.leaks("/a/value").await);
    doors.user.expect(0, &format!("revert /a -r --revision {protected} --yes"));
    assert!(!doors.leaks("/a/value").await);

    // Neither ACL is narrower, and the present one would publish the old value.
    doors.user.put("/a/value", "public").await;
    doors.set_acl("/a/value", vec![Acl::anyone(permission::READ | permission::ADMIN)]).await;
    let done = doors.user.json(&format!("revert /a -r --revision {protected} --yes"));
    assert!(done["left_out"][0]["key"] == "/a/value" && !doors.leaks("/a/value").await, "{done}");

    doors.set_acl("/a/parent", only_ann()).await;
    doors.user.expect(0, "delete /a/parent --prefix");
}

#[tokio::test]
async fn kept_history_has_no_acls_so_a_node_returns_from_it_only_with_the_flag() {
    let mut doors = Doors::start().await;
    doors.user.expect(0, "rule set /a --keep 10");
    doors.fill("/a").await;
    doors.set_acl("/a/value", only_ann()).await;
    let revert = format!("revert /a -r --revision {} --yes", doors.user.put("/a/sibling", "2").await);
    doors.user.expect(0, "delete /a/value");
    doors.user.client.compact(doors.user.put("/a/sibling", "3").await).await.unwrap();
    assert_eq!(doors.user.json(&revert)["left_out"][0]["key"], "/a/value");
    assert!(doors.user.expect(0, "get /a/sibling") == "2" && !doors.leaks("/a/value").await);
    doors.user.expect(0, &format!("{revert} --widen-access"));
    assert!(doors.leaks("/a/value").await);
}

#[tokio::test]
async fn an_import_from_another_system_keeps_the_acls_of_this_cluster() {
    let (mut doors, source) = tokio::join!(Doors::start(), Doors::start());
    doors.fill("/a").await;
    for (key, value) in [("/a/value", SECRET), (&format!("/a/parent/{SECRET}"), "")] {
        source.user.put(key, value).await;
    }
    for name in ["/a/value", "/a/parent"] {
        doors.set_acl(name, only_ann()).await;
    }
    let members = &source.user.cluster;
    let (etcd, consul) =
        (format!("etcd --from {}", members.places[0].client), format!("consul --from {}", members.consul(0)));
    let zookeeper = format!("zookeeper --from {}", members.zookeeper(0));
    for (import, code) in [(&etcd, 0), (&consul, 0), (&zookeeper, 4)] {
        for flags in ["--overwrite --dry-run", "--overwrite", "--merge"] {
            doors.user.expect(code, &format!("import {import} {flags} --accept-loss"));
            assert!(!doors.leaks("/a/value").await && !doors.leaks("/a/parent").await, "{import} {flags}");
        }
    }
    let lease = source.user.client.put("/a/value", SECRET).ttl(std::time::Duration::from_hours(1)).await;
    assert!(lease.is_ok() && doors.user.expect(4, &format!("import {etcd} --merge")).contains("--widen-access"));
    source.user.put("/a/value", SECRET).await;
    doors.user.expect(0, &format!("import {zookeeper} --merge --widen-access --accept-loss"));
    assert!(doors.leaks("/a/value").await && doors.leaks("/a/parent").await, "the control");
}

#[tokio::test]
async fn only_a_flag_prunes_a_node_that_would_return_without_its_acl() {
    let mut doors = Doors::start().await;
    doors.fill("/a").await;
    let (with, without) = (doors.user.path("with.json"), doors.user.file("without.json", r#"{"sibling": 1}"#));
    doors.user.expect(0, &format!("export /a --to {with}"));
    doors.set_acl("/a/value", only_ann()).await;
    for (flag, is_open) in [("", false), (" --widen-access", true)] {
        let done = doors.user.json(&format!("import file {without} --to /a --prune --yes{flag}"));
        assert_eq!(done["left_out"][0]["key"] == "/a/value", !is_open, "{done}");
        doors.user.expect(0, &format!("import file {with} --to /a --yes"));
        assert_eq!(doors.leaks("/a/value").await, is_open);
    }
}

/// Kafka's usual ACL.
fn published() -> Vec<Acl> {
    [only_ann(), vec![Acl::anyone(permission::READ)]].concat()
}

impl Doors {
    /// Returns a revision with all keys, and without their later ACLs.
    async fn fill(&self, top: &str) -> String {
        for (name, value) in [("value", SECRET), ("parent", ""), (&format!("parent/{SECRET}"), "")] {
            self.user.put(&format!("{top}/{name}"), value).await;
        }
        self.user.put(&format!("{top}/sibling"), "1").await;
        self.closed_revision().await
    }

    /// A change of an ACL belongs to the newest revision, so another one follows this one.
    async fn closed_revision(&self) -> String {
        let revision = self.user.put("/mark", "").await;
        self.user.put("/mark", "").await;
        revision.to_string()
    }

    async fn set_acl(&mut self, path: &str, acl: Vec<Acl>) {
        call(&mut self.ann, Request::SetAcl { path: path.to_owned(), acl, aversion: ANY_VERSION }).await.unwrap();
    }

    /// Whether a client without a login finds the secret in the data of a node, or in the names of its children.
    async fn leaks(&mut self, path: &str) -> bool {
        call(&mut self.stranger, Request::Sync { path: "/".to_owned() }).await.unwrap();
        let data = call(&mut self.stranger, Request::GetData { path: path.to_owned(), watch: false }).await;
        let names = call(&mut self.stranger, Request::GetChildren { path: path.to_owned(), watch: false }).await;
        matches!(data, Some(Response::Data { data: Some(data), .. }) if data == SECRET)
            || matches!(names, Some(Response::Children(names)) if names.iter().any(|name| name == SECRET))
    }
}
