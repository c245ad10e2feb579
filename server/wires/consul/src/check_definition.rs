//! A check as clients define it: inside a service, or as the body of `agent/check/register`.
//!
//! Invariants:
//! - A check that Quorate cannot make as it is defined is refused.
//! - A target on localhost means the host of the instance, never a member.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quorate_services::probe::escape_url;
use quorate_services::{Check, Health};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::definition::{is_set, refuse_tenant, without_brackets};
use crate::listed::{MAINTENANCE_CHECK_PREFIX, NATIVE_CHECK_PREFIX, NODE_CHECK, NODE_MAINTENANCE_CHECK, status_word};
use crate::{Answered, ConsulError, GoDuration};

/// These three are Consul's.
const SCRIPT_TIMEOUT_DEFAULT_MS: u64 = 30_000;
const TIMEOUT_DEFAULT_MS: u64 = 10_000;
const REMOVE_AFTER_MIN_MS: u64 = 60_000;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "these are the fields of Consul")]
pub struct CheckDefinition {
    pub id: String,
    pub check_id: String,
    pub name: String,
    pub notes: String,
    pub service_id: String,
    pub status: String,
    pub ttl: GoDuration,
    pub http: String,
    pub tcp: String,
    pub grpc: String,
    pub interval: GoDuration,
    pub timeout: GoDuration,
    pub deregister_critical_service_after: GoDuration,
    pub success_before_passing: u32,
    pub failures_before_critical: u32,
    pub tls_skip_verify: bool,
    pub tls_server_name: String,
    pub grpc_use_tls: bool,
    // Only an agent reads these three.
    pub token: String,
    pub disable_redirects: bool,
    pub failures_before_warning: u32,
    // Members read the other fields only to refuse them.
    pub tcp_use_tls: bool,
    pub method: String,
    pub header: Value,
    pub body: Value,
    pub script: Value,
    pub args: Value,
    pub script_args: Value,
    pub docker_container_id: Value,
    pub os_service: Value,
    pub alias_node: Value,
    pub alias_service: Value,
    pub udp: Value,
    pub h2ping: Value,
    pub namespace: String,
    pub partition: String,
}

pub fn parse_status(word: &str) -> Result<Health, String> {
    let mut known = [Health::Passing, Health::Warning, Health::Critical].into_iter();
    let status = known.find(|status| status_word(*status).eq_ignore_ascii_case(word));
    status.ok_or_else(|| format!("Invalid check status: '{word}'; use passing, warning or critical"))
}

