//! A member process: start, kill, pause, stop, and its output.
//!
//! Invariants:
//! - Dropping the handle kills the process.

use std::fs::{File, Permissions};
use std::ops::RangeBounds;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// Linux counts CPU time in ticks of this length on every architecture.
const USER_TICK_MS: u64 = 10;

/// A running `quorate serve`.
pub struct Process {
    child: Child,
    output: PathBuf,
}

impl Process {
    /// Starts `program serve` with `arguments`, and appends its output to `output`.
    pub fn start(program: &Path, arguments: &[String], output: &Path) -> Self {
        Self::start_by(Command::new(program), arguments, output)
    }

    /// The same with a planted bug of `server/base/src/flaw.rs`.
    pub fn start_with_flaw(program: &Path, flaw: &str, arguments: &[String], output: &Path) -> Self {
        let mut command = Command::new(program);
        command.env("TEST_FLAW", flaw);
        Self::start_by(command, arguments, output)
    }

    /// The same with a soft and a hard limit of open files.
    pub fn start_with_files([soft, hard]: [u32; 2], arguments: &[String], output: &Path) -> Self {
        let mut command = Command::new("sh");
        // `exec` replaces the shell.
        command.args(["-c", &format!("ulimit -n {hard}; ulimit -Sn {soft}; exec \"$0\" \"$@\"")]).arg(binary());
        Self::start_by(command, arguments, output)
    }

    /// The same in a network namespace.
    pub fn start_in(namespace: &str, program: &Path, arguments: &[String], output: &Path) -> Self {
        let mut command = Command::new("ip");
        // `ip` replaces itself with the program, so signals reach the right process.
        command.args(["netns", "exec", namespace]).arg(program);
        Self::start_by(command, arguments, output)
    }

    /// Starts another program, which is killed on drop like a member.
    pub fn start_program(program: &Path, arguments: &[String], output: &Path) -> Self {
        Self::spawn(Command::new(program), arguments, output)
    }

    fn start_by(mut command: Command, arguments: &[String], output: &Path) -> Self {
        command.arg("serve");
        Self::spawn(command, arguments, output)
    }

    fn spawn(command: Command, arguments: &[String], output: &Path) -> Self {
        let file = File::options().create(true).append(true).open(output).expect("open the output file");
        let child = without_settings(command)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("clone the output file"))
            .stderr(file)
            .spawn()
            .expect("start the program");
        Self { child, output: output.to_owned() }
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Kills the process with SIGKILL and waits for its end.
    pub fn kill(&mut self) {
        // An error means that the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Stops the process with SIGTERM and waits for its end.
    pub fn stop(&mut self) -> ExitStatus {
        self.terminate();
        self.child.wait().expect("wait for the process")
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        kill_process(self.pid(), Signal::TERM).expect("signal the process");
    }

    /// Sends SIGINT.
    pub fn interrupt(&self) {
        kill_process(self.pid(), Signal::INT).expect("signal the process");
    }

    /// Sends SIGHUP.
    pub fn hang_up(&self) {
        kill_process(self.pid(), Signal::HUP).expect("signal the process");
    }

    /// Pauses the process with SIGSTOP, and waits until all its threads stand still.
    pub fn pause(&self) {
        kill_process(self.pid(), Signal::STOP).expect("pause the process");
        // On a busy machine, some threads go on for a while.
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.pid()), stopped).expect("wait for the pause");
    }

    /// Continues the process with SIGCONT.
    pub fn resume(&self) {
        kill_process(self.pid(), Signal::CONT).expect("resume the process");
    }

    /// The exit status, if the process has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("look at the process")
    }

    pub fn wait(&mut self) -> ExitStatus {
        self.child.wait().expect("wait for the process")
    }

    /// All output so far.
    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.output).unwrap_or_default()
    }

    /// Resident memory in bytes.
    pub fn resident_bytes(&self) -> u64 {
        self.proc_status("VmRSS:")
    }

    /// The highest resident memory so far, in bytes.
    pub fn resident_bytes_max(&self) -> u64 {
        self.proc_status("VmHWM:")
    }

    /// The number of open files and sockets.
    pub fn open_files(&self) -> u64 {
        let open = std::fs::read_dir(format!("/proc/{}/fd", self.id()));
        open.map_or(0, |entries| entries.count() as u64)
    }

    /// The CPU time of all threads so far.
    pub fn cpu(&self) -> Duration {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.id())).unwrap_or_default();
        // The name in parentheses may contain blanks. User and system time are the 12th and 13th field after it.
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let ticks: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
        Duration::from_millis(ticks * USER_TICK_MS)
    }

    fn proc_status(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id())).unwrap_or_default();
        let line = status.lines().find(|line| line.starts_with(field)).unwrap_or_default();
        line.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) * 1024
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // SIGKILL ends a paused process, too.
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- {} ---\n{}", self.output.display(), tail(&self.output(), 40));
        }
    }
}

