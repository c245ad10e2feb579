//! Third-party clients: where `scripts/foreign-clients` installs them, and how a test runs them.
//!
//! Invariants:
//! - The source tree stays unchanged.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;
use tokio::sync::OnceCell;

/// A client that takes longer hangs.
const PATIENCE: Duration = Duration::from_mins(3);

/// The root of this workspace.
pub fn root() -> PathBuf {
    // Several checkouts may share a target directory, so the path of the compiler may be wrong.
    let package =
        std::env::var_os("CARGO_MANIFEST_DIR").map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), PathBuf::from);
    package.parent().expect("the workspace").to_path_buf()
}

/// The target directory of this program.
pub fn target() -> PathBuf {
    let test = std::env::current_exe().expect("the path of this program");
    let target = test.ancestors().find(|dir| dir.join("debug").is_dir() || dir.join("release").is_dir());
    target.expect("tests are built into a target directory").to_owned()
}

/// The directory of the installed clients.
pub fn installed() -> PathBuf {
    target().join("foreign-clients")
}

/// Installs the clients. The script takes seconds even if all are there, so it runs once for a test program. The stage
/// `foreign` runs it once for all programs, and later stages set `TEST_FOREIGN_INSTALLED`.
pub async fn install() {
    static DONE: OnceCell<()> = OnceCell::const_new();
    if std::env::var_os("TEST_FOREIGN_INSTALLED").is_some() {
        return;
    }
    let run = async || {
        let output = output(Command::new(root().join("scripts/foreign-clients")).arg(installed()), PATIENCE).await;
        assert!(output.status.success(), "scripts/foreign-clients failed:\n{}", text(&output));
    };
    DONE.get_or_init(run).await;
}

/// Installs one part of the script, such as `consul`, unless it is there.
pub async fn install_only(part: &str) {
    let mut command = Command::new(root().join("scripts/foreign-clients"));
    let output = output(command.arg(installed()).arg(part), 2 * PATIENCE).await;
    assert!(output.status.success(), "scripts/foreign-clients failed:\n{}", text(&output));
}

/// The program that `TEST_<NAME>` names, such as `TEST_ETCD`, or else that of the system's package. The `PATH` comes
/// last: a user of etcd may have another version there, and the tests compare exact output.
pub fn program(name: &str) -> PathBuf {
    // etcd and Quorate would take a variable with their own prefix for a setting.
    let named = std::env::var_os(format!("TEST_{}", name.to_uppercase())).filter(|path| !path.is_empty());
    let packaged = Some(Path::new("/usr/bin").join(name)).filter(|packaged| packaged.is_file());
    named.map(PathBuf::from).or(packaged).unwrap_or_else(|| name.into())
}

/// Runs a program of `tests/conformance`, which must succeed. `certificates` is a folder for clients that use TLS.
pub async fn succeeds(interpreter: &Path, name: &str, members: &[String], certificates: Option<&Path>) {
    let mut command = Command::new(interpreter);
    command.arg(root().join("tests/conformance").join(name));
    command.env("ENDPOINTS", members.join(",")).env("MODULES", installed().join("node"));
    command.envs(certificates.map(|folder| ("CERTIFICATES", folder)));
    let output = output(&mut command, PATIENCE).await;
    assert!(output.status.success(), "{name} ended with {}:\n{}", output.status, text(&output));
    println!("{}", text(&output));
}

/// Runs a command until it ends.
pub async fn output(command: &mut Command, patience: Duration) -> Output {
    let (hangs, missing) = (format!("{:?} hangs", command.as_std()), format!("{:?} does not start", command.as_std()));
    let running = command.stdin(Stdio::null()).kill_on_drop(true).output();
    tokio::time::timeout(patience, running).await.expect(&hangs).expect(&missing)
}

/// The output of a program on stdout and stderr.
pub fn text(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat()
}
