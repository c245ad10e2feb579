//! The settings for the log, traces, upgrades and the JSON APIs.

use http::Uri;
use quorate_state::versions::{FIRST, FLOOR, STATE_VERSION};

use super::{ConfigError, Settings};
use crate::net::web::host_of;
use crate::platform::host_name;

/// The form of the lines of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object in each line.
    Json,
}

/// Where traces go, and how many.
#[derive(Debug, Clone, PartialEq)]
pub struct Traces {
    /// The endpoint of a collector for OTLP over HTTP.
    pub url: Uri,
    /// The share of the requests that are traced, from 0 to 100.
    pub percent: f64,
}

/// Protects the JSON APIs from web pages that a browser with access to the member has opened.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HttpAccess {
    /// The origins of web pages that may send requests, in lower case. `*` allows all.
    pub origins: Vec<String>,
    /// The host names that requests without TLS may name, in lower case. `*` allows all.
    pub hosts: Vec<String>,
    /// The names of the member and of its machine, in lower case. Requests may name them too.
    pub own_hosts: Vec<String>,
}

pub(super) fn switch(settings: &Settings, name: &str) -> Result<bool, ConfigError> {
    match settings.text(name).to_ascii_lowercase().as_str() {
        "on" | "true" => Ok(true),
        "off" | "false" => Ok(false),
        _ => Err(settings.refuse(name, "write on or off")),
    }
}

pub(super) fn log_format(settings: &Settings) -> Result<LogFormat, ConfigError> {
    match settings.text("log-format").to_ascii_lowercase().as_str() {
        "text" | "console" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err(settings.refuse("log-format", "write text or json")),
    }
}

pub(super) fn traces(settings: &Settings) -> Result<Option<Traces>, ConfigError> {
    let percent = settings.text("trace-percent").trim_end_matches(['%', ' ']).replace(',', ".").parse().ok();
    let percent = percent.filter(|percent| (0.0..=100.0).contains(percent));
    let percent =
        percent.ok_or_else(|| settings.refuse("trace-percent", "write a number from 0 to 100, such as 0.5"))?;
    let text = settings.text("trace-url");
    if text.is_empty() {
        return Ok(None);
    }
    let (scheme, rest) = text.trim_end_matches('/').split_once("://").unwrap_or(("http", text.trim_end_matches('/')));
    let path = if rest.contains('/') { "" } else { "/v1/traces" };
    let url = format!("http://{rest}{path}").parse().ok().filter(|_| scheme.eq_ignore_ascii_case("http"));
    let advice = "write the address of a collector for OTLP over plain HTTP, such as http://127.0.0.1:4318";
    Ok(Some(Traces { url: url.ok_or_else(|| settings.refuse("trace-url", advice))?, percent }))
}

pub(super) fn state_version_max(settings: &Settings) -> Result<u32, ConfigError> {
    let text = settings.text("state-version-max");
    let advice =
        "write a state version, such as 9 for release 0.6.0; `quorate status --output json` shows the one in force";
    let asked = if text.is_empty() { Some(STATE_VERSION) } else { text.parse().ok().filter(|asked| *asked >= FIRST) };
    asked.map(|asked| asked.min(STATE_VERSION)).ok_or_else(|| settings.refuse("state-version-max", advice))
}

/// The highest state version to which a running cluster rises by itself.
pub(super) fn upgrade(settings: &Settings) -> Result<u32, ConfigError> {
    match settings.text("upgrade").to_ascii_lowercase().as_str() {
        "" | "manual" => Ok(FLOOR),
        "auto" => Ok(STATE_VERSION),
        _ => Err(settings.refuse("upgrade", "write manual or auto")),
    }
}

pub(super) fn http_access(settings: &Settings) -> HttpAccess {
    let list = |name| {
        let text = settings.text(name).to_ascii_lowercase();
        let parts = text.split([',', ' ']).map(|part| part.trim_end_matches('/'));
        parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
    };
    let (name, cluster) = (settings.text("name"), settings.text("cluster"));
    let listed = cluster.split(',').filter_map(|part| part.split_once('=')).find(|(member, _)| member.trim() == name);
    let ports = ["listen", "advertise", "peer-listen", "peer-advertise", "consul-listen", "eureka-listen"];
    let addresses = ports.map(|port| settings.text(port)).into_iter().chain(listed.map(|(_, it)| it.to_owned()));
    let own = addresses.chain([host_name(), name.clone()]);
    let own_hosts =
        own.filter_map(|address| host_of(address.trim().trim_start_matches("http://").trim_end_matches('/')));
    HttpAccess { origins: list("http-origins"), hosts: list("http-hosts"), own_hosts: own_hosts.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Source;

    fn traces_of(url: &str, percent: &str) -> Result<(String, f64), String> {
        let mut settings = Settings::default();
        settings.set("trace-url", url, Source::Flag).unwrap();
        settings.set("trace-percent", percent, Source::Flag).unwrap();
        let traces = traces(&settings).map_err(|error| error.to_string())?.unwrap();
        Ok((traces.url.to_string(), traces.percent))
    }

    #[test]
    fn a_collector_is_named_as_people_write_it() {
        let usual = Ok(("http://otel:4318/v1/traces".to_owned(), 0.5));
        for url in ["otel:4318", "http://otel:4318/", "HTTP://otel:4318", "http://otel:4318/v1/traces"] {
            for percent in ["0.5", "0,5", "0.5 %"] {
                assert_eq!(traces_of(url, percent), usual, "{url} {percent}");
            }
        }
        assert!(traces_of("https://otel:4318", "1").unwrap_err().contains("plain HTTP"));
        for percent in ["101", "-1", "NaN", "all"] {
            assert!(traces_of("otel:4318", percent).unwrap_err().contains("from 0 to 100"), "{percent}");
        }
    }
}
