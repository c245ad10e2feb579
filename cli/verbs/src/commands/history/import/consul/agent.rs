//! Reads JSON from an agent of Consul.
//!
//! Invariants:
//! - Only the address of `--from` gets the token, and without TLS the proxy of `HTTP_PROXY`. A redirect is not followed.
//! - An answer that ACLs have cut is refused, because `--overwrite` would delete the hidden keys.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode};
use quorate::Tls;
use quorate_base::net::outbound::{self, SendFailure, SendLimits};
use serde::de::DeserializeOwned;

use super::super::access::{ConnectFault, NO_ANSWER, Server};
use crate::failure::Failure;
use crate::output::byte_count;
use crate::provenance::Provenance;
use crate::render::short_value;

const DEFAULT_PORT: u16 = 8500;
/// Consul sends all keys in one answer. It keeps them in memory, so few clusters have more.
pub const JSON_BYTES_MAX: usize = 1 << 30;

const NEEDS_TOKEN: &str =
    "name a token that may read all keys, sessions, nodes and services in --from-token-file or CONSUL_HTTP_TOKEN";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentUrl {
    server: Server,
    /// `None`: the URL has no scheme.
    is_https: Option<bool>,
}

pub struct Agent {
    server: Server,
    tls: Option<Tls>,
    token: Option<HeaderValue>,
    /// Bounds the wait for a connection, and for each part of an answer.
    timeout: Duration,
}

impl AgentUrl {
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (is_https, default_port, rest) = match text.split_once("://") {
            None => (None, DEFAULT_PORT, text),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (Some(false), 80, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (Some(true), 443, rest),
            Some(_) => return Err("use http:// or https://; --file reads the output of `consul kv export`".to_owned()),
        };
        if rest.contains('@') {
            return Err("give the token with --from-token-file or CONSUL_HTTP_TOKEN".to_owned());
        }
        let server = Server::parse(rest.trim_end_matches('/'), default_port);
        let server = server.ok_or("write the address of one agent without a path, as in http://10.0.0.5:8500")?;
        Ok(Self { server, is_https })
    }
}

impl Agent {
    /// `tls` is set if a flag asks for TLS.
    pub fn new(url: &AgentUrl, tls: Option<Tls>, token: Option<&str>, timeout: Duration) -> Result<Self, Failure> {
        if url.is_https == Some(false) && tls.is_some() {
            return Err(Failure::Usage("--from begins with http://, but other flags ask for TLS; use https://".into()));
        }
        let token = token.map(|token| HeaderValue::from_str(token.trim())).transpose();
        let token = token.map_err(|_| Failure::Usage("the token of Consul is not plain text".to_owned()))?;
        let tls = tls.or_else(|| (url.is_https == Some(true)).then(Tls::new));
        Ok(Self { server: url.server.clone(), tls, token, timeout })
    }

