//! Decides whether a JWT logs in, and as which user. The decision is pure: it needs only the stored issuers and the time.
//!
//! | file | job |
//! |---|---|
//! | `keys.rs` | reads public keys, and verifies a signature with one |
//! | `fetch.rs` | gets the keys from an issuer |
//! | `refresh.rs` | the leader's job that keeps the stored keys current |
//!
//! Invariants:
//! - The stored key decides the algorithm. Nothing in a token names a key or a URL that the member then trusts.
//! - A claim is data. It is compared, and never becomes a pattern or a part of an expression.
//! - No refusal quotes the token or its signature.

pub(crate) mod fetch;
#[cfg(test)]
mod fuzz;
mod keys;
pub(crate) mod refresh;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use quorate_base::error::shorten::shortened;
use quorate_state::accounts::{Binding, Issuer, JwtLogin, JwtProof, KeySource, PublicKey};
use quorate_state::flaw::Flaw;
use serde_json::Value as Json;

pub const BYTES_MAX: usize = 8 << 10;
/// The clock of an issuer may be this far ahead.
const CLOCK_LEAD_MS: i64 = 60_000;
/// Each write carries the subject into the log. A longer one loses its middle.
const SUBJECT_BYTES_MAX: usize = 256;
/// A refusal quotes at most this much of a claim.
const QUOTED_BYTES_MAX: usize = 128;

/// The issuers and bindings at one auth revision.
#[derive(Debug, Default)]
pub(crate) struct TrustedIssuers {
    pub issuers: Vec<(String, Issuer)>,
    pub bindings: Vec<(u64, Binding)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptedJwt {
    pub user: String,
    pub login: JwtLogin,
}

/// The variants from `UnknownIssuer` on are in the order of the checks. Of several issuers, the latest refusal counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum JwtRefusal {
    #[error("the token has more than 8 KiB; ask its issuer for fewer claims")]
    TooLarge,
    #[error("the text is no signed JWT, which has three parts in Base64 with dots between them")]
    Malformed,
    #[error("the token's header has `crit`, and Quorate knows no extension")]
    Critical,
    #[error("the token has no numeric `exp`, so it would last for ever")]
    NoExpiry,
    #[error("no issuer has the URL of the token's `iss`, which is {0}; add one with `quorate issuer add`")]
    UnknownIssuer(String),
    #[error(
        "the token's `aud` is {found}, but the issuer {issuer} needs {wanted:?}; ask for a token with that audience"
    )]
    Audience { issuer: String, wanted: String, found: String },
    #[error("the token expired {0} s ago")]
    Expired(i64),
    #[error("the token's `nbf` is in the future, or is no number; compare the clocks")]
    Early,
    #[error("the token's `alg` is {0}; only RS256, ES256 and EdDSA are accepted")]
    Algorithm(String),
    #[error("the signature does not match a key of the issuer {0}")]
    Signature(String),
    /// `keys_changed_ms` is `None` if the issuer has no server to ask.
    #[error("the issuer {issuer} has no key with the id {id}")]
    UnknownKey { issuer: String, id: String, keys_changed_ms: Option<i64>, issued_ms: Option<i64> },
    #[error(
        "no binding of the issuer {issuer} matches the token, whose `sub` is {subject}; add one with `quorate issuer bind`"
    )]
    Unbound { issuer: String, subject: String },
    #[error("the token matches bindings of two users, {0} and {1}; remove one with `quorate issuer unbind`")]
    TwoUsers(String, String),
    #[error("the token's user {0} has the role root, which no JWT gets; take the role away")]
    Root(String),
}

struct ParsedJwt<'t> {
    header: Json,
    claims: Json,
    /// The header and the claims, as the issuer has signed them.
    signed: &'t str,
    signature: Vec<u8>,
}

/// Whether a text begins like a JWT. Sessions and API tokens do not.
pub fn has_form(text: &str) -> bool {
    // The Base64 of `{`, and of a quote or a blank after it.
    (text.starts_with("ey") || text.starts_with("ew")) && text.contains('.')
}

