//! The processes of `quorate lock|elect|service register … -- COMMAND`: which signals they get, and when the lock is
//! released.
//!
//! Invariants:
//! - Each test has its own member.
//! - Leases are so long that a lock is free only if it was released. Only tests of keep-alives use [`SHORT_LOCK`].

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::str::FromStr;

use quorate_base::platform::is_portable;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::without_settings;
use quorate_tests::wait::{PATIENCE, until};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::support::{busy, json, quorate, run, signal, start};

/// A command of two processes, one of them in another session. Each one logs its signals, and does not end.
const DEAF: &str = r#"
note() { echo "$1 $2" >> "$LOG"; }
listen() {
    for name in HUP INT QUIT TERM USR1 USR2 CONT WINCH; do trap "note $1 $name" $name; done
    note "$1" "$(exec sh -c 'echo $PPID')"
    while :; do sleep 0.02; done
}
if [ -n "$2" ]; then listen "$2"; fi
# The portable forms find a process in another session only through its parent.
if [ "$TEST_PORTABLE" = 1 ]; then env --default-signal setsid sh "$0" "" apart & else setsid --fork sh "$0" "" apart; fi
listen main
"#;

/// A lock that is free soon after its keep-alives stop. With this ttl, the machine may stall for two seconds.
const SHORT_LOCK: [&str; 6] = ["lock", "jobs", "--ttl", "4s", "--grace", "0s"];

/// A Perl program that creates the command `$ARGV[0]`. Until its stdin ends, it holds a file lease on the command, so
/// that `exec` waits as it does for a slow file server. 1024 is `F_SETLEASE`, and 1 is `F_WRLCK`.
const SLOW_FILE: &str = r#"
system("cp", "/bin/true", $ARGV[0]) == 0 or die;
$SIG{IO} = "IGNORE";
open(my $file, "<", $ARGV[0]) or die $!;
fcntl($file, 1024, 1) or die $!;
syswrite(STDOUT, "ready\n");
<STDIN>;
"#;

struct Deaf {
    dir: TempDir,
}

impl Deaf {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("deaf"), DEAF).unwrap();
        Self { dir }
    }

    fn log(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    /// The processes that already handle signals.
    fn processes(&self) -> Vec<Pid> {
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        log.lines().filter_map(|line| Pid::from_raw(line.split_once(' ')?.1.parse().ok()?)).collect()
    }

    async fn listens(&self) -> Vec<Pid> {
        until("both processes", || async {
            let processes = self.processes();
            if processes.len() == 2 { Ok(processes) } else { Err(processes) }
        })
        .await
    }

    fn script(&self) -> String {
        self.dir.path().join("deaf").display().to_string()
    }

    /// Starts the command with `quorate`, and waits until both processes handle signals.
    async fn start(&self, cluster: &Cluster, arguments: &[&str]) -> (Child, Vec<Pid>) {
        let script = self.script();
        let mut command = quorate(cluster, &[arguments, &["--", "sh", &script]].concat());
        let child = command.env("LOG", self.log()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        (child, self.listens().await)
    }

    async fn has_heard(&self, name: &str) {
        until(name, || async {
            let log = std::fs::read_to_string(self.log()).unwrap();
            let heard = |who: &str| log.lines().any(|line| line == format!("{who} {name}"));
            if heard("main") && heard("apart") { Ok(()) } else { Err(log) }
        })
        .await;
    }
}

impl Drop for Deaf {
    fn drop(&mut self) {
        // These processes still run only if the test failed.
        for process in self.processes() {
            let _ = kill_process(process, Signal::KILL);
        }
    }
}

fn assert_gone(processes: &[Pid]) {
    for process in processes {
        // With the portable forms, `init` collects the orphans.
        let is_gone = state(*process).is_none_or(|state| state == 'Z' && is_portable());
        assert!(is_gone, "{process:?} still runs");
    }
}

fn free(cluster: &Cluster, lock: &str) {
    assert_eq!(run(cluster, &["lock", lock, "--try", "--", "true"]).0, 0, "{lock} is free");
}

/// Asserts that [`SHORT_LOCK`] stays held for twice its ttl.
async fn assert_kept_alive(cluster: &Cluster) {
    busy(cluster, &["lock", "jobs", "--wait", "8s", "--", "true"]).await;
}

fn children(process: Pid) -> Vec<Pid> {
    let ids = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", process.as_raw_pid())).unwrap();
    ids.split_whitespace().map(|id| Pid::from_raw(id.parse().unwrap()).unwrap()).collect()
}

/// A field after the name: state, parent, group. `None` if the process has ended.
fn stat<T: FromStr>(process: Pid, field: usize) -> Option<T> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.as_raw_pid())).ok()?;
    stat.rsplit(") ").next()?.split(' ').nth(field)?.parse().ok()
}

