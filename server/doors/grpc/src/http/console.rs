//! `/ui/…`: the files of the web console, and which requests come from its pages.
//!
//! Invariants:
//! - The files hold no data and need no credentials. The console reads and writes only through `/v1`.
//! - A page may load and call only this member, and no other page may frame it.
//! - An origin counts as the console's only if a stranger cannot point its name at this member (DNS rebinding).
//! - Links are relative, so a proxy may put the member below a path.

use http::header::{self, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode};
use include_dir::Dir;
use quorate_member::port::http::{host_of, is_fixed};
use tonic::body::Body;

use super::{Gateway, response, text, whole};

pub type ConsoleFiles = &'static Dir<'static>;

const HEADERS: [(HeaderName, &str); 5] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    (header::X_FRAME_OPTIONS, "DENY"),
    // `no-referrer` would make browsers send `Origin: null`.
    (header::REFERRER_POLICY, "same-origin"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    // After an upgrade, a page must not mix modules of two versions.
    (header::CACHE_CONTROL, "no-cache"),
];
const UNLISTED_HOST: &str = "Without TLS, the console works only at an IP address, at localhost, or at a name in the \
    setting http-hosts.\nOpen it by the IP address of the member, or start the member with --http-hosts NAME.\n";
pub(super) const UNKNOWN_PAGE: &str = "There is no such path. The console is at /ui/, and /v1/openapi.json describes the \
    API.\nA proxy must remove its own part of the path. In nginx, end both location and proxy_pass with a slash.\n";
/// The page grows with the depth of its path. No view is deeper than one level.
const DEPTH_MAX: usize = 16;

impl Gateway {
    /// `path` is the part after `/ui/`. Each view has a path, so an unknown one gets the page.
    pub(super) fn console_file(&self, files: ConsoleFiles, path: &str, head: &Parts) -> Response<Body> {
        if !self.has_own_name(head) {
            return text(StatusCode::MISDIRECTED_REQUEST, UNLISTED_HOST);
        }
        if !head.uri.path().starts_with("/ui/") {
            let mut moved = text(StatusCode::FOUND, "the console is at /ui/\n");
            // After a doubled slash, a relative link would lead here again.
            let to = if head.uri.path().starts_with("//") { "/ui/" } else { "ui/" };
            moved.headers_mut().insert(header::LOCATION, HeaderValue::from_static(to));
            return moved;
        }
        let Some(file) = files.get_file(path).or_else(|| files.get_file("index.html")) else {
            return text(StatusCode::NOT_FOUND, "this program was built without the console\n");
        };
        let content_type = match file.path().extension().and_then(|extension| extension.to_str()) {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "application/octet-stream",
        };
        let body = if content_type.starts_with("text/html") {
            whole(page_at(head.uri.path(), file.contents_utf8().unwrap_or_default()))
        } else {
            whole(file.contents())
        };
        let mut served = response(StatusCode::OK, content_type, body);
        served.headers_mut().extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
        served
    }

    /// Whether a request with this `Origin` comes from a page that this member has served.
    pub(super) fn is_of_console(&self, origin: &str, head: &Parts) -> bool {
        let is_same = match origin.split_once("://") {
            // Only the browser can set this header. The host is no help: `port/authority.rs` masks it in HTTP/2.
            Some(("https", _)) => head.headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin"),
            // A page without TLS must not use a client certificate.
            Some(("http", named)) => !self.has_tls && named.eq_ignore_ascii_case(host_header(head)),
            _ => false,
        };
        self.console.is_some() && is_same && self.has_own_name(head)
    }

    /// With TLS, the certificate proves the name. The `*` of `http-hosts` proves nothing.
    fn has_own_name(&self, head: &Parts) -> bool {
        let host = host_of(host_header(head)).unwrap_or_default();
        self.has_tls || is_fixed(&host) || host != "*" && self.access.hosts.contains(&host)
    }
}

/// Whether a browser wants to show the answer as a page.
pub(super) fn is_page_request(head: &Parts) -> bool {
    head.headers.get(header::ACCEPT).is_some_and(|types| types.as_bytes().starts_with(b"text/html"))
}

/// The page, with links that lead from a path such as `/ui/keys/` to its files in `/ui/`.
fn page_at(path: &str, page: &str) -> String {
    let depth = path.matches('/').skip(2).take(DEPTH_MAX).count();
    page.replace("\"./", &format!("\"./{}", "../".repeat(depth)))
}

/// The host and the port that the client has asked for.
fn host_header(head: &Parts) -> &str {
    head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}
