//! The sender of a request: its credentials, and the principal to which they have led.

use http::Request;
use quorate_state::command::Principal;

use crate::port::connection::Connection;

/// The metadata with a token. etcd's clients send the second one.
const TOKEN_HEADERS: [&str; 2] = ["authorization", "token"];

/// What a request presents. There is no `Debug`, because a token is a secret.
#[derive(Clone, Copy)]
pub enum Credentials<'r> {
    /// A session or an API token.
    Token(&'r str),
    /// The user that the certificate of the connection names.
    Certificate(&'r str),
}

impl<'r> Credentials<'r> {
    /// A token counts before the certificate.
    pub fn of<B>(request: &'r Request<B>) -> Option<Self> {
        let headers = request.headers();
        let token = TOKEN_HEADERS.iter().filter_map(|name| headers.get(*name)).find(|token| !token.is_empty());
        if let Some(token) = token {
            // A token that is not text is wrong. It must not count as missing.
            return Some(Self::Token(token.to_str().map_or("?", without_scheme)));
        }
        request.extensions().get::<Connection>()?.user_name().map(Self::Certificate)
    }
}

fn without_scheme(token: &str) -> &str {
    match token.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => token,
    }
}

/// The sender of a request, as the [layer](super::layer) around the services has found out. It is
/// [`Principal::Nobody`] without valid credentials, and without the layer.
pub fn caller<T>(request: &tonic::Request<T>) -> Principal {
    request.extensions().get::<Principal>().cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_token_is_found_in_the_metadata_of_all_clients() {
        let token = |headers: &[(&str, &[u8])]| {
            let mut request = Request::new(());
            for (name, value) in headers {
                let name = http::HeaderName::from_bytes(name.as_bytes()).unwrap();
                request.headers_mut().insert(name, HeaderValue::from_bytes(value).unwrap());
            }
            match Credentials::of(&request) {
                Some(Credentials::Token(token)) => Some(token.to_owned()),
                Some(Credentials::Certificate(_)) => panic!("there is no certificate"),
                None => None,
            }
        };
        for (headers, found) in [
            (&[("authorization", &b"qs_a"[..])][..], Some("qs_a")),
            (&[("authorization", b"Bearer qs_a")], Some("qs_a")),
            (&[("authorization", b"bearer  qs_a")], Some("qs_a")),
            (&[("token", b"qs_b")], Some("qs_b")),
            (&[("token", b"qs_b"), ("authorization", b"qs_a")], Some("qs_a")),
            (&[("token", b"qs_b"), ("authorization", b"")], Some("qs_b")),
            (&[("token", b"\xff")], Some("?")),
            (&[("token", b""), ("user", b"root")], None),
            (&[], None),
        ] {
            assert_eq!(token(headers).as_deref(), found, "{headers:?}");
        }
    }

    #[test]
    fn without_the_layer_nobody_sends_a_request() {
        assert_eq!(caller(&tonic::Request::new(())), Principal::Nobody);
    }
}