/// Rounds up, because 0 means that a duration is not set.
fn milliseconds(duration: &GoDuration) -> u64 {
    u64::try_from(duration.duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

fn first_filled<const N: usize>(texts: [&str; N]) -> String {
    texts.into_iter().find(|text| !text.is_empty()).unwrap_or_default().to_owned()
}

impl CheckDefinition {
    /// Whether a client has sent its empty structure in place of no check.
    pub fn is_blank(&self) -> bool {
        let texts =
            [&self.id, &self.check_id, &self.name, &self.notes, &self.status, &self.http, &self.tcp, &self.grpc];
        let times = [&self.ttl, &self.interval, &self.timeout, &self.deregister_critical_service_after];
        texts.iter().all(|text| text.is_empty())
            && times.iter().all(|time| time.duration.is_zero())
            && self.refuse_kind().is_ok()
            && self.script_field().is_none()
    }

    /// The id of the instance that `agent/check/register` adds this check to.
    pub fn owner(&self) -> Answered<&str> {
        if self.name.is_empty() {
            return Err(ConsulError::invalid("Missing check name"));
        }
        if self.service_id.is_empty() {
            return Err(ConsulError::invalid(
                "Invalid check: only `quorate agent` makes checks of a node; set ServiceID, or send results to catalog/register",
            ));
        }
        refuse_tenant(&self.namespace, &self.partition)?;
        Ok(&self.service_id)
    }

    pub fn own_id(&self) -> String {
        first_filled([&self.id, &self.check_id, &self.name])
    }

    /// The check as members make it. `address` is that of the instance.
    pub fn member_check(&self, address: &str) -> Answered<Check> {
        let head = self.head()?;
        if let Some(field) = self.script_field() {
            return Err(self.invalid(&format!(
                "{field} is set, but members run no programs; use `quorate agent`, or report to a TTL check"
            )));
        }
        self.probe(head, Some(address)).map_err(|reason| self.invalid(&reason))
    }

    /// The check as an agent makes it. A script has no target.
    pub fn local_check(&self) -> Answered<Check> {
        self.probe(self.head()?, None).map_err(|reason| self.invalid(&reason))
    }

    fn invalid(&self, reason: &str) -> ConsulError {
        ConsulError::invalid(format!("Invalid check: {reason} (check ID {:?})", self.own_id()))
    }

    /// The fields that all kinds of checks have.
    pub fn head(&self) -> Answered<Check> {
        let id = self.own_id();
        let is_reserved = [NODE_CHECK, NODE_MAINTENANCE_CHECK].contains(&id.as_str())
            || [MAINTENANCE_CHECK_PREFIX, NATIVE_CHECK_PREFIX].iter().any(|prefix| id.starts_with(prefix));
        if is_reserved {
            return Err(self.invalid("this ID has a fixed meaning; choose another"));
        }
        let status = match self.status.as_str() {
            "" => Health::Critical,
            word => parse_status(word).map_err(|reason| {
                ConsulError::invalid(reason).behind("Status for checks must 'passing', 'warning', 'critical'")
            })?,
        };
        let remove_after_ms = match milliseconds(&self.deregister_critical_service_after) {
            0 => 0,
            after_ms => after_ms.max(REMOVE_AFTER_MIN_MS),
        };
        Ok(Check {
            id,
            name: self.name.clone(),
            notes: self.notes.clone(),
            status,
            remove_after_ms,
            ..Check::default()
        })
    }

    fn script_field(&self) -> Option<&'static str> {
        let mut fields = [("Args", &self.args), ("ScriptArgs", &self.script_args)].into_iter();
        fields.find(|(_, value)| is_set(value)).map(|(field, _)| field)
    }

    fn refuse_kind(&self) -> Result<(), String> {
        let own_test = "Quorate does not make this kind of check";
        let fields = [
            ("Script", &self.script, "a program must be a list in Args, in a service file of an agent"),
            ("DockerContainerID", &self.docker_container_id, own_test),
            ("OSService", &self.os_service, own_test),
            ("AliasNode", &self.alias_node, own_test),
            ("AliasService", &self.alias_service, own_test),
            ("UDP", &self.udp, own_test),
            ("H2PING", &self.h2ping, own_test),
        ];
        fields.into_iter().find(|(_, value, _)| is_set(value)).map_or(Ok(()), |(field, _, cause)| {
            Err(format!("{field} is set, but {cause}; use HTTP, TCP or GRPC, or report to a TTL check"))
        })
    }

    /// With these fields, a caller could make members send any request.
    fn refuse_request_fields(&self) -> Result<(), String> {
        let has_method = !self.method.is_empty() && !self.method.eq_ignore_ascii_case("GET");
        let mut fields =
            [("Method", has_method), ("Header", is_set(&self.header)), ("Body", is_set(&self.body))].into_iter();
        fields.find(|(_, is_set)| *is_set).map_or(Ok(()), |(field, _)| {
            Err(format!("members send only a plain GET; leave out {field}, or use `quorate agent`"))
        })
    }

    /// The kind of the check, with its target and its numbers. Of several targets the first counts, as in Consul.
    /// `address` is `None` if the check is made on the instance's own host.
    fn probe(&self, head: Check, address: Option<&str>) -> Result<Check, String> {
        self.refuse_kind()?;
        let is_script = self.script_field().is_some();
        let timeout_default_ms = if is_script { SCRIPT_TIMEOUT_DEFAULT_MS } else { TIMEOUT_DEFAULT_MS };
        let (ttl_ms, interval_ms) = (milliseconds(&self.ttl), milliseconds(&self.interval));
        match (ttl_ms, interval_ms) {
            (1.., 0) => return Ok(Check { ttl_ms: Some(ttl_ms), ..head }),
            (1.., _) => return Err("Interval and TTL cannot both be specified; leave out one".to_owned()),
            _ => {}
        }
        let mut check = Check {
            interval_ms,
            timeout_ms: Some(milliseconds(&self.timeout)).filter(|ms| *ms > 0).unwrap_or(timeout_default_ms),
            passes: self.success_before_passing.max(1),
            failures: self.failures_before_critical.max(1),
            ..head
        };
        let target = first_filled([self.http.trim(), self.tcp.trim(), self.grpc.trim()]);
        if is_script && target.is_empty() && interval_ms > 0 {
            return Ok(check);
        }
        if target.is_empty() || interval_ms == 0 {
            let words = if target.is_empty() && !is_script {
                "TTL must be > 0 for TTL checks"
            } else {
                "Interval must be > 0 for Script, HTTP, or TCP checks"
            };
            return Err(format!("{words}; it needs TTL, or Interval with HTTP, TCP or GRPC"));
        }
        let (target, was_localhost) = reachable(&target, address);
        let has_tls = if !self.http.trim().is_empty() {
            if address.is_some() {
                self.refuse_request_fields()?;
            }
            // An agent follows redirects, which may lead to TLS.
            check.http.insert(escape_url(&target)).starts_with("https:") || address.is_none()
        } else if self.tcp.trim().is_empty() {
            (check.grpc, check.grpc_tls) = (Some(target), self.grpc_use_tls);
            self.grpc_use_tls
        } else if self.tcp_use_tls {
            return Err("a TCP check only connects; leave out TCPUseTLS, or use HTTP".to_owned());
        } else {
            check.tcp = Some(target);
            false
        };
        if has_tls {
            check.tls_skip_verify = self.tls_skip_verify;
            // The certificate is for the name in the definition.
            check.tls_server_name = first_filled([&self.tls_server_name, if was_localhost { "localhost" } else { "" }]);
        }
        Ok(check)
    }
}

/// Rewrites a URL or `host:port/…`, and says whether it named `localhost`. Consul's agent runs beside the instance, so a
/// member on another host connects to `address` instead. Go reads a missing or unspecified host as loopback.
fn reachable(target: &str, address: Option<&str>) -> (String, bool) {
    let (scheme, rest) = target.split_at(target.find("://").map_or(0, |at| at + "://".len()));
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let port_at = authority.rfind(':').filter(|_| !authority.ends_with(']')).unwrap_or(authority.len());
    let (written, port) = authority.split_at(port_at);
    // Fabio also puts IPv4 addresses in brackets.
    let host = without_brackets(written);
    let is_localhost = host.trim_end_matches('.').eq_ignore_ascii_case("localhost");
    let is_own = |ip: IpAddr| ip.is_unspecified() || ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST;
    let is_local = is_localhost || host.is_empty() && !port.is_empty() || host.parse().is_ok_and(is_own);
    let host = match address {
        Some(address) if is_local => address,
        None if is_local && !is_localhost && host.contains(':') => "::1",
        None if is_local && !is_localhost => "127.0.0.1",
        _ => host,
    };
    let scheme = scheme.to_ascii_lowercase();
    let target = match host.parse::<Ipv6Addr>() {
        Ok(_) => format!("{scheme}[{host}]{port}{path}"),
        Err(_) => format!("{scheme}{host}{port}{path}"),
    };
    (target, is_localhost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_on_localhost_gets_the_address_of_the_instance() {
        for (target, address, wanted) in [
            ("http://localhost:80/a?b=localhost", "10.0.0.7", "http://10.0.0.7:80/a?b=localhost"),
            ("HTTPS://LocalHost./A", "web.example", "https://web.example/A"),
            ("http://127.0.0.1?a=b:c", "fd00::7", "http://[fd00::7]?a=b:c"),
            ("http://[::1]/", "10.0.0.7", "http://10.0.0.7/"),
            ("[::]:80", "10.0.0.7", "10.0.0.7:80"),
            ("0.0.0.0:80/shop.Cart", "10.0.0.7", "10.0.0.7:80/shop.Cart"),
            (":80", "fd00::7", "[fd00::7]:80"),
            ("http://[10.0.0.8]:80/health", "10.0.0.7", "http://10.0.0.8:80/health"),
        ] {
            assert_eq!(reachable(target, Some(address)).0, wanted);
        }
        for other in ["http://[fd00::8]:80/", "localhost.example:80", "127.0.0.2:80", "http:///", "ü", "http://a:b@c/"]
        {
            assert_eq!(reachable(other, Some("10.0.0.7")), (other.to_owned(), false));
        }
    }

    #[test]
    fn a_check_has_the_defaults_of_consul() {
        let check = |body: &str| {
            let definition: CheckDefinition = crate::lenient::decode(body.as_bytes()).unwrap();
            definition.member_check("10.0.0.7").unwrap()
        };
        let https = check(r#"{"HTTP":"https://localhost/","Interval":"1m","DeregisterCriticalServiceAfter":"1s"}"#);
        assert_eq!((https.timeout_ms, https.failures, https.remove_after_ms), (10_000, 1, 60_000));
        assert_eq!((https.status, https.tls_server_name.as_str()), (Health::Critical, "localhost"));
        let grpc = check(r#"{"GRPC":"a:1/b","GRPCUseTLS":true,"TLSSkipVerify":true,"TLSServerName":"c","Interval":1}"#);
        assert!(grpc.grpc_tls && grpc.tls_skip_verify && grpc.tls_server_name == "c", "{grpc:?}");
        assert_eq!((grpc.grpc.as_deref(), grpc.interval_ms, grpc.remove_after_ms), (Some("a:1/b"), 1, 0));
    }
}
