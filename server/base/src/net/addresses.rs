//! The addresses that this member announces to clients and to other members.
//!
//! A member can listen on all addresses of its machine: `0.0.0.0` or `::`. Others cannot connect there: they would
//! reach their own machine. So such an address is never announced. The host then comes from the settings that name it.
//!
//! Invariants:
//! - A new member without a usable address refuses to start. A member that has data goes on with the addresses that its
//!   cluster knows.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

use crate::config::{Config, Start};

/// The addresses of this member as others know them. Empty: not known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    pub client: String,
    pub peer: String,
}

/// Others have no usable address of this member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{who} cannot connect to {given}: say with --{flag} HOST:PORT where they reach this member")]
pub struct UnknownAddress {
    who: &'static str,
    given: String,
    flag: &'static str,
}

impl Addresses {
    /// The addresses of a member that listens at `clients` and `peers`.
    pub fn new(config: &Config, clients: SocketAddr, peers: SocketAddr) -> Self {
        let usable = |address: &Option<String>| address.clone().filter(|address| is_usable(address));
        let client = usable(&config.advertise);
        let peer = usable(&config.peer_advertise).or_else(|| usable(&listed(config)));
        let announced = |given: &Option<String>, at: SocketAddr, other: &Option<String>, other_at: SocketAddr| {
            let host = || match other {
                Some(other) => other.rsplit_once(':').map(|(host, _)| host.to_owned()),
                None => Some(other_at).filter(|at| is_elsewhere(at.ip())).map(|at| host_of(at.ip())),
            };
            let listens = Some(at).filter(|at| !at.ip().to_canonical().is_unspecified()).map(|at| at.to_string());
            let by_host = || host().map(|host| format!("{host}:{}", at.port()));
            given.clone().or(listens).or_else(by_host).unwrap_or_default()
        };
        Self { client: announced(&client, clients, &peer, peers), peer: announced(&peer, peers, &client, clients) }
    }

    /// An error says which setting is missing.
    pub fn check(&self, config: &Config) -> Result<(), UnknownAddress> {
        let given = |advertised: &Option<String>, listen: &String| advertised.as_ref().unwrap_or(listen).clone();
        if self.client.is_empty() {
            let given = given(&config.advertise, &config.listen);
            return Err(UnknownAddress { who: "clients", given, flag: "advertise" });
        }
        if self.peer.is_empty() {
            let given = given(&config.peer_advertise, &config.peer_listen);
            return Err(UnknownAddress { who: "other members", given, flag: "peer-advertise" });
        }
        Ok(())
    }
}

/// This member's entry in `--cluster`. If all entries have the host `0.0.0.0`, all members run on one machine.
fn listed(config: &Config) -> Option<String> {
    let Start::Cluster(members) = &config.start else { return None };
    let (_, own) = members.iter().find(|(name, _)| *name == config.name)?;
    let (_, port) = own.rsplit_once(':')?;
    let is_one_machine = members.iter().all(|(_, address)| is_unspecified(address));
    Some(if is_one_machine { format!("{}:{port}", Ipv4Addr::LOCALHOST) } else { own.clone() })
}

/// Whether others can connect to `host:port`.
pub fn is_usable(address: &str) -> bool {
    !is_unspecified(address)
        && address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|n| n > 0))
}

/// Whether `address` leads to a port of this machine that listens at `listen`. Settings that were copied to another
/// machine still announce the old address, so `announced` decides only for a name that does not resolve.
pub fn leads_here(address: &str, listen: SocketAddr, announced: &str) -> bool {
    let is_own = |ip: IpAddr| match listen.ip().to_canonical() {
        all if all.is_unspecified() => UdpSocket::bind((ip, 0)).is_ok(),
        one => one == ip.to_canonical(),
    };
    match address.to_socket_addrs() {
        Ok(mut found) => found.any(|at| at.port() == listen.port() && is_own(at.ip())),
        Err(_) => is_usable(address) && is_same(address, announced),
    }
}

/// Whether two texts name the same `host:port`. Host names are not resolved.
pub fn is_same(one: &str, other: &str) -> bool {
    canonical(one) == canonical(other)
}

/// The one spelling of `host:port` in which addresses are compared.
pub fn canonical(address: &str) -> String {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let Some((host, port)) = parts else { return address.to_owned() };
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => format!("{}:{port}", host_of(ip.to_canonical())),
        Err(_) => format!("{}:{port}", host.trim_end_matches('.').to_ascii_lowercase()),
    }
}

fn is_unspecified(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_unspecified(),
        // The operating system reads `0` and `0x0` as 0.0.0.0.
        Err(_) => host.starts_with('0') && host.bytes().all(|byte| b"0x.".contains(&byte)),
    }
}

/// Whether other machines can use it.
fn is_elsewhere(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    !ip.is_unspecified() && !ip.is_loopback()
}