/// The letter that `ps` shows.
fn state(process: Pid) -> Option<char> {
    stat(process, 0)
}

/// A shell waits in `vfork` until its child has called `exec`. If the child stops before that, the shell cannot run
/// either, but its state stays `D`.
fn is_stopped(process: Pid) -> bool {
    match state(process) {
        Some('T') => true,
        Some('D') => children(process).into_iter().any(|child| state(child) == Some('T')),
        _ => false,
    }
}

#[tokio::test]
async fn every_signal_reaches_every_process() {
    let cluster = Cluster::start(1).await;
    let registered = ["service", "register", "web", "w1", "--address", "127.0.0.1", "--port", "80"];
    let once = ["once", "job", "--per", "1h", "--ttl", "1h"];
    for verb in [&["lock", "jobs", "--ttl", "1h"][..], &["elect", "db", "me", "--ttl", "1h"], &registered, &once] {
        let deaf = Deaf::new();
        let (mut child, both) = deaf.start(&cluster, verb).await;
        for (name, sent) in [
            ("HUP", Signal::HUP),
            ("USR1", Signal::USR1),
            ("USR2", Signal::USR2),
            ("WINCH", Signal::WINCH),
            ("CONT", Signal::CONT),
            ("INT", Signal::INT),
            ("QUIT", Signal::QUIT),
            ("TERM", Signal::TERM),
        ] {
            signal(&child, sent);
            deaf.has_heard(name).await;
        }
        for process in &both {
            kill_process(*process, Signal::KILL).unwrap();
        }
        assert_eq!(child.wait().unwrap().code(), Some(137), "{verb:?}");
    }
}

#[tokio::test]
async fn a_command_that_is_stopped_and_continued_keeps_its_lock() {
    let cluster = Cluster::start(1).await;
    let deaf = Deaf::new();
    let (mut child, both) = deaf.start(&cluster, &SHORT_LOCK).await;
    signal(&child, Signal::TSTP);
    for process in both {
        until("the process to stop", || async { if is_stopped(process) { Ok(()) } else { Err(state(process)) } }).await;
    }
    assert_kept_alive(&cluster).await;
    signal(&child, Signal::CONT);
    deaf.has_heard("CONT").await;
    signal(&child, Signal::KILL);
    child.wait().unwrap();
}

