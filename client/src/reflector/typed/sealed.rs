//! Opens the sealed values that a type binds. A sealed text is `sealed:` and a message of `age` in base64.
//!
//! Invariants:
//! - The identities are read at the first sealed value of each parse, so a new file needs no restart.
//! - A fault quotes no value, and no name of the identity file, which may be a key by mistake.

use std::fmt;
use std::path::PathBuf;

use serde::de::{Deserialize, Deserializer, Visitor};

use super::fault::Fault;

/// The prefix, and `age-encryption.org/v1` in base64.
const MARK: &str = "sealed:YWdlLWVuY3J5cHRpb24ub3JnL3Yx";
const IDENTITY_VARIABLE: &str = "QUORATE_IDENTITY_FILE";
/// The name by which a field learns that its type is [`SealedText`].
pub(super) const SEALED_TEXT: &str = "quorate::SealedText";

/// A field of a typed configuration that gets its stored text, even if that is sealed. It needs no identity.
///
/// ```no_run
/// #[derive(serde::Deserialize)]
/// struct Relay { password: quorate::SealedText }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SealedText(pub String);

impl<'de> Deserialize<'de> for SealedText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(SEALED_TEXT, TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = SealedText;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<SealedText, D::Error> {
        String::deserialize(deserializer).map(SealedText)
    }
}

/// The sealed text, if the value is nothing else.
pub(super) fn alone(value: &str) -> Option<&str> {
    let text = value.trim_start_matches('\u{feff}').trim_end();
    (text.starts_with(MARK) && !text.contains(char::is_whitespace)).then_some(text)
}

pub(super) fn is_within(kv: &crate::KeyValue) -> bool {
    str::from_utf8(&kv.value).is_ok_and(|value| value.contains(MARK))
}

/// Refuses a value that has a sealed text inside, because the program would take that text for the secret.
pub(super) fn refuse_inner(value: &str) -> Result<&str, Fault> {
    let advice = "a part of the value is sealed; seal the whole value, or give the field the type SealedText";
    if value.contains(MARK) { Err(Fault::new(advice)) } else { Ok(value) }
}

/// The identities of one parse.
pub(super) struct Opener {
    file: Option<PathBuf>,
    #[cfg(feature = "sealed")]
    identities: std::cell::OnceCell<Result<Vec<with_age::Identity>, String>>,
}

impl Opener {
    pub(super) fn new(file: Option<PathBuf>) -> Self {
        Self {
            file: file.or_else(|| std::env::var_os(IDENTITY_VARIABLE).filter(|it| !it.is_empty()).map(PathBuf::from)),
            #[cfg(feature = "sealed")]
            identities: std::cell::OnceCell::new(),
        }
    }

    pub(super) fn open(&self, text: &str) -> Result<Vec<u8>, String> {
        let Some(file) = &self.file else {
            return Err(format!(
                "the value is sealed; name the file of an identity in {IDENTITY_VARIABLE}, or give the field the type \
                 SealedText"
            ));
        };
        #[cfg(feature = "sealed")]
        return with_age::open(text, self.identities.get_or_init(|| with_age::read(file)).as_ref()?);
        #[cfg(not(feature = "sealed"))]
        {
            let _ = (file, text);
            Err("the value is sealed; turn on the feature `sealed` of the crate quorate".to_owned())
        }
    }
}

#[cfg(feature = "sealed")]
mod with_age {
    use std::io::Read as _;
    use std::path::Path;

    use age::{DecryptError, Decryptor, IdentityFile};
    use base64::Engine as _;
    use base64::prelude::BASE64_STANDARD;

    use super::IDENTITY_VARIABLE;
    use crate::named_file;

    pub(super) type Identity = Box<dyn age::Identity + Send + Sync>;

    /// The parser of a header takes quadratic time, and each recipient costs a key exchange. Members have the same bounds.
    const HEADER_LINES_MAX: usize = 128;
    const HEADER_BYTES_MAX: usize = 64 << 10;
    const DAMAGED: &str = "the sealed text is damaged, or has too many recipients; seal the value again";

    pub(super) fn read(file: &Path) -> Result<Vec<Identity>, String> {
        let wrong =
            |cause: String| format!("the value is sealed, and the identity file {cause}; check {IDENTITY_VARIABLE}");
        let text = named_file::read_text(file).map_err(|error| wrong(format!("cannot be read: {error}")))?;
        let lines = text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
        let keys = IdentityFile::from_buffer(lines.as_bytes()).ok().and_then(|keys| keys.into_identities().ok());
        keys.filter(|keys| !keys.is_empty()).ok_or_else(|| wrong("is no file of secret keys".to_owned()))
    }

    pub(super) fn open(text: &str, identities: &[Identity]) -> Result<Vec<u8>, String> {
        let message = BASE64_STANDARD.decode(text.trim_start_matches("sealed:")).map_err(|_| DAMAGED)?;
        let header = message[..message.len().min(HEADER_BYTES_MAX)].split(|byte| *byte == b'\n');
        if !header.take(HEADER_LINES_MAX).any(|line| line.starts_with(b"--- ")) {
            return Err(DAMAGED.to_owned());
        }
        let keys = identities.iter().map(|key| key.as_ref() as _);
        let reader = Decryptor::new_buffered(&message[..]).and_then(|decryptor| decryptor.decrypt(keys));
        let mut reader = reader.map_err(|error| match error {
            DecryptError::NoMatchingKeys => "the value is sealed for other recipients; seal it again for this program",
            _ => DAMAGED,
        })?;
        let mut plain = Vec::new();
        reader.read_to_end(&mut plain).map_err(|_| DAMAGED)?;
        crate::secrecy::note_opened();
        Ok(plain)
    }
}