fn host_of(ip: IpAddr) -> String {
    if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Settings, Source};

    /// The addresses that a new member with these settings announces, or why it does not start.
    fn announced(settings: &[(&str, &str)]) -> Result<(String, String), String> {
        let mut given = Settings::default();
        for (name, value) in settings {
            given.set(name, *value, Source::Flag).unwrap();
        }
        let config = given.resolve().unwrap();
        let at = |listen: &str| listen.replace("localhost", "127.0.0.1").parse().unwrap();
        let addresses = Addresses::new(&config, at(&config.listen), at(&config.peer_listen));
        addresses.check(&config).map_err(|error| error.to_string())?;
        Ok((addresses.client, addresses.peer))
    }

    #[test]
    fn an_address_leads_here_only_by_its_port_and_its_machine() {
        for (address, listen, is_here) in [
            ("127.0.0.1:7", "127.0.0.1:7", true),
            ("localhost:7", "0.0.0.0:7", true),
            ("127.0.0.1:7", "127.0.0.1:8", false),
            ("127.0.0.1:7", "127.0.0.2:7", false),
            ("192.0.2.1:7", "0.0.0.0:7", false),
            ("", "0.0.0.0:7", false),
        ] {
            assert_eq!(leads_here(address, listen.parse().unwrap(), address), is_here, "{address} at {listen}");
        }
    }

    fn assert_announced(settings: &[(&str, &str)], client: &str, peer: &str) {
        assert_eq!(announced(settings), Ok((client.to_owned(), peer.to_owned())), "{settings:?}");
    }

    #[test]
    fn spellings_of_one_address_are_the_same() {
        for (one, other) in [
            ("[0:0::1]:2380", "[::1]:2380"),
            ("[::ffff:10.0.0.1]:80", "10.0.0.1:080"),
            ("N1.Example.:1", "n1.example:1"),
        ] {
            assert!(is_same(one, other), "{one} {other}");
        }
        assert!(!is_same("[::1]:2380", "[::1]:2381") && !is_same("n1:1", "n2:1"));
    }

    #[test]
    fn one_member_on_loopback_needs_no_setting() {
        assert_announced(&[], "127.0.0.1:2379", "127.0.0.1:2380");
        assert_announced(&[("listen", "[::1]:7")], "[::1]:7", "127.0.0.1:2380");
    }

    #[test]
    fn an_address_of_all_interfaces_is_never_told() {
        for all in ["0.0.0.0:2379", "[::]:2379", "[::ffff:0.0.0.0]:2379"] {
            let refused = announced(&[("listen", all)]).unwrap_err();
            assert!(refused.contains(&format!("clients cannot connect to {all}: say with --advertise ")), "{refused}");
            let refused = announced(&[("peer-listen", all)]).unwrap_err();
            assert!(refused.contains("say with --peer-advertise "), "{refused}");
        }
        for useless in ["0.0.0.0:2379", "[::]:2379", "0:2379", "10.0.0.5:0"] {
            let refused = announced(&[("listen", "0.0.0.0:2379"), ("advertise", useless)]).unwrap_err();
            assert!(refused.contains(&format!("cannot connect to {useless}")), "{refused}");
        }
    }

    #[test]
    fn the_host_comes_from_the_settings_that_name_it() {
        let all = [("listen", "0.0.0.0:2379"), ("peer-listen", "0.0.0.0:2380")];
        let with = |more: &[(&'static str, &'static str)]| [&all, more].concat();
        let cluster = ("cluster", "n1=db1.example:2380,n2=db2.example:2380");
        assert_announced(&with(&[("name", "n1"), cluster]), "db1.example:2379", "db1.example:2380");
        assert_announced(&with(&[("advertise", "10.0.0.5:99")]), "10.0.0.5:99", "10.0.0.5:2380");
        assert_announced(&with(&[("peer-advertise", "[fd00::5]:99")]), "[fd00::5]:2379", "[fd00::5]:99");
        assert_announced(&[all[0], ("peer-listen", "10.0.0.5:2380")], "10.0.0.5:2379", "10.0.0.5:2380");
        // The other members connect first to the address in `--cluster`.
        let own = [("name", "n1"), cluster, ("peer-listen", "10.0.0.5:2380"), ("listen", "10.0.0.5:2379")];
        assert_announced(&own, "10.0.0.5:2379", "db1.example:2380");
    }

    /// Earlier versions announced 0.0.0.0. That worked on one machine, because such connections stay there.
    #[test]
    fn members_of_one_machine_may_be_listed_without_a_host() {
        let members = ("cluster", "n1=0.0.0.0:12380,n2=0.0.0.0:22380");
        let settings = [("name", "n1"), members, ("listen", "0.0.0.0:12379"), ("peer-listen", "0.0.0.0:12380")];
        assert_announced(&settings, "127.0.0.1:12379", "127.0.0.1:12380");
        let mixed = [("name", "n1"), ("cluster", "n1=0.0.0.0:2380,n2=10.0.0.2:2380"), settings[3]];
        assert!(announced(&mixed).unwrap_err().contains("say with --peer-advertise "));
    }
}
