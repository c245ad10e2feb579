//! The settings of an agent, and the defaults that depend on its machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::Client;
use quorate_base::config::{HttpAccess, Networks};
use quorate_base::files::read_named_text;
use quorate_services::HostName;
use tokio::net::{UdpSocket, lookup_host};

use crate::files::{self, ServiceFiles};

#[derive(Debug, Clone)]
pub struct AgentSettings {
    /// `None`: `node_name` of the files, or else the name of the machine.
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
    pub check_networks: Networks,
    pub access: HttpAccess,
    pub lease_ttl: Duration,
    pub repair_interval: Duration,
}

impl AgentSettings {
    /// An agent without files.
    pub fn new(name: String, address: String) -> Self {
        Self {
            name: Some(name),
            address: Some(address),
            data_dir: None,
            files: Vec::new(),
            default_token_file: None,
            script_checks: false,
            check_networks: Networks::default(),
            access: HttpAccess { origins: Vec::new(), hosts: Vec::new() },
            lease_ttl: Duration::from_secs(15),
            repair_interval: Duration::from_mins(5),
        }
    }

    /// The service files, and the default token.
    pub(crate) async fn read_files(&self) -> Result<(ServiceFiles, Option<String>), String> {
        let (paths, token_file) = (self.files.clone(), self.default_token_file.clone());
        let read = move || {
            let files = files::read(&paths).map_err(|fault| fault.to_string())?;
            Ok((files, token_file.as_deref().map(read_token).transpose()?))
        };
        tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())?
    }

    pub(crate) fn host_name(&self, files: &ServiceFiles) -> Result<HostName, String> {
        let name = match self.name.as_ref().or(files.node_name.as_ref()) {
            Some(name) => name.clone(),
            None => std::fs::read_to_string("/proc/sys/kernel/hostname")
                .map_err(|error| format!("the name of this machine is not known: {error}; set --name"))?,
        };
        HostName::new(name.trim()).map_err(|error| format!("{error}; set another --name"))
    }

    /// `earlier` is the address of the last run. It counts while no member has a route or a known name.
    pub(crate) async fn host_address(&self, client: &Client, earlier: &str) -> Result<String, String> {
        if let Some(address) = &self.address {
            return Ok(address.clone());
        }
        for endpoint in client.endpoints() {
            if let Some(address) = address_towards(&endpoint).await {
                return Ok(address.to_string());
            }
        }
        if earlier.is_empty() {
            return Err("this machine has no route to any member; check --endpoints, or set --address".to_owned());
        }
        Ok(earlier.to_owned())
    }
}

/// Connecting a UDP socket chooses a route, and sends nothing.
async fn address_towards(endpoint: &str) -> Option<IpAddr> {
    let member = lookup_host(endpoint).await.ok()?.min_by_key(std::net::SocketAddr::is_ipv6)?;
    let any: IpAddr = if member.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(member).await.ok()?;
    Some(socket.local_addr().ok()?.ip())
}

fn read_token(file: &Path) -> Result<String, String> {
    let text = read_named_text(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let token = text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default().trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("{} has no token in its first line", file.display()));
    }
    Ok(token.to_owned())
}
