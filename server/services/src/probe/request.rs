//! The request of an HTTP check, and how a redirect changes it.
//!
//! Invariants:
//! - Headers may be secrets. They follow a redirect only to the same server, or from HTTP to HTTPS on the same host.
//! - No error and no debug text has the value of a header, or the body.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use http::header::{ACCEPT, CONNECTION, CONTENT_LENGTH, HOST, LOCATION, TRANSFER_ENCODING, USER_AGENT};
use http::response::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri};
use http_body_util::Full;

use crate::check::Check;

const AGENT: &str = concat!("quorate-check/", env!("CARGO_PKG_VERSION"));
/// As in Consul. Some servers refuse a request without it.
const ACCEPTED: &str = "text/plain, text/*, */*";
const HEADERS_MAX: usize = 100;

/// The parts of an HTTP check that only an agent allows.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct HttpOptions {
    /// Empty: GET.
    pub method: String,
    pub headers: BTreeMap<String, Vec<String>>,
    pub body: String,
    pub follows_redirects: bool,
}

pub(super) struct CheckRequest {
    /// The target of this request, and its options for TLS.
    pub check: Check,
    uri: Uri,
    method: Method,
    headers: HeaderMap,
    body: Bytes,
}

impl fmt::Debug for HttpOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpOptions").field("method", &self.method).finish_non_exhaustive()
    }
}

impl HttpOptions {
    /// The method and the headers. The error says why HTTP does not allow them.
    pub fn head(&self) -> Result<(Method, HeaderMap), String> {
        let method = if self.method.is_empty() { "GET".to_owned() } else { self.method.to_ascii_uppercase() };
        let method = method.parse().map_err(|_| format!("Method {method:?} is no method of HTTP, such as POST"))?;
        if self.headers.values().flatten().count() > HEADERS_MAX {
            return Err(format!("a check has at most {HEADERS_MAX} headers"));
        }
        let mut headers = HeaderMap::new();
        for (written, values) in &self.headers {
            let name: HeaderName = written.parse().map_err(|_| "the name of a Header is one word, without a colon")?;
            for value in values {
                let value = HeaderValue::from_str(value.trim());
                headers.append(&name, value.map_err(|_| format!("Header {written} has a control character"))?);
            }
        }
        // The body decides these.
        headers.remove(CONTENT_LENGTH);
        headers.remove(TRANSFER_ENCODING);
        Ok((method, headers))
    }
}

impl CheckRequest {
    pub fn new(check: &Check, options: &HttpOptions) -> Result<Self, String> {
        let (method, headers) = options.head()?;
        let (uri, body) = (uri_of(check)?, options.body.clone().into());
        Ok(Self { check: check.clone(), uri, method, headers, body })
    }

