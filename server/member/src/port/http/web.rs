//! Keeps web pages away from the APIs: the settings `http-origins` and `http-hosts`.
//!
//! Invariants:
//! - Each refusal has a line in the audit log. That line has the path of the request, but never its query.

use http::request::Parts;
use http::{HeaderValue, StatusCode};
use quorate_base::config::HttpAccess;
use quorate_base::net::web::{WebRefusal, foreign_host, foreign_origin};

use crate::Connection;

/// The rules for one connection.
#[derive(Clone, Copy)]
pub struct WebRules<'a> {
    pub access: &'a HttpAccess,
    pub connection: &'a Connection,
    pub has_tls: bool,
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
        if self.has_tls || self.access.hosts.is_empty() && !self.connection.is_open_to_local_pages() {
            return Ok(());
        }
        let Some(named) = foreign_host(self.access, head) else { return Ok(()) };
        let reason = "the member does not answer for this host name; use its address, or add the name to http-hosts";
        Err(self.refuse(head, StatusCode::MISDIRECTED_REQUEST, reason, named))
    }

    /// The same for metrics, which other machines may read under any name.
    pub fn check_local_host(self, head: &Parts) -> Result<(), WebRefusal> {
        if self.connection.is_open_to_local_pages() { self.check_host(head) } else { Ok(()) }
    }

    fn refuse(self, head: &Parts, status: StatusCode, reason: &'static str, header: &HeaderValue) -> WebRefusal {
        self.connection.refused(head.uri.path(), &format!("{}: {reason}", header.as_bytes().escape_ascii()));
        WebRefusal { status, reason }
    }
}