/// The `exp` of a JWT in ms since 1970, without any check.
pub fn end_of(text: &str) -> Option<i64> {
    ParsedJwt::read(text).ok()?.time_ms("exp")
}

impl TrustedIssuers {
    /// Whether a text is a JWT that names one of these issuers. Any other text may be a password.
    pub fn are_named_in(&self, text: &str) -> bool {
        let names = |jwt: ParsedJwt<'_>| self.issuers.iter().any(|(_, issuer)| jwt.claims["iss"] == issuer.url);
        !self.issuers.is_empty() && ParsedJwt::read(text).is_ok_and(names)
    }

    pub fn verify(&self, text: &str, now_ms: i64) -> Result<AcceptedJwt, JwtRefusal> {
        let jwt = ParsedJwt::read(text)?;
        if jwt.header.get("crit").is_some() && !Flaw::JwtIgnoresCritical.is_planted() {
            return Err(JwtRefusal::Critical);
        }
        let lasting = Flaw::JwtIgnoresExpiry.is_planted().then_some(i64::MAX);
        let ends_ms = lasting.or(jwt.time_ms("exp")).ok_or(JwtRefusal::NoExpiry)?;
        let (mut refusal, mut matches) = (JwtRefusal::UnknownIssuer(jwt.quoted("iss")), Vec::new());
        for (name, issuer) in &self.issuers {
            if jwt.claims["iss"] != issuer.url && !Flaw::JwtIgnoresIssuer.is_planted() {
                continue;
            }
            let checked = jwt.check_audience(name, issuer).and_then(|()| jwt.check_times(ends_ms, now_ms));
            let signed = checked.and_then(|()| jwt.check_signature(name, issuer));
            if let Ok(key) = signed {
                let bindings = self.bindings.iter().filter(|(_, it)| it.issuer == *name && jwt.matches(it));
                matches.extend(bindings.map(|(id, binding)| (*id, binding, issuer, key)));
            }
            let unbound = || JwtRefusal::Unbound { issuer: name.clone(), subject: jwt.quoted("sub") };
            refusal = refusal.max(signed.err().unwrap_or_else(unbound));
        }
        let (id, first, issuer, key) = *matches.first().ok_or(refusal)?;
        if let Some((_, other, ..)) = matches.iter().find(|(_, other, ..)| other.user != first.user)
            && !Flaw::JwtTakesFirstUser.is_planted()
        {
            return Err(JwtRefusal::TwoUsers(first.user.clone(), other.user.clone()));
        }
        let subject = jwt.claims["sub"].as_str().unwrap_or_default().replace(char::is_control, " ");
        let subject = shortened(subject, SUBJECT_BYTES_MAX);
        let proof =
            key.map(|key| JwtProof { url: issuer.url.clone(), audience: issuer.audience.clone(), key: key.clone() });
        let login = JwtLogin { issuer: first.issuer.clone(), subject, binding: id, ends_ms, proof };
        Ok(AcceptedJwt { user: first.user.clone(), login })
    }
}

impl<'t> ParsedJwt<'t> {
    fn read(text: &'t str) -> Result<Self, JwtRefusal> {
        if text.len() > BYTES_MAX {
            return Err(JwtRefusal::TooLarge);
        }
        // A few issuers pad their Base64.
        let bytes = |part: &str| BASE64.decode(part.trim_end_matches('=')).ok();
        let object = |part: &str| serde_json::from_slice(&bytes(part)?).ok().filter(Json::is_object);
        let read = || {
            let (signed, signature) = text.trim_ascii_end().rsplit_once('.')?;
            let (header, claims) = signed.split_once('.')?;
            Some(Self { header: object(header)?, claims: object(claims)?, signed, signature: bytes(signature)? })
        };
        read().ok_or(JwtRefusal::Malformed)
    }

