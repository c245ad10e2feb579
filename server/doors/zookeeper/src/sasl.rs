//! The server's side of SASL DIGEST-MD5 (RFC 2831), with authentication only and no security layer.
//!
//! ```text
//! server: realm="zk-sasl-md5",nonce="…",charset=utf-8,algorithm=md5-sess
//! client: username="bob",realm="zk-sasl-md5",nonce="…",nc=00000001,cnonce="…",digest-uri="…",response=…,qop=auth
//! server: rspauth=…
//! ```
//!
//! Invariants:
//! - A nonce is random and serves one response, so a recorded response is of no use.
//! - The check takes the same steps for an unknown name as for a wrong password, and compares in constant time.

mod file;
mod users;

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::Bytes;
use md5::{Digest as _, Md5};
use quorate_base::runtime::chance;
use ring::hmac;

pub(crate) use file::SaslFile;
use users::PASSWORDS_MAX;
pub use users::{SaslFileError, SaslUsers};

const REALM: &str = "zk-sasl-md5";
const DIGEST_URI: &str = "zookeeper/zk-sasl-md5";
/// The limit of the RFC for a response.
const RESPONSE_BYTES_MAX: usize = 4_096;
/// The count of the first response to a nonce. A later one would resume an earlier login.
const FIRST_COUNT: &[u8] = b"00000001";

/// A challenge that waits for its response.
pub(crate) struct Challenge {
    nonce: String,
}

/// A client has shown that it knows this password. There is no `Debug`, because the password is a secret.
pub(crate) struct Proof<'u> {
    pub name: &'u str,
    pub password: &'u str,
    /// Shows the client that this member knows the password too.
    pub answer: Bytes,
}

/// The directives of a response that enter its hash.
#[derive(Default)]
struct Response {
    username: Option<Vec<u8>>,
    realm: Option<Vec<u8>>,
    nonce: Option<Vec<u8>>,
    cnonce: Option<Vec<u8>>,
    count: Option<Vec<u8>>,
    qop: Option<Vec<u8>>,
    uri: Option<Vec<u8>>,
    hash: Option<Vec<u8>>,
    /// Java's client repeats its name here. It never changes who has logged in.
    authzid: Option<Vec<u8>>,
}

impl Challenge {
    pub(crate) fn new() -> Self {
        Self { nonce: BASE64.encode(&chance::secret()[..30]) }
    }

    pub(crate) fn token(&self) -> Bytes {
        format!("realm=\"{REALM}\",nonce=\"{}\",charset=utf-8,algorithm=md5-sess", self.nonce).into()
    }

    /// Checks the client's response. The error is the name in it, which is empty if the response cannot be read.
    pub(crate) fn check<'u>(self, token: &[u8], users: &'u SaslUsers) -> Result<Proof<'u>, String> {
        let response =
            Response::parse(token).filter(|response| response.answers(&self.nonce)).ok_or_else(String::new)?;
        let name = text(value(response.username.as_ref()));
        let (known, passwords) = users.get(&name).unwrap_or_default();
        let proven = (0..PASSWORDS_MAX).find_map(|nth| {
            let password = passwords.get(nth).map(String::as_str);
            password.zip(response.proven_key(&name, password.unwrap_or(&self.nonce)))
        });
        let Some((password, key)) = proven else { return Err(name) };
        Ok(Proof { name: known, password, answer: format!("rspauth={}", response.signed(&key, "")).into() })
    }
}

impl Response {
    /// Reads `name=value` or `name="value"`, separated by commas. `None`: the syntax is wrong, or a directive is repeated.
    fn parse(mut rest: &[u8]) -> Option<Self> {
        if rest.len() > RESPONSE_BYTES_MAX {
            return None;
        }
        let mut response = Self::default();
        loop {
            while let Some(after) = rest.trim_ascii_start().strip_prefix(b",") {
                rest = after;
            }
            if rest.trim_ascii().is_empty() {
                return Some(response);
            }
            let (name, after) = rest.split_at(rest.iter().position(|byte| *byte == b'=')?);
            let (value, after) = first_value(after[1..].trim_ascii_start())?;
            rest = after;
            let slot = match name.trim_ascii().to_ascii_lowercase().as_slice() {
                b"username" => &mut response.username,
                b"realm" => &mut response.realm,
                b"nonce" => &mut response.nonce,
                b"cnonce" => &mut response.cnonce,
                b"nc" => &mut response.count,
                b"qop" => &mut response.qop,
                b"digest-uri" => &mut response.uri,
                b"response" => &mut response.hash,
                b"authzid" => &mut response.authzid,
                _ => continue,
            };
            if slot.replace(value).is_some() {
                return None;
            }
        }
    }

