//! Each seed sends a new marked secret along each path, and draws its signs, its door, and the steps around it.
//!
//! Invariants:
//! - The search covers all outputs and answers of a case, and the logs and data directories of the members.
//! - Only a secret that a case stores on purpose may be in a data directory.
//! - Each case has a control, which the search must find where the secret would be after a leak.

use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp};
use quorate_chaos::rng::Rng;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{binary, without_settings};
use quorate_tests::search::{contains, content};
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use quorate_tests::zookeeper::session;
use quorate_zookeeper_wire::{ANY_VERSION, Acl, Request, permission};
use serde_json::json;
use tokio::time::timeout;

use super::{failing_service, ok, secure};
use crate::sequences::seeds;

/// Signs that mean something in a URL, a shell or a format.
const SIGNS: [&str; 16] = ["", "a", "'", "\"", "\\", "$(a)", "${a}", "`", " ", "#", "=", ":", "@", "/", ",", "ä"];

#[derive(Debug, Clone, Copy, Hash)]
enum Way {
    ForeignHost,
    ToolsAndAcl,
    ProtectedImport,
    RefusedTransaction,
    SealedField,
    PlainWire,
    Diff,
    CheckQuery,
    PlainOverSealed,
    TypedUrl,
}

const WAYS: [Way; 10] = [
    Way::ForeignHost,
    Way::ToolsAndAcl,
    Way::ProtectedImport,
    Way::RefusedTransaction,
    Way::SealedField,
    Way::PlainWire,
    Way::Diff,
    Way::CheckQuery,
    Way::PlainOverSealed,
    Way::TypedUrl,
];

struct Case<'a> {
    cluster: &'a Cluster,
    member: usize,
    rng: Rng,
    /// Its directory of keys.
    top: String,
    mark: String,
    /// The mark between signs.
    secret: String,
    control: String,
    /// All outputs and answers.
    seen: String,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_marked_secret_is_found_in_no_place_where_it_does_not_belong() {
    let [cluster, source] = [2, 1].map(|size| {
        let mut cluster = Cluster::prepare(size, &["--log", "debug", "--check-networks", "127.0.0.1/32"]);
        for place in &mut cluster.places {
            place.open_zookeeper_port();
            place.open_consul_port();
            place.open_eureka_port();
        }
        cluster.started()
    });
    let (mut cluster, source) = tokio::join!(cluster, source);
    let token = secure(&source);
    let mut sent = Vec::new();
    for (seed, way) in seeds(6, 6).flat_map(|seed| WAYS.map(|way| (seed, way))) {
        let mut case = Case::new(&cluster, seed, way);
        case.write("secret", &case.secret);
        case.shell("quorate seal keygen > a.key 2> a.pub");
        match way {
            Way::ForeignHost => case.foreign_host().await,
            Way::ToolsAndAcl => case.tools_and_acl().await,
            Way::ProtectedImport => case.protected_import(&source, &token),
            Way::RefusedTransaction => case.refused_transaction().await,
            Way::SealedField => case.sealed_field(),
            Way::PlainWire => case.plain_wire(),
            Way::Diff => case.diff(),
            Way::CheckQuery => case.check_query().await,
            Way::PlainOverSealed => case.plain_over_sealed(),
            Way::TypedUrl => case.typed_url(),
        }
        let found = [&case.mark, &case.control].map(|text| contains(case.seen.as_bytes(), text));
        assert_eq!(found, [false, true], "seed {seed}, {way:?}: {}", case.seen);
        sent.push((seed, way, case.mark, case.control));
    }
    cluster.assert_same_digests().await;
    for member in 0..2 {
        cluster.kill(member);
        let (data, log) =
            (content(&cluster.places[member].data), content(&cluster.dir().join(format!("n{}.log", member + 1))));
        for (seed, way, mark, control) in &sent {
            let is_stored = matches!(way, Way::ForeignHost | Way::ToolsAndAcl | Way::Diff);
            assert_eq!([contains(&data, mark), contains(&log, mark)], [is_stored, false], "seed {seed}, {way:?}");
            assert!(contains(&data, control) || matches!(way, Way::TypedUrl), "seed {seed}, {way:?}");
        }
    }
}

impl<'a> Case<'a> {
    fn new(cluster: &'a Cluster, seed: u64, way: Way) -> Self {
        let (rng, name) = (Rng::new(seed).named(way), format!("{way:?}{seed}"));
        let mark = format!("Zq7{name}secret");
        let secret = [*rng.choose(&SIGNS), &mark, *rng.choose(&SIGNS), *rng.choose(&SIGNS), "z"].concat();
        let (top, control) = (format!("/{name}"), format!("Xw3{name}control"));
        Self { cluster, member: rng.below(2), rng, top, mark, secret, control, seen: String::new() }
    }

