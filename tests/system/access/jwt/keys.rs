//! The keys of issuers: their rotation, issuers that fail, backups, and the dry run.

use futures::future::join_all;
use quorate::{IssuerSource, NewIssuer};
use quorate_tests::jwt::{AUDIENCE, Algorithm, HttpsIssuer, IssuerMode, KEYS_PATH, MOVED_PATH, Signer, claims};
use quorate_tests::wait::until;
use tonic::Code;

use super::doors::{JwtDoor, JwtDoors, Verdict};
use super::{HOUR_S, ISSUER, Trusting, URL, with};
use crate::access::wire::text;
use crate::support::{command, run};

/// Each with a part of the reason that the cluster must give.
const FAILURES: [(IssuerMode, &str); 5] = [
    (IssuerMode::Down, ""),
    (IssuerMode::Empty, "no public key"),
    (IssuerMode::TooMuch, ""),
    (IssuerMode::Redirect, "302"),
    (IssuerMode::Hang, "within 10 s"),
];

fn token(issuer: &HttpsIssuer, signer: &Signer) -> String {
    signer.sign(&claims(&issuer.url, "shop:a", HOUR_S))
}

impl Trusting {
    async fn read_at(&self, member: usize, token: &str) -> Code {
        let answer = self.wire(member).call("quorate.v1.Kv/Get", "key: '/orders/a'", Some(token)).await;
        answer.map_or_else(|status| status.code(), |_| Code::Ok)
    }

    /// The first answer that a client would not retry.
    async fn settled_at(&self, member: usize, token: &str) -> Code {
        until("a final answer", || async {
            let code = self.read_at(member, token).await;
            if code == Code::ResourceExhausted { Err(code) } else { Ok(code) }
        })
        .await
    }

    async fn key_ids(&self, issuer: &str) -> Vec<String> {
        self.issuer(issuer).await.keys.into_iter().map(|key| key.id).collect()
    }

    /// Waits for the leader's first fetch, which follows that of `IssuerAdd`.
    pub(super) async fn until_fetched(&self, issuer: &str) {
        until("a fetch of the leader", || async { self.issuer(issuer).await.fetched_unix_ms.ok_or("none") }).await;
    }

