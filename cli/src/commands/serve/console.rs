//! Tells the operator the address of the web console.
//!
//! Invariants:
//! - The address never has the host `0.0.0.0` or `::`, which browsers refuse.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use quorate_base::net::addresses::Addresses;
use quorate_server::Server;
use quorate_server::config::Config;
use quorate_verbs::output::Output;
use serde_json::json;

/// Logs the address, unless the console is off. With `--output json`, stdout gets it too.
pub fn announce(config: &Config, server: &Server, output: Output) {
    if !config.console {
        return;
    }
    let url = url(config, server.client_address(), server.peer_address());
    tracing::info!(%url, "web console");
    if output.is_json() {
        // A closed or full stdout must not end the member.
        let _ = output.json_line(&json!({"console": url}));
    }
}

/// Uses the address that the member announces to clients, because its certificate names that host.
fn url(config: &Config, clients: SocketAddr, peers: SocketAddr) -> String {
    let scheme = if config.client_tls.is_some() { "https" } else { "http" };
    let announced = Addresses::new(config, clients, peers).client;
    if serves_console_at(config, &announced) {
        return format!("{scheme}://{announced}/ui/");
    }
    let host = match clients.ip().to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        host => host,
    };
    format!("{scheme}://{}/ui/", SocketAddr::new(host, clients.port()))
}

/// Without TLS, the console works under a host name only if `http-hosts` lists it. This prevents DNS rebinding.
fn serves_console_at(config: &Config, address: &str) -> bool {
    let Some((host, _)) = address.rsplit_once(':') else { return false };
    let mut names = config.http.hosts.iter().map(String::as_str).chain(["localhost"]);
    config.client_tls.is_some()
        || address.parse::<SocketAddr>().is_ok()
        || names.any(|name| name.eq_ignore_ascii_case(host))
}

#[cfg(test)]
mod tests {
    use quorate_server::config::{Settings, Source};

    use super::*;

    fn url_with(given: &[(&str, &str)], clients: &str) -> String {
        let mut settings = Settings::default();
        for (name, value) in given {
            settings.set(name, (*value).to_owned(), Source::Flag).unwrap();
        }
        url(&settings.resolve().unwrap(), clients.parse().unwrap(), "127.0.0.1:2380".parse().unwrap())
    }

    #[test]
    fn the_address_is_one_that_a_browser_can_open() {
        assert_eq!(url_with(&[], "127.0.0.1:7"), "http://127.0.0.1:7/ui/");
        assert_eq!(url_with(&[], "0.0.0.0:7"), "http://127.0.0.1:7/ui/");
        assert_eq!(url_with(&[], "[::]:7"), "http://[::1]:7/ui/");
        assert_eq!(url_with(&[("peer-advertise", "192.0.2.1:8")], "0.0.0.0:7"), "http://192.0.2.1:7/ui/");
        let named = ("advertise", "n1.example:8");
        assert_eq!(url_with(&[named], "0.0.0.0:7"), "http://127.0.0.1:7/ui/");
        assert_eq!(url_with(&[named, ("http-hosts", "n1.example")], "0.0.0.0:7"), "http://n1.example:8/ui/");
        assert_eq!(url_with(&[named, ("tls-dir", "certs")], "0.0.0.0:7"), "https://n1.example:8/ui/");
    }
}
