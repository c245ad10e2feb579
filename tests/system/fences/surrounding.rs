//! Within `quorate lock`, `elect` and `once`, the command line fences its writes without a flag.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use quorate::{Access, Client, Configuration, Grant, KeySet};
use quorate_state::versions::FENCES;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::released;
use quorate_tests::wait::until;

use super::{PROGRAM, at_state_version, value};
use crate::support::{command, quorate, run};

const HOLDERS: [&str; 3] = ["lock job", "elect job me", "once job --per 1ms --wait 1m"];

/// Each verb that writes keys. `{revision}` is a revision at which `/c/a` had another value.
const WRITES: [&str; 14] = [
    "put /c/a late",
    "delete /c/a",
    "delete /c --recursive",
    "txn script",
    "cp /c /d",
    "cp /c /d --resume",
    "mv /c /d",
    "mv /c /d --resume",
    "edit /c/a",
    "revert /c/a --revision {revision} --yes",
    "import file c.yaml --to /c --yes",
    "rollout r.yaml --to /r --steps 100% --wait 0s --yes",
    "seal rotate /c @key.pub --identity key --yes",
    "service configure orders --dns-ttl 7s",
];

/// A holder whose command outlives a loss. The test runs further commands with the variables of that command.
struct Holder {
    process: Child,
    variables: Vec<(String, String)>,
    folder: PathBuf,
}

impl Holder {
    fn start(cluster: &Cluster, line: &str) -> Self {
        let mut holder = quorate(cluster, &[]);
        holder.current_dir(cluster.dir()).env("XDG_CONFIG_HOME", cluster.dir()).env("QUORATE_TIMEOUT", "1m");
        Self::of(holder, line)
    }

    fn nested(&self, line: &str) -> Self {
        Self::of(self.command(), line)
    }

    fn of(mut holder: Command, line: &str) -> Self {
        let script = "trap '' TERM HUP; env | grep -e ^QUORATE_ -e ^XDG_CONFIG_HOME; echo; read line; exit 0";
        holder.args(line.split(' ')).args(["--ttl", "10m", "--grace", "10m", "--", "sh", "-c", script]);
        let mut process = holder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines().map(Result::unwrap);
        let pair = |line: String| line.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
        let variables: Vec<_> = lines.map_while(pair).collect();
        assert!(!variables.is_empty(), "{line} has not started its command");
        Self { process, variables, folder: holder.get_current_dir().unwrap().to_owned() }
    }

    fn command(&self) -> Command {
        let mut command = command();
        command.envs(self.variables.clone()).env("VISUAL", "echo late >").current_dir(&self.folder);
        command
    }

    /// Runs a command line within the hold. Returns its stdout and stderr.
    #[track_caller]
    fn expect(&self, code: i32, line: &str) -> String {
        let output = self.command().args(line.split(' ')).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {said}");
        said
    }

    /// Ends the command.
    fn end(&mut self) -> Option<i32> {
        drop(self.process.stdin.take());
        self.process.wait().unwrap().code()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.end();
    }
}

async fn take_away(client: &Client, name: &str) {
    let holder = client.lock_info(name).await.unwrap().holders.remove(0);
    client.lock_force_release(name).key(&holder.key).await.unwrap().unwrap();
}

#[derive(serde::Deserialize, PartialEq)]
struct Settings {
    pool: u32,
}

/// The keys, files and reader that [`WRITES`] need.
struct Scene {
    client: Client,
    sealed: String,
    reader: Configuration<Settings>,
}

impl Scene {
    async fn of(cluster: &Cluster) -> Self {
        let (_, identity, recipient) = run(cluster, &["seal", "keygen"]);
        let files = [("key", &*identity), ("key.pub", &recipient), ("script", "put /c/a late")];
        for (name, text) in files.into_iter().chain([("c.yaml", "a: late"), ("r.yaml", "pool: 2")]) {
            std::fs::write(cluster.dir().join(name), text).unwrap();
        }
        let mut seal = quorate(cluster, &["put", "/sealed", "@script", "--seal", "@key.pub"]);
        assert!(seal.current_dir(cluster.dir()).output().unwrap().status.success());
        let client = cluster.client().await;
        client.put("/r/pool", "1").await.unwrap();
        let reader = client.named_config("/r", "reader").await.unwrap();
        Self { sealed: value(&client, "/sealed").await.unwrap(), client, reader }
    }

