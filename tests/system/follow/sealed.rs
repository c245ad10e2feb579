//! Sealed values on the command line: `seal`, `put --seal`, `get --open`, and `exec` and `render` with an identity.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use quorate_base::sealed::MARK;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{binary, without_settings};
use quorate_tests::wait::until;

use super::{Running, has};

mod formats;
mod guard;
mod rollouts;
mod search;

const SCHEMA: &str = r#"{"properties": {"password": {"type": "string", "minLength": 8, "x-sealed": true}}}"#;

/// A cluster whose directory has the keys `a.key` and `b.key`, with `a.pub` and `b.pub`.
struct Shell {
    cluster: Cluster,
}

impl Shell {
    fn of(cluster: Cluster) -> Self {
        let shell = Self { cluster };
        shell.ok("for each in a b; do quorate seal keygen > $each.key 2> $each.pub; done");
        shell
    }

    /// Runs a script in the directory of the cluster. Returns stdout and stderr.
    #[track_caller]
    fn expect(&self, code: i32, script: &str) -> String {
        let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut command = without_settings(Command::new("sh"));
        command.args(["-ec", &format!("exec 2>&1; umask 022; {script}")]).current_dir(self.cluster.dir());
        let output =
            command.env("PATH", path).env("QUORATE_ENDPOINTS", &self.cluster.places[0].client).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(output.status.code(), Some(code), "{script}: {said}");
        said
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        self.expect(0, script)
    }

    /// No refusal may quote the usual password of these tests, or a secret key.
    #[track_caller]
    fn refuses(&self, code: i32, script: &str, cause: &str) {
        let said = self.expect(code, script);
        let is_discreet = !said.to_lowercase().contains("hunter") && !said.contains("AGE-SECRET-KEY-1");
        assert!(said.contains(cause) && is_discreet, "{script}: {said}");
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.cluster.dir().join(name), content).unwrap();
    }

    /// Runs a program that writes its `PASSWORD` to the file `got`, and says `run` with its `POOL`.
    fn exec(&self, identity: &str) -> Running {
        let script = r#"printf %s "$PASSWORD" > got; echo "run $POOL."; exec sleep 600"#;
        Running::start(&self.cluster, &["exec", "/c", "--identity", identity, "--", "sh", "-c", script])
    }

    async fn program_has(&self, password: &str) {
        has(&self.cluster.dir().join("got"), password).await;
    }

    async fn until_reader(&self) {
        until("a reader", || async {
            let listed = self.ok("quorate readers /c");
            if listed.contains("accepted") { Ok(()) } else { Err(listed) }
        })
        .await;
    }
}

fn mode(file: &Path) -> u32 {
    fs::metadata(file).unwrap().permissions().mode() & 0o777
}

#[tokio::test]
async fn each_recipient_opens_a_value_and_nobody_else() {
    let shell = Shell::of(Cluster::start(1).await);
    assert_eq!(mode(&shell.cluster.dir().join("a.key")), 0o600);
    shell.ok("echo hunter2 | quorate put /c/password --seal @a.pub --seal $(cat b.pub)");
    assert!(shell.ok("quorate get /c/password").starts_with(MARK));
    assert_eq!(shell.ok("quorate get /c/password --open --identity a.key"), "hunter2");
    assert_eq!(shell.ok("QUORATE_IDENTITY_FILE=b.key quorate get /c/ --prefix --open"), "/c/password\thunter2\n");
    shell.refuses(1, "QUORATE_IDENTITY_FILE= quorate get /c/password --open", "/c/password is sealed; name");
    shell.ok("quorate seal keygen --post-quantum > q.key 2> q.pub");
    shell.refuses(1, "quorate get /c/password --open --identity q.key", "for other recipients");

    shell.ok(r"printf '\377\0\n' > bytes; quorate put /c/bytes @bytes --seal @q.pub");
    shell.ok("quorate get /c/bytes --open --identity a.key --identity q.key | cmp - bytes");
    shell.ok("echo line | quorate seal --exact @a.pub | quorate put /c/line -");
    assert_eq!(shell.ok("quorate get /c/line --open --identity - < a.key"), "line\n");
    shell.ok("QUORATE_IDENTITY_FILE=a.key quorate serve --check");

    for (script, cause) in [
        ("quorate put /c/x hunter2 --seal @a.pub", "on stdin"),
        ("echo | quorate seal @a.pub", "the value is empty"),
        ("echo hunter2 | quorate seal @a.pub ''", "a recipient is empty"),
        ("echo hunter2 | quorate seal @a.key", "is a secret key"),
        ("echo x | quorate seal hunter2", "no public key"),
        ("echo hunter2 | quorate seal @a.pub @q.pub", "post-quantum"),
        ("quorate get /c/password | quorate seal @a.pub", "sealed already"),
        ("quorate get /c/password --identity a.key", "--open"),
        ("quorate get /c/password --open --identity a.pub", "no file with secret keys"),
        ("QUORATE_IDENTITY_FILE=$(cat a.key) quorate get /c/password --open", "not the key itself"),
    ] {
        shell.refuses(2, script, cause);
    }
}

