//! Many bad tokens at all members write nothing, ask the issuer rarely, cost no lock, and take little memory.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate_tests::jwt::{Algorithm, HttpsIssuer, Signer, claims, encode};
use quorate_tests::turn;
use tonic::Code;

use super::{HOUR_S, Trusting, builder, with};
use crate::access::secured::PASSWORD;

const MEMBERS: usize = 3;
/// At each member.
const CALLERS: usize = 16;
/// Each caller sends this many tokens of each kind after the warm-up. That is 38 MB of each kind for each member.
const TOKENS: usize = 400;
const FILLER_BYTES: usize = 4_400;
/// Less than a member would need to keep the tokens of one kind.
const GROWTH_BYTES_MAX: u64 = 24 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FloodToken {
    WrongSignature,
    UnknownKey,
    /// An unknown key in a token that is older than the last fetch.
    RetiredKey,
    Garbage,
    /// A member remembers these answers, but not their tokens.
    Good,
}

impl FloodToken {
    const ALL: [Self; 5] = [Self::WrongSignature, Self::UnknownKey, Self::RetiredKey, Self::Garbage, Self::Good];

    /// No two tokens are the same.
    fn make(self, url: &str, [right, wrong]: &[Signer; 2], id: &str) -> String {
        let claims = with(claims(url, &format!("shop:{id}"), HOUR_S), "groups", "g".repeat(FILLER_BYTES));
        let with_own_key = |claims: &serde_json::Value| {
            wrong.sign_texts(&with(wrong.header(), "kid", id).to_string(), &claims.to_string())
        };
        match self {
            Self::WrongSignature => wrong.sign(&claims),
            Self::UnknownKey => with_own_key(&claims),
            Self::RetiredKey => with_own_key(&with(claims, "iat", 1)),
            Self::Garbage => format!("ey{}.{}.", encode(id), "g".repeat(FILLER_BYTES * 4 / 3)),
            Self::Good => right.sign(&claims),
        }
    }

    fn allows(self, code: Code) -> bool {
        match self {
            Self::WrongSignature | Self::Garbage => code == Code::Unauthenticated,
            Self::UnknownKey | Self::RetiredKey => matches!(code, Code::Unauthenticated | Code::ResourceExhausted),
            Self::Good => code == Code::Ok,
        }
    }
}

/// Returns the number of answers of each kind.
async fn flood(site: &Trusting, url: &str, signers: &[Signer; 2], tokens: usize) -> BTreeMap<String, usize> {
    let wires: Vec<_> = (0..MEMBERS).map(|member| site.wire(member)).collect();
    let callers = wires.iter().cycle().take(MEMBERS * CALLERS).enumerate().map(|(caller, wire)| async move {
        let mut answers = Vec::new();
        for (number, kind) in (0..tokens).flat_map(|number| FloodToken::ALL.map(|kind| (number, kind))) {
            let token = kind.make(url, signers, &format!("{tokens}-{caller}-{number}"));
            // A write that reached the log would show there, also if apply refused it.
            let method = if kind == FloodToken::Good { "quorate.v1.Kv/Get" } else { "quorate.v1.Kv/Put" };
            let answer = wire.call(method, "key: '/orders/a'", Some(&token)).await;
            let code = answer.as_ref().map_or_else(tonic::Status::code, |_| Code::Ok);
            assert!(kind.allows(code), "{kind:?}: {answer:?}");
            answers.push(format!("{kind:?}: {code:?}"));
        }
        answers
    });
    let mut counts = BTreeMap::new();
    for answer in join_all(callers).await.into_iter().flatten() {
        *counts.entry(answer).or_default() += 1;
    }
    counts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn a_flood_of_bad_tokens_writes_nothing_and_costs_no_lock_and_little_memory() {
    turn::half();
    let mut site = Trusting::start(MEMBERS, &[]).await;
    let signers = [(); 2].map(|()| Signer::new(Algorithm::Es256, "k1"));
    let issuer = HttpsIssuer::start(&[&signers[0]]);
    site.discover("ci", &issuer).await;
    site.until_fetched("ci").await;
    let holder = builder(&site.secured.cluster).token(signers[0].sign(&claims(&issuer.url, "shop:holder", HOUR_S)));
    let holder = holder.build().unwrap();
    let lock = holder.lock("/orders/lock").ttl(Duration::from_secs(10)).acquire().await.unwrap();
    // A new member may store its key for sessions seconds late. A login makes it do that now.
    for wire in (0..MEMBERS).map(|member| site.wire(member)) {
        wire.call("quorate.v1.Auth/Login", &format!("name: 'root' password: '{PASSWORD}'"), None).await.unwrap();
    }
    let leader = site.secured.cluster.wait_for_leader().await;
    let (began, fetches, index) = (Instant::now(), issuer.fetches(), site.last_log_index(leader).await);

    flood(&site, &issuer.url, &signers, TOKENS / 8).await;
    let before: Vec<u64> = (0..MEMBERS).map(|member| site.secured.cluster.process(member).resident_bytes()).collect();
    let answers = flood(&site, &issuer.url, &signers, TOKENS).await;

    let (fetches, entries) = (issuer.fetches() - fetches, site.last_log_index(leader).await - index);
    let (time, cluster) = (began.elapsed(), &mut site.secured.cluster);
    let growth = |member| cluster.process(member).resident_bytes().saturating_sub(before[member]);
    let growths: Vec<u64> = (0..MEMBERS).map(growth).collect();
    println!("{answers:#?}\nin {time:.0?}: {fetches} fetches, {entries} log entries, growth in bytes {growths:?}");
    assert_eq!(entries, 0);
    assert!((1..=1 + time.as_secs() / 60).contains(&(fetches as u64)));
    assert!(growths.iter().all(|growth| *growth <= GROWTH_BYTES_MAX));
    lock.put("/orders/a", "still held").await.unwrap();
}
