//! A table of tokens, and a planted bug for each check that it needs.

use quorate_state::accounts::{AccountChange, IssuerChange, ROOT};
use quorate_state::command::{Command, Principal};
use quorate_state::outcome::{AccessError, Rejection};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;

use super::*;
use crate::access::test_state::TestState;

pub(super) const NOW_MS: i64 = 1_000_000;

fn pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

pub(super) fn web_key(seed: u8, id: &str) -> Json {
    json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "x": BASE64.encode(pair(seed).public_key())})
}

/// A good token, with these changes of its header and claims. Null removes a field.
pub(super) fn token(seed: u8, header: Json, claims: Json) -> String {
    let part = |mut good: Json, changes: Json| {
        let fields = good.as_object_mut().unwrap();
        fields.extend(serde_json::from_value::<serde_json::Map<_, _>>(changes).unwrap());
        fields.retain(|_, value| !value.is_null());
        BASE64.encode(good.to_string())
    };
    let header = part(json!({"alg": "EdDSA", "kid": "k1"}), header);
    let claims = part(json!({"iss": "https://ci", "aud": "q", "exp": 1_001, "sub": "repo:shop:main"}), claims);
    signed(seed, &header, &claims)
}

pub(super) fn signed(seed: u8, header: &str, claims: &str) -> String {
    let signature = BASE64.encode(pair(seed).sign(format!("{header}.{claims}").as_bytes()));
    format!("{header}.{claims}.{signature}")
}

fn issuer(audience: &str, seed: u8) -> Issuer {
    let keys = keys::read(&web_key(seed, "k1").to_string()).unwrap();
    Issuer { url: "https://ci".into(), audience: audience.into(), source: KeySource::File, keys, keys_changed_ms: 0 }
}

fn binding(issuer: &str, claims: &[(&str, &str)], user: &str) -> Binding {
    let claims = claims.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Binding { issuer: issuer.into(), claims, user: user.into() }
}

pub(super) fn trusted() -> TrustedIssuers {
    let bindings = [
        binding("ci", &[("sub", "repo:shop:*")], "shop"),
        binding("ci", &[("groups", "ops"), ("/k8s.io/ns", "prod")], "ops"),
        binding("ci", &[("run", "7"), ("signed", "true")], "seven"),
        binding("twin", &[("sub", "repo:shop:main")], "twin"),
    ];
    let issuers = vec![("ci".into(), issuer("q", 1)), ("twin".into(), issuer("q", 2))];
    TrustedIssuers { issuers, bindings: (1..).zip(bindings).collect() }
}

/// Each token with its user, or with a part of its refusal.
fn cases() -> Vec<(String, Result<&'static str, &'static str>)> {
    let (claims, header) = (|claims| token(1, json!({}), claims), |header| token(1, header, json!({})));
    let unsigned = |token: String| format!("{}.", token.rsplit_once('.').unwrap().0);
    vec![
        (claims(json!({})), Ok("shop")),
        (claims(json!({})) + "\r\n", Ok("shop")),
        (header(json!({"kid": null, "jku": "https://other"})), Ok("shop")),
        (claims(json!({"aud": ["x", "q"], "exp": 1_000.5, "nbf": 1_060})), Ok("shop")),
        (claims(json!({"exp": 1e300, "pad": "x".repeat(5_800)})), Ok("shop")),
        (claims(json!({"sub": null, "groups": ["a", "ops"], "k8s.io": {"ns": "prod"}})), Ok("ops")),
        (claims(json!({"sub": 5, "run": 7, "signed": true})), Ok("seven")),
        (token(2, json!({}), json!({})), Ok("twin")),
        (claims(json!({"iss": "https://ci/"})), Err("no issuer")),
        (claims(json!({"iss": ["https://ci"]})), Err("no issuer")),
        (claims(json!({"aud": "other"})), Err("`aud`")),
        (claims(json!({"aud": ["qq", ["q"]]})), Err("`aud`")),
        (claims(json!({"aud": null})), Err("`aud` is missing")),
        (claims(json!({"exp": 1_000})), Err("expired")),
        (claims(json!({"exp": -1e300})), Err("expired")),
        (claims(json!({"exp": "1001"})), Err("no numeric")),
        (claims(json!({"exp": null})), Err("no numeric")),
        (claims(json!({"nbf": 1_061})), Err("`nbf`")),
        (claims(json!({"nbf": "1"})), Err("`nbf`")),
        (unsigned(token(1, json!({"alg": "none"}), json!({"sub": "repo:shop:x"}))), Err("`alg`")),
        (header(json!({"alg": "HS256"})), Err("`alg`")),
        (header(json!({"alg": "ES256"})), Err("signature")),
        (unsigned(claims(json!({}))), Err("signature")),
        (token(3, json!({"jwk": web_key(3, "k1")}), json!({})), Err("signature")),
        (token(3, json!({"kid": "k3"}), json!({})), Err("no key with the id \"k3\"")),
        (header(json!({"crit": ["b64"]})), Err("`crit`")),
        (claims(json!({"sub": "*"})), Err("no binding")),
        (claims(json!({"sub": "repo:shop"})), Err("no binding")),
        (claims(json!({"sub": {"repo:shop:main": 1}, "groups": "ops"})), Err("no binding")),
        (token(2, json!({}), json!({"sub": "repo:shop:other"})), Err("no binding of the issuer twin")),
        (claims(json!({"run": 7, "signed": true})), Err("two users")),
        (claims(json!({"pad": "x".repeat(6_200)})), Err("8 KiB")),
        (claims(json!({})) + ".e30.e30", Err("no signed JWT")),
    ]
}