#[tokio::test]
async fn people_see_that_a_value_is_sealed_and_copies_keep_its_text() {
    let shell = Shell::of(Cluster::start(1).await);
    shell.ok("for each in 1 2; do echo hunter$each | quorate put /c/password --seal @a.pub; done");
    shell.ok("echo \"password: $(echo hunter3 | quorate seal @a.pub)\" > c.yaml");
    for command in [
        "tree /c --values",
        "ls /c --long",
        "history /c/password",
        "history /c/password --diff",
        "log /c --diff",
        "watch /c/password --from 1 --count 2 --previous",
        "diff /c /nothing --show-values",
        "import file c.yaml --to /c --dry-run --show-values",
        "exec /c --dry-run",
        "exec /c --dry-run --identity a.key",
    ] {
        let text = shell.ok(&format!("quorate {command}"));
        assert!(text.contains("(sealed)") && !text.contains(MARK) && !text.contains("hunter"), "{command}: {text}");
        let json = shell.ok(&format!("quorate {command} --output json"));
        assert!(json.contains(MARK) && !json.contains("hunter"), "{command}: {json}");
    }
    for (file, path) in [("c.json", "/json"), ("c.yml", "/yaml"), ("c.toml", "/toml")] {
        shell.ok(&format!("quorate export /c --to {file}; quorate import file {file} --to {path} --yes"));
        assert_eq!(shell.ok(&format!("quorate get {path}/password --open --identity a.key")), "hunter2");
    }
}

#[tokio::test]
async fn exec_keeps_its_last_value_and_outlasts_a_rotation() {
    let shell = Shell::of(Cluster::start(1).await);
    shell.ok("quorate put /c/pool 1; echo hunter2 | quorate put /c/password --seal @a.pub; cp a.key program.key");
    shell.refuses(1, "quorate exec /c -- echo started", "--identity");
    let once = "quorate exec /c --once -- sh -c 'echo $PASSWORD ${QUORATE_IDENTITY_FILE-unset}'";
    assert_eq!(shell.ok(&format!("QUORATE_IDENTITY_FILE=a.key {once}")), "hunter2 unset\n");
    shell.ok("quorate put /d/password overridden; quorate exec /c /d --once -- true");
    let exec = shell.exec("program.key");
    exec.says("run 1.").await;

    for (script, cause) in [
        (r"printf 'hunter\0' | quorate put /c/password --seal @a.pub", "zero byte"),
        ("quorate get /c/password | cut -c -200 | quorate put /c/password - --allow-plain", "damaged or incomplete"),
        (
            "quorate put /c/password \"db://u:$(echo hunter3 | quorate seal @a.pub)@h\" --allow-plain",
            "inside other text",
        ),
    ] {
        shell.ok(script);
        exec.says(cause).await;
    }
    shell.ok("echo hunter2 | quorate put /c/password --seal @a.pub");
    exec.says("the failure is over").await;
    shell.ok("quorate seal rotate /c @b.pub --identity a.key --yes");
    exec.says("for other recipients").await;
    shell.ok("cp b.key new; mv new program.key; quorate put /c/pool 2");
    exec.says("run 2.").await;
    shell.program_has("hunter2").await;
    assert_eq!(exec.lines("run "), ["1.", "2."]);

    shell.until_reader().await;
    shell.ok("echo \"password: $(echo hunter3 | quorate seal @a.pub)\" > c.yaml");
    shell.refuses(11, "quorate rollout c.yaml --to /c --yes --wait 0s", "/c/password is sealed for other recipients");
    assert!(exec.lines("run ").len() == 2 && !exec.output().contains("hunter"), "{}", exec.output());
}

