//! Turns the files into entries, and collects all that the agent refuses. A start, a reload and `--check` share this.
//!
//! Invariants:
//! - Of equal ids, a file wins over the API.
//! - No instance passes without a check that it was given. A check that cannot run gets a stand-in, which never passes.
//! - A reload with a new fault changes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_consul_wire::{Answered, CheckDefinition, ConsulError, ServiceDefinition, decode_value};
use quorate_services::{HostName, HostRecord};

use crate::definitions::{EntryRules, HOST, OwnEntries, OwnEntry, id_of};
use crate::files::{self, FileDefinition, FileFault, ServiceFiles};
use crate::settings::read_token;
use crate::upstream::SenderLogin;
use crate::{AgentCore, AgentSettings, dns};

/// The agent's verdict on its files.
#[derive(Default)]
pub struct FileReview {
    /// The flags, completed by the files.
    pub settings: AgentSettings,
    /// With one of these, the agent does not start.
    pub refused: Vec<String>,
    /// The services and checks without which the agent starts.
    pub unusable: Vec<FileFault>,
    /// Differences that the files alone do not decide.
    pub notes: Vec<String>,
    /// `FILE:LINE: KEY` for the keys that are not used.
    pub ignored: Vec<String>,
    pub(crate) node: HostRecord,
    pub(crate) entries: OwnEntries,
}

impl AgentSettings {
    /// Reads the files, and fills the settings that no flag has given. [`crate::Agent::start`] takes the result.
    pub fn completed(self) -> Result<Self, String> {
        let review = files::read(&self.files).review(self);
        review.verdict().map(|()| review.settings)
    }

    /// Judges the files, without the network and the data directory.
    pub fn review(self) -> FileReview {
        let mut files = files::read(&self.files);
        let mut review = files.review(self);
        let (settings, any) = (review.settings.clone(), std::net::Ipv4Addr::LOCALHOST.into());
        let name =
            settings.host_name().map_err(|error| review.refused.push(error)).unwrap_or(HostName::of_address(any));
        review.refused.extend(settings.default_token_file.as_deref().and_then(|file| read_token(file).err()));
        review.refused.extend(settings.dns_domains.iter().filter_map(|it| Some(dns::domain(it).err()?.to_string())));
        let address = settings.address.unwrap_or_else(|| {
            review.notes.push("the host gets its address towards the members; --address chooses another".to_owned());
            any.to_string()
        });
        let rules = EntryRules { name: &name, address: &address, script_checks: settings.script_checks };
        review.add_entries(&rules, &files, &OwnEntries::new());
        review
    }
}

impl FileReview {
    fn verdict(&self) -> Result<(), String> {
        if self.refused.is_empty() { Ok(()) } else { Err(self.refused.join("\n")) }
    }

    fn add_entries(&mut self, rules: &EntryRules<'_>, files: &ServiceFiles, before: &OwnEntries) {
        self.refused.extend(rules.validate_host(self.node.clone()).err());
        let mut before = before.clone();
        for entry in before.values_mut() {
            entry.checks.retain(|check| !check.is_from_file);
        }
        let (of_files, of_programs): (OwnEntries, _) = before.into_iter().partition(|(_, entry)| entry.is_from_file);
        self.entries = of_programs;
        self.entries.entry(HOST.to_owned()).or_default().login = SenderLogin::Agent;
        let mut left_out = BTreeSet::new();
        for file in &files.services {
            if let Err(error) = self.add_service(rules, file, &of_files) {
                self.unusable.push(file.fault(format!("{error}. A start leaves the service out")));
                left_out.extend(
                    ["id", "name"].into_iter().find_map(|key| file.body[key].as_str().filter(|id| !id.is_empty())),
                );
            }
        }
        for file in &files.checks {
            let id = file.body["service_id"].as_str().unwrap_or(HOST);
            if self.entries.contains_key(id) || !left_out.contains(id) {
                let added = self.add_check(rules, file, id);
                self.refused.extend(added.err().map(|error| file.fault(error).to_string()));
            }
        }
    }

    /// `earlier` has the checks that programs have added to the services of files.
    fn add_service(&mut self, rules: &EntryRules<'_>, file: &FileDefinition, earlier: &OwnEntries) -> Answered<()> {
        let service: ServiceDefinition = decode_value(file.body.clone()).map_err(ConsulError::invalid)?;
        let id = id_of(&service)?;
        let login = if service.token.is_empty() { SenderLogin::Agent } else { SenderLogin::of_token(&service.token) };
        let mut entry =
            earlier.get(&id).filter(|entry| entry.is_of_service(&service.name)).cloned().unwrap_or_default();
        self.entries.iter().filter(|(other, _)| **other != id).for_each(|(_, other)| give_way(&id, &mut entry, other));
        entry.set_service(service, login, true);
        self.add_entry(rules, file, &id, entry)
    }