/// Regression: the thread that waited for `exec` was also the one that sent keep-alives.
#[tokio::test]
async fn a_command_that_starts_slowly_keeps_its_lock() {
    let cluster = Cluster::start(1).await;
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("true");
    let mut perl = Command::new("perl");
    let mut perl =
        perl.args(["-e", SLOW_FILE]).arg(&program).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    assert_eq!(BufReader::new(perl.stdout.take().unwrap()).lines().next().unwrap().unwrap(), "ready");

    let mut child = quorate(&cluster, &SHORT_LOCK).arg("--").arg(&program).spawn().unwrap();
    until("the lock to be held", || async {
        let who = json(&cluster, &["lock", "jobs", "--who"]);
        if who["holders"][0].is_object() { Ok(()) } else { Err(who) }
    })
    .await;
    assert_kept_alive(&cluster).await;
    // `wait` closes stdin first.
    assert!(perl.wait().unwrap().success());
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

/// Regression: `quorate` waited for the reader of its message. The lock expired, and the command went on without it.
#[tokio::test]
async fn a_full_pipe_on_stderr_neither_loses_the_lock_nor_hides_its_loss() {
    let cluster = Cluster::start(1).await;
    let deaf = Deaf::new();
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&vec![b'.'; 1 << 16]).unwrap();
    // The command itself ends at once, so `quorate` prints the names of the remaining processes.
    let command = ["--", "sh", "-c", r#"sh "$0" 2> /dev/null &"#, &deaf.script()];
    let mut child = quorate(&cluster, &SHORT_LOCK).args(command).env("LOG", deaf.log()).stderr(writer).spawn().unwrap();
    let both = deaf.listens().await;
    assert_kept_alive(&cluster).await;

    json(&cluster, &["lock", "jobs", "--force-release", "--yes"]);
    for process in both {
        until("the process to end", || async { state(process).map_or(Ok(()), Err) }).await;
    }
    let messages = std::io::read_to_string(reader).unwrap();
    assert!(messages.contains("the command was ended"), "{}", messages.trim_start_matches('.'));
    assert_eq!(child.wait().unwrap().code(), Some(8));
}

#[tokio::test]
async fn killing_the_process_in_front_ends_the_command_and_gives_the_lock_back() {
    let cluster = Cluster::start(1).await;
    let deaf = Deaf::new();
    let (mut child, both) = deaf.start(&cluster, &["lock", "jobs", "--ttl", "1h", "--grace", "100ms"]).await;
    signal(&child, Signal::KILL);
    child.wait().unwrap();
    // The lock is free only after both processes have ended.
    assert_eq!(run(&cluster, &["lock", "jobs", "--wait", "1m", "--", "true"]).0, 0);
    assert_gone(&both);
}

#[tokio::test]
async fn killing_the_process_behind_ends_the_command_too() {
    let cluster = Cluster::start(1).await;
    let deaf = Deaf::new();
    let (child, both) = deaf.start(&cluster, &["lock", "jobs"]).await;
    // With the portable forms, the front must have found the command. It searches between two signals.
    for (name, sent) in [("USR1", Signal::USR1), ("USR2", Signal::USR2)] {
        signal(&child, sent);
        deaf.has_heard(name).await;
    }
    let holder = children(Pid::from_child(&child))[0];
    kill_process(holder, Signal::KILL).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(8), "{output:?}");
    assert!(String::from_utf8(output.stderr).unwrap().contains("was killed"));
    assert_gone(&both);
}

#[tokio::test]
async fn a_lost_lock_ends_every_process() {
    let cluster = Cluster::start(1).await;
    let deaf = Deaf::new();
    let (child, both) = deaf.start(&cluster, &["lock", "jobs", "--grace", "100ms"]).await;
    json(&cluster, &["lock", "jobs", "--force-release", "--yes"]);
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(8), "{output:?}");
    assert_gone(&both);
}

