//! Turns the members' list of readers into a look for the judge, and counts the instances of the observed services.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate::rules::{Presence, Readers};
use quorate::{Client, Health, Reason};
use quorate_state::rules::covers;

use super::judge::{Holding, Look, Stream};
use super::steps::went_back;
use crate::failure::Failure;

/// The readers that take candidates, and that a change of these keys concerns. `id` is 0 before the first offer.
pub fn look_at<'r>(found: &'r Readers, keys: &[Bytes], id: u64) -> Look<'r> {
    let (mut look, mut is_changed, mut programs) = (Look::default(), BTreeMap::new(), BTreeMap::new());
    let mut streams = Vec::new();
    for (reader, state) in found.readers.iter().filter_map(|it| Some((it, it.state.as_ref()?))) {
        let has_key = || keys.iter().any(|key| covers(state.path.as_bytes(), key));
        if state.passive || !*is_changed.entry(&state.path).or_insert_with(has_key) {
            continue;
        }
        let is_own = id != 0 && state.candidate_id == id;
        let has = match reader.presence() {
            Presence::Present if is_own => Holding::Candidate,
            Presence::Present if state.candidate_id != 0 && (id == 0 || state.candidate_id < id) => {
                Holding::OtherCandidate
            }
            Presence::Present => Holding::Tree,
            Presence::Left | Presence::Broken if is_own => Holding::Gone,
            Presence::Left | Presence::Broken => continue,
        };
        if is_own && !state.candidate_fault.is_empty() {
            look.refusal = Some((&state.name, &state.candidate_fault));
        }
        // An offer goes to a name. So all its processes belong to one program, in whichever order the members list them.
        let program = programs.entry(state.name.as_str()).or_insert(reader.program.as_str());
        *program = reader.program.as_str().max(*program);
        let splay = Duration::from_millis(state.splay_ms);
        streams.push((state.name.as_str(), Stream { session: state.session, has, pulse: state.pulse, splay }));
    }
    for (name, stream) in streams {
        look.programs.entry(programs[name]).or_default().entry(name).or_default().push(stream);
    }
    look
}

/// The services of `--service`, and those that have the name of a program.
pub struct Services {
    named: Vec<String>,
    /// The ids of the instances that were sound at the last look.
    sound: BTreeMap<String, BTreeSet<String>>,
}

impl Services {
    /// A named service without instances is taken for a wrong name.
    pub async fn find(named: &[String], look: &Look<'_>, client: &Client) -> Result<Self, Failure> {
        for service in named {
            if client.service(service).worst(Health::Maintenance).resolve().await?.instances.is_empty() {
                return Err(Failure::NotFound(format!(
                    "the service {service} has no instances, so nothing was changed"
                )));
            }
        }
        let all = match client.services().await {
            // A rollout needs no right to read services.
            Err(error) if error.reason() == Some(Reason::PermissionDenied) => Vec::new(),
            listed => listed?,
        };
        let all = all.into_iter().map(|service| service.name);
        let observed = all.filter(|name| look.programs.contains_key(name.as_str())).chain(named.iter().cloned());
        Ok(Self { named: named.to_vec(), sound: observed.map(|name| (name, BTreeSet::new())).collect() })
    }

    /// Fails if a sound instance of a named service has turned critical. A new instance may begin as critical.
    pub async fn refresh(&mut self, client: &Client) -> Result<(), Failure> {
        for (service, sound) in &mut self.sound {
            let instances = client.service(service).worst(Health::Maintenance).resolve().await?.instances;
            let (ill, well): (Vec<_>, Vec<_>) = instances.into_iter().partition(|it| it.health == Health::Critical);
            if let Some(turned) = ill.iter().find(|it| sound.contains(&it.id) && self.named.contains(service)) {
                return Err(went_back(&format!("the instance {} of {service} has turned critical", turned.id)));
            }
            *sound = well.into_iter().filter(|it| !it.expired).map(|it| it.id).collect();
        }
        Ok(())
    }

    pub fn counts(&self) -> BTreeMap<&str, usize> {
        self.sound.iter().map(|(service, sound)| (service.as_str(), sound.len())).collect()
    }
}
