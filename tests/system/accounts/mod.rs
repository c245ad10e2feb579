//! Access control on the command line, against a real member: an operator secures it, and opens it again.

mod issuers;
mod running;

use std::io::Write as _;
use std::process::{Command, Stdio};

use quorate_tests::cluster::Cluster;
use quorate_tests::process::{binary, without_settings};
use quorate_tests::web::Web;
use serde_json::Value as Json;

const ROOT_PASSWORD: &str = "correct horse 17";
const ALICE_PASSWORD: &str = "battery staple 4";
/// The exit codes of `quorate --help`.
const USAGE: i32 = 2;
const PRECONDITION: i32 = 4;
const DENIED: i32 = 10;

/// A shell of one person, with the variables that this person has set.
#[derive(Clone)]
struct Shell {
    variables: Vec<(&'static str, String)>,
}

/// The end of a command.
#[derive(Debug)]
struct Ended {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Shell {
    fn new(cluster: &Cluster) -> Self {
        Self { variables: vec![("QUORATE_ENDPOINTS", cluster.places[0].client.clone())] }
    }

    fn with(&self, name: &'static str, value: &str) -> Self {
        let mut shell = self.clone();
        shell.variables.push((name, value.to_owned()));
        shell
    }

    fn user(&self, name: &str, password: &str) -> Self {
        self.with("QUORATE_USER", name).with("QUORATE_PASSWORD", password)
    }

    /// Runs `quorate` with these words, separated by blanks.
    fn run(&self, typed: &str) -> Ended {
        self.run_with(typed, "")
    }