/// These are the forms that macOS has. `make stage NAME=portable` runs the other tests of this file with them.
#[tokio::test]
async fn the_portable_forms_end_a_child_an_orphan_and_a_process_in_another_session() {
    let cluster = Cluster::start(1).await;
    let script = "trap '' TERM HUP; sleep 600 & a=$!; b=$(sleep 600 > /dev/null & echo $!); setsid sleep 600 & echo $$ $a $b $!; wait";
    for (lock, code) in [("lost", Some(8)), ("front", None), ("holder", Some(8))] {
        let mut command =
            quorate(&cluster, &["lock", lock, "--ttl", "1h", "--grace", "100ms", "--", "sh", "-c", script]);
        let mut child = command.env("TEST_PORTABLE", "1").stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let line = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let all: Vec<Pid> = line.split(' ').map(|id| Pid::from_raw(id.parse().unwrap()).unwrap()).collect();
        let holder = children(Pid::from_child(&child))[0];
        assert_ne!(stat(all[2], 1), Some(holder.as_raw_pid()), "the holder has adopted the orphan");
        // The holder asks for a search before it handles a signal, and the front searches between two signals.
        for sent in [Signal::TSTP, Signal::CONT, Signal::TSTP, Signal::CONT] {
            signal(&child, sent);
            let is_done = || is_stopped(all[0]) == (sent == Signal::TSTP);
            until("the signal", || async { if is_done() { Ok(()) } else { Err(state(all[0])) } }).await;
        }
        match lock {
            "lost" => drop(json(&cluster, &["lock", lock, "--force-release", "--yes"])),
            "front" => signal(&child, Signal::KILL),
            _ => kill_process(holder, Signal::KILL).unwrap(),
        }
        assert_eq!(child.wait().unwrap().code(), code, "{lock}");
        if lock == "front" {
            assert_eq!(run(&cluster, &["lock", lock, "--wait", "1m", "--", "true"]).0, 0);
        }
        let states: Vec<_> = all.iter().map(|process| state(*process).filter(|state| *state != 'Z')).collect();
        assert_eq!(states, [None; 4], "{lock}");
    }
}

/// Regression: the holder overlooked a process whose name was not UTF-8. The kernel cuts a name after 15 bytes, also
/// within a character.
#[tokio::test]
async fn a_lost_lock_ends_a_process_with_any_name() {
    let cluster = Cluster::start(1).await;
    let script = "printf резервная.sh > /proc/self/comm; echo $$; while :; do sleep 0.02; done";
    let apart = if is_portable() { "--wait" } else { "--fork" };
    let (mut child, process) = start(&cluster, &["lock", "jobs", "--", "setsid", apart, "sh", "-c", script]);
    let process = Pid::from_raw(process.parse().unwrap()).unwrap();
    json(&cluster, &["lock", "jobs", "--force-release", "--yes"]);
    assert_eq!(child.wait().unwrap().code(), Some(8));
    let left = state(process).filter(|state| *state != 'Z' || !is_portable());
    let _ = kill_process(process, Signal::KILL);
    assert_eq!(left, None, "the process still ran");
}

/// A terminal sends these to a whole job in the background, and the holder is in the job at times.
#[tokio::test]
async fn sigttin_and_sigttou_do_not_stop_the_holder() {
    let cluster = Cluster::start(1).await;
    let deaf = Deaf::new();
    let (mut child, _) = deaf.start(&cluster, &["lock", "jobs", "--grace", "0s"]).await;
    let holder = children(Pid::from_child(&child))[0];
    for sent in [Signal::TTIN, Signal::TTOU] {
        kill_process(holder, sent).unwrap();
    }
    signal(&child, Signal::USR1);
    deaf.has_heard("USR1").await;
    signal(&child, Signal::KILL);
    child.wait().unwrap();
}

