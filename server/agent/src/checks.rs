//! Runs one check on the agent's own host: a probe, or a script.
//!
//! Invariants:
//! - A probe connects only to loopback and to the networks of its runner, also after a redirect.
//! - The output goes to the cluster. So that of a probe has no password, header, body or query of its request.
//! - Only a check from a file shows the body of an answer. Other callers must not read through the agent.

mod script;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use quorate_base::config::Networks;
use quorate_consul_wire::{CheckDefinition, decode_value, is_set};
use quorate_services::{Check, CheckNetworks, Health, HttpOptions, Outcome, Prober};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The cluster stores no longer note.
const OUTPUT_BYTES_MAX: usize = 1_024;
const LOOPBACK: [&str; 2] = ["127.0.0.0/8", "::1/128"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckAction {
    Probe { check: Box<Check>, http: HttpOptions },
    Script { args: Vec<String>, timeout: Duration },
}

#[derive(Debug)]
pub struct CheckRun {
    pub status: Health,
    pub output: String,
}

pub struct CheckRunner(Prober);

impl CheckAction {
    /// `None`: the check waits for reports. The error says why it can never run.
    pub fn of(definition: &CheckDefinition) -> Result<Option<Self>, String> {
        let mut check = definition.local_check().map_err(|error| error.to_string())?;
        if check.ttl_ms.is_some() {
            return Ok(None);
        }
        if let Some(written) = [&definition.args, &definition.script_args].into_iter().find(|args| is_set(args)) {
            let args: Vec<String> = field(written, "Args must be a list of texts")?;
            if args.first().is_none_or(String::is_empty) || args.iter().any(|arg| arg.contains('\0')) {
                return Err("Args must begin with a program, and have no zero byte".to_owned());
            }
            return Ok(Some(Self::Script { args, timeout: Duration::from_millis(check.timeout_ms) }));
        }
        let mut http = HttpOptions::default();
        if let Some(url) = &mut check.http {
            http = HttpOptions {
                method: definition.method.clone(),
                headers: field(&definition.header, "Header must have a list of texts for each name")?,
                body: field(&definition.body, "Body must be a text")?,
                follows_redirects: !definition.disable_redirects,
            };
            let is_stated = http.headers.keys().any(|name| name.eq_ignore_ascii_case("authorization"));
            if let Some(user) = take_user(url).filter(|_| !is_stated) {
                http.headers.insert("authorization".to_owned(), vec![user]);
            }
            http.head()?;
        }
        if let Some(numbered) = check.tcp.as_deref().and_then(with_port_number) {
            check.tcp = Some(numbered);
        }
        check_target(&check)?;
        Ok(Some(Self::Probe { check: Box::new(check), http }))
    }
}

/// The error is `rule`, because that of the decoder would quote the value.
fn field<T: DeserializeOwned + Default>(value: &Value, rule: &str) -> Result<T, String> {
    if is_set(value) { decode_value(value.clone()).map_err(|_| rule.to_owned()) } else { Ok(T::default()) }
}

/// Removes `user:password@` from a URL, and returns it as the value of a header.
fn take_user(url: &mut String) -> Option<String> {
    let start = url.find("://")? + "://".len();
    let (user, _) = url[start..].split(['/', '?', '#']).next()?.rsplit_once('@')?;
    let (mut pair, end): (Vec<u8>, _) = (percent_decode_str(user).collect(), start + user.len());
    if !user.contains(':') {
        pair.push(b':');
    }
    url.replace_range(start..=end, "");
    Some(format!("Basic {}", STANDARD.encode(pair)))
}

/// Replaces the name of a port, as in `localhost:ssh`. `None`: the target has no such name.
fn with_port_number(target: &str) -> Option<String> {
    let (host, name) = target.rsplit_once(':').filter(|(_, port)| port.contains(char::is_alphabetic))?;
    std::fs::read_to_string("/etc/services").ok()?.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let port = words.clone().nth(1)?.strip_suffix("/tcp")?;
        words.any(|word| word.eq_ignore_ascii_case(name)).then(|| format!("{host}:{port}"))
    })
}

/// Applies the members' rules for a target, but not their bounds on times.
fn check_target(check: &Check) -> Result<(), String> {
    let Check { http, tcp, grpc, tls_server_name, .. } = check.clone();
    let mut bare = Check { http, tcp, grpc, tls_server_name, ..Check::default() };
    bare.fill_defaults();
    bare.check()
}

impl CheckRunner {
    pub fn new(mut networks: Networks) -> Self {
        networks.0.append(&mut LOOPBACK.iter().filter_map(|network| network.parse().ok()).collect());
        Self(Prober::new(CheckNetworks::new(networks)))
    }

    /// Dropping the future kills the processes of a script.
    pub async fn run(&self, action: &CheckAction) -> CheckRun {
        let (status, mut output) = match action {
            CheckAction::Script { args, timeout } => script::run(args, *timeout).await,
            // The future of a probe is large, and most checks sleep most of the time.
            CheckAction::Probe { check, http } => match Box::pin(self.0.probe_with(check, http)).await {
                Outcome::Pass => (Health::Passing, success(check)),
                Outcome::Warn(reason) => (Health::Warning, reason),
                Outcome::Fail(reason) | Outcome::Silent(reason) => (Health::Critical, reason),
            },
        };
        output.truncate(output.floor_char_boundary(OUTPUT_BYTES_MAX));
        CheckRun { status, output }
    }
}

fn success(check: &Check) -> String {
    check.address().map(|(host, port)| format!("{host} answers at port {port}")).unwrap_or_default()
}

#[cfg(test)]
mod tests;