    fn command(&self, typed: &str) -> Command {
        let mut command = without_settings(Command::new(binary()));
        command.args(typed.split(' ')).envs(self.variables.iter().map(|(name, value)| (*name, value)));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn run_with(&self, typed: &str, stdin: &str) -> Ended {
        let mut child = self.command(typed).spawn().unwrap();
        // A command that needs no input may have ended already.
        let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
        let output = child.wait_with_output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        Ended { code: output.status.code().unwrap(), stdout: text(output.stdout), stderr: text(output.stderr) }
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    fn ok(&self, typed: &str) -> String {
        let ended = self.run(typed);
        assert_eq!(ended.code, 0, "{typed}: {ended:?}");
        ended.stdout.trim_end().to_owned()
    }

    #[track_caller]
    fn json(&self, typed: &str) -> Json {
        serde_json::from_str(&self.ok(&format!("{typed} --output json"))).unwrap()
    }

    /// Runs a command that must fail with this code, and a message with these words.
    #[track_caller]
    fn fails(&self, typed: &str, code: i32, words: &str) {
        let ended = self.run(typed);
        assert!(ended.code == code && ended.stderr.contains(words), "{typed}: {ended:?}");
    }
}

/// Adds root, a role, the user alice and a token. Returns the token.
fn set_up(anybody: &Shell) -> String {
    anybody.fails("auth enable", PRECONDITION, "quorate user add root");
    let added = anybody.run_with("user add root", &format!("{ROOT_PASSWORD}\n"));
    assert_eq!(added.code, 0, "{added:?}");
    anybody.ok("role add config");
    anybody.ok("role grant config read-write /config/");
    let added = anybody.run_with("user add alice", &format!("{ALICE_PASSWORD}\n"));
    assert!(added.code == 0 && added.stdout.contains("quorate user grant alice"), "{added:?}");
    anybody.ok("user grant alice config");
    assert_eq!(anybody.json("role list")["roles"][0]["grants"][0]["subtree"], "/config");
    let users = anybody.json("user list");
    assert_eq!(users["users"][0]["name"], "alice");
    assert_eq!(users["users"][1]["roles"][0], "root");
    anybody.ok("token create --role config --expires 12h --note tests")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_secures_a_running_member_and_opens_it_again() {
    let cluster = Cluster::start(1).await;
    let anybody = Shell::new(&cluster);
    let token = set_up(&anybody);
    let (root, alice) = (anybody.user("root", ROOT_PASSWORD), anybody.user("alice", ALICE_PASSWORD));
    anybody.ok("put /config/a 1");
    assert!(anybody.ok("auth can alice write /other").contains("once it is enabled: no"));

    alice.fails("auth enable", PRECONDITION, "alice does not have the role root");
    root.ok("auth enable");
    anybody.fails("get /config/a", DENIED, "--user");
    anybody.user("alice", ROOT_PASSWORD).fails("get /config/a", DENIED, "password is wrong");
    assert_eq!(alice.ok("get /config/a"), "1");
    alice.ok("put /config/a 2");
    assert_eq!(alice.ok("watch /config/a --from 1 --count 2 -- printenv QUORATE_WATCH_VALUE"), "1\n2");
    alice.fails("put /other 1", DENIED, "alice may not write /other");
    alice.fails("role add mine", DENIED, "alice may not");
    assert_eq!(alice.json("user list")["users"].as_array().unwrap().len(), 1, "alice sees only herself");
    assert_eq!(alice.json("auth status")["user"], "alice");

    assert!(root.ok("auth can alice write /config/db").starts_with("yes: the role config may"));
    let no = root.run("auth can alice read /other");
    assert!(no.code == DENIED && no.stdout.starts_with("no: alice may not read /other"), "{no:?}");

    let program = anybody.with("QUORATE_TOKEN", &token);
    assert_eq!(program.ok("get /config/a"), "2");
    let visible = anybody.run(&format!("--token {token} get /config/a"));
    assert!(visible.code == 0 && visible.stderr.contains("use QUORATE_TOKEN"), "{visible:?}");
    let id = root.json("token list")["tokens"][0]["id"].as_str().unwrap().to_owned();
    root.ok(&format!("token revoke {id}"));
    program.fails("get /config/a", DENIED, "token");

    root.ok("auth disable");
    assert_eq!(anybody.ok("get /config/a"), "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_change_their_own_password_and_a_held_command_keeps_the_credentials() {
    let cluster = Cluster::start(1).await;
    let anybody = Shell::new(&cluster);
    set_up(&anybody);
    anybody.ok("auth enable");
    let alice = anybody.user("alice", ALICE_PASSWORD);
    let changed = alice.run_with("user password alice", "new password\n");
    assert_eq!(changed.code, 0, "{changed:?}");
    alice.fails("get /config/a", DENIED, "password is wrong");

    // The password comes from a file, and the command in the lock finds the cluster by its variables.
    let file = cluster.dir().join("password");
    std::fs::write(&file, "new password\n").unwrap();
    let (login, quorate) = (format!("--user alice --password-file {}", file.display()), binary());
    anybody.ok(&format!("{login} lock /config/lock -- {} put /config/a locked", quorate.display()));
    assert_eq!(anybody.ok(&format!("{login} get /config/a")), "locked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_means_what_was_typed_and_a_refusal_spells_the_missing_one() {
    let cluster = Cluster::start(1).await;
    let anybody = Shell::new(&cluster);
    set_up(&anybody);
    let grant = |keys: &str| format!("role grant config read-write {keys}");
    for spelling in ["'/backup/v1..v2/' --no-range", "'/backup/v1../backup/v2/'"] {
        anybody.fails(&grant("/backup/v1..v2/"), USAGE, spelling);
    }
    assert!(anybody.ok(&grant("/a../b")).ends_with("all keys from /a to before /b"));
    anybody.ok(&grant("/backup/v1..v2/ --no-range"));
    assert_eq!(anybody.json("role list")["roles"][0]["grants"][1]["subtree"], "/backup/v1..v2");
    anybody.ok(&grant("/x..y --range"));
    anybody.ok("role revoke config read-write /x..y");

    anybody.ok("auth enable");
    let (root, alice) = (anybody.user("root", ROOT_PASSWORD), anybody.user("alice", ALICE_PASSWORD));
    alice.fails("lock backup -- true", DENIED, "quorate role grant ROLE read-write 'backup/*'");
    root.ok(&grant("backup/"));
    alice.ok("lock backup -- true");
    root.ok("role grant config compact");
    alice.ok("compact --keep 1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_with_a_colon_is_managed_and_logs_in() {
    let cluster = Cluster::start(1).await;
    let anybody = Shell::new(&cluster);
    set_up(&anybody);
    anybody.ok("user add system:master --no-password");
    anybody.ok("user grant system:master config");
    // Some editors begin a file with a byte order mark.
    let content = "\u{feff}pw\r\n";
    assert_eq!(anybody.run_with("user password system:master", content).code, 0);
    anybody.ok("auth enable");

    let file = cluster.dir().join("password");
    std::fs::write(&file, content).unwrap();
    let (with_file, with_variable) =
        (format!("--user system:master --password-file {}", file.display()), anybody.with("QUORATE_PASSWORD", "pw\n"));
    assert_eq!(anybody.json(&format!("{with_file} auth status"))["user"], "system:master");
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        std::fs::write(&file, content.encode_utf16().flat_map(unit).collect::<Vec<_>>()).unwrap();
        assert_eq!(anybody.json(&format!("{with_file} auth status"))["user"], "system:master");
    }
    std::fs::write(&file, "pw\r").unwrap();
    assert_eq!(anybody.json(&format!("{with_file} auth status"))["user"], "system:master");
    assert_eq!(with_variable.json("--user system:master auth status")["user"], "system:master");
    let as_in_etcdctl = with_variable.with("QUORATE_USER", &format!("alice:{ALICE_PASSWORD}"));
    assert_eq!(as_in_etcdctl.json("auth status")["user"], "alice");
    // `system:master:pw`, as `curl -u` sends it.
    let web = Web::new(&cluster.places[0].client).with_header("authorization", "Basic c3lzdGVtOm1hc3Rlcjpwdw==");
    assert_eq!(web.ok("POST /v1/auth/status", "{}").await["caller"], "system:master");
    anybody.user("root", ROOT_PASSWORD).ok("user delete system:master");
}
