//! Random steps that collide: they use few keys, values, sessions, instances and checks.
//!
//! Invariants:
//! - A sequence depends only on its seed.
//! - No timer changes an answer: each TTL is long, and a lock delay is none or the longest one.
//! - The steps keep clear of `Exception::Maintenance` and `OnlyHolder`, after which the states would differ.
//! - No condition in a transaction depends on `Exception::LockIndexStays`.
//! - A read follows each write, and most reads repeat an earlier one. So their indexes can be related.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value as Json, json};

use super::step::{HOSTS, Step};

/// The writes of a sequence. Two reads follow each.
const WRITES: usize = 40;

/// `a-é` sorts between `a` and the keys below it.
const KEYS: [&str; 12] = ["a", "a", "a", "a", "b", "b", "a/", "a/x", "a/x", "a/x/z", "a-é", "b/x/"];
const PREFIXES: [&str; 7] = ["", "a", "a/", "a/x", "a/x/", "b/", "c"];
/// Each value, and the same in base64.
const VALUES: [(&str, &str); 4] = [("", ""), ("1", "MQ=="), ("1", "MQ=="), ("two\0", "dHdvAA==")];
const FLAGS: [u64; 5] = [0, 0, 0, 42, u64::MAX];
pub const VERBS: [&str; 12] = [
    "set",
    "cas",
    "lock",
    "unlock",
    "get",
    "get-tree",
    "check-index",
    "check-session",
    "check-not-exists",
    "delete",
    "delete-tree",
    "delete-cas",
];

/// The id and the name of each instance.
const INSTANCES: [(&str, &str); 4] = [("~-web", "~-web"), ("~-web", "~-web"), ("~:w/2", "~-web"), ("~-Db1", "~-Db")];
const NAMES: [&str; 5] = ["~-web", "~-web", "~-WEB", "~-Db", "~-none"];
const STATUSES: [&str; 4] = ["passing", "passing", "warning", "critical"];
const TAGS: [&[&str]; 5] = [&[], &["v1"], &["v1", "", "v1"], &["v1", "Blue"], &["traefik.rule=Host(`a`)", "v1"]];
const SERVICE_FILTERS: [&str; 9] = [
    "v1+in+@Tags",
    "@Tags+is+empty",
    "@Tags+not+contains+Blue",
    "@Port+==+80",
    "@Port+!=+80",
    "@Meta.env+==+prod",
    "@Meta[\"env\"]+!=+`test`",
    "env+in+@Meta",
    "@ID+matches+\"w.2$\"",
];
const CHECK_FILTERS: [&str; 4] = ["Status+==+passing", "Status+!=+critical", "Output+contains+o", "Notes+!=+\"\""];