    /// Writes the values of the current holder. Returns the command line of `write`.
    async fn prepare(&self, write: &str) -> String {
        let client = &self.client;
        let earlier = client.put("/c/a", "earlier").await.unwrap().header.revision;
        for (key, value) in [("/c/a", "current"), ("/c/secret", &self.sealed), ("/r/pool", "1")] {
            client.put(key, value).await.unwrap();
        }
        client.delete_subtree("/d").await.unwrap();
        client.delete("/services/orders").await.unwrap();
        until("the reader has the keys", || async {
            let has_them = self.reader.get().pool == 1 && client.readers("/r").await.unwrap().readers.len() == 1;
            has_them.then_some(()).ok_or(())
        })
        .await;
        write.replace("{revision}", &earlier.to_string())
    }

    /// Runs `write` within the hold. Returns whether it has changed a key.
    async fn changes(&self, holder: &Holder, code: i32, write: &str) -> bool {
        let line = self.prepare(write).await;
        let before = self.client.prefix("/").await.unwrap().kvs;
        let said = holder.expect(code, &line);
        assert_eq!(said.contains("--no-fence"), code == 8, "{line}: {said}");
        self.client.prefix("/").await.unwrap().kvs != before
    }
}

async fn each_verb_writes_only_during_each_hold(cluster: &Cluster) {
    let scene = Scene::of(cluster).await;
    for (turn, line) in HOLDERS.into_iter().enumerate() {
        let name = format!("job-{turn}");
        let holder = Holder::start(cluster, &line.replace("job", &name));
        for write in WRITES {
            assert!(scene.changes(&holder, 0, write).await, "{line}: {write}");
        }
        take_away(&scene.client, &name).await;
        for write in WRITES {
            assert!(!scene.changes(&holder, 8, write).await, "{line}: {write}");
        }
        for write in WRITES.into_iter().skip(turn).step_by(HOLDERS.len()) {
            assert!(scene.changes(&holder, 0, &format!("{write} --no-fence")).await, "{line}: {write}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_verb_writes_after_the_loss_of_any_hold() {
    for version in [FENCES - 1, FENCES] {
        each_verb_writes_only_during_each_hold(&at_state_version(version).await).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs the programs of released versions"]
async fn no_verb_writes_after_a_loss_at_a_released_program() {
    let (programs, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::prepare(1, &[]));
    cluster.places[0].program = released(programs.path(), FENCES - 1..FENCES).remove(0);
    cluster.run_all().await;
    cluster.wait_for_state_version(FENCES - 1).await;
    each_verb_writes_only_during_each_hold(&cluster).await;
}

#[tokio::test]
async fn a_script_reports_its_failure_after_a_loss() {
    let cluster = Cluster::start(1).await;
    let script = "trap '' TERM HUP; $0 put /a held; $0 lock job --force-release --yes; \
                  $0 put /a late || $0 put /failure $? --no-fence";
    let (code, _, said) =
        run(&cluster, &["lock", "job", "--ttl", "10m", "--grace", "10m", "--", "sh", "-c", script, PROGRAM]);
    let client = cluster.client().await;
    let values = [value(&client, "/a").await, value(&client, "/failure").await];
    assert_eq!((code, values), (8, [Some("held".to_owned()), Some("8".to_owned())]), "{said}");
}

#[tokio::test]
async fn only_the_cluster_of_the_hold_is_fenced_whatever_its_address() {
    let (cluster, other) = (Cluster::start(2).await, Cluster::start(1).await);
    let (same, another) = (&cluster.places[1].client, &other.places[0].client);
    std::fs::create_dir(cluster.dir().join("quorate")).unwrap();
    let names = format!("[clusters.same]\nendpoints = '{same}'\n[clusters.other]\nendpoints = '{another}'\n");
    std::fs::write(cluster.dir().join("quorate/config.toml"), names).unwrap();
    let holder = Holder::start(&cluster, "lock job");
    let inner = holder.nested("lock inner --at other");
    holder.expect(0, "put /a held --at same");
    take_away(&cluster.client().await, "job").await;
    for within in [&holder, &inner] {
        within.expect(8, "put /a late --at same");
        within.expect(8, &format!("put /a late --endpoints {same}"));
        within.expect(0, "put /a free --at other");
        within.expect(0, &format!("put /a free --endpoints {another}"));
    }
}

#[tokio::test]
async fn credentials_that_may_not_read_the_hold_are_not_fenced() {
    let cluster = Cluster::start(1).await;
    let auth = cluster.client().await.auth();
    auth.user_add("root", "the password of root").await.unwrap();
    auth.grant_role("root", "root").await.unwrap();
    let token = async |role: &str, grants: &[(Access, &str)]| {
        auth.role_add(role).await.unwrap();
        for (access, prefix) in grants {
            auth.grant(role, Grant::keys(*access, KeySet::prefix(*prefix))).await.unwrap();
        }
        format!("--token {}", auth.token_create(role, None, "").await.unwrap().token)
    };
    let of_job = token("job", &[(Access::ReadWrite, "job"), (Access::Write, "/a")]).await;
    let of_others = [token("team", &[(Access::ReadWrite, "/a")]).await, token("writer", &[(Access::Write, "")]).await];
    let of_root = format!("--token {}", auth.token_create("root", None, "").await.unwrap().token);
    auth.enable().await.unwrap();

    let holder = Holder::start(&cluster, &format!("lock job {of_job}"));
    for code_if_fenced in [0, 8] {
        holder.expect(code_if_fenced, "put /a 1");
        holder.expect(code_if_fenced, &format!("put /a 2 {of_root}"));
        for of_other in &of_others {
            holder.expect(0, &format!("put /a 3 {of_other}"));
            holder.expect(0, &format!("delete /a {of_other}"));
        }
        if code_if_fenced == 0 {
            holder.expect(0, "lock job --force-release --yes");
        }
    }
}

#[tokio::test]
async fn leave_running_fences_until_the_command_has_ended() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    for (turn, line) in HOLDERS.into_iter().enumerate() {
        let (name, outer) = (format!("job-{turn}"), Holder::start(&cluster, &format!("lock outer-{turn}")));
        let line = format!("{} --leave-running", line.replace("job", &name));
        let mut left = outer.nested(&line);
        assert_eq!(left.end(), Some(0));
        left.expect(0, "put /a left");

        let lost = outer.nested(&line);
        take_away(&client, &name).await;
        lost.expect(8, "put /a late");
        take_away(&client, &format!("outer-{turn}")).await;
        left.expect(8, "put /a late");
    }
}

#[tokio::test]
async fn a_nested_command_needs_all_its_holds() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    for (turn, line) in HOLDERS.into_iter().enumerate() {
        for lost in ["outer", "inner"] {
            let name = |level: &str| format!("{level}-{turn}-{lost}");
            let outer = Holder::start(&cluster, &line.replace("job", &name("outer")));
            let inner = outer.nested(&line.replace("job", &name("inner")));
            inner.expect(0, "put /a held --fence");
            take_away(&client, &name(lost)).await;
            inner.expect(8, "put /a late");
            inner.expect(8, "put /a late --fence");
            outer.expect(if lost == "outer" { 8 } else { 0 }, "put /a outer");
        }
    }
}

#[tokio::test]
async fn a_loss_stops_no_read_lease_registration_or_further_hold() {
    let cluster = at_state_version(FENCES).await;
    let client = cluster.client().await;
    let holder = Holder::start(&cluster, "lock job");
    holder.expect(0, "put /env/A 1");
    holder.expect(0, &format!("exec /env -- {PROGRAM} put /a held"));
    let largest: Vec<_> = (0..128).map(|number| format!("put /many/{number} 1")).collect();
    for (name, text) in [("largest", &*largest.join("\n")), ("read", "get /a"), ("c.yaml", "a: 1")] {
        std::fs::write(cluster.dir().join(name), text).unwrap();
    }
    holder.expect(0, "txn largest");
    take_away(&client, "job").await;

    for line in [
        "get /a",
        "txn read",
        "import file c.yaml --to /c --dry-run",
        "lease grant 10m --id 2a",
        "lease keep-alive 2a --once",
        "lease revoke 2a",
        "service register orders a --address 127.0.0.1 --port 1 -- true",
        "lock job -- true",
        "elect leader me -- true",
        "once report --per 1h --at-least-once -- true",
        "exec /env -- true",
        &format!("lock job --no-fence -- {PROGRAM} put /a free"),
    ] {
        holder.expect(0, line);
    }
    assert!(value(&client, "report.slot").await.is_some());
    holder.expect(8, &format!("exec /env -- {PROGRAM} put /a late"));
}
