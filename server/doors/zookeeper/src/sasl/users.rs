//! The names and passwords of `zookeeper-sasl-file`. DIGEST-MD5 needs the passwords themselves, not hashes of them.
//!
//! ```text
//! # lines of names and passwords      // or a JAAS file
//! kafka = secret                      Server {
//! solr = "with a space "                  org.apache.zookeeper.server.auth.DigestLoginModule required
//!                                         user_kafka="secret";
//!                                     };
//! ```
//!
//! Invariants:
//! - An error names the line, and never quotes it: each part of a wrong line may be a password.
//! - Only the section `Server` of a JAAS file counts. Other sections have the users of other ports and programs.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};

use quorate_base::files::read_at_most;
use quorate_formats::text;

/// Room for ten thousand users.
const FILE_BYTES_MAX: usize = 1 << 20;
/// A user has the old password and the new one while its clients change over.
pub(super) const PASSWORDS_MAX: usize = 2;
const JAAS_SECTION: &str = "Server";
const JAAS_PREFIX: &str = "user_";

/// The users that may log in by SASL. The default has none, and then SASL is refused.
#[derive(Clone, Default)]
pub struct SaslUsers {
    passwords: BTreeMap<String, Vec<String>>,
    /// The file that they come from.
    pub(super) path: Option<PathBuf>,
}

/// Why the file of users cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("zookeeper-sasl-file {}: {reason}", path.display())]
pub struct SaslFileError {
    path: PathBuf,
    reason: String,
}

/// A part of a JAAS file.
#[derive(PartialEq, Eq)]
enum Token {
    /// A word, or the text between quotes.
    Text(String),
    /// One of `{`, `}`, `=` and `;`.
    Sign(char),
    /// A quote or a comment that does not end.
    Unfinished,
}

/// The tokens of a JAAS file, each with the number of its line.
struct Tokens<'t> {
    rest: &'t str,
    line: usize,
}

impl SaslUsers {
    /// Reads lines of `name=password`, or a JAAS file.
    pub fn read(path: &Path) -> Result<Self, SaslFileError> {
        let users = match File::open(path).and_then(|file| read_at_most(file, FILE_BYTES_MAX)) {
            Ok(Some(bytes)) => Self::parse(&bytes),
            Ok(None) => Err("the file is larger than 1 MiB; is it the right one?".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        let users = users.map_err(|reason| SaslFileError { path: path.to_owned(), reason })?;
        Ok(Self { path: Some(path.to_owned()), ..users })
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = &text::with_line_feeds(text::decode(bytes).map_err(|fault| fault.to_string())?);
        let mut users = Self::default();
        if Tokens::of(text).nth(1).is_some_and(|(_, token)| token == Token::Sign('{')) {
            users.add_jaas(text)?;
        } else {
            text.lines().zip(1..).try_for_each(|(text, line)| users.add_line(text.trim(), line))?;
        }
        if users.is_empty() {
            let advice = "write lines of NAME=PASSWORD, or a JAAS section Server with user_NAME=\"PASSWORD\"";
            return Err(format!("the file has no user; {advice}"));
        }
        Ok(users)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.passwords.is_empty()
    }

    /// The name and the passwords of a user.
    pub(super) fn get(&self, name: &str) -> Option<(&str, &[String])> {
        self.passwords.get_key_value(name).map(|(name, passwords)| (name.as_str(), passwords.as_slice()))
    }

    fn add_line(&mut self, text: &str, line: usize) -> Result<(), String> {
        if text.is_empty() || text.starts_with('#') || text.starts_with("//") {
            return Ok(());
        }
        let (name, password) =
            text.split_once('=').ok_or_else(|| format!("line {line} has no '='; write NAME=PASSWORD"))?;
        let (name, password) = (name.trim(), password.trim());
        if !password.starts_with('"') {
            return self.add(name, password, line);
        }
        // A line with quotes may be copied from a JAAS file.
        let mut tokens = Tokens::of(password).map(|(_, token)| token).filter(|token| *token != Token::Sign(';'));
        match (tokens.next(), tokens.next()) {
            (Some(Token::Text(password)), None) => {
                self.add(name.strip_prefix(JAAS_PREFIX).unwrap_or(name), &password, line)
            }
            _ => Err(format!(
                "line {line} must end with the closing quote of its password; write \\\" for a quote in it"
            )),
        }
    }

    fn add_jaas(&mut self, text: &str) -> Result<(), String> {
        let (mut tokens, mut word, mut is_server) = (Tokens::of(text), String::new(), false);
        while let Some((line, token)) = tokens.next() {
            match token {
                Token::Text(text) => word = text,
                Token::Sign('{') => is_server = word == JAAS_SECTION,
                Token::Sign('}') => is_server = false,
                Token::Sign('=') => {
                    let Some((_, Token::Text(value))) = tokens.next() else {
                        return Err(format!("line {line} has no whole value after '='; write user_NAME=\"PASSWORD\""));
                    };
                    if let Some(name) = std::mem::take(&mut word).strip_prefix(JAAS_PREFIX).filter(|_| is_server) {
                        self.add(name, &value, line)?;
                    }
                }
                Token::Sign(_) => {}
                Token::Unfinished => return Err(format!("line {line} begins a quote or a comment that does not end")),
            }
        }
        Ok(())
    }

    fn add(&mut self, name: &str, password: &str, line: usize) -> Result<(), String> {
        if name.is_empty() || password.is_empty() {
            return Err(format!("line {line} has an empty name or password; write both"));
        }
        let passwords = self.passwords.entry(name.to_owned()).or_default();
        if passwords.len() >= PASSWORDS_MAX {
            return Err(format!(
                "line {line} repeats the name of an earlier user; give each user one or two passwords"
            ));
        }
        passwords.push(password.to_owned());
        Ok(())
    }
}

impl fmt::Debug for SaslUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} users", self.passwords.len())
    }
}