    /// Runs a script with `$SECRET`, `$CONTROL` and `$TOP`. Returns whether it has succeeded.
    fn try_shell(&mut self, script: &str) -> bool {
        let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut command = without_settings(Command::new("sh"));
        command.args(["-ec", &format!("exec 2>&1; {script}")]).current_dir(self.cluster.dir()).env("PATH", path);
        command.envs([("SECRET", &self.secret), ("CONTROL", &self.control), ("TOP", &self.top)]);
        let output = command.env("QUORATE_ENDPOINTS", &self.cluster.places[self.member].client).output().unwrap();
        writeln!(self.seen, "{}", String::from_utf8_lossy(&output.stdout)).unwrap();
        output.status.success()
    }

    #[track_caller]
    fn shell(&mut self, script: &str) {
        assert!(self.try_shell(script), "{} {script}: {}", self.top, self.seen);
    }

    #[track_caller]
    fn refused(&mut self, script: &str, cause: &str) {
        let start = self.seen.len();
        let is_refused = !self.try_shell(script) && self.seen[start..].contains(cause);
        assert!(is_refused, "{} {script}: {}", self.top, self.seen);
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.cluster.dir().join(name), text).unwrap();
    }

    async fn foreign_host(&mut self) {
        self.shell("quorate put $TOP/secret @secret; quorate put $TOP/control $CONTROL");
        let foreign = [
            *self.rng.choose(&["", "localhost.", "127.0.0.1.", "n1."]),
            "page.example",
            *self.rng.choose(&["", ".", ":7"]),
        ];
        let client = self.cluster.places[self.member].client.as_str();
        let (address, route) = *self.rng.choose(&[(client, "keys"), (self.cluster.consul(self.member), "kv")]);
        for (host, name) in [(foreign.concat().as_str(), "secret"), ("localhost", "control")] {
            let web = Web::new(address).with_header("host", host);
            self.seen += &web.text(&format!("GET /v1/{route}{}/{name}", self.top), "").await.1;
        }
    }

    async fn tools_and_acl(&mut self) {
        self.shell("quorate put $TOP/secret @secret; quorate put $TOP/control $CONTROL");
        let client = self.cluster.client().await;
        let mut revisions = vec![client.put("/mark", "").await.unwrap().header.revision];
        client.put("/mark", "").await.unwrap();
        let address = self.cluster.zookeeper(self.member);
        let (mut ann, mut stranger) = (session(address).await.unwrap(), session(address).await.unwrap());
        let (path, acl) = (format!("{}/secret", self.top), vec![Acl::new(permission::ALL, "auth", "")]);
        for request in [
            Request::Auth { scheme: "digest".to_owned(), credentials: "ann:pw".into() },
            Request::SetAcl { path, acl, aversion: ANY_VERSION },
        ] {
            ann.call(&request).await.unwrap().result.unwrap();
        }
        self.write("with.json", &json!({"control": self.control, "secret": self.secret}).to_string());
        self.write("without.json", &json!({"control": self.control}).to_string());
        self.write("empty.json", &json!([{"key": "control", "value": ""}]).to_string());
        let mut steps = self.rng.shuffled(vec![
            "import file without.json --to $TOP --prune --yes".to_owned(),
            "import consul --file empty.json --to $TOP --overwrite --accept-loss".to_owned(),
            "revert $TOP --recursive --yes --revision".to_owned(),
        ]);
        steps.truncate(2);
        for mut step in steps.into_iter().chain(["import file with.json --to $TOP --yes".to_owned()]) {
            if step.ends_with("--revision") {
                write!(step, " {}", self.rng.choose(&revisions)).unwrap();
            }
            self.shell(&format!("quorate {step}"));
            revisions.push(client.put("/mark", "").await.unwrap().header.revision);
            stranger.call(&Request::Sync { path: "/".to_owned() }).await.unwrap();
            for name in ["secret", "control"] {
                let read = Request::GetData { path: format!("{}/{name}", self.top), watch: false };
                writeln!(self.seen, "{:?}", stranger.call(&read).await.unwrap().result).unwrap();
            }
        }
    }

    fn protected_import(&mut self, source: &Cluster, token: &str) {
        let at_source = format!("quorate --endpoints {} --token {token}", source.places[0].client);
        let import = *self.rng.choose(&["consul", "etcd"]);
        let from = if import == "consul" { source.consul(0) } else { &source.places[0].client };
        let login = if import == "consul" { "" } else { "--from-user root --from-password-file password" };
        let import =
            format!("CONSUL_HTTP_TOKEN={token} quorate import {import} --from {from} {login} --merge --to $TOP");
        self.shell(&format!("umask 077; echo 'a long password' > password; {at_source} user password root < password"));
        self.shell(&format!("{at_source} put /key $CONTROL; {import} --accept-open"));
        self.shell(&format!("{at_source} put /key @secret"));
        let flags = *self.rng.choose(&["", "--dry-run", "--output json"]);
        self.refused(&format!("{import} {flags}"), "--accept-open");
        self.shell("quorate get $TOP/ --prefix");
    }

    async fn refused_transaction(&mut self) {
        let sealed = self
            .rng
            .choose(&[json!({"x-sealed": true}), json!({"anyOf": [{"x-sealed": true}, {"type": "integer"}]})])
            .clone();
        let fields = json!({"name": {}, "port": {"type": "integer"}, "password": sealed, "db.json": {"properties": {"password": sealed}}});
        self.write("schema.json", &json!({"properties": fields, "additionalProperties": false}).to_string());
        self.shell("quorate rule set $TOP --schema schema.json; quorate put $TOP/name $CONTROL; quorate get $TOP/name");
        if self.rng.happens(300) {
            self.shell("quorate rule freeze $TOP --note test");
        }
        let document = json!({"password": self.secret}).to_string();
        let mut etcd = etcd_client::Client::connect([&self.cluster.places[self.member].client], None).await.unwrap();
        let values = [
            ("password", &*self.secret),
            ("pasword", &self.secret),
            ("db.json", &document),
            ("db.json", &document[1..]),
        ];
        for (name, value) in values {
            let put = |name: &str, value: &str, lease| TxnOp::put(format!("{}/{name}", self.top), value, lease);
            let missing_lease = self.rng.happens(300).then(|| PutOptions::new().with_lease(7));
            let mut ops = vec![put(name, value, missing_lease)];
            ops.extend(self.rng.happens(700).then(|| put("port", "x", None)));
            let mut txn = Txn::new();
            for _ in 0..=self.rng.below(2) {
                let compare = Compare::version("/missing", CompareOp::Equal, i64::from(self.rng.happens(500)));
                let (when, branch) = (Txn::new().when([compare]), self.rng.shuffled(ops));
                txn = if self.rng.happens(500) { when.and_then(branch) } else { when.or_else(branch) };
                ops = vec![TxnOp::txn(txn.clone())];
            }
            writeln!(self.seen, "{}", etcd.txn(txn).await.expect_err(&self.top)).unwrap();
        }
        self.shell("quorate rule show $TOP");
    }

    /// A shell reads the right password from the file, or no file is written.
    fn sealed_field(&mut self) {
        self.write(
            "template",
            self.rng.choose::<&str>(&["{{ key(env('TOP') ~ '/a.env') }}", "A={{ key(env('TOP') ~ '/a') | dotenv }}"]),
        );
        let quote = *self.rng.choose(&["", "\\\"", "'"]);
        self.shell(&format!(
            r#"S=$(printf %s "$SECRET" | quorate seal --exact @a.pub); quorate put $TOP/a $S; rm -f a.env
               quorate put $TOP/a.env "A={quote}$S{quote} # $CONTROL"; quorate tree $TOP --values; quorate get $TOP/a.env"#
        ));
        if self.try_shell("quorate render template --identity a.key --to a.env --once") {
            self.shell(r#". ./a.env; test "$A" = "$SECRET"; test -z "$(find a.env -perm /077 2>/dev/null)""#);
        } else {
            assert!(self.seen.contains("would read differently"), "{}", self.seen);
        }
    }

    fn plain_wire(&mut self) {
        let mode = *self.rng.choose(&["required", "' On '", "true", "1"]);
        assert!(!self.try_shell(&format!("QUORATE_TLS={mode} quorate --timeout 200ms put $TOP @secret")));
        self.shell("QUORATE_TLS=off quorate put $TOP $CONTROL; quorate history $TOP");
    }

    fn diff(&mut self) {
        self.shell("quorate put $TOP/a/key @secret; quorate put $TOP/b/key $CONTROL");
        self.write("new.json", r#"{"key": "new"}"#);
        let verbs = ["import file new.json --dry-run --to", "rollout new.json --dry-run --to", "diff /nothing"];
        let (verb, format) = (*self.rng.choose(&verbs), *self.rng.choose(&["table", "json"]));
        self.shell(&format!(
            "quorate {verb} $TOP/a --output {format}; quorate {verb} $TOP/b --output {format} --show-values"
        ));
    }

    async fn check_query(&mut self) {
        let query =
            [*self.rng.choose(&["token=", "a=1&b=", "?"]), &self.mark, *self.rng.choose(&["", "%20", "&c=/"])].concat();
        let (address, asked) = failing_service(&format!("?{query} ")).await;
        let (url, name) = (format!("http://{address}/{}?{query}", self.control), self.top[1..].to_lowercase());
        let (native, consul) =
            (Web::new(&self.cluster.places[self.member].client), Web::new(self.cluster.consul(self.member)));
        let check = json!({"HTTP": url, "Interval": "1s", "Name": "own", "ID": name, "ServiceID": name});
        let service = |check| json!({"Name": name, "Address": "127.0.0.1", "Port": 80, "Check": check}).to_string();
        let instance = json!({"address": "127.0.0.1", "port": 80, "checks": [{"http": url, "interval_ms": 1_000}]});
        let register = "PUT /v1/agent/service/register".to_owned();
        let doors = [
            vec![(&consul, register.clone(), service(json!({"HTTP": url, "Interval": "1s"})))],
            vec![
                (&consul, register, service(json!(null))),
                (&consul, "PUT /v1/agent/check/register".to_owned(), check.to_string()),
            ],
            vec![(&native, format!("PUT /v1/services/{name}/a?ttl=1h"), instance.to_string())],
        ];
        for (web, line, body) in self.rng.choose(&doors).iter().cycle().take(2) {
            let (status, text) = web.text(line, body.clone()).await;
            assert_eq!(status, 200, "{line}: {text}");
            self.seen += &text;
        }
        timeout(PATIENCE, asked.notified()).await.expect("a probe with the query");
        let listed = until("the result of the check", || async {
            let text = consul.text(&format!("GET /v1/health/service/{name}"), "").await.1;
            if text.contains("HTTP 500") { Ok(text) } else { Err(text) }
        });
        self.seen += &listed.await;
        self.seen += &Web::new(self.cluster.eureka(self.member)).text("GET /eureka/apps", "").await.1;
        self.shell(&format!("quorate get /services/{name}/ --prefix; quorate log /services/{name} --diff"));
        self.seen += &ok(self.cluster, &format!("service list {name} --output json"));
    }

    fn plain_over_sealed(&mut self) {
        let formats =
            [("", "NAME=VALUE", "\n", ""), ("", "NAME: VALUE", "\n", ""), ("{", r#""NAME": "VALUE""#, ", ", "}")];
        let (start, field, between, end) = *self.rng.choose(&formats);
        let document = |fields: &[(&str, &str)]| {
            let fields = fields.iter().map(|(name, value)| field.replace("NAME", name).replace("VALUE", value));
            format!("{start}{}{end}", fields.collect::<Vec<_>>().join(between))
        };
        self.shell("echo password | quorate seal @a.pub > sealed");
        let sealed = fs::read_to_string(self.cluster.dir().join("sealed")).unwrap().trim().to_owned();
        let (secret, control) = (self.secret.clone(), self.control.clone());
        let (kept, old) = ([("a", &*sealed), ("c", &control)], ("b", &*sealed));
        self.write("old", &document(&[&kept[..], &[old]].concat()));
        self.shell("quorate put $TOP/k @old; quorate get $TOP/k");
        for edit in [vec![("b", &*secret)], vec![old, ("b", &secret)], vec![("renamed", &secret)]] {
            self.write("new", &document(&self.rng.shuffled([&kept[..], &edit].concat())));
            let verbs = [
                "quorate put $TOP/k @new",
                r#"echo "put $TOP/k @new" | quorate txn"#,
                "mkdir -p tree; cp new tree/k; quorate import file tree --to $TOP --yes --show-values",
            ];
            let verb = *self.rng.choose(&verbs);
            self.refused(verb, "not sealed");
        }
    }

    /// Each address is a closed port of this machine.
    fn typed_url(&mut self) {
        let scheme = *self.rng.choose(&["http://", "https://", "ftp://", ""]);
        let query = if scheme.is_empty() { "" } else { *self.rng.choose(&["", "?token=$SECRET"]) };
        let url = format!(r#""{scheme}ann:$SECRET@127.0.0.1:1/$CONTROL{query}""#);
        for verb in [
            "import etcd --from",
            "import consul --from",
            "import zookeeper --from",
            "import quorate /a --from",
            "get /a --endpoints",
            "member add n9",
            "snapshot status",
            "service register a a --address a --port 1 --permanent --check",
        ] {
            let glue = if verb.contains("--") { *self.rng.choose(&[" ", "="]) } else { " " };
            assert!(!self.try_shell(&format!("quorate --timeout 1s {verb}{glue}{url}")), "{verb}: {}", self.seen);
        }
    }
}
