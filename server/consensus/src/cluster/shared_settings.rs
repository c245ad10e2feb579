//! Compares the settings that all members must have alike. With two roots, two members would grant one lock twice.
//!
//! Among the values of a setting, the one wins that most members serve with, and then the one that most members have.
//! A tie has no winner. So during a rolling change, the new root waits until no member serves the old one.
//!
//! Invariants:
//! - A door opens only after a majority of the voters has answered, and only while all its settings win.
//! - A member that is away counts with its last answer. A member without the door, or with an older program, does not count.
//! - Without `consul-listen`, a member still serves Consul's API to agents. Its defaults then yield to each other value.

use std::time::Duration;

use quorate_base::config::Config;
use quorate_base::runbook::Symptom;
use quorate_base::runtime::latest;
use quorate_proto::Path;
use quorate_proto::peer::SharedSetting;

/// A request waits this long for the first comparison. A member that hangs delays that by 3 s.
const PATIENCE: Duration = Duration::from_secs(5);
/// The revocation lists are compared like a setting of this name.
const REVOKED: &str = "revoked-certificates";

/// This setting of a door may differ during a rolling change, so it does not close the door.
const ZOOKEEPER_REQUEST: &str = "zookeeper-request-bytes-max";

/// A door whose settings must be equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedDoor {
    ZooKeeper,
    Consul,
}

/// A setting of this member, and the result of its comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnSetting {
    name: &'static str,
    value: String,
    /// `None`: a difference is only an alarm.
    door: Option<SharedDoor>,
    standing: Standing,
    /// It is not told to others, and a difference closes its door without an alarm.
    yields: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Standing {
    Uncompared,
    Wins,
    /// It has lost once, and has no door. A reload reaches the members one by one, so this is no alarm yet.
    Doubted,
    /// With the text of the alarm.
    Loses(String),
}

#[derive(Default)]
pub struct SharedSettings {
    own: latest::Sender<Vec<OwnSetting>>,
    /// The member belongs to its cluster. Before that, a founder is a majority by itself.
    has_begun: latest::Sender<bool>,
}

impl OwnSetting {
    pub fn all_of(config: &Config) -> Vec<Self> {
        let root = |root: Option<&Path>| root.map_or_else(|| "/".to_owned(), ToString::to_string);
        let setting = |name, value, door| Self { name, value, door, standing: Standing::Uncompared, yields: false };
        let mut all = vec![
            setting("history-age-min-s", config.history_age_min.as_secs().to_string(), None),
            setting("quota-bytes", config.quota_bytes.unwrap_or(0).to_string(), None),
        ];
        // Each leader applies its own values to the backups of all.
        if let Some(uploads) = &config.uploads {
            let keep = if uploads.keep == usize::MAX { "all".to_owned() } else { uploads.keep.to_string() };
            all.push(setting("backup-keep", keep, None));
            all.push(setting("backup-recipients", config.backup_recipients.endings(), None));
        }
        if config.zookeeper_listen.is_some() {
            all.push(setting("zookeeper-root", root(config.zookeeper_root.as_ref()), Some(SharedDoor::ZooKeeper)));
            all.push(setting(ZOOKEEPER_REQUEST, config.zookeeper_request_bytes_max.to_string(), None));
        }
        for (name, value, default) in [
            ("consul-kv-root", root(config.consul_kv_root.as_ref()), "/"),
            ("consul-datacenter", config.consul_datacenter.clone(), "dc1"),
        ] {
            let yields = config.consul_listen.is_none() && value == default;
            all.push(Self { yields, ..setting(name, value, Some(SharedDoor::Consul)) });
        }
        all
    }

    fn told(&self) -> SharedSetting {
        let in_use = self.door.is_some() && self.standing == Standing::Wins;
        SharedSetting { name: self.name.to_owned(), value: self.value.clone(), in_use }
    }

    fn alarm(&self) -> Option<String> {
        if let Standing::Loses(alarm) = &self.standing { Some(alarm.clone()) } else { None }
    }

    fn standing_among(&self, others: &[(&str, &SharedSetting)]) -> Standing {
        let (own, others) = (self.told(), others.iter().filter(|(_, other)| other.name == self.name));
        let rank = |value: &str| {
            let all = others.clone().map(|(_, other)| *other).chain((!self.yields).then_some(&own));
            let equal = all.filter(|setting| setting.value == value);
            (equal.clone().filter(|setting| setting.in_use).count(), equal.count())
        };
        let rival =
            others.clone().find(|(_, other)| other.value != own.value && rank(&other.value) >= rank(&own.value));
        let Some((member, SharedSetting { name, value, .. })) = rival else { return Standing::Wins };
        let effect = match self.door {
            Some(SharedDoor::ZooKeeper) => ", so the ZooKeeper port of this member stays closed",
            Some(SharedDoor::Consul) if self.yields => ", so this member serves no agents",
            Some(SharedDoor::Consul) => ", so the Consul port of this member stays closed",
            None if matches!(self.standing, Standing::Uncompared | Standing::Wins) => return Standing::Doubted,
            None if self.name == REVOKED => {
                return Standing::Loses(format!(
                    "the revoked certificates differ: {} here, but {value} at {member}; append each revocation list to \
                     ca.crt of all members",
                    own.value
                ));
            }
            None => "",
        };
        Standing::Loses(format!(
            "{name} is {} here, but {value} at {member}{effect}; give all members the same value",
            own.value
        ))
    }
}

