//! API tokens: secrets for programs. Each has the rights of one role.
//!
//! ```text
//! qt_<id of the token in 16 hexadecimal digits>_<32 random bytes in Base64>
//! ```
//!
//! Invariants:
//! - The store has only a hash of the random bytes. Nobody can guess them, so a fast hash is enough.
//! - The comparison of two hashes always takes the same time.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use quorate_base::runtime::chance;
use quorate_proto::ApiTokenId;
use quorate_state::accounts::{ApiToken, SecretHash};
use quorate_state::command::Principal;
use quorate_state::outcome::Fault;
use quorate_state::store::Read;
use quorate_state::view::View;
use ring::hmac;

pub const PREFIX: &str = "qt_";
/// The beginning of a stored hash. It names the algorithm: HMAC of the id, with the random bytes as the key.
const ALGORITHM: &[u8] = b"hmac-sha256:";

/// Makes a token, which is valid once the caller has stored it. The text is for its user, and cannot be recovered.
pub fn create(role: String, expires_ms: Option<i64>, note: String) -> (ApiTokenId, ApiToken, String) {
    let (id, secret) = (chance::id(ApiTokenId::new), chance::secret());
    let tag = hmac::sign(&key(&secret), &id.get().to_be_bytes());
    let hash = SecretHash([ALGORITHM, tag.as_ref()].concat().into());
    let text = format!("{PREFIX}{id}_{}", BASE64.encode(secret));
    (id, ApiToken { hash, role, expires_ms, note }, text)
}

/// The principal of a token, and the end of the token in ms since 1970. `None`: the view has no such token.
pub fn holder<R: Read>(text: &str, view: &View<R>) -> Result<Option<(Principal, i64)>, Fault> {
    let Some((id, secret)) = parse(text) else { return Ok(None) };
    let token = view.api_token(id)?.filter(|token| is_hash_of(&token.hash, id, &secret));
    Ok(token.map(|token| (Principal::ApiToken(id), token.expires_ms.unwrap_or(i64::MAX))))
}

fn parse(text: &str) -> Option<(ApiTokenId, Vec<u8>)> {
    let (id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
    let id = ApiTokenId::new(u64::from_str_radix(id, 16).ok()?)?;
    Some((id, BASE64.decode(secret).ok()?))
}

fn is_hash_of(hash: &SecretHash, id: ApiTokenId, secret: &[u8]) -> bool {
    let tag = hash.0.strip_prefix(ALGORITHM);
    tag.is_some_and(|tag| hmac::verify(&key(secret), &id.get().to_be_bytes(), tag).is_ok())
}

fn key(secret: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, secret)
}

#[cfg(test)]
mod tests {
    use quorate_state::accounts::{AccountChange, ROOT};

    use super::*;
    use crate::access::test_state::TestState;

    #[test]
    fn a_token_is_known_until_it_is_deleted_and_only_with_its_secret() {
        let mut state = TestState::new();
        let (id, token, text) = create(ROOT.to_owned(), Some(9), "backup".to_owned());
        let (other_id, other, other_text) = create(ROOT.to_owned(), None, String::new());
        assert!(!token.hash.0.is_empty() && !format!("{token:?}").contains(&text[PREFIX.len() + 17..]));
        state.change(AccountChange::TokenAdd { id, token });
        state.change(AccountChange::TokenAdd { id: other_id, token: other });

        let holder = |state: &TestState, text: &str| holder(text, &state.view()).unwrap();
        assert_eq!(holder(&state, &text), Some((Principal::ApiToken(id), 9)));
        assert_eq!(holder(&state, &other_text), Some((Principal::ApiToken(other_id), i64::MAX)));
        let with_other_secret = format!("{PREFIX}{id}_{}", &other_text[PREFIX.len() + 17..]);
        let unknown = format!("{PREFIX}00000000000000ff_{}", &text[PREFIX.len() + 17..]);
        for wrong in
            [&with_other_secret[..], &unknown, &text[..text.len() - 1], &text[..20], "qt_0_", "qt_", "", "qt_g_ä"]
        {
            assert_eq!(holder(&state, wrong), None, "{wrong}");
        }
        state.change(AccountChange::TokenDelete { id });
        assert_eq!(holder(&state, &text), None);
    }
}
