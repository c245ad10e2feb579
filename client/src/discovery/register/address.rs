//! Finds the address under which other hosts reach this program: the local one of its route to the cluster.
//!
//! Invariants:
//! - The search sends no packet but one call to a member.
//! - The result is a loopback address only if the member advertises no other one that this host can route to.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use quorate_proto::v1;

use crate::call::CallOptions;
use crate::client::Client;
use crate::error::{Error, Happened, Result};

/// A route does not depend on the port.
const ANY_PORT: u16 = 9;

/// Whether an address names no host, as that of a server that listens on all interfaces.
pub(super) fn is_missing(address: &str) -> bool {
    address.is_empty()
        || address.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_unspecified())
}

/// Whether the host has lost an address, as after a new lease of DHCP.
pub(super) fn is_gone(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

pub(super) async fn find(client: &Client, within: Duration) -> Result<IpAddr> {
    let status = client.run(v1::StatusRequest {}, CallOptions { deadline: Some(within), write_id: None }).await?;
    let endpoint = client.state().endpoints.pick();
    let own = endpoint.addresses.last().and_then(route_to).ok_or_else(|| {
        Error::unreachable(&endpoint.address, "there is no route that shows the program's address", Happened::No)
    })?;
    let Some(member) = status.member.filter(|_| own.is_loopback()) else { return Ok(own) };
    // The program runs beside a member, whose cluster may have other hosts.
    let advertised = tokio::time::timeout(within, tokio::net::lookup_host(member.client_address)).await;
    let mut routes = advertised.into_iter().flatten().flatten().filter_map(|address| route_to(address.ip()));
    Ok(routes.find(|address| !address.is_loopback()).unwrap_or(own))
}

fn route_to(target: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((target, ANY_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
