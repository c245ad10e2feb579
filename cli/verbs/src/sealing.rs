//! Sealed values in the verbs: files of identities, recipients, and the opening of values.
//!
//! Invariants:
//! - No message quotes a plain value or a secret key.
//! - A value comes back with all its sealed texts opened, or not at all. So no program takes a sealed text for its password.

mod document;
pub(crate) mod guard;

use std::borrow::Cow;
use std::cell::RefCell;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use quorate_base::config::{Recipients, with_home};
use quorate_base::files::read_named_text;
use quorate_base::sealed::{self, Identities, MARK, RECIPIENTS_MAX, SealFault};

use crate::failure::Failure;
use crate::output::printable;
use crate::read_at_most;
pub(crate) use document::{NO_ENV_STRING, env_string};

pub(crate) const IDENTITY_VARIABLE: &str = "QUORATE_IDENTITY_FILE";
/// Room for thousands of keys.
const IDENTITY_BYTES_MAX: usize = 1 << 20;
/// The sealed texts of one [`Opening`]. Each may cost 33 key exchanges for each identity.
const TEXTS_MAX: usize = 1_000;
/// The start of a sealed text that Java has stored in a `.properties` file.
const ESCAPED_MARK: &str = "sealed\\:YWdlLWVuY3J5cHRpb24ub3JnL3Yx";

#[derive(Debug, Args)]
pub struct IdentityArgs {
    /// File with a secret key that opens sealed values; may be repeated. QUORATE_IDENTITY_FILE names the default
    #[arg(long, value_name = "FILE")]
    #[expect(clippy::doc_markdown, reason = "the text is the help")]
    identity: Vec<PathBuf>,
}

/// The identities of a verb.
pub(crate) struct Opener {
    files: Vec<PathBuf>,
    identities: RefCell<Identities>,
}

/// Opens values that are used together, such as the variables of one run.
pub(crate) struct Opening<'a> {
    opener: &'a Opener,
    texts: usize,
}

impl IdentityArgs {
    /// Reads the files at once, so that a wrong name shows before the first sealed value.
    pub(crate) fn read(&self) -> Result<Opener, Failure> {
        let mut files = self.identity.clone();
        if files.is_empty() {
            let named = std::env::var_os(IDENTITY_VARIABLE).filter(|name| !name.is_empty());
            files.extend(named.map(|name| with_home(Path::new(&name))));
        }
        Ok(Opener { identities: RefCell::new(read_identities(&files, "Make one with quorate seal keygen")?), files })
    }
}

impl Opener {
    pub(crate) fn has_identity(&self) -> bool {
        !self.files.is_empty()
    }

    pub(crate) fn begin(&self) -> Opening<'_> {
        Opening { opener: self, texts: 0 }
    }

    /// If no identity fits, this reads the files again. So a running verb finds a new key.
    fn open(&self, text: &str) -> Result<Vec<u8>, SealFault> {
        let opened = self.identities.borrow().open(text);
        // A pipe gives its content only once.
        if opened == Err(SealFault::OtherRecipients)
            && self.files.iter().all(|file| file != "-" && file.is_file())
            && let Ok(identities) = read_identities(&self.files, "")
        {
            self.identities.replace(identities);
            return self.identities.borrow().open(text);
        }
        opened
    }
}

