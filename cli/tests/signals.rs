//! Signals to `quorate lock|elect|service register … -- COMMAND`: which processes get them, and when the lock is released.
//!
//! Invariants:
//! - Each test has its own member.
//! - Leases are so long that a lock is free only if it was released.
#![expect(clippy::unwrap_used, reason = "the functions that tests share are tests too")]

mod support;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use support::{json, quorate, run, signal, start};
use tempfile::TempDir;

/// A command of two processes, one of them in another session. Each one logs its signals, and does not end.
const DEAF: &str = r#"
note() { echo "$1 $2" >> "$LOG"; }
listen() {
    for name in HUP INT QUIT TERM USR1 USR2 CONT WINCH; do trap "note $1 $name" $name; done
    note "$1" "$(exec sh -c 'echo $PPID')"
    while :; do sleep 0.02; done
}
if [ -n "$2" ]; then listen "$2"; fi
setsid --fork sh "$0" "" apart
listen main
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
        assert!(test_kill_process(*process).is_err(), "{process:?} still runs");
    }
}

fn free(cluster: &Cluster, lock: &str) {
    assert_eq!(run(cluster, &["lock", lock, "--try", "--", "true"]).0, 0, "{lock} is free");
}

#[tokio::test]
async fn every_signal_reaches_every_process() {
    let cluster = Cluster::start(1).await;
    let registered = ["service", "register", "web", "w1", "--address", "127.0.0.1", "--port", "80"];
    for verb in [&["lock", "jobs", "--ttl", "1h"][..], &["elect", "db", "me", "--ttl", "1h"], &registered] {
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
    let (mut child, both) = deaf.start(&cluster, &["lock", "jobs", "--ttl", "1s", "--grace", "0s"]).await;
    signal(&child, Signal::TSTP);
    let state = |process: Pid| {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.as_raw_pid())).unwrap();
        stat.rsplit(") ").next().unwrap().chars().next().unwrap()
    };
    until("both to be stopped", || async {
        let states: Vec<char> = both.iter().map(|process| state(*process)).collect();
        if states == ['T', 'T'] { Ok(()) } else { Err(states) }
    })
    .await;
    assert_eq!(run(&cluster, &["lock", "jobs", "--wait", "2s", "--", "true"]).0, 7, "held for more than its ttl");
    signal(&child, Signal::CONT);
    deaf.has_heard("CONT").await;
    signal(&child, Signal::KILL);
    child.wait().unwrap();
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
    let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", child.id())).unwrap();
    let holder: i32 = children.split_whitespace().next().unwrap().parse().unwrap();
    kill_process(Pid::from_raw(holder).unwrap(), Signal::KILL).unwrap();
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

#[tokio::test]
async fn the_lock_is_held_until_the_last_process_has_ended() {
    let cluster = Cluster::start(1).await;
    let outlives = "setsid sh -c 'while :; do sleep 0.02; done' > /dev/null & echo $!; exit 3";
    let (mut child, rest) = start(&cluster, &["lock", "jobs", "--", "sh", "-c", outlives]);
    let rest = Pid::from_raw(rest.parse().unwrap()).unwrap();
    assert_eq!(run(&cluster, &["lock", "jobs", "--wait", "100ms", "--", "true"]).0, 7);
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
    terminal.type_in(&format!("$Q lock jobs --ttl 1s --grace 0s -- sh -c \"{script}\"; echo \"code $?\"\n"));
    terminal.shows("begun", 1).await;
    terminal.type_in("\x03");
    terminal.shows("told", 1).await;
    terminal.type_in("\x1a");
    until("the shell to be back", || async {
        let text = terminal.text();
        if text.contains("Stopped") { Ok(()) } else { Err(text) }
    })
    .await;
    assert_eq!(run(&cluster, &["lock", "jobs", "--wait", "2s", "--", "true"]).0, 7, "held while it is stopped");
    terminal.type_in("fg\n");
    until("the command to go on", || async {
        let text = terminal.text();
        if text.lines().any(|line| line.trim() == "back") { Ok(()) } else { Err(text) }
    })
    .await;
    terminal.type_in("\x03");
    terminal.shows("told", 2).await;
    let who = json(&cluster, &["lock", "jobs", "--who"]);
    let front: i32 = who["holders"][0]["owner"].as_str().unwrap().rsplit(':').next().unwrap().parse().unwrap();
    kill_process(Pid::from_raw(front).unwrap(), Signal::TERM).unwrap();
    terminal.shows("ended", 1).await;
    free(&cluster, "jobs");
}

#[tokio::test]
async fn a_closed_terminal_ends_the_command_and_gives_the_lock_back() {
    let cluster = Cluster::start(1).await;
    let deaf = Deaf::new();
    let mut terminal = Terminal::open(&cluster);
    let (log, script) = (deaf.log().display().to_string(), deaf.script());
    terminal.type_in(&format!("LOG={log} $Q lock jobs --ttl 1h --grace 100ms -- sh {script}\n"));
    deaf.listens().await;
    drop(terminal);
    assert_eq!(run(&cluster, &["lock", "jobs", "--wait", "1m", "--", "true"]).0, 0);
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
