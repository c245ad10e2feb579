//! The tools with keys that ZooKeeper's and Consul's clients have made, as these clients see them afterwards.

use quorate_tests::cluster::Cluster;
use quorate_tests::web::Web;
use quorate_tests::zookeeper::{Connection, session};
use quorate_zookeeper_wire::{ANY_VERSION, Acl, Create, Mode, Request, Response};
use serde_json::{Value as Json, json};

use super::User;

/// All permissions of an ACL.
const ALL: i32 = 31;

#[tokio::test]
async fn tools_carry_attributes_and_spare_keys_in_use() {
    let mut doors = Doors::start().await;
    doors.attributes_travel().await;
    doors.the_loss_of_an_acl_is_named().await;
    doors.keys_in_use_stay().await;
    doors.user.put("no-slash", "1").await;
    assert!(doors.user.expect(0, "export /").contains("left out 1 key without a leading /, such as no-slash"));
}

pub(super) struct Doors {
    pub(super) user: User,
    pub ann: Connection,
    pub stranger: Connection,
    pub consul: Web,
}

impl Doors {
    pub async fn start() -> Self {
        let mut cluster = Cluster::prepare(1, &[]);
        cluster.places[0].open_zookeeper_port();
        cluster.places[0].open_consul_port();
        let cluster = cluster.started().await;
        let mut ann = session(cluster.zookeeper(0)).await.unwrap();
        call(&mut ann, Request::Auth { scheme: "digest".to_owned(), credentials: "ann:pw".into() }).await.unwrap();
        let (stranger, consul) = (session(cluster.zookeeper(0)).await.unwrap(), Web::new(cluster.consul(0)));
        let user = User { client: cluster.client().await, cluster, dir: tempfile::tempdir().unwrap() };
        Self { user, ann, stranger, consul }
    }

    async fn attributes_travel(&mut self) {
        self.create("/a", Mode::Persistent).await;
        for _ in 0..3 {
            self.create("/a/item-", Mode::Sequential).await;
        }
        self.user.expect(0, "delete /a/item-0000000000");
        self.user.expect(0, "delete /a/item-0000000001");
        self.consul.ok("PUT /v1/kv/a/flagged?flags=42", "x").await;
        let good = self.user.put("/mark", "").await;
        self.user.expect(0, "delete /a -r");
        self.as_announced(&format!("revert /a -r --revision {good}"));
        self.assert_whole("/a").await;
        for (index, name) in ["a.json", "a.yaml", "a.toml", "folder/"].into_iter().enumerate() {
            let file = self.user.path(name);
            self.user.expect(0, &format!("export /a --to {file}"));
            self.as_announced(&format!("import file {file} --to /a{index}"));
            self.user.expect(0, &format!("diff /a /a{index} --exit-code"));
            self.assert_whole(&format!("/a{index}")).await;
        }
        // `--resume` works in pages, as for a large tree.
        self.user.expect(0, "cp /a /b --resume");
        self.user.expect(0, "mv /b /c --resume");
        assert_eq!(self.user.keys("/b").await, []);
        assert_eq!(self.user.edit("/c/flagged", "echo y > $1").0, 0);
        self.assert_whole("/c").await;
        for line in ["stat /c/flagged", "history /c/flagged --diff"] {
            assert!(self.user.expect(0, line).contains("flags: 42"), "{line}");
        }
    }

    async fn the_loss_of_an_acl_is_named(&mut self) {
        let open = self.user.put("/d", "1").await;
        self.user.put("/d/child", "1").await;
        call(&mut self.ann, Request::SetAcl { path: "/d".to_owned(), acl: only_ann(), aversion: ANY_VERSION })
            .await
            .unwrap();
        for text in [r#"{"$value": 2, "child": 1}"#, r#"{"other": 1}"#] {
            self.as_announced(&format!("import file {} --to /d --prune", self.user.file("d.json", text)));
            assert!(!self.is_open("/d").await, "{text}");
        }
        assert_eq!(self.as_announced(&format!("revert /d --revision {open}"))["acl_kept"], json!(["/d"]));
        assert_eq!(
            self.as_announced(&format!("revert /d --revision {open} --widen-access"))["acl_replaced"],
            json!(["/d"])
        );
        assert!(self.is_open("/d").await);
        assert_eq!(self.user.json("delete /c --force")["acl_replaced"], json!(["/c"]));
    }

