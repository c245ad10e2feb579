//! A health check in the document of its instance, with its latest result.
//!
//! Invariants:
//! - A check that passed [`Check::check`] has exactly one kind, or is only a result. All its numbers are within bounds.

use quorate_base::net::web::without_credentials;
use quorate_proto::v1;
use serde::{Deserialize, Serialize};

use super::document::{Health, NOTE_BYTES_MAX, check_address, check_note, note, text};
use super::written::{Fields, Form};

const INTERVAL_MS: std::ops::RangeInclusive<u64> = 1_000..=86_400_000;
const INTERVAL_DEFAULT_MS: u64 = 10_000;
const TIMEOUT_MIN_MS: u64 = 100;
/// A member makes a bounded number of checks at a time, so checks without an answer must not delay the others for long.
const TIMEOUT_MAX_MS: u64 = 60_000;
const TIMEOUT_DEFAULT_MS: u64 = 5_000;
const IN_A_ROW_MAX: u32 = 100;
const FAILURES_DEFAULT: u32 = 3;
const REMOVE_AFTER_MIN_MS: u64 = 10_000;
const TARGET_BYTES_MAX: usize = 2_048;
const WORD_BYTES_MAX: usize = 64;
const ID_BYTES_MAX: usize = 1_024;
/// The note of a check that was never made.
pub const NOT_CHECKED: &str = "not checked yet";

/// The known fields of a check.
pub const FIELDS: &Fields = &[
    ("http", Form::Text),
    ("tcp", Form::Text),
    ("grpc", Form::Text),
    ("ttl_ms", Form::Number(u64::MAX)),
    ("interval_ms", Form::Number(u64::MAX)),
    ("timeout_ms", Form::Number(u64::MAX)),
    ("passes", Form::Number(u32::MAX as u64)),
    ("failures", Form::Number(u32::MAX as u64)),
    ("remove_after_ms", Form::Number(u64::MAX)),
    ("status", Form::Word),
    ("note", Form::Text),
    ("id", Form::Added(&Form::Text)),
    ("name", Form::Added(&Form::Text)),
    ("notes", Form::Added(&Form::Text)),
    ("tls_skip_verify", Form::Added(&Form::Flag)),
    ("tls_server_name", Form::Added(&Form::Text)),
    ("grpc_tls", Form::Added(&Form::Flag)),
    ("result_of", Form::Added(&Form::Text)),
    ("silent", Form::Added(&Form::Flag)),
    ("encrypted_query", Form::Added(&Form::Text)),
];

