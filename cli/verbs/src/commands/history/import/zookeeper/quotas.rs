//! Turns the quotas of ZooKeeper into rules that only warn.
//!
//! Invariants:
//! - ZooKeeper counts only data, and a rule counts keys too. So a limit of bytes grows by the keys that are copied.
//! - The import makes no write fail that ZooKeeper has accepted. ZooKeeper enforces a hard limit only with `enforceQuota`, which is
//!   off by default, and which no client can read.
//! - A rule that refuses stays as it is, because `warn` would apply to all its limits.

use quorate::Client;
use quorate::rules::Limits;
use quorate_state::rules::covers;
use quorate_zookeeper_wire::{Request, Response};

use super::source::Source;
use super::tree::{Tree, shown};
use super::walk::RESERVED;
use crate::failure::Failure;
use crate::output::note;

const LIMITS: &str = "zookeeper_limits";

/// The rules for the quotas on the copied nodes, by their paths.
pub async fn read(source: &mut Source, tree: &Tree) -> Result<Vec<(String, Limits)>, Failure> {
    let root = String::from_utf8_lossy(tree.root_key().as_bytes()).trim_end_matches('/').to_owned();
    let key_of = |path: &str| format!("{root}{}", &path[tree.chroot.trim_end_matches('/').len()..]);
    let (mut rules, mut open) = (Vec::new(), vec![tree.chroot.trim_end_matches('/').to_owned()]);
    while let Some(path) = open.pop() {
        let node = format!("{RESERVED}/quota{path}");
        let Some(Response::Children(names)) =
            ask(source, Request::GetChildren { path: node.clone(), watch: false }).await?
        else {
            continue;
        };
        if !names.iter().any(|name| name == LIMITS) {
            open.extend(names.iter().map(|name| format!("{path}/{name}")));
        } else if let Some(Response::Data { data, .. }) =
            ask(source, Request::GetData { path: format!("{node}/{LIMITS}"), watch: false }).await?
        {
            let below = tree.entries.iter().filter(|entry| covers(path.as_bytes(), entry.path.as_bytes()));
            let key_bytes = below.map(|entry| key_of(&entry.path).len() as u64).sum();
            let limits = limits(&String::from_utf8_lossy(&data.unwrap_or_default()), key_bytes);
            rules.extend(
                limits.map(|limits| {
                    (Some(key_of(&path)).filter(|key| !key.is_empty()).unwrap_or("/".to_owned()), limits)
                }),
            );
        }
    }
    Ok(rules)
}

/// `None`: the node is missing, or its ACL hides it. [`gaps`](super::gaps) reports the latter.
async fn ask(source: &mut Source, request: Request) -> Result<Option<Response>, Failure> {
    source.send(request);
    match source.next().await {
        Err(Failure::Denied(_)) => Ok(None),
        answer => Ok(answer?.1),
    }
}

/// Reads `count=10,bytes=-1=;countHardLimit=20`. A hard limit displaces the soft ones.
fn limits(text: &str, key_bytes: u64) -> Option<Limits> {
    let number = |name: &str| {
        let value = text.split([',', ';']).find_map(|field| field.strip_prefix(name)?.strip_prefix('='))?;
        value.trim_end_matches('=').parse::<u64>().ok()
    };
    let (hard, soft) = ((number("countHardLimit"), number("byteHardLimit")), (number("count"), number("bytes")));
    let (keys, bytes) = if hard == (None, None) { soft } else { hard };
    let (keys, bytes) = (keys.map(|keys| keys.max(1)), bytes.map(|bytes| bytes.saturating_add(key_bytes)));
    keys.or(bytes).map(|_| Limits { keys, bytes, warn: Some(true), ..Limits::default() })
}

/// Returns a sentence for each quota that is left out.
pub async fn set(rules: Vec<(String, Limits)>, dry_run: bool, client: &Client) -> Vec<String> {
    let mut gaps = Vec::new();
    for (path, limits) in rules {
        let (set, path) = (set_one(&path, limits, dry_run, client).await, shown(&path));
        match set {
            Ok(()) => note(&format!(
                "the quota of {path} becomes a rule that only warns; `quorate rule set {path} --enforce` makes it refuse"
            )),
            Err(reason) => gaps.push(format!("left out the quota of {path}: {reason}. Use `quorate rule set`")),
        }
    }
    gaps
}

async fn set_one(path: &str, limits: Limits, dry_run: bool, client: &Client) -> Result<(), String> {
    let rules = client.rules().await.map_err(|error| error.to_string())?;
    if rules.iter().any(|rule| rule.path == path && !rule.team && !rule.limits.as_ref().is_some_and(Limits::warn)) {
        return Err("the path has a rule that refuses".to_owned());
    }
    if !dry_run {
        client.set_rule(path, limits).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_and_hard_limits_only_warn() {
        let read = |text| limits(text, 5).map(|it| (it.keys, it.bytes, it.warn()));
        assert_eq!(read("count=10,bytes=-1"), Some((Some(10), None, true)));
        assert_eq!(read("count=10,bytes=70=;byteHardLimit=100;countHardLimit=-1"), Some((None, Some(105), true)));
        assert_eq!(read("count=-1,bytes=-1"), None);
    }
}
