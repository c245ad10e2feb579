//! Sealed values in the verbs: files of identities, recipients, and the opening of values.
//!
//! Invariants:
//! - No message quotes a plain value or a secret key.
//! - A value comes back with all its sealed texts opened, or not at all. So no program takes a sealed text for its password.

use std::cell::RefCell;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use quorate_base::config::{Recipients, with_home};
use quorate_base::files::read_named_text;
use quorate_base::sealed::{self, Identities, RECIPIENTS_MAX, SealFault};

use crate::failure::Failure;
use crate::output::printable;
use crate::read_at_most;

pub(crate) const IDENTITY_VARIABLE: &str = "QUORATE_IDENTITY_FILE";
/// Room for thousands of keys.
const IDENTITY_BYTES_MAX: usize = 1 << 20;
/// The sealed texts of one [`Opening`]. Each may cost 33 key exchanges for each identity.
const TEXTS_MAX: usize = 1_000;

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

    /// The plain value of a key. In a document, a sealed text in double quotes becomes a string of JSON. YAML and TOML read that too.
    pub(crate) fn value(&mut self, key: &[u8], value: &Bytes) -> Result<Bytes, Failure> {
        let Some(value) = sealed::text_with_seals(value) else { return Ok(value.clone()) };
        if let Some(text) = sealed::alone(value) {
            return self.text(key, text).map(Bytes::from);
        }
        let is_file = [&b".yaml"[..], b".yml", b".toml"].iter().any(|ending| key.ends_with(ending));
        let value = &if is_file { with_double_quotes(value) } else { value.to_owned() };
        let field = |span: Range<usize>| {
            if !value[..span.start].ends_with('"') || !value[span.end..].starts_with('"') {
                let cause =
                    "has a sealed text inside other text; put it in double quotes on one line, or seal the whole value";
                return Err(refusal(key, cause));
            }
            let plain = String::from_utf8(self.text(key, &value[span])?);
            let plain =
                plain.map_err(|_| refusal(key, "has a sealed field that is not UTF-8; give it a key of its own"))?;
            let quoted = serde_json::Value::from(plain).to_string();
            // YAML and TOML forbid this character, which JSON does not escape.
            Ok(quoted[1..quoted.len() - 1].replace('\x7f', "\\u007f"))
        };
        sealed::replace_each(value, field).map(Bytes::from)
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

/// Stops at the first line that may begin a string of several lines, in which the quotes would become a part of the text.
fn with_double_quotes(file: &str) -> String {
    let (mut quoted, mut may_be_in_string) = (String::new(), false);
    for line in file.split_inclusive('\n') {
        quoted.push_str(&if may_be_in_string { line.to_owned() } else { double_quoted(line) });
        let begins_block = line.split_whitespace().any(|word| word.starts_with(['|', '>']));
        may_be_in_string |= begins_block || ['"', '\''].iter().any(|quote| line.matches(*quote).count() % 2 == 1);
    }
    quoted
}

/// Puts a sealed text into double quotes if it is the whole value of a line of YAML or TOML, bare or in single quotes.
fn double_quoted(line: &str) -> String {
    let quoted = sealed::spans(line).next().and_then(|span| {
        let (before, after) = (&line[..span.start], &line[span.end..]);
        let (before, after) = before.strip_suffix('\'').zip(after.strip_prefix('\'')).unwrap_or((before, after));
        let is_value = match before.split_whitespace().skip_while(|word| *word == "-").collect::<Vec<_>>()[..] {
            [] => before.ends_with("- "),
            [name] => name.ends_with(':') && before.ends_with([' ', '\t']),
            [name, "="] => !name.ends_with(':') && before.len() < span.start,
            _ => false,
        };
        let ends_line = after.trim().is_empty() || after.starts_with([' ', '\t']) && after.trim().starts_with('#');
        (is_value && ends_line).then(|| format!("{before}\"{}\"{after}", &line[span]))
    });
    quoted.unwrap_or_else(|| line.to_owned())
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
        let lines = text.lines().filter_map(|line| line.split('#').next());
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
        opened_in("/k", value, plain)
    }

    fn opened_in(name: &str, value: &str, plain: &[u8]) -> Result<Bytes, String> {
        let (key, file) = (sealed::generate(false), tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&file, key.file).unwrap();
        let text = sealed::seal(plain, &recipients(&[key.recipient]).unwrap()).unwrap();
        let opener = IdentityArgs { identity: vec![file.path().to_owned()] }.read().unwrap();
        opener.begin().value(name.as_bytes(), &value.replace('$', &text).into()).map_err(|failure| failure.to_string())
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
    fn the_whole_value_of_a_line_in_a_file_needs_no_double_quotes() {
        for (name, line) in [
            ("/a.yaml", "a: $"),
            ("/a.yaml", "a:\r\n  - b:  '$' # why\r\n  - $\r\n"),
            ("/a.yml", "- - $\n"),
            ("/a.toml", "[a]\nb = '$'\n"),
        ] {
            let expected = line.replace("'$'", "$").replace('$', r#""x\": \n""#);
            assert_eq!(opened_in(name, line, b"x\": \n").unwrap(), expected);
        }
        for line in
            ["a: u:$", "a: b - $", "a: $@db", "a: $#", "a: '$", "a: \"b: '$'\"", "a: = '$'", "a = $", "a: |\n $\n"]
        {
            assert!(opened_in("/a.yaml", line, b"x").unwrap_err().contains("double quotes"), "{line}");
        }
    }

    #[test]
    fn a_line_inside_a_longer_string_gets_no_quotes() {
        for file in ["a: |\n  b: $", "a: >- # why\n  - $", "a: \"x\n  b: $\n\"", "a = '''\nb: $\n'''"] {
            assert!(opened_in("/a.yaml", file, b"x").unwrap_err().contains("double quotes"), "{file}");
        }
    }

    #[test]
    fn a_file_of_recipients_is_recognised_as_a_value() {
        let key = sealed::generate(false).recipient;
        assert!(is_recipient(&key) && is_recipient(&format!("# orders\n{key}\n")));
        assert!(!is_recipient("age1password") && !is_recipient(&format!("user={key}")));
    }

    #[test]
    fn a_value_that_cannot_be_opened_whole_is_refused() {
        let many = "\"$\" ".repeat(TEXTS_MAX + 1);
        for (value, plain, cause) in [
            ("a: $", &b"hunter2"[..], "double quotes"),
            ("\"postgres://u:$@db\"", b"hunter2", "double quotes"),
            (r#"{"a": "[\"$\"]"}"#, b"hunter2", "double quotes"),
            ("[\"$\"]", b"hunter2\xff", "not UTF-8"),
            (&many, b"hunter2", "beyond 1000"),
        ] {
            let refusal = opened(value, plain).unwrap_err();
            assert!(refusal.starts_with("/k ") && refusal.contains(cause) && !refusal.contains("hunter2"), "{refusal}");
        }
    }
}