    fn add_check(&mut self, rules: &EntryRules<'_>, file: &FileDefinition, id: &str) -> Answered<()> {
        let check: CheckDefinition = decode_value(file.body.clone()).map_err(ConsulError::invalid)?;
        if check.own_id().is_empty() {
            return Err(ConsulError::invalid("the check has neither a name nor an id"));
        }
        let unknown = || ConsulError::invalid(format!("no service of this host has the id {id:?}; see service_id"));
        let mut entry = self.entries.get(id).cloned().ok_or_else(unknown)?;
        entry.set_check(check, true);
        self.add_entry(rules, file, id, entry)
    }

    fn add_entry(
        &mut self,
        rules: &EntryRules<'_>,
        file: &FileDefinition,
        id: &str,
        mut entry: OwnEntry,
    ) -> Answered<()> {
        // A critical check of the host would take all its instances out of DNS.
        let status = if id == HOST { "warning" } else { "critical" };
        for check in entry.checks.iter_mut().filter(|check| check.is_from_file) {
            if let Err(error) = rules.validate_check(check) {
                self.unusable.push(file.fault(format!("{error}. A start fixes its status at {status}")));
                let CheckDefinition { id, name, .. } = std::mem::take(&mut check.definition);
                let notes = "The agent cannot run this check; `quorate agent --check` says why".to_owned();
                check.definition =
                    CheckDefinition { id, name, notes, status: status.to_owned(), ..CheckDefinition::default() };
                check.is_stand_in = true;
            }
        }
        rules.validate(id, &entry, &OwnEntries::new())?;
        for (other_id, other) in self.entries.iter_mut().filter(|(other_id, _)| *other_id != id) {
            give_way(other_id, other, &entry);
        }
        rules.validate(id, &entry, &self.entries)?;
        self.entries.insert(id.to_owned(), entry);
        Ok(())
    }
}

/// Frees the check ids of `winner` that a program has used. An instance keeps such a check under a new id.
fn give_way(id: &str, entry: &mut OwnEntry, winner: &OwnEntry) {
    entry.checks.retain_mut(|check| {
        if check.is_from_file || winner.check(check.id()).is_none() {
            return true;
        }
        tracing::warn!(check = check.id(), "a file takes the id of a check that a program has registered");
        // No program can have taken a random id.
        check.definition.id = format!("displaced:{:016x}", rand::random::<u64>());
        id != HOST
    });
}

impl AgentCore {
    pub(crate) async fn reload(self: &Arc<Self>) -> Result<(), String> {
        // Results need the turn, and must not wait for the disk.
        let mut known = self.file_faults.lock().await;
        let (files, default_token) = self.settings.read_files().await?;
        let _turn = self.turn.lock().await;
        *known = self.apply_files(files, |fault| known.iter().any(|old| old.cause == fault.cause))?;
        self.link.set_default_token(default_token);
        tracing::info!("the service files were read again; a new name, address, port or domain needs a restart");
        Ok(())
    }

    /// Replaces the definitions that came from files. Returns the unusable ones, which `is_tolerated` has all accepted.
    pub(crate) fn apply_files(
        self: &Arc<Self>,
        mut files: ServiceFiles,
        is_tolerated: impl Fn(&FileFault) -> bool,
    ) -> Result<Vec<FileFault>, String> {
        let before = self.contents.lock().record.entries.clone();
        let mut review = files.review(self.settings.clone());
        review.add_entries(&self.rules(), &files, &before);
        review.refused.extend(review.unusable.iter().filter(|fault| !is_tolerated(fault)).map(ToString::to_string));
        review.verdict()?;
        let FileReview { unusable, notes, ignored, node, entries, .. } = review;
        if !unusable.is_empty() {
            tracing::error!("{}", unusable.iter().map(ToString::to_string).collect::<Vec<_>>().join(". "));
        }
        if !notes.is_empty() {
            tracing::info!("{}", notes.join(". "));
        }
        if !ignored.is_empty() {
            tracing::warn!("the agent does not use these keys of the files: {}", ignored.join(", "));
        }
        self.edit(|contents| {
            for (id, entry) in &entries {
                // The result of another instance, or of a stand-in, says nothing about a check.
                let old =
                    before.get(id).filter(|old| entry.service.as_ref().is_none_or(|new| old.is_of_service(&new.name)));
                for check in &entry.checks {
                    if old.and_then(|old| old.check(check.id())).is_none_or(|old| old.is_stand_in != check.is_stand_in)
                    {
                        contents.record.results.remove(check.id());
                        contents.running.remove(check.id());
                    }
                }
            }
            let changed = before.keys().chain(entries.keys()).filter(|id| before.get(*id) != entries.get(*id));
            changed.map(String::as_str).chain([HOST]).for_each(|id| contents.retire(id));
            contents.node = HostRecord { address: self.address.clone(), ..node };
            contents.record.entries = entries;
            contents.accepted.clear();
            self.follow_definitions(contents);
        });
        Ok(unusable)
    }
}