    /// Whether it is the first response to this nonce, for this service and without a security layer.
    fn answers(&self, nonce: &str) -> bool {
        value(self.nonce.as_ref()) == nonce.as_bytes()
            && value(self.count.as_ref()) == FIRST_COUNT
            && value(self.uri.as_ref()).eq_ignore_ascii_case(DIGEST_URI.as_bytes())
            && self.realm.as_ref().is_none_or(|realm| realm == REALM.as_bytes())
            && self.qop.as_ref().is_none_or(|qop| qop == b"auth")
            && self.cnonce.is_some()
    }

    /// The session key, if the response was made with this password.
    fn proven_key(&self, name: &str, password: &str) -> Option<String> {
        // The RFC hashes text as Latin-1 where it can. Java does so, and Python's pure-sasl always hashes UTF-8.
        let encodings = [[latin1(name), latin1(password)], [name.as_bytes().into(), password.as_bytes().into()]];
        let keys = encodings.map(|[name, password]| self.session_key(&name, &password));
        keys.into_iter().find(|key| is_equal(self.signed(key, "AUTHENTICATE").as_bytes(), value(self.hash.as_ref())))
    }

    /// `HEX(H(A1))` in the RFC.
    fn session_key(&self, name: &[u8], password: &[u8]) -> String {
        let secret = md5(&[name, value(self.realm.as_ref()), password]);
        let mut parts = vec![&secret[..], value(self.nonce.as_ref()), value(self.cnonce.as_ref())];
        parts.extend(self.authzid.as_deref());
        hex(md5(&parts))
    }

    /// The client signs with the method `AUTHENTICATE`, and the server with an empty one.
    fn signed(&self, key: &str, method: &str) -> String {
        let request = hex(md5(&[method.as_bytes(), value(self.uri.as_ref())]));
        let (nonce, cnonce) = (value(self.nonce.as_ref()), value(self.cnonce.as_ref()));
        hex(md5(&[key.as_bytes(), nonce, FIRST_COUNT, cnonce, b"auth", request.as_bytes()]))
    }
}

/// The value at the start of `bytes`, and the rest from its comma on.
fn first_value(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let Some(quoted) = bytes.strip_prefix(b"\"") else {
        let (value, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == b',').unwrap_or(bytes.len()));
        return Some((value.trim_ascii().to_vec(), rest));
    };
    let (mut value, mut rest) = (Vec::new(), quoted.iter());
    loop {
        match rest.next()? {
            b'"' => break,
            b'\\' => value.push(*rest.next()?),
            byte => value.push(*byte),
        }
    }
    let rest = rest.as_slice().trim_ascii_start();
    rest.first().is_none_or(|next| *next == b',').then_some((value, rest))
}

fn value(directive: Option<&Vec<u8>>) -> &[u8] {
    directive.map_or(&[], Vec::as_slice)
}

/// Reads UTF-8, or else Latin-1. Not all clients say which of the two they send.
fn text(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned)
}

/// Latin-1 if it has all characters of the text, or else UTF-8.
fn latin1(text: &str) -> Cow<'_, [u8]> {
    text.chars().map(u8::try_from).collect::<Result<Vec<_>, _>>().map_or(text.as_bytes().into(), Cow::Owned)
}

/// The hash of the parts with colons between them.
fn md5(parts: &[&[u8]]) -> [u8; 16] {
    Md5::digest(parts.join(&b':')).into()
}

fn hex(hash: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(hash))
}

/// Compares in constant time, which `ring` offers only for signatures.
fn is_equal(expected: &[u8], given: &[u8]) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &[]);
    hmac::verify(&key, given, hmac::sign(&key, expected).as_ref()).is_ok()
}

#[cfg(test)]
mod fuzz;