    pub fn has_tls(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    pub fn build(&self) -> Result<Request<Full<Bytes>>, String> {
        let authority = self.uri.authority().ok_or("the URL names no host")?;
        let query = self.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut builder = Request::builder()
            .method(self.method.clone())
            .uri(format!("{}{query}", self.uri.path()))
            .header(HOST, authority.as_str())
            .header(USER_AGENT, AGENT)
            .header(ACCEPT, ACCEPTED)
            .header(CONNECTION, "close");
        // Some servers refuse a POST without a length, even an empty one.
        if !self.method.is_safe() {
            builder = builder.header(CONTENT_LENGTH, self.body.len());
        }
        let mut request = builder.body(Full::new(self.body.clone())).map_err(|error| error.to_string())?;
        request.headers_mut().extend(self.headers.clone());
        Ok(request)
    }

    /// Becomes the request that `answer` asks for. False: the answer is no redirect.
    pub fn follow(&mut self, answer: &Parts) -> Result<bool, String> {
        let keeps_method = match answer.status.as_u16() {
            301..=303 => self.method == Method::HEAD,
            307 | 308 => true,
            _ => return Ok(false),
        };
        let unusable = || format!("HTTP {} without a usable Location", answer.status);
        let location = answer.headers.get(LOCATION).and_then(|value| std::str::from_utf8(value.as_bytes()).ok());
        let mut next = Check { http: Some(resolve(&self.uri, location.ok_or_else(unusable)?)), ..Check::default() };
        next.fill_defaults();
        next.check().map_err(|_| unusable())?;
        let (uri, had_tls) = (uri_of(&next)?, self.has_tls());
        let is_same_host = uri.host().zip(self.uri.host()).is_some_and(|(new, old)| new.eq_ignore_ascii_case(old));
        let is_same_server = uri.scheme() == self.uri.scheme() && next.address() == self.check.address();
        (self.uri, self.check.http) = (uri, next.http);
        let is_upgrade = is_same_host && !had_tls && self.has_tls();
        if !is_same_server && !is_upgrade {
            self.headers.clear();
        }
        if !is_same_host {
            self.check.tls_server_name.clear();
        }
        if !keeps_method {
            (self.method, self.body) = (Method::GET, Bytes::new());
        }
        Ok(true)
    }
}

fn uri_of(check: &Check) -> Result<Uri, String> {
    check.http.as_deref().unwrap_or_default().parse().map_err(|error| format!("the URL is none: {error}"))
}

/// Percent-encodes the characters that people write in a URL, but a request may not have.
pub fn escape_url(url: &str) -> String {
    let query_at = url.find('?').unwrap_or(url.len());
    let escaped = |(at, byte): (usize, u8)| {
        let is_wrong = !byte.is_ascii() || b" \"<>".contains(&byte) || at < query_at && b"\\^`{|}".contains(&byte);
        if is_wrong { format!("%{byte:02X}") } else { char::from(byte).to_string() }
    };
    url.bytes().enumerate().map(escaped).collect()
}

/// The URL that `location` means in an answer to `base` (RFC 3986, 5.2).
fn resolve(base: &Uri, location: &str) -> String {
    let location = escape_url(location.split('#').next().unwrap_or_default());
    let (path, query) = location.split_at(location.find('?').unwrap_or(location.len()));
    let scheme = base.scheme_str().unwrap_or_default();
    let path = match path.split('/').next() {
        Some(first) if first.contains(':') => return location,
        _ if path.starts_with("//") => return format!("{scheme}:{location}"),
        _ if path.starts_with('/') => path.to_owned(),
        _ if path.is_empty() => base.path().to_owned(),
        _ => format!("{}/{path}", base.path().rsplit_once('/').unwrap_or_default().0),
    };
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => segments.truncate(segments.len().saturating_sub(1)),
            _ => segments.push(segment),
        }
    }
    if matches!(path.rsplit('/').next(), Some("." | "..")) {
        segments.push("");
    }
    format!("{scheme}://{}/{}{query}", base.authority().map_or("", http::uri::Authority::as_str), segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redirected(url: &str, location: &str) -> Result<(String, bool), String> {
        let options = HttpOptions { headers: [("a".to_owned(), vec!["b".to_owned()])].into(), ..Default::default() };
        let mut request = CheckRequest::new(&Check { http: Some(url.to_owned()), ..Check::default() }, &options)?;
        let answer = http::Response::builder().status(302).header(LOCATION, location).body(()).unwrap();
        assert!(request.follow(&answer.into_parts().0)?);
        Ok((request.uri.to_string(), request.build()?.headers().contains_key("a")))
    }

    #[test]
    fn a_redirect_keeps_the_headers_only_for_the_same_server() {
        for (location, url, has_headers) in [
            ("/x y#z", "http://h/x%20y", true),
            ("x?to=http://b/", "http://h/a/x?to=http://b/", true),
            ("?n", "http://h/a/b?n", true),
            ("../../x/./y/..", "http://h/x/", true),
            ("http://h:80/x", "http://h:80/x", true),
            ("https://h:8443/", "https://h:8443/", true),
            ("//h:81/x", "http://h:81/x", false),
            ("https://other/", "https://other/", false),
        ] {
            assert_eq!(redirected("http://h/a/b?q", location), Ok((url.to_owned(), has_headers)));
        }
        assert_eq!(redirected("https://h/", "http://h:443/"), Ok(("http://h:443/".to_owned(), false)));
        for wrong in ["ftp://h/", "http://a:b@h/", "http://h:99999/", "http://"] {
            assert_eq!(redirected("http://h/", wrong).unwrap_err(), "HTTP 302 Found without a usable Location");
        }
    }
}