#[tokio::test]
async fn rotate_seals_each_text_again_or_none() {
    let shell = Shell::of(Cluster::start(1).await);
    shell.ok(r#"quorate put /c/users "[\"$(echo 'hunter"1' | quorate seal @a.pub)\", 5]"; quorate put /c/pool 1"#);
    shell.ok("echo hunter2 | quorate put /c/other --seal @b.pub; quorate seal keygen > n.key 2> n.pub");
    let before = shell.ok("quorate get /c --prefix");
    shell.refuses(1, "quorate seal rotate /c @n.pub --identity a.key --yes", "/c/other is sealed for other");
    shell.refuses(3, "quorate seal rotate /c/pool @n.pub --identity a.key --yes", "no sealed value");
    let rotate = "quorate seal rotate /c @n.pub --identity a.key --identity b.key";
    shell.refuses(2, rotate, "--yes");
    assert_eq!(shell.ok("quorate get /c --prefix"), before);

    assert!(shell.ok(&format!("{rotate} --yes")).contains("0 added, 2 changed, 0 deleted at revision"));
    let opened = shell.ok("quorate get /c --prefix --open --identity n.key");
    assert_eq!(opened, "/c/other\thunter2\n/c/pool\t1\n/c/users\t[\"hunter\\\"1\", 5]\n");
    shell.refuses(1, "quorate get /c/users --open --identity a.key", "for other recipients");
}

#[tokio::test]
async fn render_hides_its_file_and_quotes_no_opened_value() {
    let shell = Shell::of(Cluster::start(1).await);
    let file = shell.cluster.dir().join("file");
    shell.write("t", "{{ key('/c/password') }} {{ tree('/c').password }} {{ exists('/other') }}");
    shell.ok("echo x | quorate put /other --seal @b.pub; quorate put /c/password plain");
    let once = "quorate render t --identity a.key --once --to";
    assert!(shell.ok(&format!("{once} file")).contains("only its owner can read it"));
    assert_eq!(mode(&file), 0o600, "a plain value may be a password too");
    shell.ok(&format!("chmod 644 file; quorate put /c/password other; {once} file"));
    assert_eq!(mode(&file), 0o644);

    let render = Running::start(&shell.cluster, &["render", "t", "--to", "file", "--identity", "a.key"]);
    shell.ok("echo hunter2 | quorate put /c/password --seal @a.pub");
    has(&file, "hunter2 hunter2 true").await;
    assert_eq!(mode(&file), 0o600);
    shell.ok("echo hunter3 | quorate put /c/password --seal @b.pub");
    render.says("/c/password is sealed for other recipients").await;
    has(&file, "hunter2 hunter2 true").await;
    drop(render);

    shell.ok("echo hunter2 | quorate put /c/password --seal @a.pub");
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    shell.ok(&format!("{once} file; {once} new; {once} shared --mode 640"));
    assert_eq!(["file", "new", "shared"].map(|name| mode(&file.with_file_name(name))), [0o600, 0o600, 0o640]);
    shell.refuses(
        1,
        &format!("{once} checked --check 'cat \"$1\"; cat \"$1\" >&2; false'"),
        "the check ended with code 1",
    );
    shell.refuses(1, "quorate render t", "t, line 1: /c/password is sealed");
    for (code, template, cause) in [
        (1, "{{ fail(key('/c/password') | upper) }}", "could quote a sealed value"),
        (1, "{{ env(tree('/c').password) }}", "could quote a sealed value"),
        (1, "{{ ls(key('/c/password')) }}", "could quote a sealed value"),
        (3, "{{ key('/users/' ~ key('/c/password')) }}", "does not exist (the details could quote a sealed value"),
        (2, "{{ key(key('/c/password') * 9000) }}", "could quote a sealed value"),
        (3, "{{ key('/c/password') }}{{ key('/missing') }}", "/missing does not exist"),
    ] {
        shell.write("t", template);
        shell.refuses(code, "quorate render t --identity a.key", cause);
    }
}
