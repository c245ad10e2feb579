//! Reads the body of a registration, in JSON or XML and in the spellings of all clients.
//!
//! Invariants:
//! - Any bytes give a document within all bounds, or a reason that names the field.
//! - Numbers and booleans may have quotes. `null` and the empty text are unset, and unknown fields are ignored.
//! - XML has no DTD, so it names no file and expands no entity.

use std::collections::BTreeMap;
use std::str::FromStr;

use quorate_member::port::http::parse_json;
use quorate_services::{Document, EurekaOrigin, EurekaStatus};
use serde_json::{Map, Value};

use crate::instance::TEXTS;
use crate::tree::unescape_element;

/// No larger document can be stored.
pub(crate) const BODY_BYTES_MAX: usize = 256 << 10;
/// Enough for all fields and metadata. The parser recurses for each level.
const XML_TAGS_MAX: usize = 400;
/// The parser compares the attributes of an element in pairs.
const XML_ATTRIBUTES_MAX: usize = 2_000;
const PORT_DEFAULT: u16 = 7_001;

/// `app` is the application in the path.
pub(crate) fn read(app: &str, body: &[u8]) -> Result<Document, String> {
    // UTF-16 has a zero byte beside each letter of ASCII.
    let body = std::str::from_utf8(body).ok().filter(|text| !text.contains('\0'));
    let body = body.ok_or("the body is no text in UTF-8; send it in this encoding, and without compression")?;
    let body = body.trim_start_matches('\u{feff}').trim_ascii();
    let root = if body.starts_with('<') {
        parse_xml(body)?
    } else {
        parse_json(body.as_bytes()).map_err(|it| it.to_string())?
    };
    let instance = root.get("instance").filter(|value| value.is_object()).ok_or("the body has no object `instance`")?;
    let mut origin = origin(instance)?;
    if !origin.app.eq_ignore_ascii_case(app) {
        return Err(format!("app is {:?}, but the path names {app:?}; make them equal", origin.app));
    }
    let (plain, secure);
    (plain, origin.plain_port_enabled) = port(instance, "port", (PORT_DEFAULT, true))?;
    (secure, origin.secure_port_enabled) = port(instance, "securePort", (origin.other_port, false))?;
    let (port, other_port) = if origin.secure_port_enabled { (secure, plain) } else { (plain, secure) };
    let mut address = required(instance, "ipAddr")?;
    // Java appends the interface to an address of IPv6. It has no meaning on other hosts.
    address.truncate(address.find('%').unwrap_or(address.len()));
    let mut document = Document::new(address, port);
    document.metadata = metadata(instance)?;
    document.eureka = Some(Box::new(EurekaOrigin { other_port, ..origin }));
    document.check()?;
    Ok(document)
}

/// All but the ports.
fn origin(instance: &Value) -> Result<EurekaOrigin, String> {
    let (defaults, host_name) = (EurekaOrigin::default(), required(instance, "hostName")?);
    let centre = &instance["dataCenterInfo"];
    let centre_name = text(centre, "name")?.ok_or("dataCenterInfo or its name is missing; use the name MyOwn")?;
    let amazon = centre_name.eq_ignore_ascii_case("Amazon").then(|| metadata(centre)).transpose()?;
    let id_at_amazon = || amazon.as_ref()?.get("instance-id").filter(|id| !id.is_empty()).cloned();
    let id = text(instance, "instanceId")?.or_else(id_at_amazon).unwrap_or_else(|| host_name.clone());
    let status_in = |field| {
        Ok::<_, String>(text(instance, field)?.map(|name| EurekaStatus::named(&name).unwrap_or(EurekaStatus::Unknown)))
    };
    let status = status_in("status")?.unwrap_or(defaults.status);
    let overrides = [status_in("overriddenStatus")?, status_in("overriddenstatus")?];
    let seconds = |field| Ok::<_, String>(number::<i32>(&instance["leaseInfo"], field)?.filter(|seconds| *seconds > 0));
    let mut texts = BTreeMap::new();
    for field in TEXTS {
        texts.extend(text(instance, field)?.map(|value| (field.into(), value.into())));
    }
    Ok(EurekaOrigin {
        app: required(instance, "app")?.to_ascii_uppercase(),
        id,
        host_name,
        status,
        own_status: status,
        overridden_status: overrides.into_iter().flatten().find(|status| *status != EurekaStatus::Unknown),
        renewal_interval_s: seconds("renewalIntervalInSecs")?.unwrap_or(defaults.renewal_interval_s),
        duration_s: seconds("durationInSecs")?.unwrap_or(defaults.duration_s),
        dirty_ms: number(instance, "lastDirtyTimestamp")?.unwrap_or(0),
        country_id: number(instance, "countryId")?.unwrap_or(defaults.country_id),
        amazon,
        texts,
        ..defaults
    })
}

