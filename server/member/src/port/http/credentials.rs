//! Reads the header `Authorization`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use quorate_proto::v1::LoginRequest;

use crate::Connection;

/// The name ends at the first `:`, unless only a longer name is that of a user.
pub fn basic_credentials(header: &HeaderValue, connection: &Connection) -> Option<LoginRequest> {
    let (_, encoded) =
        header.to_str().ok()?.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let mut splits = decoded.match_indices(':').take(16).map(|(at, _)| (&decoded[..at], &decoded[at + 1..]));
    let (name, password) = splits.find(|(name, _)| connection.knows_user(name)).or(decoded.split_once(':'))?;
    Some(LoginRequest { name: name.to_owned(), password: password.to_owned() })
}
