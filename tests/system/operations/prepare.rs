//! `quorate prepare`: from empty machines to a secured cluster, with the commands that it prints.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_tests::netns::Network;
use quorate_tests::process::{Process, binary, without_settings};
use quorate_tests::turn;
use serde_json::Value as Json;

use super::Ran;

/// Runs a script on a machine. Its folder `srv` has only the files of that machine.
const ON_MACHINE: &str = r#"#!/bin/sh
exec ip netns exec "$(cat "$SITE/machines/$1.namespace")" \
    sh -c 'mount --bind "$SITE/machines/$0" "$SITE/srv" && mount -t tmpfs none "$SITE/operator" && cd / && eval "$1"' "$@"
"#;

/// All commands of the operator, besides the printed ones that copy files and start members.
const OPERATOR: [&str; 4] = [
    "quorate prepare $HOSTS --member-dir $SITE/srv/quorate",
    "quorate --at prod role add orders",
    "quorate --at prod role grant orders read-write /",
    "quorate --at prod token create --role orders > orders.token",
];

/// A program registers and discovers a service, takes a lock, and watches a key.
const THREE_JOBS: &str = "
    export QUORATE_TOKEN_FILE=orders.token
    quorate service register orders orders-1 --address 10.0.0.7 --port 8080 -- quorate service resolve orders
    quorate lock /orders/migrate -- quorate put /orders/schema migrated
    quorate watch /orders/schema --from 1 --count 1";

/// A temporary folder, with the operator's home in `operator`.
struct Site(tempfile::TempDir);

impl Site {
    fn new() -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        for folder in ["operator", "machines", "srv", "bin"] {
            fs::create_dir(site.path(folder)).unwrap();
        }
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn variables(&self) -> String {
        let (site, program) = (self.0.path().display(), binary());
        let path = format!("{site}/bin:{}:$PATH", program.parent().unwrap().display());
        format!("export SITE={site} HOME={site}/operator XDG_CONFIG_HOME= PATH={path}")
    }

    /// Runs a script of the operator, with a mask that hides no file.
    fn run(&self, script: &str) -> Ran {
        let script = format!("{}; export QUORATE_TIMEOUT=1m; umask 0; cd; {script}", self.variables());
        let output = without_settings(Command::new("sh")).args(["-ec", &script]).output().unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        Ran { code: output.status.code().unwrap(), out, err }
    }

    /// Lets `ssh HOST SCRIPT` reach the namespaces of the network.
    fn add_machines(&self, network: &Network, count: usize) {
        fs::write(self.path("bin/ssh"), ON_MACHINE).unwrap();
        fs::set_permissions(self.path("bin/ssh"), fs::Permissions::from_mode(0o755)).unwrap();
        for i in 0..count {
            let machine = format!("machines/{}", network.address(i));
            fs::create_dir(self.path(&machine)).unwrap();
            fs::write(self.path(&format!("{machine}.namespace")), network.namespace(i)).unwrap();
        }
    }

    /// Runs a printed line such as `quorate serve … &    # on HOST`.
    fn start(&self, line: &str) -> Process {
        let (command, host) = line.split_once(" &    # on ").unwrap();
        let script = format!("{}; exec ssh {host} 'exec {command}'", self.variables());
        let log = self.path(&format!("machines/{host}.log"));
        Process::start_program(Path::new("sh"), &["-c".to_owned(), script], &log)
    }