#[tokio::test]
async fn the_lock_is_held_until_the_last_process_has_ended() {
    let cluster = Cluster::start(1).await;
    let apart = if is_portable() { "" } else { "setsid" };
    let outlives = &format!("{apart} sh -c 'while :; do sleep 0.02; done' > /dev/null & echo $!; exit 3");
    let (mut child, rest) = start(&cluster, &["lock", "jobs", "--", "sh", "-c", outlives]);
    let rest = Pid::from_raw(rest.parse().unwrap()).unwrap();
    busy(&cluster, &["lock", "jobs", "--wait", "100ms", "--", "true"]).await;
    assert!(child.try_wait().unwrap().is_none());
    kill_process(rest, Signal::KILL).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    free(&cluster, "jobs");

    let (mut child, rest) = start(&cluster, &["lock", "jobs", "--leave-running", "--", "sh", "-c", outlives]);
    assert_eq!(child.wait().unwrap().code(), Some(3));
    free(&cluster, "jobs");
    kill_process(Pid::from_raw(rest.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
}

/// In a new PID namespace, the session and the process group have the id 0.
#[tokio::test]
#[ignore = "slow: needs root"]
async fn commands_end_and_get_signals_in_a_container_without_a_session() {
    let cluster = Cluster::start(1).await;
    let script = r#"
        cut -d ' ' -f 5,6 /proc/self/stat
        "$0" lock jobs --ttl 1h -- true; echo $?
        "$0" lock jobs --ttl 1h --try -- sh -c 'kill -TERM $PPID; exec sleep 60'; echo $?
        "$0" exec /app/ --allow-empty -- sh -c 'sleep 60 & exit 3'; echo $?
    "#;
    let mut command = without_settings(Command::new("unshare"));
    command.args(["--pid", "--fork", "--mount-proc", "sh", "-c", script, env!("CARGO_BIN_EXE_quorate")]);
    let output = command.env("QUORATE_ENDPOINTS", &cluster.places[0].client).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "0 0\n0\n143\n3\n", "{output:?}");
    free(&cluster, "jobs");
}

/// Regression: the id of the command's process group was signalled after that group had ended.
#[tokio::test]
#[ignore = "slow: needs root"]
async fn a_stranger_with_the_id_of_the_ended_command_gets_no_signal() {
    let cluster = Cluster::start(1).await;
    let dir = tempfile::tempdir().unwrap();
    let script = r#"
        "$0" lock jobs --ttl 1h -- sh -c 'setsid sh -c "echo $$ > id; exec sleep 600" &' & front=$!
        until [ -s id ] && [ ! -e "/proc/$(cat id)" ]; do sleep 0.02; done
        read -r id < id
        echo $((id - 1)) > /proc/sys/kernel/ns_last_pid; setsid sleep 600 & stranger=$!
        until kill -0 -"$stranger" 2> /dev/null; do sleep 0.02; done
        kill -TERM $front; wait $front
        kill -KILL $stranger; wait $stranger; echo $? $((stranger - id))
    "#;
    let mut command = without_settings(Command::new("setsid"));
    command.args([
        "--wait",
        "unshare",
        "--pid",
        "--fork",
        "--mount-proc",
        "sh",
        "-c",
        script,
        env!("CARGO_BIN_EXE_quorate"),
    ]);
    let output = command.current_dir(dir.path()).env("QUORATE_ENDPOINTS", &cluster.places[0].client).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "137 0\n", "{output:?}");
}

/// Regression: a search missed a process that started while its parent ended, and its group was forgotten.
#[tokio::test]
async fn the_portable_forms_wait_for_a_process_that_starts_at_the_end_of_the_command() {
    let cluster = Cluster::start(1).await;
    for _ in 0..6 {
        let mut command = without_settings(Command::new("setsid"));
        command.args([
            "--wait",
            env!("CARGO_BIN_EXE_quorate"),
            "lock",
            "jobs",
            "--",
            "sh",
            "-c",
            "sleep 0.4 >&- 2>&- & echo $!",
        ]);
        let output =
            command.env("QUORATE_ENDPOINTS", &cluster.places[0].client).env("TEST_PORTABLE", "1").output().unwrap();
        let last = Pid::from_raw(String::from_utf8_lossy(&output.stdout).trim().parse().unwrap()).unwrap();
        assert_eq!(state(last).filter(|state| *state != 'Z'), None, "{output:?}");
    }
}

/// Starts `command`, and returns when it has connected to a member that never answers.
async fn start_unanswered(mut command: Command) -> (Child, TcpStream) {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    command.env("QUORATE_ENDPOINTS", silent.local_addr().unwrap().to_string()).env("QUORATE_TIMEOUT", "5m");
    let child = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    (child, timeout(PATIENCE, silent.accept()).await.unwrap().unwrap().0)
}

/// A front handles signals only after it has started its holder, which may have connected by then.
async fn send_when_handled(id: Pid, sent: Signal) {
    until("a handler of the signal", || async {
        let status = std::fs::read_to_string(format!("/proc/{}/status", id.as_raw_pid())).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap().trim();
        if u64::from_str_radix(caught, 16).unwrap() & (1 << (sent.as_raw() - 1)) == 0 { Err(status) } else { Ok(()) }
    })
    .await;
    kill_process(id, sent).unwrap();
}

