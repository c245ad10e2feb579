//! The settings of an agent, and the defaults that depend on its machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::Client;
use quorate_base::config::{HttpAccess, Networks};
use quorate_base::files::read_first_line;
use quorate_services::HostName;
use tokio::net::{UdpSocket, lookup_host};

use crate::files::{self, ServiceFiles};

const PRIVATE_NETWORKS: &str = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 fc00::/7";
const ALL_NETWORKS: &str = "0.0.0.0/0 ::/0";

/// The flags. The files fill the fields that are empty.
#[derive(Debug, Clone)]
pub struct AgentSettings {
    /// `None`: the name of the machine.
    pub name: Option<String>,
    /// `None`: the address of this machine towards the members.
    pub address: Option<String>,
    /// `None`: the agent stores nothing.
    pub data_dir: Option<PathBuf>,
    /// Service files, and folders of them.
    pub files: Vec<PathBuf>,
    pub default_token_file: Option<PathBuf>,
    pub script_checks: bool,
    /// Loopback and the address of the host are always allowed.
    pub check_networks: Option<Networks>,
    pub listen: String,
    /// An address, or `off`.
    pub dns_listen: String,
    pub dns_domains: Vec<String>,
    /// Whether SIGTERM keeps the host.
    pub stays: bool,
    /// Whether the agent has a token or a user.
    pub has_credentials: bool,
    /// The names of settings in the files.
    pub ignored_settings: Vec<String>,
    pub access: HttpAccess,
    pub lease_ttl: Duration,
    pub repair_interval: Duration,
}

impl Default for AgentSettings {
    fn default() -> Self {
        Self {
            name: None,
            address: None,
            data_dir: None,
            files: Vec::new(),
            default_token_file: None,
            script_checks: false,
            check_networks: None,
            listen: String::new(),
            dns_listen: String::new(),
            dns_domains: Vec::new(),
            stays: false,
            has_credentials: false,
            ignored_settings: Vec::new(),
            access: HttpAccess::default(),
            lease_ttl: Duration::from_secs(15),
            repair_interval: Duration::from_mins(5),
        }
    }
}

impl AgentSettings {
    /// An agent without files.
    pub fn new(name: String, address: String) -> Self {
        Self { name: Some(name), address: Some(address), ..Self::default() }
    }

    /// The operator writes the files, but any local program may register a check.
    pub(crate) fn networks(&self, own_address: &str, is_from_file: bool) -> Networks {
        let usual = if is_from_file { ALL_NETWORKS } else { PRIVATE_NETWORKS };
        let usual = Networks(usual.split(' ').filter_map(|network| network.parse().ok()).collect());
        let mut networks = self.check_networks.clone().unwrap_or(usual);
        if let Ok(own) = own_address.parse::<IpAddr>() {
            networks.0.push(own.into());
        }
        networks
    }

    /// The service files, and the default token.
    pub(crate) async fn read_files(&self) -> Result<(ServiceFiles, Option<String>), String> {
        let (paths, token_file) = (self.files.clone(), self.default_token_file.clone());
        let read = move || Ok((files::read(&paths), token_file.as_deref().map(read_token).transpose()?));
        tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())?
    }

    pub(crate) fn host_name(&self) -> Result<HostName, String> {
        let name = self.name.clone().unwrap_or_else(quorate_base::platform::host_name);
        HostName::new(name.trim()).map_err(|error| format!("{error}; set another --name"))
    }

    /// `earlier` is the address of the last run. It counts while no member has a route or a known name.
    pub(crate) async fn host_address(&self, client: &Client, earlier: &str) -> Result<String, String> {
        if let Some(address) = &self.address {
            return Ok(address.clone());
        }
        let (endpoints, mut loopback) = (client.endpoints(), None);
        for endpoint in &endpoints {
            match address_towards(endpoint).await {
                Some(address) if !address.is_loopback() => return Ok(address.to_string()),
                address => loopback = loopback.or(address),
            }
        }
        match loopback {
            Some(address) if endpoints.iter().all(|endpoint| is_written_as_local(endpoint)) => {
                tracing::warn!("the host gets the address {address}, which other machines cannot reach; set --address");
                Ok(address.to_string())
            }
            _ if earlier.parse::<IpAddr>().is_ok_and(|address| !address.is_loopback()) => Ok(earlier.to_owned()),
            // Debian's /etc/hosts gives the machine's own name an address on loopback.
            Some(_) => Err("this machine reaches the members only over loopback; set --address".to_owned()),
            None => Err("this machine has no route to any member; check --endpoints, or set --address".to_owned()),
        }
    }
}

fn is_written_as_local(endpoint: &str) -> bool {
    endpoint.starts_with("localhost:")
        || endpoint.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_loopback() || at.ip().is_unspecified())
}

/// Connecting a UDP socket chooses a route, and sends nothing.
async fn address_towards(endpoint: &str) -> Option<IpAddr> {
    let member = lookup_host(endpoint).await.ok()?.min_by_key(SocketAddr::is_ipv6)?;
    let any: IpAddr = if member.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(member).await.ok()?;
    Some(socket.local_addr().ok()?.ip())
}

pub(crate) fn read_token(file: &Path) -> Result<String, String> {
    let line = read_first_line(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let token = line.as_deref().unwrap_or_default().trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("{} has no token in its first line", file.display()));
    }
    Ok(token.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_flag_limits_the_targets_of_files() {
        let allowed = |settings: AgentSettings| {
            [true, false].map(|is_from_file| settings.networks("", is_from_file).allow([100, 64, 0, 1].into()))
        };
        assert_eq!(allowed(AgentSettings::default()), [true, false]);
        assert_eq!(
            allowed(AgentSettings { check_networks: Some(Networks::default()), ..AgentSettings::default() }),
            [false, false]
        );
    }
}
