//! The checks of HTTP headers that members and agents share: origins, host names and tokens.

use std::net::IpAddr;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, Response, StatusCode, Version};
use tonic::body::Body;

use crate::config::HttpAccess;

pub struct WebRefusal {
    pub status: StatusCode,
    pub reason: &'static str,
}

/// Both rules for an agent, which has neither TLS nor an audit log.
pub fn check_web(access: &HttpAccess, head: &Parts) -> Result<(), WebRefusal> {
    if foreign_origin(access, head.headers.get(header::ORIGIN)).is_some() {
        let reason = "web pages of this origin may not use the agent; see http-origins";
        return Err(WebRefusal { status: StatusCode::FORBIDDEN, reason });
    }
    let reason = "the agent does not answer for this host name; see http-hosts";
    foreign_host(access, head).map_or(Ok(()), |_| Err(WebRefusal { status: StatusCode::MISDIRECTED_REQUEST, reason }))
}

pub fn foreign_origin<'a>(access: &HttpAccess, origin: Option<&'a HeaderValue>) -> Option<&'a HeaderValue> {
    origin.filter(|origin| !is_listed(&access.origins, origin.to_str().unwrap_or_default()))
}

pub fn foreign_host<'a>(access: &HttpAccess, head: &'a Parts) -> Option<&'a HeaderValue> {
    let named = head.headers.get(header::HOST)?;
    let host = named.to_str().ok().and_then(host_of).unwrap_or_default();
    let host = host.strip_suffix('.').unwrap_or(&host);
    let is_known = is_listed(&access.hosts, host) || is_fixed(host) || access.own_hosts.iter().any(|own| own == host);
    (!is_known).then_some(named)
}

/// Tells browsers what they may do with a response. Pages of `origin` may read it, and may send the headers `allowed`.
pub fn guard_response(
    response: &mut Response<Body>,
    head: &Parts,
    origin: Option<&HeaderValue>,
    allowed: &'static str,
) {
    // The library does this only for HTTP/1.
    if head.method == Method::HEAD && head.version == Version::HTTP_2 {
        *response.body_mut() = Body::empty();
    }
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // Another site may embed an answer without sending an `Origin`, and the browser adds the client certificate.
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST, PUT, DELETE"));
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(allowed));
        headers.insert(header::VARY, HeaderValue::from_static("origin"));
    }
}

/// In lower case.
pub fn host_of(authority: &str) -> Option<String> {
    Some(Authority::try_from(authority).ok()?.host().trim_matches(['[', ']']).to_ascii_lowercase())
}

/// Whether no DNS server decides where this host is.
pub fn is_fixed(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok()
}

/// A URL for logs and messages. Its user, its password and its query may be secrets.
pub fn without_credentials(url: &str) -> String {
    let (scheme, rest) = url.find("://").map_or(("", url), |at| url.split_at(at + 3));
    // A password may have any character, so the last `@` ends it.
    let (user, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("…@", rest));
    let (rest, query) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?…"));
    format!("{scheme}{user}{rest}{query}")
}

fn is_listed(list: &[String], name: &str) -> bool {
    list.iter().any(|listed| listed == "*" || listed.eq_ignore_ascii_case(name))
}

/// The token, with or without the scheme `Bearer` before it. A client repeats the scheme if its token was copied with it.
pub fn bearer_token(header: &HeaderValue) -> &str {
    // A token that is not text is wrong. It must not count as missing.
    let mut token = header.to_str().unwrap_or("?");
    while let Some((_, rest)) = token.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) {
        token = rest.trim();
    }
    token
}
