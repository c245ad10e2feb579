//! The command lines of each released manual keep their exit codes and the fields of their output.
//!
//! `manual.sh` of a release has one command in each line. An indented line continues the command before it.
//!
//! Invariants:
//! - Commands run unchanged in one shell, except that another loopback address replaces 127.0.0.1.
//! - A command prints JSON, unless the script uses its output.
//! - A command in the background counts as successful while it runs. Its output is not compared.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use quorate_tests::process::releases;
use quorate_tests::wait::PATIENCE;
use quorate_tests::{address, turn};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

use super::command_line::{bash, shape};
use super::keeps_lines_of;

#[test]
fn the_commands_of_each_released_manual_work_as_they_did() {
    turn::for_members(3);
    for release in releases() {
        let directory = tempfile::tempdir().unwrap();
        let manual = fs::read_to_string(release.join("manual.sh")).unwrap();
        let commands = commands(&manual);
        run(&script(&commands), directory.path());
        let read = |file: String| fs::read(directory.path().join(file)).unwrap_or_default();
        let mut lines = BTreeSet::new();
        for (line, command) in &commands {
            let name = format!("manual.sh:{line:03} {}", command.split(' ').take(2).collect::<Vec<_>>().join(" "));
            let code = String::from_utf8(read(format!("{line}.code"))).unwrap();
            lines.insert(format!("{name}: exit code {}", code.trim()));
            let output = read(format!("{line}.out"));
            for document in serde_json::Deserializer::from_slice(&output).into_iter::<Value>().map_while(Result::ok) {
                shape("", &document, &mut |field| {
                    lines.insert(format!("{name}: {field}"));
                });
            }
        }
        // The output of a test is shown only if it fails.
        println!("{}", String::from_utf8_lossy(&read("log".to_owned())));
        keeps_lines_of(&release.join("manual.txt"), &lines, |_| false);
    }
}

/// Each command with the number of its first line.
fn commands(manual: &str) -> Vec<(usize, String)> {
    let mut commands: Vec<(usize, String)> = Vec::new();
    for (text, line) in manual.lines().zip(1..).filter(|(text, _)| !text.is_empty() && !text.starts_with('#')) {
        match commands.last_mut() {
            Some((_, command)) if text.starts_with(' ') => write!(command, "\n{text}").unwrap(),
            _ => commands.push((line, text.to_owned())),
        }
    }
    commands
}

/// A script that leaves the exit code of each command in `LINE.code`, and its output in `LINE.out`.
fn script(commands: &[(usize, String)]) -> String {
    let (mut script, mut end) = (String::new(), String::new());
    for (line, command) in commands {
        let format = if command.contains("$(") || command.contains(" > ") { "table" } else { "json" };
        writeln!(script, "echo manual.sh:{line}; export QUORATE_OUTPUT={format}").unwrap();
        if command.ends_with('&') {
            writeln!(script, "{command}\njob_{line}=$!").unwrap();
            writeln!(end, "kill -0 $job_{line} || wait $job_{line}; echo $? > {line}.code").unwrap();
            // A verb that holds something has a process group of its own, and needs its member to end.
            if !command.starts_with("quorate serve") {
                writeln!(end, "kill $job_{line}; wait $job_{line}").unwrap();
            }
        } else {
            writeln!(script, "{{ {command}\n}} > {line}.out; echo $? > {line}.code").unwrap();
        }
    }
    script + &end
}

fn run(script: &str, directory: &Path) {
    let host = address::loopback().to_string();
    let log = File::create(directory.join("log")).unwrap();
    // Ends a script that hangs.
    let script = format!("{{ sleep {}; kill $$; }} & disown\n{script}", 3 * PATIENCE.as_secs());
    let mut shell = bash(directory)
        .args(["-c", &script.replace("127.0.0.1", &host)])
        .envs([("QUORATE_ENDPOINTS", format!("{host}:2379")), ("QUORATE_TIMEOUT", "1m".to_owned())])
        .envs([("QUORATE_LISTEN", format!("{host}:2379")), ("QUORATE_PEER_LISTEN", format!("{host}:2380"))])
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .process_group(0)
        .spawn()
        .unwrap();
    shell.wait().unwrap();
    // Ends the members.
    kill_process_group(Pid::from_child(&shell), Signal::KILL).unwrap();
}
