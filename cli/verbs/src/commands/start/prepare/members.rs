//! Reads the hosts of a new cluster as people write them: `db1`, `root@db1`, `https://[fd00::1]:2379/` or `n1=10.0.0.1:2380`.
//!
//! Invariants:
//! - No two members have the same name, or the same port of one host.
//! - Either all members are on loopback, or none is.

use std::net::IpAddr;

use quorate_base::net::addresses::is_usable;

use crate::commands::security::cert::parse_host;
use crate::output::printable;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// The common name of a certificate has at most this many characters.
const NAME_CHARS_MAX: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub struct Member {
    pub name: String,
    /// The account for `ssh`.
    pub login: Option<String>,
    /// In lower case, and without brackets.
    pub host: String,
    /// The client port. It is never the highest port, because the peer port follows it.
    pub port: u16,
}

pub fn parse(arguments: &[String]) -> Result<Vec<Member>, String> {
    let words = arguments.iter().flat_map(|text| text.split(|c: char| c.is_whitespace() || ",;".contains(c)));
    let words = words.filter(|word| !word.is_empty()).zip(1..);
    let members = words.map(|(word, number)| Member::parse(word, number)).collect::<Result<Vec<_>, _>>()?;
    if ![1, 3, 5].contains(&members.len()) {
        let count = members.len();
        return Err(format!(
            "name one, three or five hosts, not {count}; three survive the loss of one, and five of two"
        ));
    }
    for (at, member) in members.iter().enumerate() {
        for other in &members[..at] {
            if other.name.eq_ignore_ascii_case(&member.name) {
                return Err(format!("two members have the name {}; give each its own", member.name));
            } else if other.is_loopback() != member.is_loopback() {
                let own = if member.is_loopback() { &member.host } else { &other.host };
                return Err(format!("other machines cannot reach {own}; write the address that they know"));
            } else if other.bound_host() == member.bound_host() && other.port.abs_diff(member.port) < 2 {
                let host = member.bracketed();
                return Err(format!(
                    "two members need the same port of {host}; name another host, or a port as in {host}:12379"
                ));
            }
        }
    }
    Ok(members)
}

/// Parses the name of a member or a cluster. It becomes part of the names of files and units.
pub fn name(text: &str) -> Result<String, String> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    if is_plain && text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.len() <= NAME_CHARS_MAX {
        return Ok(text.to_owned());
    }
    Err(format!("a name has 1 to {NAME_CHARS_MAX} letters, digits, - and _, and begins with a letter or a digit"))
}