fn wrong_verdicts() -> Vec<String> {
    let is_wrong = |(token, wanted): (String, Result<&str, &str>)| {
        let found =
            trusted().verify(&token, NOW_MS).map(|accepted| accepted.user).map_err(|refusal| refusal.to_string());
        let is_right = match (&found, wanted) {
            (Ok(user), Ok(wanted)) => user == wanted && has_form(&token),
            (Err(refusal), Err(part)) => refusal.contains(part),
            _ => false,
        };
        (!is_right).then(|| format!("{found:?} instead of {wanted:?}"))
    };
    cases().into_iter().filter_map(is_wrong).collect()
}

fn change(change: IssuerChange) -> AccountChange {
    AccountChange::Issuers(Box::new(change))
}

/// A store in which the user `shop` has a binding, and that user's principal.
fn with_login() -> (TestState, Principal) {
    let mut state = TestState::new();
    state.change(AccountChange::UserAdd { name: "shop".into(), password: None });
    state.change(change(IssuerChange::Add { name: "ci".into(), issuer: issuer("q", 1), replace: false }));
    state.change(change(IssuerChange::Bind(binding("ci", &[("sub", "repo:*")], "shop"))));
    let view = state.view();
    let trusted = TrustedIssuers { issuers: view.issuers().unwrap(), bindings: view.bindings().unwrap() };
    let AcceptedJwt { user, login } = trusted.verify(&token(1, json!({}), json!({})), NOW_MS).unwrap();
    let who = Principal::User { name: user, auth_revision: view.auth().revision, jwt: Some(login.into()) };
    drop(view);
    (state, who)
}

/// The events after which a caller that has logged in still has its rights.
fn survived_events() -> Vec<&'static str> {
    let name = || "shop".to_owned();
    let unbind = || change(IssuerChange::Unbind { issuer: "ci".into(), id: with_login().1.jwt().unwrap().binding });
    let rebind = || change(IssuerChange::Bind(binding("ci", &[("sub", "repo:*")], "shop")));
    let add_user = || AccountChange::UserAdd { name: name(), password: None };
    let replace = |issuer| change(IssuerChange::Add { name: "ci".into(), issuer, replace: true });
    let events = [
        ("the same keys", vec![replace(issuer("q", 1)), rebind()], NOW_MS + 999),
        ("other keys", vec![replace(issuer("q", 2))], NOW_MS),
        ("another audience", vec![replace(issuer("other", 1))], NOW_MS),
        ("expiry", vec![], NOW_MS + 1_000),
        ("another binding", vec![unbind(), rebind()], NOW_MS),
        ("no issuer", vec![change(IssuerChange::Delete { name: "ci".into() })], NOW_MS),
        ("another user", vec![AccountChange::UserDelete { name: name() }, add_user()], NOW_MS),
        ("root", vec![AccountChange::UserGrantRole { name: name(), role: ROOT.into() }], NOW_MS),
    ];
    let survived = |(event, changes, now_ms): (&'static str, Vec<AccountChange>, i64)| {
        let (mut state, who) = with_login();
        for change in changes {
            state.change(change);
        }
        let verdict = state.view().at_time(now_ms).may_ask(&who).unwrap();
        assert!(matches!(verdict, Ok(()) | Err(Rejection::Access(AccessError::TokenEnded))), "{event}: {verdict:?}");
        verdict.is_ok().then_some(event)
    };
    events.into_iter().filter_map(survived).collect()
}

