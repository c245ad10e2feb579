//! The networks whose callers have no host, as the key of the directory of hosts stores them.

use std::net::IpAddr;

use quorate_base::config::Networks;
use serde::Deserialize;

use crate::document::note;

/// Each request parses the list, so it is short.
const PROXIES_MAX: usize = 64;

const SETTINGS_BYTES_MAX: usize = 8 << 10;

#[derive(Deserialize)]
struct HostSettings {
    #[serde(default)]
    proxies: Vec<String>,
}

pub fn read_proxies(value: &[u8]) -> Result<Networks, String> {
    match value.trim_ascii() {
        // Tools for ZooKeeper make such a key as a directory.
        [] => Ok(Networks::default()),
        long if long.len() > SETTINGS_BYTES_MAX => Err(format!("it has more than {SETTINGS_BYTES_MAX} bytes")),
        value => parse(&serde_json::from_slice::<HostSettings>(value).map_err(|error| error.to_string())?.proxies),
    }
}

pub fn parse(texts: &[String]) -> Result<Networks, String> {
    if texts.len() > PROXIES_MAX {
        return Err(format!("there are {} proxies, at most {PROXIES_MAX} are allowed; name networks", texts.len()));
    }
    let network = |text: &String| match text.trim().parse::<IpAddr>() {
        Ok(address) => Ok(address.to_canonical().into()),
        Err(_) => text.trim().parse().map_err(|_| {
            format!("the proxy {:?} is neither an IP address nor a network such as 10.0.0.0/24", note(text))
        }),
    };
    texts.iter().map(network).collect::<Result<_, _>>().map(Networks)
}