async fn exit_code(mut child: Child) -> Option<i32> {
    let id = Pid::from_child(&child);
    until("the end", || async { state(id).filter(|state| *state == 'Z').ok_or(()) }).await;
    child.wait().unwrap().code()
}

const WAITING: [&str; 7] =
    ["lock a", "elect a b", "elect a --who", "elect a --observe", "wait key /a", "watch /a", "get /a"];

#[tokio::test]
async fn ctrl_c_ends_a_verb_that_no_member_answers() {
    for verb in WAITING.into_iter().chain(["once --list", "once a --per 1h --wait 1h -- true"]) {
        let mut command = crate::support::command();
        command.args(verb.split(' '));
        let (child, _connection) = start_unanswered(command).await;
        send_when_handled(Pid::from_child(&child), Signal::INT).await;
        assert_eq!(exit_code(child).await, Some(130), "{verb}");
    }
}

#[tokio::test]
#[ignore = "slow: needs root"]
async fn the_first_process_of_a_container_ends_at_sigterm_and_collects_orphans() {
    for verb in WAITING.into_iter().chain(["lock a -- true"]) {
        let mut command = without_settings(Command::new("unshare"));
        command.args(["--pid", "--kill-child", "--mount-proc", env!("CARGO_BIN_EXE_quorate")]).args(verb.split(' '));
        let (container, _connection) = start_unanswered(command).await;
        let first = children(Pid::from_child(&container))[0];
        if verb.ends_with("true") {
            let enter = ["--pid", "--target", &first.as_raw_pid().to_string(), "sh", "-c", "sleep 0.1 &"];
            assert!(Command::new("nsenter").args(enter).status().unwrap().success());
            until("only the holder", || async { Some(children(first)).filter(|all| all.len() == 1).ok_or(()) }).await;
        }
        send_when_handled(first, Signal::TERM).await;
        assert_eq!(exit_code(container).await, Some(143), "{verb}");
    }
}

/// An interactive shell in a new terminal.
struct Terminal {
    script: Child,
    seen: PathBuf,
    _dir: TempDir,
}

impl Terminal {
    fn open(cluster: &Cluster) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let seen = dir.path().join("seen");
        let mut command = Command::new("script");
        command.args(["--quiet", "--flush", "--command", "env --default-signal bash --norc --noprofile -i"]).arg(&seen);
        command.env("QUORATE_ENDPOINTS", &cluster.places[0].client).env("Q", env!("CARGO_BIN_EXE_quorate"));
        command.env("PS1", "> ").env("TERM", "dumb").env_remove("HISTFILE").stdin(Stdio::piped()).stdout(Stdio::null());
        Self { script: command.spawn().unwrap(), seen, _dir: dir }
    }

    fn type_in(&mut self, text: &str) {
        let stdin = self.script.stdin.as_mut().unwrap();
        stdin.write_all(text.as_bytes()).unwrap();
        stdin.flush().unwrap();
    }

    fn text(&self) -> String {
        // The file does not exist before the shell starts.
        String::from_utf8_lossy(&std::fs::read(&self.seen).unwrap_or_default()).into_owned()
    }

    /// Waits until `line` has been printed this many times.
    async fn shows(&self, line: &str, times: usize) {
        until(line, || async {
            let text = self.text();
            // A terminal also shows the pressed key, as in `^Ctold`.
            if text.lines().filter(|each| each.trim().trim_start_matches("^C") == line).count() == times {
                Ok(())
            } else {
                Err(text)
            }
        })
        .await;
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.script.kill();
        let _ = self.script.wait();
    }
}

