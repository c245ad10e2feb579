//! The routes that the door serves, and the reasons for those that it refuses.
//!
//! Invariants:
//! - A path is split before it is decoded, so an id may have `%2F`. Empty segments do not count.
//! - An unknown route gets 501. After 404, a client would register again and again.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;
use quorate_base::telemetry::requests::MethodKind;
use quorate_member::{KnownMethod, Login, Member, Method};

use crate::error::EurekaError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EurekaAction {
    Register,
    Heartbeat,
    Cancel,
    SetOverride,
    EndOverride,
    SetMetadata,
    Applications,
    Delta,
    Application,
    Instance,
    InstanceById,
    Vip,
    SecureVip,
}

/// The verb, the path after the prefix, and the name in the metrics and the audit log. The first row that fits counts.
const ROUTES: [(&str, &[&str], &str, EurekaAction); 13] = [
    ("PUT", &["apps", "*", "*"], "heartbeat", EurekaAction::Heartbeat),
    ("GET", &["apps", "delta"], "delta", EurekaAction::Delta),
    ("GET", &["apps"], "applications", EurekaAction::Applications),
    ("GET", &["apps", "*"], "application", EurekaAction::Application),
    ("GET", &["apps", "*", "*"], "instance", EurekaAction::Instance),
    ("GET", &["instances", "*"], "instance-by-id", EurekaAction::InstanceById),
    ("GET", &["vips", "*"], "vip", EurekaAction::Vip),
    ("GET", &["svips", "*"], "secure-vip", EurekaAction::SecureVip),
    ("POST", &["apps", "*"], "register", EurekaAction::Register),
    ("DELETE", &["apps", "*", "*"], "cancel", EurekaAction::Cancel),
    ("PUT", &["apps", "*", "*", "status"], "set-override", EurekaAction::SetOverride),
    ("DELETE", &["apps", "*", "*", "status"], "end-override", EurekaAction::EndOverride),
    ("PUT", &["apps", "*", "*", "metadata"], "set-metadata", EurekaAction::SetMetadata),
];
/// One more than the longest route has with its prefix.
const SEGMENTS_MAX: usize = 7;

pub(crate) struct EurekaRoutes {
    /// In the order of [`ROUTES`].
    methods: Vec<KnownMethod>,
    pub login: KnownMethod,
    pub unrouted: KnownMethod,
}

pub(crate) struct EurekaRoute<'a> {
    pub action: EurekaAction,
    pub method: &'a KnownMethod,
    /// The decoded segments at the stars of the route. The others are empty.
    pub names: [Cow<'a, str>; 2],
}

impl EurekaRoutes {
    pub fn register(member: &Member) -> Self {
        let method = |name: &str| Method { kind: Some(MethodKind::Unary), ..Method::new(format!("/eureka/{name}")) };
        let methods = ROUTES.map(|(_, _, name, action)| {
            member.register(Method { renews: action == EurekaAction::Heartbeat, ..method(name) })
        });
        let open = |name| member.register(Method { login: Login::Ignored, ..method(name) });
        Self { methods: methods.into(), login: open("login"), unrouted: open("unsupported") }
    }

    pub fn find<'a>(&'a self, verb: &http::Method, path: &'a str) -> Result<EurekaRoute<'a>, EurekaError> {
        let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).take(SEGMENTS_MAX).collect();
        let (["eureka", "v2", rest @ ..] | ["eureka", rest @ ..]) = &segments[..] else {
            return Err(refusal(path, &[]));
        };
        let fitting = ROUTES.iter().zip(&self.methods).filter(|((_, pattern, ..), _)| {
            pattern.len() == rest.len() && pattern.iter().zip(rest).all(|(wanted, found)| ["*", found].contains(wanted))
        });
        let verb = if verb == http::Method::HEAD { "GET" } else { verb.as_str() };
        let Some((route, method)) = fitting.clone().find(|(route, _)| route.0 == verb) else {
            let mut verbs: Vec<_> = fitting.map(|(route, _)| route.0).collect();
            verbs.dedup();
            return Err(if verbs.is_empty() {
                refusal(path, rest)
            } else {
                EurekaError::wrong_verb(&verbs.join(", "))
            });
        };
        let decoded = |at: usize| {
            let name = percent_decode_str(rest.get(at).copied().unwrap_or_default()).decode_utf8();
            name.map_err(|_| EurekaError::invalid("the path is not UTF-8 after percent-decoding"))
        };
        Ok(EurekaRoute { action: route.3, method, names: [decoded(1)?, decoded(2)?] })
    }
}

fn refusal(path: &str, rest: &[&str]) -> EurekaError {
    let reason = match rest {
        ["peerreplication", ..] => "a member is no peer of Eureka's servers; remove it from their service URLs",
        ["asg", ..] => "Quorate knows no auto scaling groups; set the status of each instance",
        _ => "this port has apps, instances, vips and svips below /eureka/; the console is at /ui of the client port",
    };
    EurekaError::unsupported(format!("{path} is not supported: {reason}"))
}
