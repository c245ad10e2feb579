//! Shows an instance of any API as an instance of Eureka.
//!
//! Invariants:
//! - It writes only fields that Eureka's server writes, with the same types. Spring's client refuses all others.

use std::borrow::Cow;

use quorate_services::endpoints::SECURE;
use quorate_services::probe::escape_url;
use quorate_services::{Document, EurekaOrigin, EurekaStatus, ListedInstance};

use crate::tree::TreeWriter;

/// The optional fields that are stored and shown as they came.
pub(crate) const TEXTS: [&str; 8] = [
    "appGroupName",
    "homePageUrl",
    "statusPageUrl",
    "healthCheckUrl",
    "secureHealthCheckUrl",
    "vipAddress",
    "secureVipAddress",
    "asgName",
];

/// Unique in its application. An id of Consul's API is unique only on its host, so the native one stands for it.
pub(crate) fn shown_id(instance: &ListedInstance) -> &str {
    instance.document.eureka.as_ref().map_or(&instance.name.id, |origin| &origin.id)
}

/// One of the [`TEXTS`]. Clients find the instances of other APIs by the name of their service.
pub(crate) fn text<'i>(instance: &'i ListedInstance, field: &str) -> Option<&'i str> {
    match &instance.document.eureka {
        Some(origin) => origin.texts.get(field).map(AsRef::as_ref),
        None => matches!(field, "vipAddress" | "secureVipAddress").then(|| instance.name.service.as_str()),
    }
}

/// Writes the element of XML, or the object of JSON without a name.
pub(crate) fn write(tree: &mut TreeWriter, instance: &ListedInstance, action: &str) {
    let (document, origin) = (&instance.document, origin_of(instance));
    tree.either(&["{"], &["<instance>"]);
    tree.text("instanceId", shown_id(instance));
    tree.text("hostName", &origin.host_name);
    tree.text("app", &instance.name.service.as_str().to_ascii_uppercase());
    tree.text("ipAddr", &document.address);
    tree.text("status", EurekaStatus::of(document).name());
    let overridden = origin.overridden_status.unwrap_or(EurekaStatus::Unknown);
    tree.text(if tree.is_json() { "overriddenStatus" } else { "overriddenstatus" }, overridden.name());
    let (plain, secure) = if origin.secure_port_enabled {
        (origin.other_port, document.port)
    } else {
        (document.port, origin.other_port)
    };
    write_port(tree, "port", plain, origin.plain_port_enabled);
    write_port(tree, "securePort", secure, origin.secure_port_enabled);
    tree.number("countryId", origin.country_id);
    write_data_centre(tree, &origin);
    write_lease(tree, instance, &origin);
    tree.open("metadata");
    for (name, value) in &document.metadata {
        tree.entry(name, value);
    }
    if document.eureka.is_none() && !document.zone.is_empty() && !document.metadata.contains_key("zone") {
        tree.text("zone", &document.zone);
    }
    for (name, value) in document.port_metadata() {
        tree.entry(&name, &value);
    }
    tree.close("metadata");
    if document.eureka.is_none() {
        write_urls(tree, document, origin.secure_port_enabled);
    }
    for field in TEXTS {
        if let Some(value) = text(instance, field) {
            tree.text(field, value);
        }
    }
    tree.text("isCoordinatingDiscoveryServer", "false");
    tree.text("lastUpdatedTimestamp", &instance.meta.modified_ms.to_string());
    let dirty_ms = if origin.dirty_ms > 0 { origin.dirty_ms } else { instance.meta.modified_ms };
    tree.text("lastDirtyTimestamp", &dirty_ms.to_string());
    tree.text("actionType", action);
    tree.close("instance");
}

fn origin_of(ListedInstance { document, .. }: &ListedInstance) -> Cow<'_, EurekaOrigin> {
    if let Some(origin) = &document.eureka {
        return Cow::Borrowed(origin);
    }
    let is_secure = document.metadata.get(SECURE).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    Cow::Owned(EurekaOrigin {
        host_name: document.address.clone(),
        secure_port_enabled: is_secure,
        plain_port_enabled: !is_secure,
        ..EurekaOrigin::default()
    })
}

/// Spring Boot Admin fails on an instance without these. The names of the metadata and their defaults are its own.
fn write_urls(tree: &mut TreeWriter, document: &Document, is_secure: bool) {
    let stated = |name: &str| document.metadata.get(name).map(String::as_str);
    let path = |name: &str, default: &str| match stated(name).unwrap_or(default).trim_matches('/') {
        "" => String::new(),
        path => format!("/{}", escape_url(path)),
    };
    let (scheme, address) = (if is_secure { "https" } else { "http" }, &document.address);
    let host = if address.contains(':') { format!("{scheme}://[{address}]") } else { format!("{scheme}://{address}") };
    let port = stated("management.port").and_then(|port| port.parse().ok()).unwrap_or(document.port);
    let management = format!("{host}:{port}{}", path("management.context-path", "actuator"));
    let checked = document.checks.iter().find_map(|check| check.shown_url().map(escape_url));
    let health = checked.unwrap_or_else(|| format!("{management}{}", path("health.path", "health")));
    tree.text("homePageUrl", &format!("{host}:{}/", document.port));
    tree.text("statusPageUrl", &format!("{management}/info"));
    tree.text("healthCheckUrl", &health);
    if health.starts_with("https:") {
        tree.text("secureHealthCheckUrl", &health);
    }
}

fn write_port(tree: &mut TreeWriter, name: &str, port: u16, is_enabled: bool) {
    let (port, enabled) = (port.to_string(), if is_enabled { "true" } else { "false" });
    tree.either(
        &[",\"", name, "\":{\"$\":", &port, ",\"@enabled\":\"", enabled, "\""],
        &["<", name, " enabled=\"", enabled, "\">", &port],
    );
    tree.close(name);
}

fn write_data_centre(tree: &mut TreeWriter, origin: &EurekaOrigin) {
    let (class, name) = match origin.amazon {
        Some(_) => ("com.netflix.appinfo.AmazonInfo", "Amazon"),
        None => ("com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "MyOwn"),
    };
    tree.either(&[",\"dataCenterInfo\":{\"@class\":\"", class, "\""], &["<dataCenterInfo class=\"", class, "\">"]);
    tree.text("name", name);
    if let Some(metadata) = &origin.amazon {
        tree.open("metadata");
        for (name, value) in metadata {
            tree.entry(name, value);
        }
        tree.close("metadata");
    }
    tree.close("dataCenterInfo");
}

/// Heartbeats write nothing, so the last write stands for the last renewal.
fn write_lease(tree: &mut TreeWriter, instance: &ListedInstance, origin: &EurekaOrigin) {
    tree.open("leaseInfo");
    tree.number("renewalIntervalInSecs", origin.renewal_interval_s);
    tree.number("durationInSecs", origin.duration_s);
    tree.number("registrationTimestamp", instance.meta.created_ms);
    tree.number("lastRenewalTimestamp", instance.meta.modified_ms);
    tree.number("evictionTimestamp", 0);
    tree.number("serviceUpTimestamp", instance.meta.created_ms);
    tree.close("leaseInfo");
}
