//! Encrypts texts that lie in a key, but are only for the members.
//!
//! Invariants:
//! - Equal texts in equal contexts have equal encryptions. So a repeated registration writes nothing.
//! - A text opens only in its context. So a reader cannot make a member send it elsewhere.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use quorate_base::error::{ConsensusError, RequestError};
use quorate_base::runtime::chance;
use quorate_state::accounts::{AccountChange, ClusterSecret};
use quorate_state::command::Command;
use quorate_state::versions;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;

use crate::{TrustedCall, Weight};

/// ChaCha20-Poly1305, whose nonce is an HMAC of context and text.
pub struct Cipher(hmac::Key);

impl TrustedCall {
    /// `None`: this member has applied no secret.
    pub async fn cipher(&self) -> Result<Option<Cipher>, RequestError> {
        self.read_unchecked(Weight::Light, |view| Ok(view.secret()?.as_ref().map(Cipher::new))).await
    }

    /// Gives the cluster a secret if it has none. `None`: its state version is too low for that.
    pub async fn new_or_stored_cipher(&self) -> Result<Option<Cipher>, RequestError> {
        if let Some(cipher) = self.cipher().await? {
            return Ok(Some(cipher));
        }
        match self.until_state_version(versions::SECRET).await {
            Err(ConsensusError::StateVersion { .. }) => return Ok(None),
            waited => waited?,
        }
        let command = Command::Accounts(AccountChange::Secret(ClusterSecret(chance::secret())));
        self.own().vital().write_unbounded(command).await?;
        self.barrier().await?;
        self.cipher().await
    }
}

impl Cipher {
    fn new(secret: &ClusterSecret) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, &secret.0))
    }

    /// `None`: the text has hundreds of gigabytes.
    pub fn encrypt(&self, context: &str, text: &str) -> Option<String> {
        let tag = hmac::sign(&self.0, format!("nonce {} {context}{text}", context.len()).as_bytes());
        let nonce = *tag.as_ref().first_chunk::<NONCE_LEN>()?;
        let mut message = text.as_bytes().to_vec();
        self.key()?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut message)
            .ok()?;
        Some(BASE64.encode([&nonce[..], &message].concat()))
    }

    /// `None`: the text is of another cluster or context, or is damaged.
    pub fn decrypt(&self, context: &str, encrypted: &str) -> Option<String> {
        let mut bytes = BASE64.decode(encrypted).ok()?;
        let (nonce, message) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let text = self.key()?.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(context), message).ok()?;
        String::from_utf8(text.to_vec()).ok()
    }

    fn key(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&CHACHA20_POLY1305, hmac::sign(&self.0, b"key").as_ref()).ok().map(LessSafeKey::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_opens_only_whole_in_its_cluster_and_its_context() {
        let [own, other] = [1, 2].map(|byte| Cipher::new(&ClusterSecret([byte; 32])));
        let encrypted = own.encrypt("http://a/", "token=1").unwrap();
        assert_eq!(encrypted, "L6Sftg1XvqwXibnmMc0RP6RjmtIQyOdrqTUDlHA9E65NAOs=");
        assert_eq!(own.decrypt("http://a/", &encrypted).unwrap(), "token=1");
        assert_eq!([own.decrypt("http://b/", &encrypted), other.decrypt("http://a/", &encrypted)], [None, None]);
        assert!((0..encrypted.len()).all(|length| own.decrypt("http://a/", &encrypted[..length]).is_none()));
    }
}