    /// The files below a folder that have the first line of `file` which is no header, in the order of their names.
    fn copies(&self, file: &str, folder: &str) -> Vec<String> {
        let search = format!("cd $SITE; grep -rlF -- \"$(grep -v -m1 ^----- {file})\" {folder} | LC_ALL=C sort");
        self.run(&search).ok().lines().map(str::to_owned).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn four_commands_turn_three_empty_machines_into_a_secured_cluster() {
    turn::half();
    let (network, site) = (Network::new(3), Site::new());
    site.add_machines(&network, 3);
    let hosts = [0, 1, 2].map(|i| network.address(i));
    let steps = site.run(&format!("HOSTS={}; {}", hosts.join(","), OPERATOR[0])).ok();
    let printed = |start: &str| steps.lines().map(str::trim).filter(|line| line.starts_with(start)).collect::<Vec<_>>();
    site.run(&printed("tar ").join("\n")).ok();
    let mut members: Vec<Process> = printed("quorate serve ").into_iter().map(|line| site.start(line)).collect();
    assert_eq!(members.len(), 3, "{steps}");

    // The first answer of each member is a refusal already.
    for host in &hosts {
        let stranger = format!("quorate --endpoints {host}:2379 --ca quorate-prod/ca.crt");
        for request in ["put /a b", "get /a", "user add root --no-password"] {
            site.run(&format!("{stranger} {request}")).assert(10, "");
        }
        site.run(&format!("curl -s --noproxy '*' http://{host}:2379/v1/keys/")).assert(0, "needs TLS");
    }
    site.run(&OPERATOR[1..].join("\n")).ok();
    let endpoints = hosts.each_ref().map(|host| format!("{host}:2379")).join(",");
    let said =
        site.run(&format!("export QUORATE_ENDPOINTS={endpoints} QUORATE_CA=quorate-prod/ca.crt {THREE_JOBS}")).ok();
    assert!(said.contains("10.0.0.7:8080") && said.contains("migrated"), "{said}");

    // The machines have the password only in the file of the first start, and never the key of the CA.
    let files = [0, 1, 2].map(|i| format!("machines/{}/quorate/n{}/root.password", hosts[i], i + 1));
    assert_eq!(site.copies("operator/.config/quorate/prod/root.password", "machines"), files);
    assert_eq!(site.copies("operator/quorate-prod/n1/member.key", "machines").len(), 1);
    assert_eq!(site.copies("operator/quorate-prod/ca.key", "machines operator"), ["operator/quorate-prod/ca.key"]);

    // Neither the members nor the operator need more than the last lines of the steps say.
    members.clear();
    site.run(&format!("mv quorate-prod safe; cd $SITE; rm {}", files.join(" "))).ok();
    members.extend(printed("quorate serve ").into_iter().map(|line| site.start(line)));
    for host in &hosts {
        site.run(&format!("quorate --at prod --endpoints {host}:2379 get /orders/schema")).assert(0, "migrated");
    }
    let status = site.run(printed("quorate --at ")[0]).ok();
    assert!(hosts.iter().all(|host| status.contains(host)), "{status}");
}

#[test]
fn only_the_owner_reads_the_secrets_and_each_member_accepts_its_settings() {
    let site = Site::new();
    site.run("mkdir -p .config/quorate; printf '# mine\\n[clusters.old]\\nendpoints = \"a:1\"' > .config/quorate/config.toml").ok();
    let hosts = "'DB1.example, https://10.0.0.2:4000/' admin@[fd00::3] east=db4 db5";
    let said = site.run(&format!("quorate prepare {hosts} --dir 'my files' --member-dir 'my files' -o json")).ok();
    let prepared: Json = serde_json::from_str(&said).unwrap();
    assert_eq!(prepared["members"].as_array().unwrap().len(), 5);
    for member in prepared["members"].as_array().unwrap() {
        let check = format!("cd /; quorate serve --check -o json --config \"$HOME\"/{}", member["files"][1]);
        let settings: Json = serde_json::from_str(&site.run(&check).ok()).unwrap();
        assert_eq!([&settings["name"]["value"], &settings["advertise"]["value"]], [&member["name"], &member["client"]]);
    }
    let listed = site.run("quorate at; head -n 1 .config/quorate/config.toml").ok();
    assert!(
        ["old", "db1.example:2379,10.0.0.2:4000,[fd00::3]:2379", "# mine"].iter().all(|text| listed.contains(text))
    );

    fs::write(site.path("operator/said"), said + &site.run("quorate prepare a --name other").ok()).unwrap();
    let open = site.run("find . -type f -perm /077").ok();
    for secret in [".config/quorate/prod/root.password", ".config/quorate/other/root.password", "'my files/ca.key'"] {
        let copies = site.copies(&format!("operator/{secret}"), "operator");
        let is_closed = |file: &String| !open.contains(file.trim_start_matches("operator"));
        assert!(!copies.is_empty() && copies.iter().all(is_closed), "{copies:?} {open}");
    }
    assert!(open.contains("/said") && open.contains("n1.toml") && !open.contains(".key"), "{open}");
}

#[test]
fn a_refusal_changes_no_file() {
    let site = Site::new();
    site.run("quorate prepare a b c; mkdir -p .config/quorate/left inline/quorate; touch .config/quorate/left/file")
        .ok();
    site.run("echo 'clusters = {}' > inline/quorate/config.toml").ok();
    let files = || site.run("find . | sort; find . -type f | sort | xargs cat").ok();
    let before = files();
    for (script, code, cause) in [
        ("quorate prepare a b c", 1, "has a cluster prod already"),
        ("quorate prepare a b c --at new --dir quorate-prod", 1, "choose another --dir"),
        ("quorate prepare a b c --name left", 1, "choose another --name"),
        ("quorate prepare a b c --name new --dir quorate-prod/ca.key", 1, "as a folder"),
        ("quorate prepare a b c --name ../new", 2, "a name has"),
        ("quorate prepare a b --name new", 2, "one, three or five"),
        ("XDG_CONFIG_HOME=inline quorate prepare a --name new", 2, "cannot take a further cluster"),
    ] {
        site.run(script).assert(code, cause);
        assert_eq!(files(), before, "{script}");
    }
}
