//! The connect string of an ensemble, such as `zk1:2181,zk2,[fd00::3]:2181/kafka`.
//!
//! Invariants:
//! - As in ZooKeeper's clients, the chroot is everything from the first `/`.

use super::walk::RESERVED;
use crate::commands::history::import::access::Server;
use crate::input;

const DEFAULT_PORT: u16 = 2181;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectString {
    /// At least one.
    pub servers: Vec<Server>,
    /// A path, or `/`.
    pub chroot: String,
}

impl ConnectString {
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let text = ["zk://", "zookeeper://"].iter().find_map(|scheme| text.strip_prefix(scheme)).unwrap_or(text);
        if text.contains("://") {
            return Err("write HOST:PORT without a scheme; --from-ca turns on TLS".to_owned());
        }
        // A password may have commas and slashes, and no error may quote a part of it.
        if text.rsplit_once('@').is_some_and(|(before, after)| !before.contains('/') || after.contains(':')) {
            return Err("give the login with --from-user and --from-password-file".to_owned());
        }
        let (servers, chroot) = text.split_at(text.find('/').unwrap_or(text.len()));
        let chroot = match chroot.trim_end_matches('/') {
            "" => "/".to_owned(),
            chroot => input::directory(chroot)?,
        };
        if chroot.strip_prefix(RESERVED).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
            return Err(format!("{RESERVED} belongs to the server and cannot be imported; name another chroot"));
        }
        let servers = servers.split(',').map(str::trim).filter(|server| !server.is_empty());
        let servers = servers.map(server).collect::<Result<Vec<_>, _>>()?;
        if servers.is_empty() {
            return Err("name at least one server, as in zk1:2181,zk2:2181".to_owned());
        }
        Ok(Self { servers, chroot })
    }
}

fn server(text: &str) -> Result<Server, String> {
    Server::parse(text, DEFAULT_PORT)
        .ok_or_else(|| format!("{text:?} is not HOST or HOST:PORT; name client ports, and separate them by commas"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> String {
        let ConnectString { servers, chroot } = ConnectString::parse(text).unwrap();
        format!("{} {chroot}", servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn connect_strings_are_read_as_people_write_them() {
        assert_eq!(parsed("zk1"), "zk1:2181 /");
        assert_eq!(parsed(" zk1:2182, zk-2.example,10.0.0.3:1,/ "), "zk1:2182 zk-2.example:2181 10.0.0.3:1 /");
        assert_eq!(parsed("zk://a,b:7/kafka/prod/"), "a:2181 b:7 /kafka/prod");
        assert_eq!(parsed("[::1]:7,[fd00::2],fd00::3/zookeepers"), "[::1]:7 [fd00::2]:2181 [fd00::3]:2181 /zookeepers");
        assert_eq!(parsed("a/x,b/x"), "a:2181 /x,b/x");
    }

    #[test]
    fn a_wrong_connect_string_is_refused_with_the_remedy() {
        let cases = [
            ("", "at least one server"),
            ("/kafka", "at least one server"),
            ("a:0", "HOST:PORT"),
            ("a:65536", "HOST:PORT"),
            (":2181", "HOST:PORT"),
            ("a:2181 b:2181", "commas"),
            ("a:2888:3888", "client ports"),
            ("https://a", "--from-ca"),
            ("zk://ann:secret@a", "--from-user"),
            ("a/x//y", "empty segment"),
            ("a/zookeeper/quota", "another chroot"),
        ];
        for (text, remedy) in cases {
            let refusal = ConnectString::parse(text).unwrap_err();
            assert!(refusal.contains(remedy), "{text}: {refusal}");
        }
    }
}