    /// Waits until the leader's alarm about an issuer has risen, or has ended.
    async fn until_alarm(&self, issuer: &str, is_wanted: bool) -> String {
        let (cluster, start) = (&self.secured.cluster, format!("the keys of the issuer {issuer} cannot be fetched"));
        until(&format!("the alarm about {issuer} to be {is_wanted}"), || async {
            let leader = &cluster.places[cluster.wait_for_leader().await].client;
            let alarms = self.root.status_of(leader).await.unwrap().alarms;
            let alarm = alarms.iter().find(|alarm| alarm.starts_with(&start)).cloned();
            if alarm.is_some() == is_wanted { Ok(alarm.unwrap_or_default()) } else { Err(alarms) }
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_key_at_a_follower_makes_the_leader_fetch_once() {
    let site = Trusting::start(3, &[]).await;
    let [old, new, unknown] = ["old", "new", "unknown"].map(|id| Signer::new(Algorithm::EdDsa, id));
    let issuer = HttpsIssuer::start(&[&old]);
    site.discover("ci", &issuer).await;
    site.until_fetched("ci").await;
    // Its issuer has signed it well before the next fetch, so the cluster knows that its key has gone for good.
    let early = claims(&issuer.url, "shop:a", HOUR_S);
    let early = old.sign(&with(early.clone(), "iat", early["iat"].as_i64().unwrap() - 60));
    for member in 0..3 {
        assert_eq!(site.read_at(member, &early).await, Code::Ok);
    }

    issuer.set_keys(&[&new]);
    let (follower, fetches) = ((site.secured.cluster.wait_for_leader().await + 1) % 3, issuer.fetches());
    assert_eq!(site.settled_at(follower, &token(&issuer, &new)).await, Code::Ok);
    assert_eq!(site.key_ids("ci").await, ["new"]);
    for member in 0..3 {
        assert_eq!(site.read_at(member, &token(&issuer, &new)).await, Code::Ok);
        assert_eq!(site.settled_at(member, &early).await, Code::Unauthenticated, "a retired key at member {member}");
        // The issuer may have published this key since the last fetch, so the caller must try again.
        let later = claims(&issuer.url, "shop:a", HOUR_S);
        assert_eq!(site.read_at(member, &unknown.sign(&later)).await, Code::ResourceExhausted);
    }
    assert_eq!(issuer.fetches(), fetches + 1);
}

/// Clients take a refusal as final, but the key may be there in a moment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_door_asks_for_another_attempt_while_a_key_cannot_be_fetched() {
    let site = Trusting::start(1, &[]).await;
    let (doors, issuer) = (JwtDoors::open(&site).await, HttpsIssuer::start(&[&site.signer]));
    site.discover("ci", &issuer).await;
    site.until_fetched("ci").await;
    issuer.set_mode(IssuerMode::Down);
    let token = token(&issuer, &Signer::new(Algorithm::EdDsa, "new"));
    let verdicts = join_all(JwtDoor::ALL.map(|door| doors.write(door, &token))).await;
    for (door, verdict) in JwtDoor::ALL.into_iter().zip(verdicts) {
        // ZooKeeper has no such error. Its client tries another member if the connection closes.
        let words = if door == JwtDoor::ZooKeeper { "Closed" } else { "are being fetched" };
        assert!(matches!(&verdict, Verdict::Other(said) if said.contains(words)), "{door:?}: {verdict:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logins_go_on_while_an_issuer_fails_also_after_a_restart_of_all_members() {
    let mut site = Trusting::start(3, &[]).await;
    let [old, new] = ["old", "new"].map(|id| Signer::new(Algorithm::Es256, id));
    let issuers = FAILURES.map(|(mode, words)| (format!("{mode:?}"), HttpsIssuer::start(&[&old]), mode, words));
    for (name, issuer, ..) in &issuers {
        site.discover(name, issuer).await;
    }
    for (_, issuer, mode, _) in &issuers {
        issuer.set_mode(*mode);
    }
    (0..3).for_each(|member| site.secured.cluster.kill(member));
    // A member that reads a failed answer in spite of its fault would store this key.
    for (_, issuer, ..) in &issuers {
        issuer.set_keys(&[&new]);
    }
    site.secured.cluster.run_all().await;

    for (name, issuer, _, words) in &issuers {
        assert_eq!(site.read_at(0, &token(issuer, &old)).await, Code::Ok, "{name}, perhaps during the fetch");
        let alarm = site.until_alarm(name, true).await;
        assert!(alarm.contains(words), "{alarm}");
        assert!(site.issuer(name).await.fetch_error.is_some_and(|error| alarm.contains(&error)), "{alarm}");
        assert_eq!(site.key_ids(name).await, ["old"], "{name}");
        assert!(issuer.requests().iter().all(|request| request.path != MOVED_PATH));
        for member in 0..3 {
            assert_eq!(site.read_at(member, &token(issuer, &old)).await, Code::Ok, "{name}");
        }

        issuer.set_mode(IssuerMode::Sound);
        assert_eq!(site.settled_at(0, &token(issuer, &new)).await, Code::Ok, "{name}");
        site.until_alarm(name, false).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_issuer_gets_no_credentials_and_only_sound_keys_are_stored() {
    let site = Trusting::start(1, &[]).await;
    let (issuer, other) = (HttpsIssuer::start(&[&site.signer]), HttpsIssuer::start(&[&site.signer]));
    let refused = async |url: &str, ca: &str, words: &str| {
        let error = site.auth().issuer_add(NewIssuer::discovery("ci", url, AUDIENCE).ca(ca)).await.unwrap_err();
        assert!(error.to_string().contains(words), "{words}: {error}");
        assert_eq!(site.auth().issuers().await.unwrap().len(), 1, "{error}");
    };
    let plain = issuer.url.replace("https:", "http:");
    refused(&plain, &issuer.ca, "https://").await;
    refused(&issuer.url, &other.ca, "certificate").await;
    assert!(issuer.requests().is_empty());
    for (mode, words) in FAILURES.into_iter().filter(|(mode, _)| *mode != IssuerMode::Hang) {
        issuer.set_mode(mode);
        refused(&issuer.url, &issuer.ca, words).await;
    }
    issuer.set_mode(IssuerMode::Sound);
    issuer.announce("jwks_uri", &format!("{plain}{KEYS_PATH}"));
    refused(&issuer.url, &issuer.ca, "https://").await;
    issuer.announce("jwks_uri", &format!("{}{KEYS_PATH}", issuer.url));
    issuer.announce("issuer", URL);
    refused(&issuer.url, &issuer.ca, URL).await;

    issuer.announce("issuer", &issuer.url);
    site.discover("ci", &issuer).await;
    site.until_fetched("ci").await;
    assert_eq!(site.read_at(0, &token(&issuer, &site.signer)).await, Code::Ok);
    let requests = issuer.requests();
    assert!(requests.iter().all(|request| request.authorization.is_none()), "{requests:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn issuers_and_bindings_survive_a_backup_and_its_restore() {
    let mut site = Trusting::start(1, &[]).await;
    let [old, new] = ["old", "new"].map(|id| Signer::new(Algorithm::EdDsa, id));
    let issuer = HttpsIssuer::start(&[&old]);
    site.discover("ci", &issuer).await;
    let removed = site.add_bound_user("unbound").await;
    site.auth().issuer_unbind(ISSUER, removed).await.unwrap();
    let stored = async |site: &Trusting| {
        let issuers = site.auth().issuers().await.unwrap().into_iter();
        issuers.map(|it| (it.name, it.url, it.audience, it.source, it.keys, it.bindings)).collect::<Vec<_>>()
    };
    let before = stored(&site).await;
    assert_eq!([before[0].3, before[1].3], [IssuerSource::Discovery, IssuerSource::File]);
    let (cluster, token_of_root) = (&mut site.secured.cluster, site.root_token.as_str());
    let file = cluster.dir().join("backup.qsnap");
    let (code, _, said) = run(cluster, &["--token", token_of_root, "snapshot", "save", file.to_str().unwrap()]);
    assert_eq!(code, 0, "{said}");

    cluster.stop(0);
    issuer.set_mode(IssuerMode::Down);
    cluster.places[0].data.set_file_name("restored");
    let place = &cluster.places[0];
    let flags = ["--name", &place.name, "--listen", &place.client, "--peer-listen", &place.peer, "--data-dir"];
    let restored = command().args(["snapshot", "restore"]).arg(file).args(flags).arg(&place.data).output().unwrap();
    assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
    cluster.run_all().await;
    site.root = super::builder(&site.secured.cluster).token(&site.root_token).build().unwrap();

    assert_eq!(stored(&site).await, before);
    assert_eq!(site.read_at(0, &site.token("shop:a")).await, Code::Ok);
    assert_eq!(site.read_at(0, &token(&issuer, &old)).await, Code::Ok);
    assert_eq!(site.read_at(0, &site.token("unbound")).await, Code::Unauthenticated);
    // A stream may still name the id of the removed binding, so no new one gets it.
    assert!(site.bind(ISSUER, "unbound", "unbound").await > removed);
    // The issuer's CA is restored too.
    issuer.set_keys(&[&new]);
    issuer.set_mode(IssuerMode::Sound);
    assert_eq!(site.settled_at(0, &token(&issuer, &new)).await, Code::Ok);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dry_run_takes_a_jwt_as_credentials() {
    let site = Trusting::start(1, &[]).await;
    let doors = JwtDoors::open(&site).await;
    site.auth().disable().await.unwrap();
    let reasons = async || {
        let callers = site.auth().would_refuse().await.unwrap().into_iter();
        callers.map(|caller| format!("{}: {}", caller.call, caller.reason)).collect::<Vec<_>>()
    };
    let token = site.token("shop:a");
    let login = site.secured.wire.call("quorate.v1.Auth/Login", &format!("password: '{token}'"), None).await;
    assert_eq!(text(&login.unwrap(), "early_token"), token);
    // While access control is disabled, a login gives no `token`, and a password over HTTP is not checked.
    let unchecked = [JwtDoor::NativeLogin, JwtDoor::EtcdPassword, JwtDoor::HttpBasic, JwtDoor::EurekaPassword];
    for door in JwtDoor::ALL.into_iter().filter(|door| !unchecked.contains(door)) {
        assert_eq!(doors.write(door, &token).await, Verdict::Accepted, "{door:?}");
        assert_eq!(reasons().await, [""; 0], "{door:?}");
    }

    site.secured.wire.call("quorate.v1.Kv/Put", "key: '/other'", Some(&token)).await.unwrap();
    assert_eq!(site.read_at(0, &site.token("bank:a")).await, Code::Ok);
    let found = reasons().await;
    let has = |call: &str, words: &str| found.iter().any(|reason| reason.contains(call) && reason.contains(words));
    assert!(found.len() == 2 && has("Kv/Put", "may not write /other") && has("Kv/Get", ""), "{found:?}");
}
