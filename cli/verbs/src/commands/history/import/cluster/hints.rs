//! The things that a move leaves to the operator: roles, settings of ports, wider rules, and instances.

use bytes::Bytes;
use quorate::{Grant, Key, KeySet, Role};
use quorate_state::rules::{covers, ranges_of};

use super::SubtreeMove;
use super::content::Counts;
use crate::failure::Failure;
use crate::output::{note, printable};

pub struct Hints {
    /// The roles of the source that have a grant on a key of the subtree.
    pub roles: Vec<String>,
    pub warnings: Vec<String>,
}

impl Hints {
    pub(super) async fn read(SubtreeMove { args, source, here, .. }: &SubtreeMove) -> Result<Self, Failure> {
        let (path, from, auth) = (args.path.as_bytes(), &source.cluster.name, source.client.auth());
        let (roles, theirs, ours) =
            tokio::try_join!(auth.roles(), source.client.door_settings(), here.client.door_settings())?;
        let has_grant = |role: &Role| role.grants.iter().any(|grant| reaches(grant, path));
        let roles = roles.into_iter().filter(has_grant).map(|role| role.name).filter(|name| name != "root").collect();
        let only_paths = "keys and locks whose names do not begin with / are in no subtree; they do not move, and no close stops them";
        let mut warnings = Vec::from_iter((path == b"/").then(|| only_paths.to_owned()));
        for setting in ["zookeeper-root", "consul-kv-root"] {
            if let (Some(theirs), Some(ours)) = (theirs.get(setting), ours.get(setting))
                && theirs != ours
            {
                let [theirs, ours] = [theirs, ours].map(|root| printable(root.as_bytes()));
                warnings.push(format!(
                    "{setting} is {theirs} at {from} and {ours} here, so its clients will not find the keys under their old names"
                ));
            }
        }
        for rule in source.rules.rules.iter().filter(|it| it.path != args.path && covers(it.path.as_bytes(), path)) {
            let rule = crate::shared::authors::name_of(rule);
            warnings.push(format!("{rule} at {from} lies above the subtree, and does not move"));
        }
        for rule in here.rules.rules.iter().filter(|it| it.path != args.path && it.close.is_some()) {
            let closed = covers(rule.path.as_bytes(), path).then(|| printable(rule.path.as_bytes()));
            warnings.extend(
                closed.map(|closed| format!("{closed} is closed here, and lies above the subtree; open it too")),
            );
        }
        Ok(Self { roles, warnings })
    }

    pub fn print(&self, counts: &Counts) {
        if counts.in_use_count > 0 {
            note(&format!("the import would wait for {}", counts.users()));
        }
        if counts.instances > 0 {
            note("register the instances here again, also the permanent ones");
        }
        if !self.roles.is_empty() {
            let roles = printable(self.roles.join(", ").as_bytes());
            note(&format!(
                "accounts and issuers do not move; these roles of the source have grants on the subtree: {roles}"
            ));
        }
        self.warnings.iter().for_each(|warning| note(warning));
    }
}

/// Whether a grant has a key of the subtree.
fn reaches(grant: &Grant, path: &[u8]) -> bool {
    let granted = match grant {
        Grant::Keys(_, KeySet::Key(key)) => return covers(path, key),
        Grant::Keys(_, KeySet::Subtree(subtree)) => ranges_of(subtree.as_bytes()),
        Grant::Keys(_, KeySet::Prefix(prefix)) => vec![(prefix.clone(), Key::prefix_end(prefix))],
        Grant::Keys(_, KeySet::Range { start, end }) => {
            vec![(start.clone(), Some(end.clone()).filter(|it| !it.is_empty()))]
        }
        _ => return false,
    };
    let is_before = |start: &Bytes, end: &Option<Bytes>| end.as_ref().is_none_or(|end| start < end);
    let overlaps =
        |(start, end): &_| granted.iter().any(|(first, after)| is_before(start, after) && is_before(first, end));
    ranges_of(path).iter().any(overlaps)
}