/// The second field has the keys that the sequence may have locked.
struct Dice(StdRng, Vec<&'static str>);

/// The seeds take turns: keys, keys with many locks, and services. Half of the last kind have three hosts with equal ids.
pub fn sequence(seed: u64) -> Vec<Step> {
    let mut dice = Dice(StdRng::seed_from_u64(seed), Vec::new());
    let (mut lines, mut reads) = (Vec::new(), Vec::new());
    let has_services = seed % 3 == 2;
    let has_hosts = seed % 6 == 5;
    if has_hosts {
        for (host, instance) in HOSTS.iter().flat_map(|host| INSTANCES[1..].iter().map(move |it| (host, it))) {
            lines.push(sent_from(host, dice.registration_of(*instance).lines().last().unwrap()));
        }
    } else if has_services {
        lines.extend([dice.registration(), dice.registration()]);
    } else {
        lines.extend([dice.new_session(0), dice.new_session(1)]);
    }
    for _ in 0..WRITES {
        let host = if has_hosts { dice.pick(&HOSTS) } else { HOSTS[0] };
        if has_hosts {
            // The last host keeps its instances, so that each id stays shared.
            let write = Some(dice.service_write()).filter(|it| host != HOSTS[2] || !it.contains("service/deregister"));
            lines.extend(write.map(|write| sent_from(host, &write)));
            lines.extend([sent_from(host, "GET agent/checks"), "GET health/state/any".to_owned()]);
        } else if has_services {
            lines.extend([dice.service_write(), "GET agent/checks".to_owned()]);
        } else {
            let is_about_locks = dice.0.random_ratio(1 + 3 * u32::from(seed % 3 == 1), 7);
            let write = if is_about_locks { dice.lock_write() } else { dice.key_write() };
            lines.extend([write, "GET kv/~/?recurse".to_owned()]);
        }
        if reads.is_empty() || dice.one_in(2) {
            reads.push(if has_services { sent_from(host, &dice.service_read()) } else { dice.key_read() });
            lines.extend(reads.last().cloned());
        } else {
            lines.extend(reads.choose(&mut dice.0).cloned());
        }
    }
    lines.iter().flat_map(|text| text.lines()).map(Step::parse).collect()
}

fn sent_from(host: &str, lines: &str) -> String {
    lines.lines().map(|line| format!("AT {host} {line}")).collect::<Vec<_>>().join("\n")
}

impl Dice {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.0).unwrap()
    }

    fn below(&mut self, end: u32) -> u32 {
        self.0.random_range(0..end)
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.below(count) == 0
    }

    fn session(&mut self) -> &'static str {
        self.pick(&["<s0>", "<s0>", "<s0>", "<s0>", "<s1>", "<s1>", "<s2>"])
    }

    fn index(&mut self, key: &str) -> String {
        self.pick(&["0", "<index:@>", "<index:@>", "<older:@>"]).replace('@', key)
    }

    fn new_session(&mut self, slot: u32) -> String {
        let body = json!({
            "Name": "~",
            "Behavior": self.pick(&["release", "delete", ""]),
            "LockDelay": self.pick(&["0s", "0s", "60s"]),
            "TTL": self.pick(&["", "1h", "3600.0s"]),
        });
        format!("PUT session/create?slot={slot} {body}")
    }

    fn put(&mut self, key: &str, condition: &str) -> String {
        let flags = Some(self.pick(&FLAGS)).filter(|flags| *flags != 0).map(|flags| format!("&flags={flags}"));
        format!("PUT kv/~/{key}?{condition}{} {}", flags.unwrap_or_default(), self.pick(&VALUES).0)
    }

    fn key_write(&mut self) -> String {
        let key = self.pick(&KEYS);
        let index = self.index(key);
        match self.below(16) {
            0..4 => self.put(key, ""),
            4..6 => self.put(key, &format!("cas={index}")),
            6 => format!("DELETE kv/~/{key}"),
            7 => format!("DELETE kv/~/{key}?cas={index}"),
            8 => format!("DELETE kv/~/{}?recurse", self.pick(&PREFIXES)),
            _ => self.txn(&VERBS),
        }
    }

    fn lock_write(&mut self) -> String {
        let (key, session) = (self.pick(&["a", "a", "a", "b", "a/"]), self.session());
        match self.below(18) {
            0..6 => {
                self.1.push(key);
                self.put(key, &format!("acquire={session}"))
            }
            6..8 => self.put(key, &format!("release={session}")),
            8..10 => format!("PUT session/destroy/{session}"),
            10 => format!("PUT session/renew/{session}"),
            11..14 => {
                let slot = self.pick(&[0, 0, 0, 1, 2]);
                self.new_session(slot)
            }
            _ => self.txn(&["lock", "lock", "unlock", "check-session", "check-session", "set", "delete", "get"]),
        }
    }

    fn txn(&mut self, verbs: &[&str]) -> String {
        let count = self.pick(&[1, 1, 2, 2, 3, 5]);
        let mut written = Vec::new();
        let operations: Vec<String> = (0..count).map(|_| self.operation(verbs, &mut written)).collect();
        format!("PUT txn [{}]", operations.join(","))
    }

    /// `written` has the locked keys that earlier operations of the transaction may have set.
    fn operation(&mut self, verbs: &[&str], written: &mut Vec<&'static str>) -> String {
        let verb = self.pick(verbs);
        let key = if verb.ends_with("tree") { self.pick(&PREFIXES) } else { self.pick(&KEYS) };
        let mut fields = format!(r#""Verb":"{verb}","Key":"~/{key}""#);
        if ["set", "cas", "lock", "unlock"].contains(&verb) {
            fields = format!(r#"{fields},"Value":"{}","Flags":{}"#, self.pick(&VALUES).1, self.pick(&FLAGS));
        }
        if ["cas", "check-index", "delete-cas"].contains(&verb) {
            let index = self.index(key);
            // After an equal value for a locked key, only Quorate still has the old index.
            let index = if written.contains(&key) { index.replace("<index:", "<older:") } else { index };
            fields = format!(r#"{fields},"Index":{index}"#);
        }
        if verb == "lock" {
            self.1.push(key);
        } else if ["set", "cas"].contains(&verb) && self.1.contains(&key) {
            written.push(key);
        }
        if ["lock", "unlock", "check-session"].contains(&verb) {
            fields = format!(r#"{fields},"Session":"{}""#, self.session());
        }
        format!(r#"{{"KV":{{{fields}}}}}"#)
    }

    fn key_read(&mut self) -> String {
        let (key, prefix) = (self.pick(&KEYS), self.pick(&PREFIXES));
        match self.below(12) {
            0..3 => format!("GET kv/~/{key}{}", self.pick(&["", "", "?consistent"])),
            3 => format!("GET kv/~/{key}?raw"),
            4..6 => format!("GET kv/~/{prefix}?recurse"),
            6..10 => format!("GET kv/~/{prefix}?keys&separator={}", self.pick(&["/", "/", "", "x", "/x"])),
            10 => format!("GET session/info/{}", self.session()),
            _ => "GET session/list".to_owned(),
        }
    }

    fn check(&mut self, id_field: &str, id: Option<&str>) -> Json {
        let mut check = json!({"TTL": "1h", "Notes": self.pick(&["", "why"]), id_field: id});
        if self.one_in(2) {
            check["Status"] = self.pick(&STATUSES).into();
        }
        if self.one_in(3) {
            check["Name"] = "alive".into();
        }
        check
    }

    fn registration(&mut self) -> String {
        let instance = self.pick(&INSTANCES);
        self.registration_of(instance)
    }

    fn registration_of(&mut self, (id, name): (&str, &str)) -> String {
        let mut body = json!({
            "Name": name,
            "ID": (id != name).then_some(id),
            "Address": "<node>.~.invalid",
            "Port": self.pick(&[80, 80, 0, 65_535]),
            "Tags": self.pick(&TAGS),
            "Meta": self.pick(&[None, Some("prod"), Some("test")]).map(|env| json!({"env": env, "zone": "east"})),
            "Weights": {"Passing": self.pick(&[1, 1, 30, 100]), "Warning": self.pick(&[0, 1, 1, 100])},
            "EnableTagOverride": false,
        });
        if self.one_in(4) {
            body["TaggedAddresses"] = json!({"grpc": {"Address": "~.invalid", "Port": 9}});
        }
        if self.one_in(2) {
            body["Check"] = self.check("CheckID", None);
        }
        if self.one_in(2) {
            let named = self.one_in(2).then(|| format!("{id}-own"));
            body["Checks"] = json!([self.check("CheckID", named.as_deref()), self.check("CheckID", None)]);
        }
        if self.one_in(3) {
            let end_maintenance = format!("PUT agent/service/maintenance/{id}?enable=false");
            return format!("{end_maintenance}\nPUT agent/service/register?replace-existing-checks {body}");
        }
        format!("PUT agent/service/register {body}")
    }

    fn service_write(&mut self) -> String {
        let (id, _) = self.pick(&INSTANCES);
        let check = self.pick(&["service:@", "service:@:1", "service:@:2", "service:@:2", "@-own"]).replace('@', id);
        let reason = if id.ends_with("web") { "" } else { "new+disk" };
        let note = self.pick(&["", "ok", "é+too"]);
        match self.below(20) {
            0..5 => self.registration(),
            5 => format!("PUT agent/service/deregister/{id}"),
            6..9 => format!("PUT agent/service/maintenance/{id}?enable={}&reason={reason}", self.one_in(2)),
            9..11 => {
                let mut body = self.check("ID", Some(&check));
                (body["Name"], body["ServiceID"]) = ("added".into(), id.into());
                format!("PUT agent/check/register {body}")
            }
            11 => format!("PUT agent/check/deregister/{check}"),
            12..14 => {
                format!("PUT agent/check/update/{check} {}", json!({"Status": self.pick(&STATUSES), "Output": note}))
            }
            _ => format!("PUT agent/check/{}/{check}?note={note}", self.pick(&["pass", "pass", "warn", "fail"])),
        }
    }

    /// `start` stands before each field of the instance.
    fn filter(&mut self, tests: &[&str], start: &str) -> String {
        let [a, b, c] = [(); 3].map(|()| self.pick(tests).replace('@', start));
        match self.below(8) {
            0 => format!("filter={a}"),
            1 => format!("filter=not+{a}+and+{b}"),
            2 => format!("filter={a}+or+{b}+and+{c}"),
            3 => format!("filter=not+({a}+or+{b})+or+{c}"),
            _ => String::new(),
        }
    }

    fn service_read(&mut self) -> String {
        let (name, (id, _)) = (self.pick(&NAMES), self.pick(&INSTANCES));
        let tag = self.pick(&["", "", "", "tag=v1&", "tag=blue&", "tag=v1&tag=Blue&"]);
        match self.below(16) {
            0..5 => {
                let passing = self.pick(&["", "", "passing&", "passing=1&", "passing=false&"]);
                format!("GET health/service/{name}?{tag}{passing}{}", self.filter(&SERVICE_FILTERS, "Service."))
            }
            5..7 => format!("GET catalog/service/{name}?{tag}{}", self.filter(&SERVICE_FILTERS, "Service")),
            7..9 => format!("GET health/checks/{name}?{}", self.filter(&CHECK_FILTERS, "")),
            9 => format!("GET health/state/{}", self.pick(&["any", "passing", "warning", "critical"])),
            10 => "GET catalog/services".to_owned(),
            11 => format!("GET agent/services?{}", self.filter(&SERVICE_FILTERS, "")),
            12 => format!("GET agent/service/{id}"),
            13 => format!("GET agent/health/service/id/{id}"),
            _ => format!("GET {}/<node>", self.pick(&["catalog/node", "catalog/node-services", "health/node"])),
        }
    }
}