    /// Reads a list or a map. `path` is the part after `/v1/`. Consul answers 404 for an empty list of keys.
    pub async fn get<T: DeserializeOwned + Default>(&self, path: &str) -> Result<T, Failure> {
        let (head, body) = self.exchange(path).await?.into_parts();
        let (said, at) = (|| short_value(body.trim_ascii()), self.name());
        let is_cut = head.headers.get("x-consul-results-filtered-by-acls").is_some_and(|value| value == "true");
        match head.status {
            _ if is_cut => Err(Failure::Denied(format!("{at} hides a part of /v1/{path}; {NEEDS_TOKEN}"))),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err(Failure::Denied(format!("{at}: {}; {NEEDS_TOKEN}", said())))
            }
            StatusCode::BAD_REQUEST if said().contains("HTTPS") => {
                Err(Failure::Unavailable(format!("{at} speaks TLS; use https://, and name its CA with --from-ca")))
            }
            status if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                Err(Failure::Unavailable(format!("{at} answers {status}: {}", said())))
            }
            StatusCode::NOT_FOUND if head.headers.contains_key("x-consul-index") => Ok(T::default()),
            StatusCode::OK => match serde_json::from_slice::<Option<T>>(&body) {
                Ok(answer) => Ok(answer.unwrap_or_default()),
                Err(error) => {
                    Err(self.not_consul(&format!("the answer to /v1/{path} is not Consul's: {}", json_fault(&error))))
                }
            },
            status => Err(self.not_consul(&format!("the answer to /v1/{path} is {status}"))),
        }
    }

    /// Consul keeps no times. A token that may not read the agent leaves more facts unknown.
    pub async fn provenance(&self, index: i64) -> Provenance {
        let own = self.get::<serde_json::Value>("agent/self").await;
        let is_denied = matches!(own, Err(Failure::Denied(_)));
        let own = own.unwrap_or_default();
        Provenance {
            source: format!("Consul at {}", self.server),
            cluster: own["Config"]["Datacenter"].as_str().map(str::to_owned),
            revision: Some(index).filter(|index| *index > 0),
            last_write_ms: None,
            has_access_control: own["Stats"]["consul"]["acl"]
                .as_str()
                .map(|acl| acl == "enabled")
                .or(is_denied.then_some(true)),
        }
    }

    fn url(&self, path: &str) -> String {
        format!("{}://{}/v1/{path}", if self.tls.is_some() { "https" } else { "http" }, self.server)
    }

    /// The sender of an answer or a failure.
    fn name(&self) -> String {
        let has_proxy = self.url("").parse().is_ok_and(|url| outbound::has_proxy(&url));
        format!("Consul at {}{}", self.server, if has_proxy { " or its proxy (NO_PROXY avoids that)" } else { "" })
    }

    fn not_consul(&self, cause: &str) -> Failure {
        Failure::Failed(format!("{}: {cause}; check that --from names Consul's HTTP port", self.name()))
    }

    async fn exchange(&self, path: &str) -> Result<Response<Bytes>, Failure> {
        let tls = self.tls.as_ref().map(Tls::for_http_client).transpose();
        let tls = tls.map_err(|error| Failure::Usage(error.to_string()))?;
        let mut request = Request::get(self.url(path));
        if let Some(token) = &self.token {
            request = request.header("x-consul-token", token);
        }
        let request = request.body(Bytes::new()).map_err(|error| Failure::Usage(format!("--from: {error}")))?;
        let limits =
            SendLimits { connect_within: self.timeout, silence_max: self.timeout, answer_bytes_max: JSON_BYTES_MAX };
        outbound::send(request, tls, limits).await.map_err(|failure| match failure {
            SendFailure::Unreachable { cause, .. } | SendFailure::Broken { cause, .. } => self.unreachable(&cause),
            SendFailure::Proxy { .. } => Failure::Unavailable(failure.to_string()),
            SendFailure::Untrusted { cause, .. } => self.unreachable(&Tls::explain(cause)),
            SendFailure::Silent { .. } => Failure::Unavailable(format!("{}: {NO_ANSWER}", self.name())),
            SendFailure::TooLarge { .. } => too_large(&format!("the answer of Consul at {}", self.server)),
        })
    }

    /// The cause of a failed connection, with the flag that removes it.
    fn unreachable(&self, text: &str) -> Failure {
        let advice = match ConnectFault::of(text) {
            Some(ConnectFault::NoServer) => "check --from, and its port",
            _ if self.tls.is_none() => "check that it is Consul's HTTP port. For TLS, use https:// and --from-ca",
            Some(ConnectFault::UnknownCa) => "name Consul's CA with --from-ca",
            Some(ConnectFault::OtherName) => "write such a name in --from, or in --from-server-name",
            Some(ConnectFault::NoTls) => "name Consul's HTTPS port, or use http:// without --from-ca and --from-cert",
            Some(ConnectFault::ClientCertificate) => "name a valid client certificate with --from-cert and --from-key",
            None => "check --from, and that Consul accepts the certificate of --from-cert",
        };
        let cause = text.split(';').next().unwrap_or_default();
        Failure::Unavailable(format!("{}: {cause}; {advice}", self.name()))
    }
}

/// The place and the cause of a fault. For a wrong type, the parser's own message quotes the value.
pub fn json_fault(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let cause = match message.rsplit_once(" at line ") {
        Some((cause, _)) if !error.is_data() || cause.starts_with("missing field") => cause,
        _ => "a value has the wrong type, or a field is repeated",
    };
    format!("line {} column {}: {cause}", error.line(), error.column())
}

pub fn too_large(what: &str) -> Failure {
    Failure::Failed(format!(
        "{what} has more than {}; export the keys by prefix, and send each file to the Consul port with `consul kv import`",
        byte_count(JSON_BYTES_MAX as u64)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_read_as_people_write_it_or_refused_with_the_remedy() {
        let parsed = |text| AgentUrl::parse(text).map(|url| (url.server.to_string(), url.is_https));
        assert_eq!(parsed(" consul "), Ok(("consul:8500".to_owned(), None)));
        assert_eq!(parsed("HTTP://10.0.0.5:8500/"), Ok(("10.0.0.5:8500".to_owned(), Some(false))));
        assert_eq!(parsed("https://[fd00::1]"), Ok(("[fd00::1]:443".to_owned(), Some(true))));
        for (text, remedy) in [
            ("", "one agent"),
            ("a:8500,b:8500", "one agent"),
            ("http://a:8500/ui/dc1", "without a path"),
            ("unix:///run/consul.sock", "http://"),
            ("http://ann:secret@a", "--from-token-file"),
        ] {
            assert!(parsed(text).unwrap_err().contains(remedy), "{text}");
        }
    }
}