    #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
    fn time_ms(&self, claim: &str) -> Option<i64> {
        self.claims[claim].as_f64().map(|seconds| (seconds * 1_000.0) as i64)
    }

    fn quoted(&self, claim: &str) -> String {
        quoted(&self.claims[claim])
    }

    fn check_audience(&self, name: &str, issuer: &Issuer) -> Result<(), JwtRefusal> {
        if values(&self.claims["aud"]).iter().any(|it| *it == issuer.audience) || Flaw::JwtIgnoresAudience.is_planted()
        {
            return Ok(());
        }
        Err(JwtRefusal::Audience {
            issuer: name.to_owned(),
            wanted: issuer.audience.clone(),
            found: self.quoted("aud"),
        })
    }

    fn check_times(&self, ends_ms: i64, now_ms: i64) -> Result<(), JwtRefusal> {
        if now_ms >= ends_ms {
            return Err(JwtRefusal::Expired(now_ms.saturating_sub(ends_ms) / 1_000));
        }
        let has_begun = self.time_ms("nbf").is_some_and(|begins_ms| begins_ms <= now_ms.saturating_add(CLOCK_LEAD_MS));
        if has_begun || self.claims["nbf"].is_null() || Flaw::JwtIgnoresStart.is_planted() {
            return Ok(());
        }
        Err(JwtRefusal::Early)
    }

    /// The key that has signed the token. Only a planted flaw passes without one.
    fn check_signature<'i>(&self, name: &str, issuer: &'i Issuer) -> Result<Option<&'i PublicKey>, JwtRefusal> {
        let (algorithm, id) = (&self.header["alg"], &self.header["kid"]);
        if !matches!(algorithm.as_str(), Some("RS256" | "ES256" | "EdDSA")) {
            let is_trusted = Flaw::JwtTrustsAlgorithm.is_planted();
            return if is_trusted { Ok(None) } else { Err(JwtRefusal::Algorithm(quoted(algorithm))) };
        }
        let mut named = issuer.keys.iter().filter(|key| key.id.is_empty() || id.is_null() || *id == key.id).peekable();
        if named.peek().is_none() {
            let keys_changed_ms = (issuer.source != KeySource::File).then_some(issuer.keys_changed_ms);
            let issued_ms = self.time_ms("iat");
            return Err(JwtRefusal::UnknownKey { issuer: name.to_owned(), id: quoted(id), keys_changed_ms, issued_ms });
        }
        let signer = named.find(|key| {
            *algorithm == key.public.algorithm() && keys::verifies(&key.public, self.signed.as_bytes(), &self.signature)
        });
        if signer.is_some() || Flaw::JwtIgnoresSignature.is_planted() {
            Ok(signer.map(|key| &key.public))
        } else {
            Err(JwtRefusal::Signature(name.to_owned()))
        }
    }

    fn matches(&self, binding: &Binding) -> bool {
        binding.claims.iter().all(|(name, wanted)| {
            let claim = if name.starts_with('/') { self.claims.pointer(name) } else { self.claims.get(name) };
            claim.map_or(&[][..], values).iter().any(|value| match value {
                Json::String(text) if Flaw::JwtClaimIsPattern.is_planted() => is_match(wanted, text),
                Json::String(text) => is_match(text, wanted),
                Json::Number(_) | Json::Bool(_) => is_match(&value.to_string(), wanted),
                Json::Null | Json::Array(_) | Json::Object(_) => false,
            })
        })
    }
}

fn is_match(text: &str, wanted: &str) -> bool {
    wanted.strip_suffix('*').map_or(text == wanted, |prefix| text.starts_with(prefix))
}

/// The entries of a list, or the value itself.
fn values(claim: &Json) -> &[Json] {
    claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice)
}

fn quoted(value: &Json) -> String {
    if value.is_null() { "missing".to_owned() } else { shortened(value.to_string(), QUOTED_BYTES_MAX) }
}
