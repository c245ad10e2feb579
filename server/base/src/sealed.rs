//! Sealed values: one line of text with a message of `age`, which only the holder of an identity can open.
//!
//! A sealed text is `sealed:` and the message in standard base64. Each message begins with the same bytes, so each sealed
//! text begins with [`MARK`]. No ordinary value has these 35 characters by chance.
//!
//! Invariants:
//! - A member only recognises sealed texts. It never has an identity.
//! - No error quotes a value or a key.
//! - The header of a message is bounded before `age` reads it. Its parser takes quadratic time, and each recipient costs a key
//!   exchange.

use std::borrow::Cow;
use std::io::{Read as _, Write as _};
use std::ops::Range;

use age::secrecy::ExposeSecret as _;
use age::{DecryptError, Decryptor, Identity, IdentityFile};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use quorate_formats::text;

use crate::config::Recipients;

/// The prefix, and `age-encryption.org/v1` in base64.
pub const MARK: &str = "sealed:YWdlLWVuY3J5cHRpb24ub3JnL3Yx";
const PREFIX: &str = "sealed:";
pub const RECIPIENTS_MAX: usize = 32;
/// A recipient takes two lines, and 1.6 KB if its key is post-quantum.
const HEADER_LINES_MAX: usize = 128;
const HEADER_BYTES_MAX: usize = 64 << 10;
/// The nonce, and the tag of an empty value.
const PAYLOAD_BYTES_MIN: usize = 32;

/// Why a sealed text cannot be opened. The message continues the name of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SealFault {
    #[error("has a sealed text that is damaged or incomplete; seal the value again")]
    Damaged,
    #[error("is sealed for more than {RECIPIENTS_MAX} recipients; seal it again for fewer")]
    TooManyRecipients,
    #[error("is sealed with a passphrase; seal it again for a public key")]
    Passphrase,
    #[error("is sealed for other recipients; name one of their identities, or seal it again for this one")]
    OtherRecipients,
}

/// Secret keys of `age`.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn Identity + Send + Sync>>);

/// A new pair of keys.
pub struct GeneratedIdentity {
    /// The content of an identity file, as `age-keygen` writes it.
    pub file: String,
    pub recipient: String,
}

/// Whether a text is meant as a sealed one. This takes constant time.
pub fn has_mark(text: &str) -> bool {
    text.starts_with(MARK)
}

/// Whether a value is one sealed text, as far as that shows without an identity.
pub fn is_sealed(value: &str) -> bool {
    alone(value).is_some_and(|text| message_of(text).is_ok())
}

/// The sealed text, if the value has nothing else but a byte order mark before it, and blanks or line ends after it.
pub fn alone(value: &str) -> Option<&str> {
    let text = value.trim_start_matches('\u{feff}').trim_end();
    (has_mark(text) && spans(text).next() == Some(0..text.len())).then_some(text)
}

/// The places of all sealed texts in a value.
pub fn spans(value: &str) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start = end + value[end..].find(MARK)?;
        let rest = &value.as_bytes()[start + MARK.len()..];
        let digits = rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(byte)).count();
        let padding = rest[digits..].iter().take(2).take_while(|byte| **byte == b'=').count();
        end = start + MARK.len() + digits + padding;
        Some(start..end)
    })
}

/// Replaces each sealed text in a value.
pub fn replace_each<E>(value: &str, mut new: impl FnMut(Range<usize>) -> Result<String, E>) -> Result<String, E> {
    let (mut replaced, mut end) = (String::new(), 0);
    for span in spans(value) {
        replaced.push_str(&value[end..span.start]);
        end = span.end;
        replaced.push_str(&new(span)?);
    }
    Ok(replaced + &value[end..])
}

/// A value for people: `(sealed)` stands for each sealed text.
pub fn masked(value: &[u8]) -> Cow<'_, [u8]> {
    let Some(text) = text_with_seals(value) else { return Cow::Borrowed(value) };
    let Ok(masked) = replace_each(text, |_| Ok::<_, std::convert::Infallible>("(sealed)".to_owned()));
    Cow::Owned(masked.into_bytes())
}