/// Numbers that are 0 or absent mean their defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Check {
    /// Unique within the instance, unless it is empty. A report names a TTL check by it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// A description for people. `note` is the reason for the latest result.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub notes: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// The query of `http`, which only the members can read. It may have a token.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub encrypted_query: String,
    /// Connect to this `host:port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tcp: Option<String>,
    /// `host:port` or `host:port/service`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc: Option<String>,
    /// The instance must report at least this often.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The check is only a result, which members never change. The word says how an agent makes it, such as `script`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result_of: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tls_skip_verify: bool,
    /// The name in the certificate. Empty: the host of the check.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub tls_server_name: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub grpc_tls: bool,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    /// The successes in a row after which the check passes.
    pub passes: u32,
    /// The failures in a row after which the check is critical.
    pub failures: u32,
    /// The instance is removed when the check has been critical for this long. 0: never.
    pub remove_after_ms: u64,
    #[serde(default = "critical")]
    pub status: Health,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// The check was not critical, and then got no answer or no report. It passes while its service is protected.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind<'a> {
    Http(&'a str),
    /// Connect to this `host:port`.
    Tcp(&'a str),
    /// Ask the gRPC health service at `host:port`.
    Grpc {
        target: &'a str,
        /// Empty: the health of the whole server.
        service: &'a str,
    },
    /// The instance must report within this many ms.
    Ttl(u64),
}

fn critical() -> Health {
    Health::Critical
}

impl Check {
    /// The word in `result_of` if the sender has named none.
    pub const EXTERNAL: &'static str = "external";

    /// A check that is only a result.
    pub fn result(id: String, status: Health) -> Self {
        let mut check = Self { id, status, result_of: Some(Self::EXTERNAL.to_owned()), ..Self::default() };
        check.fill_defaults();
        check
    }

    pub fn from_wire(wire: v1::HealthCheck) -> Self {
        use v1::health_check::Kind as Wire;
        let mut check = Self {
            id: wire.id,
            name: wire.name,
            notes: wire.notes,
            tls_skip_verify: wire.tls_skip_verify,
            tls_server_name: wire.tls_server_name,
            grpc_tls: wire.grpc_tls,
            interval_ms: wire.interval_ms,
            timeout_ms: wire.timeout_ms,
            passes: wire.passes,
            failures: wire.failures,
            remove_after_ms: wire.remove_after_ms,
            status: Health::Critical,
            note: NOT_CHECKED.to_owned(),
            ..Self::default()
        };
        match wire.kind {
            None => {}
            Some(Wire::Http(url)) => check.http = Some(url),
            Some(Wire::Tcp(target)) => check.tcp = Some(target),
            Some(Wire::Grpc(target)) => check.grpc = Some(target),
            Some(Wire::TtlMs(ttl_ms)) => check.ttl_ms = Some(ttl_ms),
        }
        check.fill_defaults();
        check
    }

    pub fn to_wire(&self) -> v1::HealthCheck {
        use v1::health_check::Kind as Wire;
        let kind = [
            self.shown_url().map(|url| Wire::Http(url.to_owned())),
            self.tcp.clone().map(Wire::Tcp),
            self.grpc.clone().map(Wire::Grpc),
            self.ttl_ms.map(Wire::TtlMs),
        ];
        v1::HealthCheck {
            kind: kind.into_iter().flatten().next(),
            interval_ms: self.interval_ms,
            timeout_ms: self.timeout_ms,
            passes: self.passes,
            failures: self.failures,
            remove_after_ms: self.remove_after_ms,
            status: v1::Health::from(self.status).into(),
            note: self.note.clone(),
            id: self.id.clone(),
            name: self.name.clone(),
            notes: self.notes.clone(),
            tls_skip_verify: self.tls_skip_verify,
            tls_server_name: self.tls_server_name.clone(),
            grpc_tls: self.grpc_tls,
        }
    }

    /// The URL for the readers of the service. Its query may have a token.
    pub fn shown_url(&self) -> Option<&str> {
        self.http.as_deref()?.split('?').next()
    }

    pub fn kind(&self) -> Option<Kind<'_>> {
        match self {
            Self { http: Some(url), .. } => Some(Kind::Http(url)),
            Self { tcp: Some(target), .. } => Some(Kind::Tcp(target)),
            Self { grpc: Some(target), .. } => {
                let (target, service) = target.split_once('/').unwrap_or((target, ""));
                Some(Kind::Grpc { target, service })
            }
            Self { ttl_ms: Some(ttl_ms), .. } => Some(Kind::Ttl(*ttl_ms)),
            _ => None,
        }
    }

    /// The host and port that the check connects to. `None`: it waits for reports.
    pub fn address(&self) -> Option<(String, u16)> {
        let (host, port) = match self.kind()? {
            Kind::Http(url) => {
                let uri: http::Uri = url.parse().ok()?;
                let port = if uri.scheme_str() == Some("https") { 443 } else { 80 };
                (uri.host()?.to_owned(), uri.port_u16().unwrap_or(port))
            }
            Kind::Tcp(target) | Kind::Grpc { target, .. } => {
                let (host, port) = target.rsplit_once(':')?;
                (host.to_owned(), port.parse().ok()?)
            }
            Kind::Ttl(_) => return None,
        };
        // An IPv6 address has brackets.
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).map(str::to_owned);
        Some((bare.unwrap_or(host), port))
    }

    /// Whether both are the same check, whatever their results are.
    pub fn is_same(&self, other: &Self) -> bool {
        let bare =
            |check: &Self| Self { status: Health::Critical, note: String::new(), silent: false, ..check.clone() };
        bare(self) == bare(other)
    }

    /// The same, but the queries of their URLs may differ.
    pub fn is_same_but_for_query(&self, other: &Self) -> bool {
        let bare = |check: &Self| Self {
            http: check.shown_url().map(str::to_owned),
            encrypted_query: String::new(),
            ..check.clone()
        };
        bare(self).is_same(&bare(other))
    }

    pub fn fill_defaults(&mut self) {
        let or = |number: &mut u64, default| {
            if *number == 0 {
                *number = default;
            }
        };
        or(&mut self.interval_ms, INTERVAL_DEFAULT_MS);
        or(&mut self.timeout_ms, TIMEOUT_DEFAULT_MS.min(self.interval_ms));
        self.passes = self.passes.max(1);
        if self.failures == 0 {
            self.failures = FAILURES_DEFAULT;
        }
    }

    /// Brings numbers and texts for people within their bounds. Consul's clients know other bounds.
    pub fn clamp(&mut self) {
        let period = |ms: u64| ms.clamp(*INTERVAL_MS.start(), *INTERVAL_MS.end());
        self.fill_defaults();
        self.ttl_ms = self.ttl_ms.map(period);
        self.interval_ms = period(self.interval_ms);
        self.timeout_ms = self.timeout_ms.clamp(TIMEOUT_MIN_MS, TIMEOUT_MAX_MS).min(self.interval_ms);
        (self.passes, self.failures) = (self.passes.min(IN_A_ROW_MAX), self.failures.min(IN_A_ROW_MAX));
        if self.remove_after_ms > 0 {
            self.remove_after_ms = self.remove_after_ms.max(REMOVE_AFTER_MIN_MS);
        }
        self.cut_texts();
        self.note = note(&self.note);
    }

    /// Drops what is wrong in the fields that released versions ignore, so that their documents stay readable.
    pub fn mend_added_fields(&mut self) {
        self.cut_texts();
        if self.kind().is_some() {
            self.result_of = None;
        }
        if self.check_id().is_err() {
            self.id.clear();
        }
        if self.check_server_name().is_err() {
            self.tls_server_name.clear();
        }
    }

    fn cut_texts(&mut self) {
        for text in [&mut self.name, &mut self.notes] {
            text.truncate(text.floor_char_boundary(NOTE_BYTES_MAX));
        }
    }

    fn check_id(&self) -> Result<(), String> {
        text("the id of a check", &self.id, ID_BYTES_MAX)
    }

    fn check_server_name(&self) -> Result<(), String> {
        if self.tls_server_name.is_empty() {
            return Ok(());
        }
        check_address(&self.tls_server_name).map_err(|reason| format!("tls_server_name of a check: {reason}"))
    }

    /// Checks all bounds.
    pub fn check(&self) -> Result<(), String> {
        let kinds = [self.http.is_some(), self.tcp.is_some(), self.grpc.is_some(), self.ttl_ms.is_some()];
        if kinds.into_iter().filter(|kind| *kind).count() != usize::from(self.result_of.is_none()) {
            return Err("a check has exactly one of http, tcp, grpc and ttl_ms".to_owned());
        }
        if self.result_of.as_ref().is_some_and(|word| !(1..=WORD_BYTES_MAX).contains(&word.len())) {
            return Err(format!("the type of a check has 1 to {WORD_BYTES_MAX} bytes"));
        }
        match self.kind() {
            Some(Kind::Http(url)) => check_url(url)?,
            Some(Kind::Tcp(target) | Kind::Grpc { target, .. }) => check_target(target)?,
            Some(Kind::Ttl(ttl_ms)) if !INTERVAL_MS.contains(&ttl_ms) => {
                return Err(bounds("ttl_ms", ttl_ms, INTERVAL_MS));
            }
            _ => {}
        }
        if !INTERVAL_MS.contains(&self.interval_ms) {
            return Err(bounds("interval_ms", self.interval_ms, INTERVAL_MS));
        }
        let timeout_ms = TIMEOUT_MIN_MS..=TIMEOUT_MAX_MS.min(self.interval_ms);
        if !timeout_ms.contains(&self.timeout_ms) {
            return Err(bounds("timeout_ms", self.timeout_ms, timeout_ms));
        }
        for (what, count) in [("passes", self.passes), ("failures", self.failures)] {
            if !(1..=IN_A_ROW_MAX).contains(&count) {
                return Err(bounds(what, count.into(), 1..=IN_A_ROW_MAX.into()));
            }
        }
        if (1..REMOVE_AFTER_MIN_MS).contains(&self.remove_after_ms) {
            return Err(format!("remove_after_ms is 0, for never, or at least {REMOVE_AFTER_MIN_MS}"));
        }
        if self.status == Health::Maintenance {
            return Err("a check says passing, warning or critical".to_owned());
        }
        for (field, text) in [("name", &self.name), ("notes", &self.notes)] {
            check_note(text).map_err(|reason| format!("{field} of a check: {reason}"))?;
        }
        self.check_id().and_then(|()| self.check_server_name())
    }
}

