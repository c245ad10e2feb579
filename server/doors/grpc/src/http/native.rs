//! `/v1/…`: the native API. Common calls have short paths, such as `GET /v1/keys/config/db`. Every call also takes a POST
//! with its request as JSON, such as `/v1/kv/txn`.
//!
//! Invariants:
//! - A GET changes nothing.
//! - A name in the query that the call does not know is refused. A misspelt precondition must not be ignored.
//! - A path with an empty segment, as an empty shell variable makes it, never leads to another key.

pub mod routes;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use percent_encoding::percent_decode_str;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use quorate_base::inbound::descriptors;
use quorate_base::runtime::chance;
use quorate_proto::v1;
use quorate_proto::v1::error_detail::{Happened, Kind};
use quorate_proto::v1::watch_end::Reason;
use tonic::body::Body;
use tonic::{Code, Status};

use super::json::{self, Style};
use super::status::failure;
use super::transcoder::{lines, only};
use super::{Gateway, not_allowed, query, response, whole};
use crate::answers::errors::Refusal;
use routes::{ROUTES, Route, Shape};

pub const PACKAGE: &str = "quorate.v1";
/// Names in a query that choose a route or a scope, and are no fields.
const FLAGS: [&str; 6] = ["watch", "recursive", "list", "raw", "history", "log"];