impl Opening<'_> {
    pub(crate) fn has_opened(&self) -> bool {
        self.texts > 0
    }

    /// The plain value of a key. A sealed field of a document opens by the rules of its format.
    pub(crate) fn value(&mut self, key: &[u8], value: &Bytes) -> Result<Bytes, Failure> {
        let lossy = String::from_utf8_lossy(value);
        if lossy.contains(ESCAPED_MARK) {
            return Err(refusal(key, "has a sealed text with escapes; remove its backslashes"));
        }
        let Some(value) = sealed::text_with_seals(value) else {
            if lossy.contains(MARK) && document::Format::of_key(key).is_some() {
                return Err(refusal(key, "has a sealed text, but is not UTF-8; save it as UTF-8"));
            }
            return Ok(value.clone());
        };
        if let Some(text) = sealed::alone(value) {
            return self.text(key, text).map(Bytes::from);
        }
        let field = |text: &str| {
            let plain = String::from_utf8(self.text(key, text)?);
            plain.map_err(|_| refusal(key, "has a sealed field that is not UTF-8; give it a key of its own"))
        };
        document::opened(key, value, field).map(Bytes::from)
    }

    /// Opens one sealed text of a key.
    pub(crate) fn text(&mut self, key: &[u8], text: &str) -> Result<Vec<u8>, Failure> {
        if !self.opener.has_identity() {
            return Err(refusal(
                key,
                &format!("is sealed; name the file of an identity in --identity or {IDENTITY_VARIABLE}"),
            ));
        }
        self.texts += 1;
        if self.texts > TEXTS_MAX {
            return Err(refusal(
                key,
                &format!("goes beyond {TEXTS_MAX} sealed texts at once; seal fewer, larger values"),
            ));
        }
        self.opener.open(text).map_err(|fault| refusal(key, &fault.to_string()))
    }
}

/// Whether a program must get this value through [`Opening::value`].
pub(crate) fn needs_opening(value: &[u8]) -> bool {
    str::from_utf8(value).is_ok_and(|text| text.contains(MARK) || text.contains(ESCAPED_MARK))
}

/// A value for people. Only a sealed text appears as `(sealed)`.
pub(crate) fn masked(value: &[u8]) -> Cow<'_, [u8]> {
    match str::from_utf8(value) {
        Ok(text) if text.contains("(sealed)") => {
            let text = text.replace("(sealed)", "(plain text: sealed)");
            Cow::Owned(sealed::masked(text.as_bytes()).into_owned())
        }
        _ => sealed::masked(value),
    }
}

/// Reads files with secret keys. `advice` ends the refusal of another kind of file.
pub fn read_identities(files: &[PathBuf], advice: &str) -> Result<Identities, Failure> {
    let mut identities = Identities::default();
    for file in files {
        // The name may be the content of a whole file, which begins with a comment.
        if file.to_string_lossy().to_ascii_uppercase().contains("AGE-SECRET-KEY-") && !file.exists() {
            return Err(Failure::Usage("--identity takes the name of a file, and not the key itself".to_owned()));
        }
        let bytes = read_at_most(file, IDENTITY_BYTES_MAX);
        let bytes = bytes.map_err(|error| Failure::io(&format!("cannot read {}", file.display()), &error))?;
        if !identities.add_file(&bytes.unwrap_or_default()) {
            let file = file.display();
            return Err(Failure::Usage(format!("{file} is no file with secret keys (AGE-SECRET-KEY-…). {advice}")));
        }
    }
    Ok(identities)
}

/// Reads public keys. `@FILE` stands for the lines of a file, without its comments.
pub(crate) fn recipients(arguments: &[String]) -> Result<Recipients, Failure> {
    let mut keys = Vec::new();
    for argument in arguments {
        let text = match argument.strip_prefix('@') {
            Some(name) => read_named_text(&with_home(Path::new(name)))
                .map_err(|error| Failure::io(&format!("cannot read {name}"), &error))?,
            None if !argument.starts_with("age1") && Path::new(argument).is_file() => {
                return Err(Failure::Usage(format!("a file of recipients needs an @ before its name: @{argument}")));
            }
            None => argument.clone(),
        };
        // `age-keygen` prints the public key after these words.
        let lines =
            text.split(['\r', '\n']).filter_map(|line| line.trim().trim_start_matches("Public key:").split('#').next());
        let listed = lines.collect::<Vec<_>>().join(" ");
        // An unset variable must not leave a recipient out.
        if listed.trim().is_empty() {
            return Err(Failure::Usage("a recipient is empty; write a public key like age1…, or @FILE".to_owned()));
        } else if listed.to_ascii_uppercase().contains("AGE-SECRET-KEY-") {
            let cause = "a recipient is a secret key; name its public key, which a comment in its file has";
            return Err(Failure::Usage(cause.to_owned()));
        }
        keys.push(listed);
    }
    let recipients: Recipients = keys.join(" ").parse().map_err(Failure::Usage)?;
    if recipients.len() > RECIPIENTS_MAX {
        return Err(Failure::Usage(format!("a value has at most {RECIPIENTS_MAX} recipients; let some share a key")));
    }
    Ok(recipients)
}

