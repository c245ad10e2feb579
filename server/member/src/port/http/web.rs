//! Keeps web pages away from the APIs: the settings `http-origins` and `http-hosts`.
//!
//! Invariants:
//! - Each refusal has a line in the audit log. That line has the path of the request, but never its query.

use std::net::IpAddr;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, Response, StatusCode, Version};
use quorate_base::config::HttpAccess;
use tonic::body::Body;

use crate::Connection;

/// The rules for one connection.
#[derive(Clone, Copy)]
pub struct WebRules<'a> {
    pub access: &'a HttpAccess,
    pub connection: &'a Connection,
    pub has_tls: bool,
}

pub struct WebRefusal {
    pub status: StatusCode,
    pub reason: &'static str,
}

impl WebRules<'_> {
    /// Refuses a request whose `origin` is not listed. A request without one comes from no foreign page.
    pub fn check_origin(self, head: &Parts, origin: Option<&HeaderValue>) -> Result<(), WebRefusal> {
        let reason = "web pages of this origin may not use the member; see http-origins";
        let foreign = foreign_origin(self.access, origin);
        foreign.map_or(Ok(()), |origin| Err(self.refuse(head, StatusCode::FORBIDDEN, reason, origin)))
    }

    /// A web page can point its own host name at this member (DNS rebinding), and then read without an `Origin`. The
    /// certificate prevents that with TLS, and browsers use HTTP/2 only with TLS.
    pub fn check_host(self, head: &Parts) -> Result<(), WebRefusal> {
        if self.has_tls {
            return Ok(());
        }
        let Some(named) = foreign_host(self.access, head) else { return Ok(()) };
        let reason = "the member does not answer for this host name; see http-hosts";
        Err(self.refuse(head, StatusCode::MISDIRECTED_REQUEST, reason, named))
    }

    fn refuse(self, head: &Parts, status: StatusCode, reason: &'static str, header: &HeaderValue) -> WebRefusal {
        self.connection.refused(head.uri.path(), &format!("{}: {reason}", header.as_bytes().escape_ascii()));
        WebRefusal { status, reason }
    }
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

fn foreign_origin<'a>(access: &HttpAccess, origin: Option<&'a HeaderValue>) -> Option<&'a HeaderValue> {
    origin.filter(|origin| !is_listed(&access.origins, origin.to_str().unwrap_or_default()))
}

fn foreign_host<'a>(access: &HttpAccess, head: &'a Parts) -> Option<&'a HeaderValue> {
    let named = head.headers.get(header::HOST)?;
    let host = named.to_str().ok().and_then(host_of).unwrap_or_default();
    (!is_listed(&access.hosts, &host) && !is_fixed(&host)).then_some(named)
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

fn is_listed(list: &[String], name: &str) -> bool {
    list.iter().any(|listed| listed == "*" || listed.eq_ignore_ascii_case(name))
}