fn bounds(what: &str, number: u64, bounds: std::ops::RangeInclusive<u64>) -> String {
    format!("{what} of a check is {} to {}, not {number}", bounds.start(), bounds.end())
}

fn check_url(url: &str) -> Result<(), String> {
    let wrong = |reason: &str| Err(format!("the URL {:?} of a check {reason}", note(&without_credentials(url))));
    if url.len() > TARGET_BYTES_MAX {
        return wrong("is too long");
    }
    let Ok(uri) = url.parse::<http::Uri>() else { return wrong("is no URL") };
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        return wrong("does not begin with http:// or https://");
    }
    let Some(authority) = uri.authority() else { return wrong("names no host") };
    if authority.as_str().contains('@') || authority.host().is_empty() {
        return wrong("has a user, or no host");
    }
    // The library accepts a port that is too large and then reports none, so the default port would be checked.
    let port = authority.as_str().strip_prefix(authority.host()).unwrap_or_default();
    if port.len() > 1 && authority.port_u16().is_none_or(|port| port == 0) {
        return wrong("has a port that is none; there are 1 to 65535");
    }
    Ok(())
}

/// `host:port`.
fn check_target(target: &str) -> Result<(), String> {
    let wrong = || Err(format!("the target {:?} of a check is not host:port", note(&without_credentials(target))));
    let Some((host, port)) = target.rsplit_once(':') else { return wrong() };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    let plain = !host.is_empty() && host.len() <= TARGET_BYTES_MAX && (bracketed || !host.contains(':'));
    match port.parse::<u16>() {
        Ok(port) if port > 0 && plain => Ok(()),
        _ => wrong(),
    }
}