/// The number of a port, and whether it is enabled. The number may also stand alone.
fn port(instance: &Value, field: &str, default: (u16, bool)) -> Result<(u16, bool), String> {
    let value = &instance[field];
    let is_enabled = text(value, "@enabled")?.map_or(default.1, |word| word.eq_ignore_ascii_case("true"));
    let port = if value.is_object() { number(value, "$") } else { number(instance, field) };
    match port {
        Ok(port) => Ok((port.unwrap_or(default.0), is_enabled)),
        // Some clients write -1 for a port that they do not use.
        Err(_) if !is_enabled => Ok((0, false)),
        Err(_) => Err(format!("{field} must be a whole number from 1 to 65535")),
    }
}

fn metadata(object: &Value) -> Result<BTreeMap<String, String>, String> {
    match &object["metadata"] {
        entries @ Value::Object(fields) => {
            let names = fields.iter().filter(|(name, value)| *name != "@class" && !value.is_null());
            let value = |name| text(entries, name).map_err(|reason| format!("metadata: {reason}"));
            names.map(|(name, _)| Ok((name.clone(), value(name)?.unwrap_or_default()))).collect()
        }
        // PHP writes an empty map as a list, and XML as a text.
        Value::Array(items) if items.is_empty() => Ok(BTreeMap::new()),
        Value::String(text) if text.trim().is_empty() => Ok(BTreeMap::new()),
        Value::Null => Ok(BTreeMap::new()),
        _ => Err("metadata must be an object of texts".to_owned()),
    }
}

fn text(object: &Value, field: &str) -> Result<Option<String>, String> {
    match &object[field] {
        Value::Null => Ok(None),
        Value::String(text) => Ok((!text.is_empty()).then(|| text.clone())),
        value @ (Value::Bool(_) | Value::Number(_)) => Ok(Some(value.to_string())),
        Value::Array(_) | Value::Object(_) => Err(format!("{field} must be a single value")),
    }
}

fn required(object: &Value, field: &str) -> Result<String, String> {
    text(object, field)?.ok_or_else(|| format!("{field} is missing"))
}

fn number<T: FromStr>(object: &Value, field: &str) -> Result<Option<T>, String> {
    // Some languages have no integers, and write 80.0.
    let parsed = text(object, field)?.map(|text| text.trim().trim_end_matches(".0").parse());
    parsed.transpose().map_err(|_| format!("{field} is no whole number, or is too large"))
}

/// The tree that the same registration has in JSON.
fn parse_xml(text: &str) -> Result<Value, String> {
    if text.matches('<').count() > XML_TAGS_MAX || text.matches('=').count() > XML_ATTRIBUTES_MAX {
        return Err(format!("the body has more than {XML_TAGS_MAX} tags, or more than {XML_ATTRIBUTES_MAX} times '='"));
    }
    let document = roxmltree::Document::parse(text).map_err(|error| format!("the body is not XML: {error}"))?;
    Ok(value_of(document.root()))
}

fn value_of(node: roxmltree::Node<'_, '_>) -> Value {
    let mut fields = Map::new();
    for child in node.children().filter(roxmltree::Node::is_element) {
        fields.insert(unescape_element(child.tag_name().name()), value_of(child));
    }
    let text: String = node.children().filter(roxmltree::Node::is_text).filter_map(|child| child.text()).collect();
    match node.attribute("enabled") {
        Some(enabled) => serde_json::json!({"$": text, "@enabled": enabled}),
        None if fields.is_empty() => text.into(),
        None => fields.into(),
    }
}

#[cfg(test)]
mod fuzz;