impl SharedSettings {
    /// Takes the settings that a reload can change. The first call also starts the comparisons.
    pub fn reload(&self, config: &Config) {
        self.own.send_modify(|own| {
            own.retain(|setting| setting.door.is_some());
            own.extend(OwnSetting::all_of(config).into_iter().filter(|setting| setting.door.is_none()));
        });
        self.has_begun.send_replace(true);
    }

    pub fn alarms(&self) -> Vec<String> {
        self.own.borrow().iter().filter(|it| !it.yields).filter_map(OwnSetting::alarm).collect()
    }

    /// The names and values of the settings that belong to this member's doors.
    pub fn of_doors(&self) -> Vec<(String, String)> {
        let own = self.own.borrow();
        let of_doors = own.iter().filter(|it| it.door.is_some() && !it.yields || it.name == ZOOKEEPER_REQUEST);
        of_doors.map(|it| (it.name.to_owned(), it.value.clone())).collect()
    }

    /// Why a door is closed, if a comparison has shown that.
    pub fn difference(&self, door: SharedDoor) -> Option<String> {
        of_door(&self.own.borrow(), door).find_map(OwnSetting::alarm)
    }

    /// Like [`Self::difference`], but it waits for the first comparison, and refuses without one.
    pub async fn refusal(&self, door: SharedDoor) -> Option<String> {
        let is_compared = |own: &Vec<_>| of_door(own, door).all(|setting| setting.standing != Standing::Uncompared);
        let must_wait = !is_compared(&self.own.borrow());
        if must_wait && tokio::time::timeout(PATIENCE, self.own.subscribe().wait_for(is_compared)).await.is_err() {
            return Some("No cluster leader: this member has not reached a majority since its start".to_owned());
        }
        self.difference(door)
    }

    /// Completes when a comparison has closed a door.
    pub async fn closed(&self, door: SharedDoor) {
        // An error is impossible: the sender lives in `self`.
        let _ = self.own.subscribe().wait_for(|own| of_door(own, door).any(|setting| setting.alarm().is_some())).await;
    }

    /// Call it before the member answers others, who would otherwise take it for one without doors.
    pub(crate) fn declare(&self, settings: Vec<OwnSetting>) {
        self.own.send_replace(settings);
    }

    /// Takes the summary of the revocation lists, which change without a reload.
    pub(crate) fn declare_revoked(&self, value: String) {
        self.own.send_if_modified(|own| {
            let is_new = !own.iter().any(|setting| setting.name == REVOKED && setting.value == value);
            if is_new {
                own.retain(|setting| setting.name != REVOKED);
                let standing = Standing::Uncompared;
                own.push(OwnSetting { name: REVOKED, value, door: None, standing, yields: false });
            }
            is_new
        });
    }

    pub(crate) fn told(&self) -> Vec<SharedSetting> {
        self.own.borrow().iter().filter(|it| !it.yields).map(OwnSetting::told).collect()
    }

    pub(crate) fn has_begun(&self) -> latest::Receiver<bool> {
        self.has_begun.subscribe()
    }

    /// `others` has the settings of a majority, each with the name of its member.
    pub(crate) fn compare(&self, others: &[(&str, &SharedSetting)]) {
        self.own.send_if_modified(|own| {
            let mut has_changed = false;
            for setting in own {
                let standing = setting.standing_among(others);
                if standing != setting.standing {
                    (setting.standing, has_changed) = (standing, true);
                    setting.alarm().inspect(|alarm| tracing::warn!(see = Symptom::SettingsDiffer.link(), "{alarm}"));
                }
            }
            has_changed
        });
    }
}

fn of_door(own: &[OwnSetting], door: SharedDoor) -> impl Iterator<Item = &OwnSetting> {
    own.iter().filter(move |setting| setting.door == Some(door))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_in_use_wins_and_then_the_most_common_one() {
        // Each letter is the value of a member, this one first. A capital is in use. A first `y` yields.
        let wins = |members: &str| {
            let told = |letter: char| SharedSetting {
                name: "root".to_owned(),
                value: letter.to_lowercase().to_string(),
                in_use: letter.is_uppercase(),
            };
            let all: Vec<_> = members.chars().map(told).collect();
            let standing = if all[0].in_use { Standing::Wins } else { Standing::Uncompared };
            let (door, yields) = (Some(SharedDoor::Consul), members.starts_with(['y', 'Y']));
            let own = OwnSetting { name: "root", value: all[0].value.clone(), door, standing, yields };
            own.standing_among(&all[1..].iter().map(|other| ("n", other)).collect::<Vec<_>>()) == Standing::Wins
        };
        for members in ["a", "aa", "aab", "aAb", "Abb", "AAB", "AaB", "y", "yYb"] {
            assert!(wins(members), "{members}");
        }
        for members in ["ab", "abb", "abc", "aaB", "AB", "ABB", "ABb", "Yb", "yyb"] {
            assert!(!wins(members), "{members}");
        }
    }
}