impl<'t> Tokens<'t> {
    const SIGNS: [char; 4] = ['{', '}', '=', ';'];

    fn of(text: &'t str) -> Self {
        Self { rest: text, line: 1 }
    }

    fn advance(&mut self, bytes: usize) -> &'t str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        self.line += taken.matches('\n').count();
        taken
    }

    fn skip_space_and_comments(&mut self) {
        loop {
            self.advance(self.rest.len() - self.rest.trim_start().len());
            let comment = if self.rest.starts_with("//") || self.rest.starts_with('#') {
                Some(self.rest.find('\n').unwrap_or(self.rest.len()))
            } else {
                self.rest.strip_prefix("/*").and_then(|comment| comment.find("*/")).map(|end| end + "/**/".len())
            };
            let Some(bytes) = comment else { return };
            self.advance(bytes);
        }
    }

    /// The text up to the closing quote, which must be in the same line.
    fn quoted(&mut self, quote: char) -> Option<String> {
        let (mut text, mut characters) = (String::new(), self.rest.char_indices().skip(1));
        loop {
            match characters.next()? {
                (_, '\n') => return None,
                (_, '\\') => text.push(characters.next()?.1),
                (at, character) if character == quote => {
                    self.advance(at + 1);
                    return Some(text);
                }
                (_, character) => text.push(character),
            }
        }
    }
}

impl Iterator for Tokens<'_> {
    type Item = (usize, Token);

    fn next(&mut self) -> Option<Self::Item> {
        self.skip_space_and_comments();
        let (line, first) = (self.line, self.rest.chars().next()?);
        let token = match first {
            '"' | '\'' => self.quoted(first).map(Token::Text),
            _ if self.rest.starts_with("/*") => None,
            _ if Self::SIGNS.contains(&first) => {
                self.advance(1);
                Some(Token::Sign(first))
            }
            _ => {
                let end = self.rest.find(|next: char| next.is_whitespace() || Self::SIGNS.contains(&next));
                Some(Token::Text(self.advance(end.unwrap_or(self.rest.len())).to_owned()))
            }
        };
        if token.is_none() {
            self.rest = "";
        }
        Some((line, token.unwrap_or(Token::Unfinished)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(text: &str) -> Vec<String> {
        let users = SaslUsers::parse(text.as_bytes()).unwrap().passwords;
        users.into_iter().map(|(name, passwords)| format!("{name}:{}", passwords.join(","))).collect()
    }

    #[test]
    fn lines_are_read_as_people_write_them() {
        let text = "\u{feff}# users\r\n\r\n a = b=c#{ \r\nuser_b=x\nc = \" \\\"y\"\n// pasted\n  user_d=\"z\";\n";
        assert_eq!(users(text), ["a:b=c#{", "c: \"y", "d:z", "user_b:x"]);
    }

    #[test]
    fn only_the_section_server_of_a_jaas_file_counts() {
        let text = "/* two\nlines */ QuorumServer { Module required user_peer=\"p\"; };\n\
            Server{\n org.apache.zookeeper.server.auth.DigestLoginModule required // user_old=\"o\"\n\
            username=\"admin\" user_a=\"x;}//\\\\\"\n user_b = 'y' user_c=z;\n};\nClient { Module required user_d=\"d\"; };";
        assert_eq!(users(text), ["a:x;}//\\", "b:y", "c:z"]);
    }

    #[test]
    fn an_error_names_the_line_and_not_the_password() {
        for (text, expected) in [
            ("a=b\nsecret", "line 2 has no '='"),
            ("a=secret\na=b\na=secret", "line 3 repeats"),
            ("=secret", "line 1 has an empty"),
            ("a=\"secret", "line 1 must end"),
            ("a=\"secret\" b", "line 1 must end"),
            ("Server {\nuser_a=\"secret\n};", "line 2 has no whole value"),
            ("Server {\n\n/* secret", "line 3 begins"),
            ("Client { user_a=\"secret\"; };", "section Server"),
            ("# secret", "no user"),
        ] {
            let error = SaslUsers::parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(expected) && !error.contains("secret"), "{expected}: {error}");
        }
    }

    #[test]
    fn an_endless_file_is_refused() {
        let refusal = SaslUsers::read("/dev/zero".as_ref()).err().unwrap().to_string();
        assert!(refusal.contains("1 MiB"), "{refusal}");
    }
}
