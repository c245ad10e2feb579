//! `quorate issuer`, and JWTs on the command line, in `doctor` and at the agent.

use std::io::{BufRead as _, BufReader};
use std::path::Path;

use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::jwt::{Algorithm, HttpsIssuer, IssuerMode, Signer, claims, jwks};
use quorate_tests::wait::until;
use serde_json::json;

use super::running::Job;
use super::{ALICE_PASSWORD, DENIED, PRECONDITION, ROOT_PASSWORD, Shell, USAGE, set_up};

const ISSUER: &str = "https://ci.example";
const NOT_FOUND: i32 = 3;
const TOKEN_BYTES_MAX: usize = 8 << 10;

async fn start() -> (Cluster, Shell, Signer) {
    let cluster = Cluster::start(1).await;
    let anybody = Shell::new(&cluster);
    set_up(&anybody);
    (cluster, anybody, Signer::new(Algorithm::Es256, "first"))
}

/// The command that adds the issuer `ci` with the keys of this text.
fn add(dir: &Path, keys: &str) -> String {
    let file = dir.join("keys");
    std::fs::write(&file, keys).unwrap();
    format!("issuer add ci --url {ISSUER} --keys-file {} --audience quorate", file.display())
}

/// A token within three bytes of the limit.
fn longest_token(signer: &Signer, subject: &str) -> String {
    let with_padding = |bytes: usize| {
        let mut claims = claims(ISSUER, subject, 3600);
        claims["padding"] = json!("x".repeat(bytes));
        signer.sign(&claims)
    };
    let token = with_padding((TOKEN_BYTES_MAX - with_padding(0).len()) / 4 * 3);
    assert!((TOKEN_BYTES_MAX - 3..=TOKEN_BYTES_MAX).contains(&token.len()), "{}", token.len());
    token
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_binds_a_claim_and_takes_the_binding_back() {
    let (cluster, anybody, signer) = start().await;
    let add = add(cluster.dir(), &format!("\u{feff}{}\r\n", jwks(&[&signer])));
    anybody.ok("auth enable");
    let (root, token) = (anybody.user("root", ROOT_PASSWORD), signer.sign(&claims(ISSUER, "job-7", 3600)));
    let program = anybody.with("QUORATE_TOKEN", &token);
    anybody.user("alice", ALICE_PASSWORD).fails(&add, DENIED, "alice may not");
    assert!(root.ok(&add).contains("quorate issuer bind ci"));
    root.fails(&add, PRECONDITION, "ci");
    let unbound = root.run_with("issuer check", &token);
    assert!(unbound.code == DENIED && unbound.stdout.starts_with("refused: "), "{unbound:?}");
    program.fails("get /config/a", DENIED, "token");

    let bind = "issuer bind ci --claim sub=job-* --claim aud=quorate --as alice";
    let id = root.json(bind)["id"].as_u64().unwrap();
    assert_eq!(root.ok(bind), format!("tokens of ci with sub=job-* and aud=quorate act as alice (binding {id})"));
    root.ok(&format!("{add} --replace"));
    let listed = root.json("issuer list")["issuers"][0].take();
    assert_eq!(listed["keys"], json!([{"id": "first", "algorithm": "ES256"}]));
    assert_eq!(
        json!([listed["source"], listed["url"], listed["bindings"][0]["user"]]),
        json!(["file", ISSUER, "alice"])
    );
    let table = root.ok("issuer list");
    assert!(table.contains("1 key, changed ") && table.contains("sub=job-*"), "{table}");
    let checked = root.run_with("issuer check", &format!("{token}\r\n"));
    assert!(
        checked.stdout.starts_with(&format!("accepted: job-7 acts as alice\nit matches the binding {id} of ci")),
        "{checked:?}"
    );

    program.ok("put /config/a 1");
    assert!(program.ok("auth status").ends_with("you are alice, by a JWT of job-7"));
    assert_eq!(program.json("auth status")["subject"], "job-7");
    for typed in ["log /config", "history /config/a"] {
        assert!(root.ok(typed).contains("alice (job-7) at "), "{typed}");
    }
    assert!(root.ok("log /config --output json").contains(r#""job-7""#));

    root.ok(&format!("issuer unbind ci {id}"));
    program.fails("get /config/a", DENIED, "token");
    root.fails(&format!("issuer unbind ci {id}"), NOT_FOUND, "binding");
    root.ok("issuer remove ci");
    root.fails("issuer remove ci", NOT_FOUND, "ci");
    assert_eq!(root.json("issuer list"), json!({"issuers": []}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistake_gets_its_cause_and_no_token_is_printed() {
    let (cluster, anybody, signer) = start().await;
    anybody.fails(&add(cluster.dir(), "-----BEGIN PRIVATE KEY-----\n"), USAGE, "has a private key");
    anybody.fails(&add(cluster.dir(), "\n"), USAGE, "is empty");
    anybody.fails(&add(cluster.dir(), "no key"), USAGE, "key");
    anybody.ok(&add(cluster.dir(), &signer.pem()));
    for (typed, code, words) in [
        ("issuer add other --audience quorate", USAGE, "--kubernetes"),
        ("issuer add other --kubernetes --url https://a --audience quorate", USAGE, "cannot be used with"),
        ("issuer add other --url http://127.0.0.1:1 --audience quorate", PRECONDITION, "https://"),
        ("issuer bind ci --claim sub=a --user alice", USAGE, "--as <USER>"),
        ("issuer bind ci --claim sub --as alice", USAGE, "NAME=VALUE"),
        ("issuer bind ci --claim sub=* --as alice", USAGE, "*"),
        ("issuer bind ci --claim sub=a --as nobody", NOT_FOUND, "nobody"),
        ("issuer check", USAGE, "stdin has no token"),
    ] {
        anybody.fails(typed, code, words);
    }
    let token = signer.sign(&claims(ISSUER, "job-7", -10));
    let (misplaced, expired) =
        (anybody.run(&format!("issuer check {token}")), anybody.run_with("issuer check --output json", &token));
    assert!(misplaced.code == USAGE && misplaced.stderr.contains("comes from stdin"), "{misplaced:?}");
    assert!(expired.code == DENIED && expired.stdout.contains("expired"), "{expired:?}");
    assert!(!format!("{misplaced:?} {expired:?}").contains(token.rsplit('.').next().unwrap()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_and_the_agent_take_a_renewed_token_of_8_kib_from_its_file() {
    let (cluster, anybody, signer) = start().await;
    anybody.ok(&add(cluster.dir(), &signer.pem()));
    anybody.ok("role grant config read-write /services/");
    let old = anybody.json("issuer bind ci --claim sub=old --as alice")["id"].take();
    anybody.ok("issuer bind ci --claim sub=new --as alice");
    anybody.ok("auth enable");
    let (root, file) = (anybody.user("root", ROOT_PASSWORD), cluster.dir().join("token"));
    std::fs::write(&file, longest_token(&signer, "old")).unwrap();
    let mut agent = Agent::new("h1", &cluster.endpoints()).with(&[&format!("--token-file={}", file.display())]);
    agent.start().await;
    let program = anybody.with("QUORATE_TOKEN_FILE", file.to_str().unwrap());
    let mut watch = Job::start(&program, "watch /config/a --from 1 --count 2");
    let mut lines = BufReader::new(watch.0.stdout.take().unwrap()).lines();
    root.ok("put /config/a before");
    assert!(lines.next().unwrap().unwrap().contains("before"));

    let new = longest_token(&signer, "new");
    std::fs::write(&file, &new).unwrap();
    root.ok(&format!("issuer unbind ci {old}"));
    root.ok("put /config/a after");
    assert!(lines.next().unwrap().unwrap().contains("after"));
    // A service file without a token is registered with that of the agent.
    agent.write("web.hcl", r#"service { name = "web" port = 80 }"#);
    agent.process().hang_up();
    let caller = agent.web().with_header("x-consul-token", &new);
    until("the service of the file", || async {
        let (_, found) = caller.text("GET /v1/catalog/service/web", "").await;
        if found.contains("h1") { Ok(()) } else { Err(found) }
    })
    .await;
    assert!(root.ok("log /services/web").contains("alice (new)"));
    assert_eq!(anybody.user("any", &new).json("auth status")["user"], "alice");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_shows_the_age_of_keys_to_root_and_a_failing_fetch_to_all() {
    let (mut cluster, anybody, signer) = start().await;
    let (server, ca) = (HttpsIssuer::start(&[&signer]), cluster.dir().join("issuer.crt"));
    std::fs::write(&ca, &server.ca).unwrap();
    let add = format!("issuer add ci --url {} --audience quorate", server.url);
    let untrusted = anybody.run(&add);
    assert!(untrusted.code == PRECONDITION && untrusted.stderr.contains("certificate"), "{untrusted:?}");
    anybody.ok(&format!("{add} --issuer-ca {}", ca.display()));
    let doctor = "doctor --slow-disk 1m --clock-difference 1m";
    assert_eq!(anybody.json(doctor)["issuers"][0]["source"], "discovery");
    assert_eq!(anybody.ok(&format!("{doctor} --quiet")), "");
    // From here on, the peer port without TLS is a finding.
    anybody.ok("auth enable");
    let (root, alice) = (anybody.user("root", ROOT_PASSWORD), anybody.user("alice", ALICE_PASSWORD));
    assert!(root.run(doctor).stdout.contains("\nissuer ci: 1 key, changed "));
    let hidden = alice.run(doctor);
    assert!(hidden.stderr.contains("1 problem was found") && !format!("{hidden:?}").contains("issuer"), "{hidden:?}");

    // A new leader fetches at once.
    server.set_mode(IssuerMode::Down);
    cluster.stop(0);
    cluster.run(0);
    let found = until("the alarm", || async {
        let ended = root.run(doctor);
        let is_found = ended.stdout.contains("the last fetch has failed") && ended.stderr.contains("2 problems");
        if is_found { Ok(ended) } else { Err(ended) }
    });
    for ended in [found.await, alice.run(doctor)] {
        assert!(ended.stdout.contains("the keys of the issuer ci cannot be fetched"), "{ended:?}");
        assert!(ended.stdout.contains("runbook.md#the-keys-of-an-issuer-cannot-be-fetched"), "{ended:?}");
    }
    assert!(root.run("issuer list").stderr.contains("the stored ones stay"));
}
