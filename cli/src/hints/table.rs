//! The words that users of etcd, Consul, ZooKeeper, kubectl, flock and cron type, with the commands for their jobs.
//!
//! Invariants:
//! - Each example is a valid command. The first row that fits wins.

/// The verbs after which the words stand (`*`: all), the words, the job, and an example. Commas separate the lists.
pub type Hint = (&'static str, &'static str, &'static str, &'static str);

/// An example that begins with this program is no command of `quorate`.
pub const CHAOS: &str = "quorate-chaos";
const REGISTER: &str = "service register orders orders-1 --address 10.0.0.7 --port 8080";
const ONCE: &str = "once jobs/report --per 1h -- ./report.sh";

/// Verbs and flags that do not exist.
pub const WORDS: &[Hint] = &[
    ("", "set, create, write, add", "write a key", "put /config/pool 20"),
    ("", "read, cat, show", "read a key", "get /config/pool"),
    ("", "kv, key, config", "work with keys, use get, put, delete or watch directly", "get /config/pool"),
    ("", "del, remove", "delete a key", "delete /config/pool"),
    ("", "deleteall, rmr, rmdir", "delete a subtree", "delete /config --recursive"),
    ("", "list, keys, dir, ls2", "list keys", "ls /"),
    ("", "mkdir", "create a directory, write a key below it", "put /config/pool 20"),
    ("", "describe, exists", "see what exists at a path", "stat /config"),
    ("", "apply, load", "write the keys of a file", "import file config.yaml --to /config"),
    ("", "dump", "write keys to a file", "export /config"),
    ("", "subscribe, follow, addWatch, events", "follow changes", "watch --subtree /config"),
    ("", "logs, audit", "see who has changed keys", "log /config"),
    ("", "rollback, undo", "go back to a revision", "revert /config --recursive --revision 42"),
    ("", "register", "register an instance", REGISTER),
    ("", "deregister, unregister", "remove an instance", "service deregister orders orders-1"),
    ("", "services, catalog, svc", "list services", "service list"),
    ("", "discover, resolve, lookup, instances", "find the instances of a service", "service resolve orders"),
    ("", "maint, maintenance, drain, cordon", "take a host out of service", "host maintenance on web-7"),
    ("", "node, nodes, hosts", "list the hosts of services", "host list"),
    ("", "template, consul-template", "write a file from a template", "render app.conf.j2 --to app.conf"),
    ("", "env, envconsul, run", "run a program with keys as its variables", "exec /config/orders -- ./orders"),
    ("", "cron, crontab, cronjob, schedule, job, every", "run a line of cron on only one host", ONCE),
    ("", "jobs", "list jobs", "once --list"),
    ("", "locks, elections", "list locks and elections", "lock --list"),
    ("", "mutex, flock, acquire, semaphore", "hold a lock", "lock backup -- ./backup.sh"),
    ("", "unlock, release", "take a lock from its holder", "lock backup --force-release"),
    ("", "election, campaign", "lead an election", "elect billing host-7 -- ./billing"),
    ("", "session, sessions, leases", "list sessions, which are leases", "lease list"),
    ("", "members, peers, operator", "list the members", "member list"),
    ("", "endpoint, info, cluster, cluster-info, leader", "see the members and their leader", "status"),
    ("", "health, check, alarm, debug", "examine the cluster", "doctor"),
    (
        "",
        "chaos",
        "inject faults, use the program of `cargo install --locked --path cli/chaos`",
        "quorate-chaos --local",
    ),
    ("", "move-leader", "choose the leader", "member transfer n2"),
    ("", "compaction, defrag", "free disk space", "compact --keep 1000"),
    ("", "backup", "save a snapshot", "snapshot save backup.qsnap"),
    ("", "restore", "start from a snapshot", "snapshot restore backup.qsnap --data-dir restored"),
    ("", "server, start, join", "run a member", "serve"),
    ("", "init, setup, bootstrap, install", "set up a secured cluster", "prepare 10.0.0.1 10.0.0.2 10.0.0.3"),
    ("", "acl, policy, getAcl, setAcl", "see who may do what", "role list"),
    ("", "login, whoami", "see who you are", "auth status"),
    ("", "jwt, oidc, issuers", "let programs log in with JWTs", "issuer add k8s --kubernetes --audience quorate"),
    ("", "secret, secrets, encrypt", "hide a value", "put /config/password --seal @orders.pub"),
    ("", "unseal, decrypt, open", "read a sealed value", "get /config/password --open --identity orders.key"),
    ("", "tls", "make certificates", "cert ca"),
    ("", "context, contexts", "list the clusters that have a name", "at"),
    ("", "version, -v", "see the version", "--version"),
    ("service", "add, create", "register an instance", REGISTER),
    ("service", "get, show, describe, find, discover, lookup", "find instances", "service resolve orders"),
    ("service", "health, status", "see the health of all instances", "service list orders"),
    ("service", "delete, remove, rm, unregister", "remove an instance", "service deregister orders orders-1"),
    ("service", "maint, drain", "take an instance out of service", "service maintenance on orders orders-1"),
    ("lease", "create, add", "grant a lease", "lease grant 30s"),
    ("lease", "renew", "renew a lease", "lease keep-alive 6f3a --once"),
    ("lease", "delete, destroy, rm", "end a lease", "lease revoke 6f3a"),
    ("snapshot", "status, inspect", "check a snapshot", "snapshot verify backup.qsnap"),
    ("once", "--every, --period, --interval", "give the period, use --per", ONCE),
    ("once", "--schedule, --crontab", "give the line of the crontab", "once jobs/report --cron @daily -- ./report.sh"),
    ("once", "--tz, --timezone", "name the time zone", "once jobs/report --per 1d --zone Europe/Berlin -- ./report.sh"),
    ("lock", "-n, --nonblock, --no-wait", "fail if the lock is busy", "lock backup --try -- ./backup.sh"),
    ("lock", "-w", "limit the wait", "lock backup --wait 1m -- ./backup.sh"),
    ("lock", "--release, --unlock", "take a lock from its holder", "lock backup --force-release"),
    ("elect", "-l, --listen", "follow the leader", "elect billing --observe"),
    ("elect", "--list", "list elections and locks", "lock --list"),
    ("get", "-r, -R, --recurse, --recursive, --subtree", "read all keys below a path", "get /config/ --prefix"),
    ("get", "-w, --watch", "follow a key", "watch /config/pool"),
    ("ls", "-r, -R, --recurse, --recursive", "list all keys below a path", "tree /config"),
    ("delete", "-R, --recurse, --subtree", "delete a subtree", "delete /config --recursive"),
    ("watch", "-r, -R, --recurse, --recursive", "watch a subtree", "watch --subtree /config"),
    ("watch", "--rev, --revision", "begin at a revision", "watch /config/pool --from 42"),
    ("*", "--http-addr, --server", "name the members", "--endpoints 10.0.0.1:2379 status"),
    ("*", "--cacert, --ca-file", "name the CA", "--ca ca.crt status"),
    ("*", "--context", "use a cluster that has a name", "--at prod status"),
    ("*", "-w, --write-out, --json", "get JSON", "--output json status"),
];