#[test]
fn each_token_gets_its_user_or_its_refusal() {
    assert_eq!(wrong_verdicts(), [""; 0]);
}

#[test]
fn a_login_ends_with_its_token_its_key_its_binding_and_its_user() {
    assert_eq!(survived_events(), ["the same keys"]);
}

#[test]
fn a_planted_bug_in_each_check_lets_a_refused_token_pass() {
    for flaw in Flaw::ALL.into_iter().filter(|flaw| *flaw >= Flaw::JwtIgnoresIssuer) {
        Flaw::put_in(Some(flaw));
        let is_found = wrong_verdicts().iter().any(|wrong| wrong.starts_with("Ok")) || survived_events().len() > 1;
        assert!(is_found, "{flaw:?}");
    }
}

#[test]
fn a_binding_needs_a_claim_that_tells_tokens_apart() {
    let (mut state, _) = with_login();
    let many = [("a", "b"); 17];
    let claims: [&[_]; 7] =
        [&[], &[("iss", "x"), ("aud", "q")], &[("/aud/0", "q")], &[("sub", "*")], &[("sub", "")], &[("", "x")], &many];
    let wrong = claims.map(|claims| binding("ci", claims, "shop")).into_iter();
    let others =
        [("ci", ROOT), ("ci", "nobody"), ("other", "shop")].map(|(issuer, user)| binding(issuer, &[("a", "b")], user));
    for binding in wrong.chain(others) {
        let refused = state.try_as(Principal::Cluster, Command::Accounts(change(IssuerChange::Bind(binding.clone()))));
        assert!(refused.is_err(), "{binding:?}");
    }
    assert_eq!(state.view().bindings().unwrap().len(), 1);
}

#[test]
fn only_the_leader_stores_fetched_keys_and_only_from_the_present_source() {
    let (mut state, _) = with_login();
    let (stored, before) = (state.view().issuers().unwrap(), state.view().auth());
    let fetched = |issuer| Command::Accounts(change(IssuerChange::Fetched { name: "ci".into(), issuer }));
    assert!(state.try_as(Principal::user(ROOT.into(), u64::MAX), fetched(issuer("q", 2))).is_err());
    let moved = Issuer { url: "https://old".into(), ..issuer("q", 2) };
    for ignored in [moved, Issuer { keys: Vec::new(), ..issuer("q", 2) }, issuer("q", 1)] {
        state.try_as(Principal::Cluster, fetched(ignored)).unwrap();
        assert_eq!((state.view().issuers().unwrap(), state.view().auth()), (stored.clone(), before));
    }
    state.try_as(Principal::Cluster, fetched(issuer("other", 2))).unwrap();
    assert_eq!(state.view().issuers().unwrap()[0].1, Issuer { keys_changed_ms: 1, ..issuer("q", 2) });
}

#[test]
fn unusable_keys_are_left_out_and_private_ones_are_refused() {
    let with = |name: &str, value: Json| {
        let mut key = web_key(2, name);
        key[name] = value;
        key
    };
    let small_rsa = json!({"kty": "RSA", "n": BASE64.encode([255; 128]), "e": "AQAB"});
    let unusable = [with("use", json!("enc")), with("alg", json!("RS256")), with("x", json!("AA")), small_rsa];
    assert!(keys::read(&json!({"keys": unusable}).to_string()).unwrap_err().contains("no public key"));
    let all = [&unusable[..], &[web_key(1, "k1"), web_key(1, "k1"), json!({"kty": "oct", "k": "AA"})]].concat();
    assert_eq!(keys::read(&format!("\u{feff}{}\r\n", json!({"keys": all}))).unwrap(), issuer("q", 1).keys);
    assert!(keys::read(&with("d", json!("AA")).to_string()).unwrap_err().contains("private"));

    let info = [b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\0", pair(1).public_key().as_ref()].concat();
    let info = base64::engine::general_purpose::STANDARD.encode(info);
    let pem = format!("  -----BEGIN PUBLIC KEY-----\r\n  {info}\r\n  -----END PUBLIC KEY-----");
    assert_eq!(keys::read(&pem).unwrap()[0].public, issuer("q", 1).keys[0].public);
    assert!(keys::read(&pem.replace("PUBLIC", "PRIVATE")).unwrap_err().contains("private"));
    assert!(keys::read("<html>").unwrap_err().contains("neither"));
}
