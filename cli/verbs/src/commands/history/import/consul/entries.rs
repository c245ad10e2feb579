//! The keys of the source, from a file or from an agent, under the names that they get in this cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate::Key;
use quorate_formats::text;
use quorate_services::holds::{LEASED_FLAGS, SessionId};
use quorate_state::holds::KEY_BYTES_MAX;
use serde::Deserialize;

use super::super::batches::FlaggedValue;
use super::super::digest::Content;
use super::super::file::provenance_of;
use super::agent::{Agent, JSON_BYTES_MAX, json_fault, too_large};
use super::copy::{ExistingKeys, INSTANCES};
use crate::failure::Failure;
use crate::input::prefix_below;
use crate::output::{note, printable};
use crate::provenance::Provenance;
use crate::render::short_value;
use crate::shared::files::folder;
use crate::shared::writer::subtree::counted;

#[derive(Default)]
pub struct SourceKeys {
    pub keys: BTreeMap<Key, FlaggedValue>,
    /// The number of copied keys that a session holds.
    pub unlocked: usize,
    /// The number of keys that are left out, because the end of their session would delete them.
    pub ephemeral: usize,
    /// One line for each key that a session of a running Consul holds.
    pub held: Vec<String>,
    /// The highest `ModifyIndex`.
    pub index: i64,
    pub provenance: Provenance,
    sessions: BTreeSet<SessionId>,
}

/// An export has these names in lower case, and the API with a capital.
#[derive(Deserialize)]
#[serde(expecting = "an object with key, flags and value")]
struct SourceEntry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    #[serde(alias = "Value")]
    value: Option<String>,
    #[serde(alias = "Session")]
    session: Option<String>,
    /// An export has none.
    #[serde(rename = "ModifyIndex", default)]
    index: i64,
}

#[derive(Deserialize)]
struct SourceSession {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Behavior", default)]
    behavior: String,
}

impl SourceKeys {
    pub fn of_file(file: &Path, root: &str) -> Result<Self, Failure> {
        let name = if file == "-" { "stdin".to_owned() } else { file.display().to_string() };
        let bytes = folder::read_at_most(file, JSON_BYTES_MAX);
        let bytes = bytes.map_err(|error| Failure::io(&format!("cannot read {name}"), &error))?;
        let bytes = bytes.ok_or_else(|| too_large(&name))?;
        let text = text::decode(&bytes).map_err(|fault| Failure::Usage(format!("{name}, {fault}")))?;
        if text.trim().is_empty() {
            return Err(Failure::Usage(format!("{name} is empty; check that `consul kv export` has succeeded")));
        }
        let entries: Option<Vec<SourceEntry>> = serde_json::from_str(&text).map_err(|error| {
            let cause = json_fault(&error);
            Failure::Usage(format!("{name} is not the output of `consul kv export`, a list of keys in JSON: {cause}"))
        })?;
        drop(text);
        Ok(Self { provenance: provenance_of(file), ..Self::of_entries(entries.unwrap_or_default(), root)? })
    }

    pub async fn of_agent(agent: &Agent, root: &str) -> Result<Self, Failure> {
        let mut entries: Vec<SourceEntry> = agent.get("kv/?recurse&consistent").await?;
        let (count, is_locked) = (entries.len(), entries.iter().any(|entry| entry.holder().is_some()));
        let sessions: Vec<SourceSession> = if is_locked { agent.get("session/list?consistent").await? } else { vec![] };
        let deletes: BTreeMap<&str, bool> = sessions.iter().map(|it| (&*it.id, it.behavior == "delete")).collect();
        let unknown = entries.iter().filter_map(SourceEntry::holder).filter(|id| !deletes.contains_key(id)).count();
        if unknown > 0 {
            note(&format!(
                "copying {} whose session Consul does not list; it has just ended, or the token may not read sessions",
                counted(unknown, "key")
            ));
        }
        let ids = entries.iter().filter_map(|entry| SessionId::parse(entry.holder()?)).collect();
        let index = entries.iter().map(|entry| entry.index).max().unwrap_or(0);
        let line = |entry: &SourceEntry| Some(format!("the session {} holds {}", entry.holder()?, entry.key));
        let held = entries.iter().filter_map(line).map(|line| printable(line.as_bytes())).collect();
        entries.retain(|entry| entry.holder().is_none_or(|id| deletes.get(id) != Some(&true)));
        let (ending, source) = (count - entries.len(), Self::of_entries(entries, root)?);
        let provenance = agent.provenance(index).await;
        Ok(Self { ephemeral: source.ephemeral + ending, held, index, provenance, sessions: ids, ..source })
    }

    /// Of two entries with one key, the later one counts, as in `consul kv import`.
    fn of_entries(entries: Vec<SourceEntry>, root: &str) -> Result<Self, Failure> {
        let (mut source, below) = (Self::default(), prefix_below(root));
        for entry in entries {
            // Quorate's own Consul port marks contenders and ephemeral nodes so. A copy would be a lock that never ends.
            if entry.flags == Some(LEASED_FLAGS) {
                source.ephemeral += 1;
                continue;
            }
            source.unlocked += usize::from(entry.holder().is_some());
            let (key, value) = entry.translated(&below).map_err(|cause| {
                let name = short_value(entry.key.as_bytes());
                Failure::Usage(format!("cannot import the key `{name}`: {cause}. Nothing was changed"))
            })?;
            source.keys.insert(key, value);
        }
        Ok(source)
    }

    pub fn content(&self) -> Content {
        let mut content = Content::default();
        self.keys.iter().for_each(|(key, it)| content.add(key.as_bytes(), &it.value, it.flags));
        content
    }

    /// An import from this cluster's own Consul port with `--include-leased` would release all locks.
    pub fn refuse_own_sessions(&self, here: &ExistingKeys) -> Result<(), Failure> {
        if here.values().filter_map(|key| key.record.holder).any(|holder| self.sessions.contains(&holder.session)) {
            return Err(Failure::Usage(
                "--from names this cluster itself; name Consul there, and Quorate in --endpoints".to_owned(),
            ));
        }
        Ok(())
    }
}

impl SourceEntry {
    fn holder(&self) -> Option<&str> {
        self.session.as_deref().filter(|id| !id.is_empty())
    }

    fn translated(&self, below: &[u8]) -> Result<(Key, FlaggedValue), String> {
        if self.key.is_empty() {
            return Err("its name is empty".to_owned());
        }
        let (key, flags) = ([below, self.key.as_bytes()].concat(), self.flags.unwrap_or(0));
        if key.starts_with(INSTANCES) {
            return Err("/services/ has the instances of services. Start the members with \
                        --consul-kv-root /consul, and import with --to /consul"
                .to_owned());
        }
        let (bytes, bytes_max) = (key.len(), if flags == 0 { Key::BYTES_MAX } else { KEY_BYTES_MAX });
        let key = Key::new(key).ok().filter(|_| bytes <= bytes_max);
        let key = key.ok_or_else(|| format!("it has {bytes} bytes with the root; shorten it to {bytes_max}"))?;
        let value = BASE64_STANDARD.decode(self.value.as_deref().unwrap_or_default().replace(['\r', '\n'], ""));
        let value = value.map_err(|_| "its value is not base64, which `consul kv export` writes")?;
        Ok((key, FlaggedValue { value: value.into(), flags }))
    }
}