/// The value, if it has a sealed text. A value that is not UTF-8 has none.
pub fn text_with_seals(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().filter(|text| text.contains(MARK))
}

/// Seals any bytes. Each call gives another text.
pub fn seal(plain: &[u8], recipients: &Recipients) -> Result<String, String> {
    // Without a recipient, the writer would not encrypt.
    if !(1..=RECIPIENTS_MAX).contains(&recipients.len()) {
        return Err(format!("name 1 to {RECIPIENTS_MAX} recipients"));
    }
    let message = recipients.seal(Vec::new()).and_then(|mut writer| {
        writer.write_all(plain)?;
        writer.finish()
    });
    Ok(format!("{PREFIX}{}", BASE64.encode(message.map_err(|error| error.to_string())?)))
}

/// Makes an identity. Its public key has 62 characters, or about 2 000 if it is post-quantum.
pub fn generate(is_post_quantum: bool) -> GeneratedIdentity {
    let (secret, recipient) = if is_post_quantum {
        let identity = age::pq::Identity::generate();
        (identity.to_string(), identity.to_public().to_string())
    } else {
        #[expect(deprecated, reason = "age-keygen makes such keys unless it is told otherwise")]
        let identity = age::x25519::Identity::generate();
        (identity.to_string(), identity.to_public().to_string())
    };
    GeneratedIdentity { file: format!("# public key: {recipient}\n{}\n", secret.expose_secret()), recipient }
}

impl Identities {
    /// Adds the keys of an identity file. Returns false if it has none, or also something else.
    #[must_use]
    pub fn add_file(&mut self, bytes: &[u8]) -> bool {
        let text = text::decode(bytes).map(text::with_line_feeds).unwrap_or_default();
        // `cat` leaves byte order marks inside a file.
        let lines = text.split(['\n', '\u{feff}']).map(str::trim).collect::<Vec<_>>().join("\n");
        let keys = IdentityFile::from_buffer(lines.as_bytes()).ok().and_then(|keys| keys.into_identities().ok());
        let before = self.0.len();
        self.0.extend(keys.into_iter().flatten());
        self.0.len() > before
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn keys(&self) -> impl Iterator<Item = &dyn Identity> {
        self.0.iter().map(|key| key.as_ref() as _)
    }

    /// Opens one sealed text. The plain value is shorter than that text.
    pub fn open(&self, text: &str) -> Result<Vec<u8>, SealFault> {
        let message = message_of(text)?;
        let reader = Decryptor::new_buffered(&message[..]).and_then(|decryptor| decryptor.decrypt(self.keys()));
        let mut reader = reader.map_err(|error| match error {
            DecryptError::NoMatchingKeys => SealFault::OtherRecipients,
            _ => SealFault::Damaged,
        })?;
        let mut plain = Vec::new();
        reader.read_to_end(&mut plain).map_err(|_| SealFault::Damaged)?;
        Ok(plain)
    }
}

/// Decodes a sealed text, and checks the bounds of its header.
fn message_of(text: &str) -> Result<Vec<u8>, SealFault> {
    let encoded = text.strip_prefix(PREFIX).filter(|_| has_mark(text));
    let message = encoded.and_then(|encoded| BASE64.decode(encoded).ok()).ok_or(SealFault::Damaged)?;
    let lines = message[..message.len().min(HEADER_BYTES_MAX)].split_inclusive(|byte| *byte == b'\n');
    let (mut stanzas, mut header_bytes) = (0, 0);
    for line in lines.take(HEADER_LINES_MAX) {
        stanzas += usize::from(line.starts_with(b"-> "));
        header_bytes += line.len();
        // `age` adds one stanza without a meaning.
        if stanzas > RECIPIENTS_MAX + 1 {
            return Err(SealFault::TooManyRecipients);
        } else if line.starts_with(b"-> scrypt ") {
            return Err(SealFault::Passphrase);
        } else if line.starts_with(b"--- ") {
            let is_complete = stanzas > 0 && message.len() >= header_bytes + PAYLOAD_BYTES_MIN;
            return if is_complete { Ok(message) } else { Err(SealFault::Damaged) };
        }
    }
    Err(SealFault::Damaged)
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