/// Names that are probably meant as verbs.
pub const NAMES: &[Hint] = &[
    ("lock, elect", "list, ls", "list locks and elections", "lock --list"),
    ("lock", "status, show, info, get, who", "see the holders of a lock", "lock backup --who"),
    ("lock", "acquire, take, create", "hold a lock, give only its name", "lock backup -- ./backup.sh"),
    ("lock", "release, unlock, delete, rm", "take a lock from its holder", "lock backup --force-release"),
    ("lock", "help", "get help", "lock --help"),
    ("elect", "status, show, info, get, who", "see the leader", "elect billing --who"),
    ("elect", "observe, watch", "follow the leader", "elect billing --observe"),
    ("elect", "campaign", "lead, give only the name and a value", "elect billing host-7 -- ./billing"),
    ("elect", "help", "get help", "elect --help"),
    ("once", "list, ls, status, show", "see the last run of each job", "once --list"),
    ("once", "help", "get help", "once --help"),
    ("readers", "list, ls", "list all readers", "readers"),
    ("at", "list, ls", "list the clusters that have a name", "at"),
    ("at", "use", "use a cluster, give --at or set QUORATE_AT", "--at prod status"),
];

/// The verbs that run a command, with the number of names that come before it, and their usage.
pub const BEFORE_COMMAND: &[(&str, usize, &str)] = &[
    ("lock", 1, "NAME"),
    ("elect", 2, "NAME VALUE"),
    ("once", 1, "NAME --per DURATION"),
    ("watch", 1, "KEY"),
    ("exec", 1, "PATH"),
    ("render", 1, "TEMPLATE --to FILE"),
    ("service register", 2, "SERVICE ID --address ADDRESS --port PORT"),
];
