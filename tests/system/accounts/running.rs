//! Programs that wait for a lock, or hold one, while access control is enabled or their credentials change.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::Child;

use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;

use super::{ALICE_PASSWORD, ROOT_PASSWORD, Shell, set_up};

/// A command in the background. It is killed when this is dropped.
pub struct Job(pub Child);

impl Job {
    pub(super) fn start(shell: &Shell, typed: &str) -> Self {
        Self(shell.command(typed).spawn().unwrap())
    }

    /// Waits until the command holds, and prints its token.
    fn until_held(&mut self) {
        let mut token = String::new();
        BufReader::new(self.0.stdout.as_mut().unwrap()).read_line(&mut token).unwrap();
        assert!(token.trim().parse::<i64>().is_ok(), "{token:?}");
    }

    /// The exit code and the messages.
    async fn end(&mut self) -> (i32, String) {
        let code =
            until("the end of a command", || std::future::ready(self.0.try_wait().unwrap().ok_or("it runs"))).await;
        let mut stderr = String::new();
        self.0.stderr.as_mut().unwrap().read_to_string(&mut stderr).unwrap();
        (code.code().unwrap(), stderr)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        self.0.wait().unwrap();
    }
}

async fn until_keys(shell: &Shell, directory: &str, count: usize) {
    until("the contenders", || async {
        let listed = shell.run(&format!("ls {directory}"));
        if listed.stdout.lines().count() == count { Ok(()) } else { Err(listed) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_commands_keep_their_places_when_access_control_is_enabled() {
    let cluster = Cluster::start(1).await;
    let anybody = Shell::new(&cluster);
    let program = anybody.with("QUORATE_TOKEN", &set_up(&anybody));
    let (root, alice) = (anybody.user("root", ROOT_PASSWORD), anybody.user("alice", ALICE_PASSWORD));
    let (mut holder, mut leader) =
        (Job::start(&root, "lock /config/l --ttl 1m"), Job::start(&root, "elect /config/e a --ttl 1m"));
    holder.until_held();
    leader.until_held();
    let mut waiters = Vec::new();
    for (shell, typed, directory, count) in [
        (&program, "lock /config/l", "/config/l", 2),
        (&alice, "lock /config/l", "/config/l", 3),
        (&program, "elect /config/e b", "/config/e", 2),
    ] {
        waiters.push(Job::start(shell, &format!("{typed} --ttl 1m")));
        until_keys(&root, directory, count).await;
    }
    let queues = || [root.ok("lock /config/l --who --output json"), root.ok("ls /config/e")];
    let before = queues();

    root.ok("auth enable");
    assert_eq!(queues(), before);
    for waiter in &mut waiters[..2] {
        root.ok("lock /config/l --force-release --yes");
        waiter.until_held();
    }
    root.ok("lock /config/e --force-release --yes");
    waiters[2].until_held();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_names_the_callers_that_would_be_refused() {
    let cluster = Cluster::start(3).await;
    let anybody = Shell::new(&cluster);
    let program = anybody.with("QUORATE_TOKEN", &set_up(&anybody));
    program.ok("put /config/a 1");
    anybody.user("alice", ALICE_PASSWORD).ok("get /config/a");
    let refused = || {
        let callers = anybody.json("auth enable --dry-run")["refused"].as_array().unwrap().clone();
        // The test harness asks for the members.
        let callers = callers.into_iter().filter(|caller| !caller["call"].as_str().unwrap().contains(".Cluster/"));
        callers.map(|caller| caller["reason"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(refused(), [""; 0]);

    anybody.ok(&format!("--endpoints {} get /config/a", cluster.places[2].client));
    program.ok("put /other 1");
    anybody.user("alice", ALICE_PASSWORD).ok("get /other");
    let reasons = refused();
    for words in ["no credentials", "may not write /other", "alice may not read /other"] {
        assert!(reasons.iter().any(|reason| reason.contains(words)), "{words}: {reasons:?}");
    }
    assert_eq!(anybody.json("auth status")["enabled"], false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_read_new_credentials_from_their_files_or_name_the_cause() {
    let cluster = Cluster::start(1).await;
    let anybody = Shell::new(&cluster);
    let token = set_up(&anybody);
    anybody.ok("role grant config read-write /services/web/");
    anybody.ok("auth enable");
    let root = anybody.user("root", ROOT_PASSWORD);
    let (password_file, token_file) = (cluster.dir().join("password"), cluster.dir().join("token"));
    std::fs::write(&password_file, ALICE_PASSWORD).unwrap();
    std::fs::write(&token_file, token).unwrap();
    let mut with_files = [
        Job::start(
            &anybody,
            &format!("--user alice --password-file {} lock /config/a --ttl 8s", password_file.display()),
        ),
        Job::start(&anybody, &format!("--token-file {} lock /config/b --ttl 8s", token_file.display())),
    ];
    let register = "service register web w1 --address 127.0.0.1 --port 80 --ttl 8s";
    let mut registered = Job::start(&anybody, &format!("--token-file {} {register}", token_file.display()));
    until_keys(&root, "/services/web", 1).await;
    // This lease outlasts the others, if they are not renewed.
    let mut without_file = Job::start(&anybody.user("alice", ALICE_PASSWORD), "lock /config/c --ttl 17s");
    for job in with_files.iter_mut().chain([&mut without_file]) {
        job.until_held();
    }

    let old = root.json("token list")["tokens"][0]["id"].as_str().unwrap().to_owned();
    std::fs::write(&token_file, root.ok("token create --role config")).unwrap();
    root.ok(&format!("token revoke {old}"));
    assert_eq!(root.run_with("user password alice", "new\n").code, 0);
    std::fs::write(&password_file, "new\n").unwrap();

    let (code, said) = without_file.end().await;
    assert!(code == 8 && said.contains("the password or token is missing or no longer valid"), "{code}: {said}");
    for job in &mut with_files {
        assert_eq!(job.0.try_wait().unwrap(), None);
    }
    root.ok("get /services/web/w1");
    crate::support::signal(&registered.0, rustix::process::Signal::TERM);
    let (_, said) = registered.end().await;
    assert!(!said.contains("registered again"), "a new token is no interruption: {said}");
}