#[tokio::test]
async fn in_a_terminal_ctrl_c_comes_once_and_ctrl_z_keeps_the_lock() {
    let cluster = Cluster::start(1).await;
    let mut terminal = Terminal::open(&cluster);
    let script = "trap 'echo told' INT; trap 'echo back' CONT; trap 'echo ended; exit 5' TERM; \
                  echo begun; while :; do sleep 0.02; done";
    terminal.type_in(&format!("$Q {} -- sh -c \"{script}\"; echo \"code $?\"\n", SHORT_LOCK.join(" ")));
    terminal.shows("begun", 1).await;
    let who = json(&cluster, &["lock", "jobs", "--who"]);
    let front: i32 = who["holders"][0]["owner"].as_str().unwrap().rsplit(':').next().unwrap().parse().unwrap();
    let front = Pid::from_raw(front).unwrap();
    let holder = children(front)[0];
    until("the holder to leave the job", || async {
        let group = stat(holder, 2);
        if group == Some(holder.as_raw_pid()) { Ok(()) } else { Err(group) }
    })
    .await;
    terminal.type_in("\x03");
    terminal.shows("told", 1).await;
    terminal.type_in("\x1a");
    until("the shell to be back", || async {
        let text = terminal.text();
        if text.contains("Stopped") { Ok(()) } else { Err(text) }
    })
    .await;
    assert_kept_alive(&cluster).await;
    terminal.type_in("fg\n");
    until("the command to go on", || async {
        let text = terminal.text();
        if text.lines().any(|line| line.trim() == "back") { Ok(()) } else { Err(text) }
    })
    .await;
    terminal.type_in("\x03");
    terminal.shows("told", 2).await;
    kill_process(front, Signal::TERM).unwrap();
    terminal.shows("ended", 1).await;
    // The release comes after the end of the command.
    assert_eq!(run(&cluster, &["lock", "jobs", "--wait", "1m", "--", "true"]).0, 0);
}

#[tokio::test]
async fn a_closed_terminal_ends_the_command_and_gives_the_lock_back() {
    let cluster = Cluster::start(1).await;
    let deaf = Deaf::new();
    let mut terminal = Terminal::open(&cluster);
    let (log, script) = (deaf.log().display().to_string(), deaf.script());
    terminal.type_in(&format!("LOG={log} $Q lock jobs --ttl 1h --grace 100ms -- sh {script}\n"));
    let both = deaf.listens().await;
    drop(terminal);
    assert_eq!(run(&cluster, &["lock", "jobs", "--wait", "1m", "--", "true"]).0, 0);
    assert_gone(&both);
}

#[tokio::test]
async fn a_lost_lock_ends_an_interactive_shell_and_what_it_runs() {
    let cluster = Cluster::start(1).await;
    let deaf = Deaf::new();
    let mut terminal = Terminal::open(&cluster);
    let (log, script) = (deaf.log().display().to_string(), deaf.script());
    terminal.type_in("$Q lock jobs --ttl 1h --grace 1s -- bash --norc -i; echo \"code $?\"\n");
    terminal.type_in(&format!("LOG={log} sh {script} &\n"));
    let both = deaf.listens().await;
    json(&cluster, &["lock", "jobs", "--force-release", "--yes"]);
    terminal.shows("code 8", 1).await;
    assert_gone(&both);
}

/// Regression: the holder is outside the terminal's foreground, so its first message stopped it with SIGTTOU.
#[tokio::test]
async fn a_terminal_with_tostop_does_not_stop_the_holder() {
    let cluster = Cluster::start(1).await;
    let mut terminal = Terminal::open(&cluster);
    let register = "$Q service register web w1 --address 127.0.0.1 --port 80";
    terminal.type_in(&format!("stty tostop; {register} -- sh -c 'echo begun; read line'; echo \"code $?\"\n"));
    terminal.shows("begun", 1).await;
    json(&cluster, &["service", "maintenance", "on", "web", "w1", "--note", "test"]);
    terminal.shows("quorate: callers do not see it: maintenance (test)", 1).await;
    terminal.type_in("\n");
    terminal.shows("code 0", 1).await;
}