/// The last lines of a text.
pub fn tail(text: &str, lines: usize) -> String {
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Kills all children of this process with SIGKILL, for a process that ends without dropping its handles.
pub fn kill_children() {
    let parent = |pid: i32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit(')').next()?.split_whitespace().nth(1)?.parse::<u32>().ok()
    };
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
        if let Some(pid) = pid.filter(|pid| parent(*pid) == Some(std::process::id())).and_then(Pid::from_raw) {
            // The process may have ended meanwhile.
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// Removes all `QUORATE_*` and `AWS_*` variables and the proxies from a command. Settings of the user must not change the tests,
/// and variables of the tests are not settings of members.
pub fn without_settings(mut command: Command) -> Command {
    let is_setting = |name: &str| {
        name.starts_with("QUORATE_") || name.starts_with("AWS_") || name.to_ascii_uppercase().ends_with("_PROXY")
    };
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_setting(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    command
}

/// The program of the members: `QUORATE_BINARY` if it is set, else the one that was built with this test.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("QUORATE_BINARY") {
        return path.into();
    }
    let test = std::env::current_exe().expect("the path of this program");
    let found = test.ancestors().map(|dir| dir.join("quorate")).find(|path| path.is_file());
    found.expect("the quorate binary is missing: build the whole workspace (`make test`)")
}

/// The programs of the releases whose highest state version is in this range. `TEST_RELEASED` names a folder with
/// `<commit>/quorate` or `<commit>/quorate.xz`. Packed programs are unpacked into `directory`.
///
/// A test that calls this has `released_program` in its name. scripts/stages skips those tests if the variable is not set.
pub fn released(directory: &Path, state_versions: impl RangeBounds<u32>) -> Vec<PathBuf> {
    let folder = std::env::var_os("TEST_RELEASED")
        .expect("set TEST_RELEASED to a folder with the released programs, as <commit>/quorate or <commit>/quorate.xz");
    let folder = crate::foreign::root().join(folder);
    let program = |commit: std::ffi::OsString| {
        let plain = folder.join(&commit).join("quorate");
        if plain.is_file() {
            return plain;
        }
        let (packed, program) = (plain.with_extension("xz"), directory.join(commit));
        assert!(packed.is_file(), "TEST_RELEASED has neither {} nor {}", plain.display(), packed.display());
        let file = File::create(&program).expect("make a file");
        let status = Command::new("xz").arg("-dc").arg(packed).stdout(file).status().expect("xz is installed");
        assert!(status.success(), "xz ended with {status}");
        std::fs::set_permissions(&program, Permissions::from_mode(0o755)).expect("make it a program");
        program
    };
    releases_at(state_versions)
        .iter()
        .filter_map(|release| release.file_name())
        .map(ToOwned::to_owned)
        .map(program)
        .collect()
}

/// The folder of each release in `tests/released`, which is named by its commit.
pub fn releases() -> Vec<PathBuf> {
    let entries = crate::foreign::root().join("tests/released").read_dir().expect("read tests/released");
    let mut releases: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
    releases.sort();
    assert!(!releases.is_empty(), "tests/released has no release");
    releases
}

/// The folders of the releases whose highest state version is in this range.
pub fn releases_at(state_versions: impl RangeBounds<u32>) -> Vec<PathBuf> {
    let mut releases = releases();
    releases.retain(|release| state_versions.contains(&state_version(release)));
    assert!(!releases.is_empty(), "no release has such a state version");
    releases
}

/// The folder of the newest release. Only that one has its manual.
pub fn previous_release() -> PathBuf {
    let mut found = releases();
    found.retain(|release| release.join("manual.tar.xz").is_file());
    assert_eq!(found.len(), 1, "exactly one release must have manual.tar.xz: {found:?}");
    let newer = releases().into_iter().find(|release| state_version(release) > state_version(&found[0]));
    assert_eq!(newer, None, "manual.tar.xz belongs to the newest release");
    found.remove(0)
}

/// The highest state version of the release in this folder.
pub fn state_version(release: &Path) -> u32 {
    let text = std::fs::read_to_string(release.join("state-version")).expect("read the state version");
    text.trim().parse().expect("a state version")
}

/// The path of an example that was built with this test.
pub fn example(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the path of this program");
    let found = test.ancestors().map(|dir| dir.join("examples").join(name)).find(|path| path.is_file());
    found.expect("the example is missing: build the whole workspace (`make test`)")
}