/// The values of the `{names}` in a path.
type Segments = Vec<(&'static str, Bytes)>;

/// `path` is the part after `/v1/`.
pub async fn serve(gateway: &Gateway, path: &str, head: &Parts, body: Body) -> Response<Body> {
    let (mut flags, mut fields) = (Vec::new(), query(head));
    fields.retain(|(name, value)| {
        let flag = FLAGS.iter().find(|flag| name == *flag);
        flags.extend(flag.filter(|_| !["false", "0"].contains(&value.to_ascii_lowercase().as_str())).copied());
        flag.is_none()
    });
    let verb = if head.method == Method::HEAD { "GET" } else { head.method.as_str() };
    let ends_with_slash = path == "keys" || path.starts_with("keys/") && path.ends_with('/');
    if verb == "GET" && ends_with_slash && !flags.contains(&"log") {
        flags.push(if flags.contains(&"watch") || flags.contains(&"recursive") { "recursive" } else { "list" });
    }
    let mut verbs = Vec::new();
    for (route, segments) in ROUTES.iter().filter_map(|route| Some((route, bind(route.path, path)?))) {
        if route.verb == verb && route.flag.is_none_or(|flag| flags.contains(&flag)) {
            let is_directory = verb == "GET" || fields.iter().any(|(name, _)| name == "sequential");
            if let Some(Err(refusal)) = path.strip_prefix("keys/").map(|key| check_key(key, verb, is_directory)) {
                return failure(&refusal.into(), Style::Native);
            }
            let asked = Asked { route, segments, fields, flags };
            return asked.serve(gateway, head, body).await.unwrap_or_else(|status| failure(&status, Style::Native));
        }
        verbs.push(route.verb);
    }
    verbs.dedup();
    match methods().find(|method| path_of(method) == path.trim_end_matches('/')) {
        Some(_) if verb != "POST" => not_allowed("POST"),
        Some(_) if head.uri.query().is_some_and(|query| !query.is_empty()) => {
            failure(&Refusal::invalid("this path takes all fields in its JSON body").into(), Style::Native)
        }
        Some(method) => gateway.transcode(&method, Style::Native, head, body).await,
        None if !verbs.is_empty() => not_allowed(&verbs.join(", ")),
        None => failure(&Status::not_found("there is no such path; /v1/openapi.json lists them"), Style::Native),
    }
}

/// All calls of the native API.
pub fn methods() -> impl Iterator<Item = MethodDescriptor> {
    descriptors::methods().filter(|method| method.parent_service().package_name() == PACKAGE)
}

/// The path of a call after `/v1/`, such as `lease/time-to-live`.
pub fn path_of(method: &MethodDescriptor) -> String {
    let mut path = method.parent_service().name().to_ascii_lowercase();
    for (at, letter) in method.name().char_indices() {
        path.extend(letter.is_ascii_uppercase().then_some(if at == 0 { '/' } else { '-' }));
        path.push(letter.to_ascii_lowercase());
    }
    path
}

/// Refuses a key with an empty segment. Its own first slash may stand in the path, except for a delete. The path of a
/// directory may end with a slash.
fn check_key(key: &str, verb: &str, is_directory: bool) -> Result<(), Refusal> {
    let is_ambiguous = key.starts_with('/') && verb == "DELETE" || key.ends_with('/') && !is_directory;
    if !is_ambiguous && !key.contains("//") {
        return Ok(());
    }
    let segments: Vec<&str> = key.split('/').filter(|segment| !segment.is_empty()).collect();
    let short = segments.join("/");
    let stored = percent_decode_str(&short).decode_utf8_lossy();
    let end = if is_directory && key.ends_with('/') && !short.is_empty() { "/" } else { "" };
    Err(Refusal::invalid(format!(
        "the path has an empty segment; version 0.2.0 took it for the key /{stored}, which is at /v1/keys/{short}{end}; \
         for a key that has the extra slash, write that slash as %2F"
    )))
}

/// `None`: the path does not fit the pattern.
fn bind(pattern: &'static str, mut path: &str) -> Option<Segments> {
    let decoded = |text: &str| percent_decode_str(text).collect::<Vec<u8>>().into();
    let mut segments = Vec::new();
    for part in pattern.split('/') {
        let (segment, rest) = path.split_once('/').unwrap_or((path, ""));
        match part.trim_matches(['{', '}']) {
            // A key is a path, so it begins with a slash and does not end with one.
            "key*" => return Some(vec![("key", decoded(&format!("/{}", path.trim_matches('/'))))]),
            "path*" => return Some(vec![("path", decoded(&format!("/{}", path.trim_matches('/'))))]),
            "name*" => return Some(vec![("name", decoded(path.trim_end_matches('/')))]),
            name if name != part && !segment.is_empty() => segments.push((name, decoded(segment))),
            _ if segment == part => {}
            _ => return None,
        }
        path = rest;
    }
    path.trim_matches('/').is_empty().then_some(segments)
}

/// A request with a short path.
struct Asked {
    route: &'static Route,
    segments: Segments,
    fields: Vec<(String, String)>,
    flags: Vec<&'static str>,
}

impl Asked {
    async fn serve(self, gateway: &Gateway, head: &Parts, body: Body) -> Result<Response<Body>, Status> {
        let method = descriptors::method(&format!("{PACKAGE}.{}", self.route.call));
        let method = method.ok_or_else(|| Refusal::internal("the route names no call"))?;
        let mut request = self.request(&method)?;
        if self.route.shape == Shape::BodyIsValue {
            let value = gateway.reader(&method, head, body).bytes().await?;
            if !value.is_empty() {
                set_once(&mut request, "value", value)?;
            }
        } else {
            json::read(&mut request, &gateway.reader(&method, head, body).document().await?, Style::Native)?;
        }
        self.complete(&mut request)?;
        let requests = stream::iter([request]);
        let answer = match self.route.shape {
            Shape::Stream => {
                let answers = gateway.call(&method, head, requests).await;
                let answers = answers.map(|answers| answers.map(|answer| end_as_refusal(answer?)).boxed());
                return Ok(lines(answers, Style::Native).await);
            }
            _ => only(gateway.call(&method, head, requests).await?).await?,
        };
        match self.route.shape {
            Shape::Needs(field) if !answer.has_field_by_name(field) => Err(self.missing()),
            Shape::RawValue => {
                let kv = answer.transcode_to::<v1::GetResponse>().ok().and_then(|answer| answer.kv);
                // Never a type that a browser would run as a page.
                Ok(response(StatusCode::OK, "application/octet-stream", whole(kv.ok_or_else(|| self.missing())?.value)))
            }
            _ => Ok(super::json(StatusCode::OK, &json::write(&answer, Style::Native))),
        }
    }

    /// The request with the fields of the route and the query.
    fn request(&self, method: &MethodDescriptor) -> Result<DynamicMessage, Refusal> {
        let mut request = DynamicMessage::new(method.input());
        let unused = self.flags.iter().filter(|flag| Some(**flag) != self.route.flag);
        let scope = unused.map(|flag| if *flag == "recursive" { ("scope", "subtree") } else { (*flag, "") });
        let given = self.fields.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        for (name, value) in self.route.fixed.iter().copied().chain(scope).chain(given) {
            json::assign(&mut request, name, value)?;
        }
        Ok(request)
    }

    /// Adds the fields of the path, and those that the caller may leave out.
    fn complete(&self, request: &mut DynamicMessage) -> Result<(), Refusal> {
        for (name, value) in &self.segments {
            match self.route.shape {
                Shape::Directory(field) => set_once(request, field, value.clone())?,
                Shape::Below => {
                    let directory = value.strip_suffix(b"/").unwrap_or(value);
                    // The next page has a `start` of its own.
                    if json::given(request, "start").is_none() {
                        set_once(request, "start", [directory, b"/"].concat().into())?;
                    }
                    set_once(request, "end", [directory, b"0"].concat().into())?;
                }
                // A shell variable without a value leads to this path.
                _ if *name == "key" && value == "/" && self.route.verb != "GET" => {
                    return Err(Refusal::invalid("the path names no key; write /v1/keys/KEY"));
                }
                _ => set_once(request, name, value.clone())?,
            }
        }
        // A caller with a lease must choose the id. Otherwise its repetition would wait behind its own first attempt, as
        // long as it renews the lease.
        let is_anonymous = ["acquire_id", "lease_id"].iter().all(|name| json::given(request, name).is_none());
        if self.route.shape == Shape::Acquire && is_anonymous {
            json::assign(request, "acquire_id", &format!("{:x}", chance::draw() | 1))?;
        }
        Ok(())
    }

    /// The refusal for an answer that lacks the thing in the path.
    fn missing(&self) -> Status {
        let (kind, text) = match self.route.path.split('/').next() {
            Some("leases") => (Kind::LeaseNotFound, "the lease does not exist, or has ended"),
            Some("locks") => (Kind::LockLost, "no holder has this token; the hold has ended before"),
            Some("hosts") => (Kind::KeyNotFound, "the host does not exist; /v1/hosts lists the hosts"),
            Some("elections") => (Kind::KeyNotFound, "the election has no leader"),
            _ => (Kind::KeyNotFound, "the key does not exist; a slash at the end of the path lists a directory"),
        };
        Refusal::new(Code::NotFound, kind, Happened::No, text).into()
    }
}

/// Sets a field, unless the query or the body has given it another value.
fn set_once(request: &mut DynamicMessage, name: &str, value: Bytes) -> Result<(), Refusal> {
    let before = json::given(request, name);
    json::assign_bytes(request, name, value)?;
    if before.is_some() && before != json::given(request, name) {
        return Err(Refusal::invalid(format!("the request has two values for {name}; give one")));
    }
    Ok(())
}

/// In gRPC, one stream has many watches, and the end of one is an ordinary answer. Here it is the only watch.
fn end_as_refusal(answer: DynamicMessage) -> Result<DynamicMessage, Status> {
    let end = answer.get_field_by_name("end").filter(|_| answer.has_field_by_name("end"));
    let Some(end) = end.and_then(|end| end.as_message()?.transcode_to::<v1::WatchEnd>().ok()) else {
        return Ok(answer);
    };
    let (code, kind) = match end.reason() {
        Reason::Compacted => (Code::OutOfRange, Kind::Compacted),
        Reason::Invalid | Reason::OtherCluster => (Code::InvalidArgument, Kind::InvalidArgument),
        Reason::PermissionDenied => (Code::PermissionDenied, Kind::PermissionDenied),
        Reason::Unavailable | Reason::Cancelled | Reason::Unspecified => (Code::Unavailable, Kind::MemberFailed),
    };
    let mut refusal = Refusal::new(code, kind, Happened::No, end.message);
    refusal.detail.compact_revision = end.compact_revision;
    Err(refusal.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_read_as_it_is_meant() {
        let bound =
            |pattern, path| bind(pattern, path).map(|all| all.into_iter().map(|(_, it)| it).collect::<Vec<_>>());
        assert_eq!(bound("keys/{key*}", "keys//a%20b/c/").unwrap(), ["/a b/c"]);
        assert_eq!(bound("keys/{key*}", "keys/%FF").unwrap(), [&b"/\xff"[..]]);
        assert_eq!(bound("keys/{key*}", "keys").unwrap(), ["/"]);
        assert_eq!(bound("locks/{name*}", "locks/%2Fjobs/nightly/").unwrap(), ["/jobs/nightly"]);
        assert_eq!(bound("services/{service}/{id}", "services/web/1/").unwrap(), ["web", "1"]);
        for other in ["services/web", "services/web/1/health", "service/web/1"] {
            assert_eq!(bound("services/{service}/{id}", other), None, "{other}");
        }
    }

    #[test]
    fn every_route_names_a_call_and_its_fields() {
        for route in ROUTES {
            let method = descriptors::method(&format!("{PACKAGE}.{}", route.call)).expect(route.call);
            let path: Vec<&str> =
                route.path.split('/').map(|part| if part.starts_with('{') { "1" } else { part }).collect();
            let segments = bind(route.path, &path.join("/")).unwrap();
            let asked = Asked { route, segments, fields: Vec::new(), flags: Vec::new() };
            asked.complete(&mut asked.request(&method).expect(route.about)).expect(route.about);
            if let Shape::Needs(field) = route.shape {
                assert!(method.output().get_field_by_name(field).is_some(), "{}", route.about);
            }
        }
    }
}
