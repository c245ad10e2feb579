//! The settings of Consul's agent that change an answer. Each one is used, or refused with its replacement.
//!
//! Invariants:
//! - A flag wins over the files, and a later file over an earlier one.
//! - A setting is not refused if its value is the agent's own behaviour, or its replacement is given.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use quorate_consul_wire::{GoDuration, is_set, without_brackets};
use quorate_formats::LineFault;
use quorate_services::HostRecord;

use super::shape::{self, FileShaper, is_name};
use super::syntax::FileNode;
use super::{FileDefinition, ServiceFiles};
use crate::{AgentSettings, FileReview};

const USED: &str = "node_name node_id advertise_addr bind_addr advertise_addr_wan advertise_addr_ipv4 advertise_addr_ipv6 \
    advertise_addr_wan_ipv4 advertise_addr_wan_ipv6 client_addr addresses.http addresses.dns ports.http ports.dns domain \
    alt_domain datacenter enable_script_checks enable_local_script_checks leave_on_terminate";

/// The names, the values that change nothing, and the replacement. Blanks separate names and values.
const REFUSED: &[(&str, &str, &str)] = &[
    ("acl.enabled acl.tokens.agent acl_agent_token acl.tokens.config_file_service_registration", "false", OWN_TOKEN),
    ("acl.tokens.default acl.tokens.dns acl_token", "anonymous", DEFAULT_TOKEN),
    ("ports.https", "-1 0", "the agent has no TLS; use its HTTP port, or a member's --consul-listen"),
    ("http_config.response_headers", "", ORIGINS),
    ("http_config.block_endpoints http_config.allow_write_http_from", "", "limit callers by roles and tokens"),
    ("recursors", "", "let the host's resolver forward only Consul's domain to the agent"),
    ("dns_config.only_passing", "false", "DNS also lists instances with a warning; let such checks fail"),
    ("dns_config.service_ttl", "5s", "use `quorate service configure SERVICE --dns-ttl`"),
    ("dns_config.node_ttl", "5s", "the address of a host lives for 5 s"),
    ("dns_config.a_record_limit dns_config.udp_answer_limit", "0", "an answer has all records that fit"),
    ("dns_config.soa", "", "the SOA record is fixed"),
    ("watches", "", "run `consul watch` beside the agent"),
    ("auto_reload_config", "false", "send SIGHUP, or run `consul reload`"),
    ("auto_config.enabled", "false", "put the settings into the files"),
    ("enable_agent_tls_for_checks", "false", "checks show no certificate, and trust the machine's CAs; use a script"),
    ("discard_check_output", "false", "the cluster gets an output with each new status; let scripts print less"),
    ("default_query_time", "5m", "let clients send ?wait"),
    ("max_query_time", "10m", "a query waits for at most 10 minutes"),
    ("partition", "default", "use a separate cluster"),
];
const OWN_TOKEN: &str = "enable access control, and set --token-file";
const DEFAULT_TOKEN: &str = "Consul's tokens do not count; set --default-token-file";
const ORIGINS: &str = "for web pages, set --http-origins";

/// The blocks whose fields are settings.
const GROUPS: &str = "acl acl.tokens addresses auto_config dns_config http_config ports";

impl ServiceFiles {
    pub(super) fn add_setting(
        &mut self,
        path: &Arc<Path>,
        key: &str,
        node: &FileNode,
        shaper: &mut FileShaper,
    ) -> Result<(), LineFault> {
        let among = |names: &'static str| names.split(' ').find(|name| is_name(key, name));
        if let Some(group) = among(GROUPS) {
            for (name, inner) in shape::merged(key, node)? {
                self.add_setting(path, &format!("{group}.{name}"), inner, shaper)?;
            }
        } else if let Some(name) = among("node_meta tagged_addresses") {
            let pairs = if name == "node_meta" { &mut self.node_meta } else { &mut self.tagged_addresses };
            for (name, value) in shape::merged(key, node)? {
                pairs.insert(name.clone(), shape::text(name, value)?.to_owned());
            }
        } else if let Some(name) = among(USED).or_else(|| REFUSED.iter().find_map(|(names, ..)| among(names))) {
            let text = match shape::text(key, node) {
                Err(_) if among(USED).is_none() => text_of_block(node),
                text => text?.trim().to_owned(),
            };
            if !text.is_empty() {
                self.settings
                    .insert(name, FileDefinition { body: text.into(), path: Arc::clone(path), line: node.line });
            }
        } else {
            shaper.ignore(key, node);
        }
        Ok(())
    }

    fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name)?.body.as_str()
    }

    fn has(&self, name: &str, value: &str) -> bool {
        let is_as_long = |text| GoDuration::parse(text).is_ok_and(|time| GoDuration::parse(value).ok() == Some(time));
        self.setting(name).is_some_and(|text| text.eq_ignore_ascii_case(value) || is_as_long(text))
    }

    fn remark(&self, name: &str, text: &str) -> Option<String> {
        Some(self.settings.get(name)?.fault(format!("{name}: {text}")).to_string())
    }

    /// Fills the settings that no flag has given.
    pub(crate) fn review(&mut self, mut settings: AgentSettings) -> FileReview {
        let mut review = FileReview { ignored: self.ignored.clone(), ..FileReview::default() };
        review.refused.extend(self.faults.iter().map(ToString::to_string));
        for name in &settings.ignored_settings {
            review.ignored.extend(self.settings.remove(name.as_str()).map(|setting| setting.fault(name).to_string()));
        }
        for &(names, harmless, advice) in REFUSED {
            let is_replaced = match advice {
                OWN_TOKEN => settings.has_credentials,
                DEFAULT_TOKEN => settings.default_token_file.is_some(),
                ORIGINS => !settings.access.origins.is_empty(),
                _ => false,
            };
            let is_refused = |name: &&str| !is_replaced && !harmless.split(' ').any(|value| self.has(name, value));
            for name in names.split(' ').filter(is_refused) {
                review
                    .refused
                    .extend(self.remark(name, &format!("{advice}. To go without it: --ignore-setting {name}")));
            }
        }
        let refused = &mut review.refused;
        settings.name = settings.name.or_else(|| self.setting("node_name").map(str::to_owned));
        settings.address = settings.address.or_else(|| {
            let address = self.ip(&["advertise_addr", "bind_addr"], "--address", refused)?;
            (!address.is_unspecified()).then(|| address.to_string())
        });
        if settings.listen.is_empty() {
            settings.listen = self.listener("http", 8500, "--listen", refused);
        }
        if settings.dns_listen.is_empty() {
            settings.dns_listen = self.listener("dns", 8600, "--dns-listen", refused);
        }
        let datacenter = self.setting("datacenter").unwrap_or("dc1").to_ascii_lowercase();
        if settings.dns_domains.is_empty() {
            let domains = [self.setting("domain").or(Some("consul")), self.setting("alt_domain")].into_iter().flatten();
            let domains =
                domains.map(|it| it.trim_matches('.')).flat_map(|it| [it.to_owned(), format!("{datacenter}.{it}")]);
            settings.dns_domains = std::iter::once("quorate".to_owned()).chain(domains).collect();
        }
        settings.script_checks |=
            self.has("enable_script_checks", "true") || self.has("enable_local_script_checks", "true");
        settings.stays |= self.has("leave_on_terminate", "false");
        review.node = self.node(refused);
        if datacenter != "dc1" {
            review.notes.extend(self.remark("datacenter", "the members need the same --consul-datacenter"));
        }
        if self.has("enable_script_checks", "true") {
            review
                .notes
                .extend(self.remark("enable_script_checks", "only files may name scripts, and programs may not"));
        }
        FileReview { settings, ..review }
    }

    /// The first of these settings that the files have.
    fn ip(&self, names: &[&str], flag: &str, refused: &mut Vec<String>) -> Option<IpAddr> {
        let (name, text) = names.iter().find_map(|name| Some((name, self.setting(name)?)))?;
        let advice = format!("the agent takes one IP address, and no template, list or socket; set {flag}");
        without_brackets(text).parse().map_err(|_| refused.extend(self.remark(name, &advice))).ok()
    }

    fn listener(&self, kind: &str, usual_port: u16, flag: &str, refused: &mut Vec<String>) -> String {
        let name = format!("ports.{kind}");
        let port = self.setting(&name).map_or(Some(i64::from(usual_port)), |port| port.parse().ok());
        if kind == "dns" && port.is_some_and(|port| port <= 0) {
            return "off".to_owned();
        }
        let port = port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0);
        if port.is_none() {
            refused.extend(self.remark(&name, &format!("the agent needs a port from 1 to 65535; set {flag}")));
        }
        let ip = self.ip(&[&format!("addresses.{kind}"), "client_addr"], flag, refused);
        SocketAddr::new(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), port.unwrap_or(usual_port)).to_string()
    }

    /// The record of the host, without its address.
    fn node(&self, refused: &mut Vec<String>) -> HostRecord {
        let mut tagged_addresses = self.tagged_addresses.clone();
        for tag in ["lan_ipv4", "lan_ipv6", "wan", "wan_ipv4", "wan_ipv6"] {
            let name = format!("advertise_addr_{}", tag.trim_start_matches("lan_"));
            let ip = self.ip(&[&name], &format!("--ignore-setting {name}"), refused);
            tagged_addresses.extend(ip.map(|ip| (tag.to_owned(), ip.to_string())));
        }
        let id = self.setting("node_id").unwrap_or_default().to_ascii_lowercase();
        HostRecord { id, tagged_addresses, metadata: self.node_meta.clone(), ..HostRecord::default() }
    }
}

/// An empty list or block has no text. `{ "*" = "5s" }` counts as its value.
fn text_of_block(node: &FileNode) -> String {
    let value = shape::as_written(node);
    match value["*"].as_str() {
        Some(text) if value.as_object().is_some_and(|fields| fields.len() == 1) => text.to_owned(),
        _ if is_set(&value) => "set".to_owned(),
        _ => String::new(),
    }
}
