//! The setting `guests`: the users whose roles callers without credentials get, by their API and their network.

use std::net::IpAddr;

use ipnet::IpNet;

/// The names of the APIs, and how the paths of their methods begin.
const APIS: [(&str, &[&str]); 5] = [
    ("native", &["/quorate.v1.", "/prometheus/"]),
    ("etcd", &["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."]),
    ("zookeeper", &["/zookeeper/"]),
    ("consul", &["/consul/"]),
    ("eureka", &["/eureka/"]),
];

/// The users of callers without credentials. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Guests(Vec<GuestRule>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct GuestRule {
    paths: &'static [&'static str],
    network: IpNet,
    user: String,
}

impl Guests {
    /// Reads rules such as `zookeeper@10.1.0.0/16=billing`, with commas between them.
    pub fn parse(text: &str) -> Result<Self, String> {
        let rules = text.split(',').map(str::trim).filter(|rule| !rule.is_empty());
        let rules = rules.map(GuestRule::parse).collect::<Result<Vec<_>, _>>()?;
        for rule in &rules {
            let has_same_callers =
                |other: &&GuestRule| (other.paths, other.network.trunc()) == (rule.paths, rule.network.trunc());
            if let Some(other) = rules.iter().filter(has_same_callers).find(|other| other.user != rule.user) {
                return Err(format!(
                    "{} has the users {} and {} at one API; keep one",
                    rule.network, rule.user, other.user
                ));
            }
        }
        Ok(Self(rules))
    }

    /// The user for a call of the method at `path`. The smallest network that has the address decides.
    pub fn user(&self, path: &str, address: IpAddr) -> Option<&str> {
        let of_api = self.0.iter().filter(|rule| rule.paths.iter().any(|start| path.starts_with(start)));
        let fitting = of_api.filter(|rule| rule.network.contains(&address.to_canonical()));
        fitting.max_by_key(|rule| rule.network.prefix_len()).map(|rule| rule.user.as_str())
    }

    /// Whether a caller at this address is a guest at any API.
    pub fn cover(&self, address: IpAddr) -> bool {
        self.0.iter().any(|rule| rule.network.contains(&address.to_canonical()))
    }

    /// The user of each rule.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|rule| rule.user.as_str())
    }
}

impl GuestRule {
    fn parse(text: &str) -> Result<Self, String> {
        let wrong = |reason: &str| format!("{text:?} {reason}; write for example zookeeper@10.1.0.0/16=billing");
        let (callers, user) = text.split_once('=').unwrap_or((text, ""));
        let (api, network) = callers.split_once('@').unwrap_or((callers, ""));
        let (api, network, user) = (api.trim(), network.trim(), user.trim());
        let known = APIS.iter().find(|(name, _)| name.eq_ignore_ascii_case(api));
        let (_, paths) = known.ok_or_else(|| wrong("does not begin with native, etcd, zookeeper, consul or eureka"))?;
        let network = network.parse().ok().or_else(|| network.parse::<IpAddr>().ok().map(IpNet::from));
        let network = network.ok_or_else(|| wrong("names no network"))?;
        match user {
            "" => Err(wrong("names no user")),
            "root" => Err(wrong("would give all rights to callers without credentials")),
            _ => Ok(Self { paths, network, user: user.to_owned() }),
        }
    }
}