    async fn keys_in_use_stay(&mut self) {
        let empty = self.user.put("/mark", "").await;
        self.create("/use", Mode::Persistent).await;
        self.create("/use/node", Mode::Ephemeral).await;
        let holder = self.consul.ok("PUT /v1/session/create", "{}").await["ID"].clone();
        self.consul.ok(&format!("PUT /v1/kv/use/lock?acquire={}", holder.as_str().unwrap()), "x").await;
        let service =
            r#"{"Name": "web", "Address": "127.0.0.1", "Port": 80, "Check": {"TTL": "1h", "Status": "passing"}}"#;
        assert_eq!(self.consul.text("PUT /v1/agent/service/register", service).await.0, 200);
        let passing = self.user.put("/mark", "").await;
        assert_eq!(self.consul.text("PUT /v1/agent/check/fail/service:web", "").await.0, 200);
        let file = self.user.file("use.json", r#"{"mark": ""}"#);
        for (line, left_out) in [
            (format!("revert / -r --revision {passing}"), 1),
            (format!("revert / -r --revision {empty}"), 4),
            (format!("import file {file} --to / --prune --widen-access"), 4),
        ] {
            assert_eq!(self.as_announced(&line)["left_out"].as_array().unwrap().len(), left_out, "{line}");
        }
        assert_eq!(self.user.edit("/use/lock", "echo y > $1").0, 4);
        for (flag, to) in [("", "/whole"), (" --resume", "/paged")] {
            self.user.expect(4, &format!("mv /use {to}{flag}"));
            assert_eq!(self.user.json(&format!("cp /use {to}{flag}"))["left_out"][0]["key"], "/use/node");
            assert_eq!(self.user.keys(&format!("{to}/")).await, [("lock".into(), "x".into())]);
        }
        assert_eq!(self.user.json("export /use --include-leased")["node"], Json::Null);
        assert!(!self.is_open("/use").await);
        assert_eq!(self.consul.ok("GET /v1/kv/use/lock", "").await[0]["Session"], holder);
        assert_eq!(self.consul.ok("GET /v1/health/checks/web", "").await[0]["Status"], "critical");
        assert_eq!(self.user.json("delete /use -r --force")["in_use"].as_array().unwrap().len(), 2);
    }

    /// Runs a command after its dry run, which must say the same.
    #[track_caller]
    fn as_announced(&self, line: &str) -> Json {
        let mut announced = self.user.json(&format!("{line} --dry-run"));
        let done = self.user.json(&format!("{line} --yes"));
        for field in ["dry_run", "revision", "revisions"] {
            announced[field] = done[field].clone();
        }
        assert_eq!(announced, done, "{line}");
        done
    }

    /// Asserts that a copy of `/a` has its ACLs, its null data and its flags, and that its queue goes on.
    async fn assert_whole(&mut self, path: &str) {
        let item = format!("{path}/item-0000000002");
        assert!(!self.is_open(path).await && !self.is_open(&item).await, "{path}");
        let read = call(&mut self.ann, Request::GetData { path: item.clone(), watch: false }).await;
        assert!(matches!(read, Some(Response::Data { data: None, .. })), "{path}: {read:?}");
        assert_eq!(self.consul.ok(&format!("GET /v1/kv{path}/flagged"), "").await[0]["Flags"], 42, "{path}");
        assert!(self.create(&format!("{path}/item-"), Mode::Sequential).await > item, "{path}");
    }

    /// Creates a node with null data that only Ann may read, and returns its path.
    async fn create(&mut self, path: &str, mode: Mode) -> String {
        match call(&mut self.ann, Request::Create(Create { acl: only_ann(), ..Create::new(path, None, mode) })).await {
            Some(Response::Created { path, .. }) => path,
            other => panic!("{path}: {other:?}"),
        }
    }

    async fn is_open(&mut self, path: &str) -> bool {
        call(&mut self.stranger, Request::GetData { path: path.to_owned(), watch: false }).await.is_some()
    }
}

pub fn only_ann() -> Vec<Acl> {
    vec![Acl::new(ALL, "auth", "")]
}

/// `None` if the request is refused.
pub async fn call(connection: &mut Connection, request: Request) -> Option<Response> {
    connection.call(&request).await.unwrap().result.ok()
}