/// Whether a text has public keys, and nothing else.
pub(crate) fn is_recipient(text: &str) -> bool {
    !text.starts_with('@') && recipients(&[text.to_owned()]).is_ok()
}

fn refusal(key: &[u8], cause: &str) -> Failure {
    Failure::Failed(format!("{} {cause}", printable(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a value, in which each `$` is a sealed text of `plain`.
    fn opened(value: &str, plain: &[u8]) -> Result<Bytes, String> {
        let (key, file) = (sealed::generate(false), tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&file, key.file).unwrap();
        let text = sealed::seal(plain, &recipients(&[key.recipient]).unwrap()).unwrap();
        let opener = IdentityArgs { identity: vec![file.path().to_owned()] }.read().unwrap();
        opener.begin().value(b"/k", &value.replace('$', &text).into()).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_field_stays_one_string_of_its_document() {
        assert_eq!(opened("$\r\n", b"\xff\"\n").unwrap(), &b"\xff\"\n"[..]);
        let plain = "a\", \"admin\": \"\\\n\x7fä";
        let json: serde_json::Value =
            serde_json::from_slice(&opened(r#"["$","$"]"#, plain.as_bytes()).unwrap()).unwrap();
        assert_eq!(json, serde_json::json!([plain, plain]));
        let toml = opened("a = \"$\"", plain.as_bytes()).unwrap();
        assert_eq!(str::from_utf8(&toml).unwrap().parse::<toml::Table>().unwrap()["a"].as_str(), Some(plain));
    }

    #[test]
    fn a_sealed_text_in_another_spelling_does_not_reach_a_program() {
        let reader = IdentityArgs { identity: Vec::new() }.read().unwrap();
        let opened = |key: &str, value: Vec<u8>| reader.begin().value(key.as_bytes(), &value.into());
        let escaped = format!("a={}", MARK.replace(':', "\\:"));
        assert!(needs_opening(escaped.as_bytes()));
        assert!(opened("/a.properties", escaped.into()).unwrap_err().to_string().contains("backslashes"));
        let latin1 = [b"# \xe4\na=", MARK.as_bytes()].concat();
        assert!(opened("/a.properties", latin1.clone()).unwrap_err().to_string().contains("save it as UTF-8"));
        assert_eq!(opened("/a.tar", latin1.clone()).unwrap(), latin1);
    }

    #[test]
    fn a_file_of_recipients_is_recognised_as_a_value() {
        let key = sealed::generate(false).recipient;
        assert!(is_recipient(&key) && is_recipient(&format!("# orders\n{key}\n")));
        assert!(is_recipient(&format!("Public key: {key}\r\n")));
        assert!(!is_recipient("age1password") && !is_recipient(&format!("user={key}")));
    }

    #[test]
    fn a_value_that_cannot_be_opened_whole_is_refused() {
        let many = "\"$\" ".repeat(TEXTS_MAX + 1);
        for (value, plain, cause) in [
            ("a: $", &b"hunter2"[..], "inside other text"),
            ("\"postgres://u:$@db\"", b"hunter2", "inside other text"),
            (r#"{"a": "[\"$\"]"}"#, b"hunter2", "inside other text"),
            ("[\"$\"]", b"hunter2\xff", "not UTF-8"),
            (&many, b"hunter2", "beyond 1000"),
        ] {
            let refusal = opened(value, plain).unwrap_err();
            assert!(refusal.starts_with("/k ") && refusal.contains(cause) && !refusal.contains("hunter2"), "{refusal}");
        }
    }
}