impl Member {
    fn parse(word: &str, number: usize) -> Result<Self, String> {
        let (given, rest) = word.split_once('=').map_or((None, word), |(given, rest)| (Some(given), rest));
        let rest = match rest.split_once("://") {
            Some((scheme, rest)) if ["http", "https"].contains(&&*scheme.to_ascii_lowercase()) => rest,
            _ => rest,
        };
        let (login, address) = rest.rsplit_once('@').map_or((None, rest), |(login, address)| (Some(login), address));
        let address = address.trim_end_matches('/').to_ascii_lowercase();
        // The message leaves out the login, which may have a password.
        let refuse = |cause: &str| format!("{} {cause}", printable(address.as_bytes()));
        let is_account = |login: &str| login.split('.').all(|part| name(part).is_ok());
        if !login.is_none_or(is_account) {
            return Err(refuse("has no plain name of a user before its @; write only the host"));
        }
        let (host, port) = match address.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
            _ => (address.as_str(), None),
        };
        let host = parse_host(host).ok().filter(|host| !host.contains('*'));
        let host =
            host.ok_or_else(|| refuse("is no host; write a name or an address, as in db1.example or 10.0.0.7"))?;
        let port = match port.map(str::parse) {
            // The setting `cluster` lists the peer ports, and people copy it.
            None | Some(Ok(PEER_PORT)) => CLIENT_PORT,
            Some(Ok(port @ 1024..=65_534)) => port,
            Some(_) => return Err(refuse("has no client port from 1024 to 65534; leave the port out for 2379")),
        };
        let host = host.parse::<IpAddr>().map_or(host, |address| address.to_canonical().to_string());
        let name = given.map_or_else(|| Ok(format!("n{number}")), name)?;
        let member = Self { name, login: login.map(str::to_owned), host, port };
        if is_usable(&member.client()) {
            Ok(member)
        } else {
            Err(refuse("is only for listening; write the address at which other machines reach this one"))
        }
    }

    pub fn settings_file(&self) -> String {
        format!("{}.toml", self.name)
    }

    pub fn client(&self) -> String {
        format!("{}:{}", self.bracketed(), self.port)
    }

    pub fn peer(&self) -> String {
        format!("{}:{}", self.bracketed(), self.peer_port())
    }

    pub fn peer_port(&self) -> u16 {
        self.port + 1
    }

    /// A member with a host name listens on all addresses, because Debian resolves a machine's own name to loopback.
    pub fn listen(&self, port: u16) -> String {
        match self.bound_host().parse::<IpAddr>() {
            Ok(address) => std::net::SocketAddr::new(address, port).to_string(),
            Err(_) => format!("0.0.0.0:{port}"),
        }
    }

    pub fn is_loopback(&self) -> bool {
        self.bound_host().parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    fn bracketed(&self) -> String {
        if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() }
    }

    fn bound_host(&self) -> &str {
        if self.host == "localhost" { "127.0.0.1" } else { &self.host }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Vec<Member>, String> {
        parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_host_may_be_written_in_many_ways() {
        for (word, peer, listen) in [
            ("10.0.0.1", "10.0.0.1:2380", "10.0.0.1:2379"),
            ("DB1.Example.", "db1.example:2380", "0.0.0.0:2379"),
            ("HTTPS://db1:4000/", "db1:4001", "0.0.0.0:4000"),
            ("a.b@db1", "db1:2380", "0.0.0.0:2379"),
            ("one=http://10.0.0.1:2380", "10.0.0.1:2380", "10.0.0.1:2379"),
            ("FD00:0::1", "[fd00::1]:2380", "[fd00::1]:2379"),
            ("[fd00::1]", "[fd00::1]:2380", "[fd00::1]:2379"),
            ("[fd00::1]:4000", "[fd00::1]:4001", "[fd00::1]:4000"),
            ("localhost", "localhost:2380", "127.0.0.1:2379"),
        ] {
            let member = parsed(word).unwrap().remove(0);
            assert_eq!([member.peer(), member.listen(member.port)], [peer, listen], "{word}");
        }
        for line in ["a,b,c", "a, b, c,", "a;b\nc\r\n", "n1=a b n3=c"] {
            assert_eq!(parsed(line), parsed("a b c"));
        }
        assert_eq!(parsed("a:3000 a:3002 a b c").unwrap().len(), 5);
    }

    #[test]
    fn hosts_that_give_no_working_cluster_are_refused() {
        for (line, cause) in [
            ("a b", "not 2"),
            (",", "not 0"),
            ("a A. b", "same port of a"),
            ("a:3000 a:3001 b", "same port of a"),
            ("localhost 127.0.0.1 127.0.0.2", "same port"),
            ("a n1=b c", "the name n1"),
            ("a b localhost", "cannot reach localhost"),
            ("0.0.0.0", "only for listening"),
            ("::", "only for listening"),
            ("*.a.example", "is no host"),
            ("10.0.0.0/24", "is no host"),
            ("10.0.0.256", "is no host"),
            ("a$(b)", "is no host"),
            ("root@a:22", "no client port"),
            ("a:65535", "no client port"),
            ("../x=a", "a name has"),
            ("https://root:hunter2@a", "before its @"),
        ] {
            let refusal = parsed(line).unwrap_err();
            assert!(refusal.contains(cause) && !refusal.contains("hunter2"), "{line}: {refusal}");
        }
    }
}
