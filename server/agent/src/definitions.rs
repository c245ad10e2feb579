//! The instances and checks that the agent owns. An entry is an instance with its checks, or the host with its node checks.
//!
//! Invariants:
//! - The id of a check is unique on the host.
//! - Only a file defines a script, and only with `--script-checks`.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_consul_wire::{Answered, CheckDefinition, ConsulError, ServiceDefinition, decode_value, is_set};
use quorate_services::{Check, Document, HostRecord};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::AgentCore;
use crate::checks::CheckAction;
use crate::files::{FileDefinition, ServiceFiles};
use crate::upstream::SenderLogin;

/// The id of the entry with the node checks. No instance has an empty id.
pub(crate) const HOST: &str = "";
/// Bounds the memory of the agent.
const INSTANCES_MAX: usize = 4_096;

pub(crate) type OwnEntries = BTreeMap<String, OwnEntry>;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OwnEntry {
    /// Without checks and token. `None`: the entry is the host.
    pub service: Option<Box<ServiceDefinition>>,
    /// The agent sends results and repairs with these credentials.
    pub login: SenderLogin,
    pub is_from_file: bool,
    pub checks: Vec<OwnCheck>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct OwnCheck {
    pub definition: CheckDefinition,
    pub is_from_file: bool,
}

/// A check as it runs.
pub(crate) struct CheckPlan {
    pub check: Check,
    /// `None`: the check waits for reports.
    pub action: Option<CheckAction>,
}

impl OwnEntry {
    /// Replaces the instance, and the checks with equal ids.
    pub fn set_service(&mut self, mut service: ServiceDefinition, login: SenderLogin, is_from_file: bool) {
        service.take_checks().into_iter().for_each(|check| self.set_check(check, is_from_file));
        service.token.clear();
        // In `catalog/register`, this field would replace the name.
        service.service = Value::Null;
        (self.service, self.login, self.is_from_file) = (Some(Box::new(service)), login, is_from_file);
    }

    pub fn set_check(&mut self, mut definition: CheckDefinition, is_from_file: bool) {
        definition.id = definition.own_id();
        definition.token.clear();
        let check = OwnCheck { definition, is_from_file };
        match self.checks.iter_mut().find(|known| known.id() == check.id()) {
            Some(known) => *known = check,
            None => self.checks.push(check),
        }
    }

    pub fn check(&self, id: &str) -> Option<&OwnCheck> {
        self.checks.iter().find(|check| check.id() == id)
    }

    /// The instance without its checks. `None`: the entry is the host.
    pub fn document(&self, host_address: &str) -> Answered<Option<Document>> {
        self.service.clone().map(|service| service.into_document(Some(host_address))).transpose()
    }
}

/// The id of the instance that a definition names.
pub(crate) fn id_of(service: &ServiceDefinition) -> Answered<String> {
    if service.name.is_empty() {
        return Err(ConsulError::invalid("Missing service name"));
    }
    Ok(if service.id.is_empty() { &service.name } else { &service.id }.clone())
}

impl OwnCheck {
    pub fn id(&self) -> &str {
        &self.definition.id
    }

    fn script(&self) -> Option<&Value> {
        [&self.definition.args, &self.definition.script_args].into_iter().find(|args| is_set(args))
    }

    pub fn has_ttl(&self) -> bool {
        !self.definition.ttl.duration.is_zero()
    }

    /// Consul's `Type`.
    fn kind(&self) -> &'static str {
        let CheckDefinition { http, tcp, .. } = &self.definition;
        let kinds = [
            (self.has_ttl(), "ttl"),
            (self.script().is_some(), "script"),
            (!http.trim().is_empty(), "http"),
            (!tcp.trim().is_empty(), "tcp"),
        ];
        kinds.into_iter().find(|(fits, _)| *fits).map_or("grpc", |(_, kind)| kind)
    }

    /// The check as the cluster gets it before its first result: without its target, which may have secrets.
    pub fn blank_result(&self) -> Answered<Check> {
        let Check { id, name, notes, status, .. } = self.definition.head()?;
        Ok(Check { name, notes, result_of: Some(self.kind().to_owned()), ..Check::result(id, status) })
    }

    pub fn plan(&self) -> Answered<CheckPlan> {
        let check = self.definition.local_check()?;
        let action = CheckAction::of(&self.definition);
        Ok(CheckPlan { action: action.map_err(|reason| self.invalid(&reason))?, check })
    }

    fn invalid(&self, reason: &str) -> ConsulError {
        ConsulError::invalid(format!("Invalid check: {reason} (check ID {:?})", self.id()))
    }
}

impl AgentCore {
    /// Refuses an entry that the agent cannot run, or the cluster would not take. It is to join `entries`.
    pub(crate) fn validate(&self, id: &str, entry: &OwnEntry, entries: &OwnEntries) -> Answered<()> {
        if entries.len() > INSTANCES_MAX && !entries.contains_key(id) {
            return Err(ConsulError::invalid(format!("This host has {INSTANCES_MAX} instances; deregister one first")));
        }
        let mut checks = Vec::new();
        for check in &entry.checks {
            if check.script().is_some() && !(check.is_from_file && self.settings.script_checks) {
                return Err(check.invalid("Scripts are disabled; a script needs a service file and --script-checks"));
            }
            if let Some((other, _)) =
                entries.iter().find(|(other_id, other)| *other_id != id && other.check(check.id()).is_some())
            {
                let owner = if other == HOST { "the node".to_owned() } else { format!("the instance {other:?}") };
                return Err(
                    check.invalid(&format!("another check of this host has the ID, at {owner}; choose another"))
                );
            }
            check.plan()?;
            // The cluster cuts long texts.
            checks.push(Check { name: String::new(), notes: String::new(), ..check.blank_result()? });
        }
        let Some(mut document) = entry.document(&self.address)? else {
            return self.validate_host(HostRecord { checks, ..HostRecord::default() }).map_err(ConsulError::invalid);
        };
        document.checks = checks;
        document.check().map_err(ConsulError::invalid)?;
        document.consul.map(|origin| origin.instance_name()).transpose()?;
        Ok(())
    }

    fn validate_host(&self, record: HostRecord) -> Result<(), String> {
        HostRecord::read(&HostRecord { address: self.address.clone(), ..record }.write(&self.name)?).map(drop)
    }

    pub(crate) async fn reload(self: &Arc<Self>) -> Result<(), String> {
        let _turn = self.turn.lock().await;
        let (files, default_token) = self.settings.read_files().await?;
        self.apply_files(&files)?;
        self.link.set_default_token(default_token);
        if self.settings.host_name(&files).is_ok_and(|name| name != self.name) {
            tracing::warn!("the name of the host changes only when the agent starts again");
        }
        tracing::info!(services = files.services.len(), "the service files were read again");
        Ok(())
    }

    /// Replaces the definitions that came from files. Of equal ids, a file wins over the API.
    pub(crate) fn apply_files(self: &Arc<Self>, files: &ServiceFiles) -> Result<(), String> {
        self.validate_host(HostRecord { metadata: files.node_meta.clone(), ..HostRecord::default() })?;
        let before = self.contents.lock().record.entries.clone();
        let mut entries = before.clone();
        entries.retain(|_, entry| !entry.is_from_file);
        for entry in entries.values_mut() {
            entry.checks.retain(|check| !check.is_from_file);
        }
        entries.entry(HOST.to_owned()).or_default().login = SenderLogin::Agent;
        for file in &files.services {
            self.add_file_service(file, &before, &mut entries).map_err(|error| file.fault(error).to_string())?;
        }
        for file in &files.checks {
            self.add_file_check(file, &mut entries).map_err(|error| file.fault(error).to_string())?;
        }
        if !files.ignored.is_empty() {
            tracing::warn!("the agent does not use these keys of the files: {}", files.ignored.join(", "));
        }
        self.edit(|contents| {
            let changed = before.keys().chain(entries.keys()).filter(|id| before.get(*id) != entries.get(*id));
            contents.unsent.extend(changed.cloned().chain([HOST.to_owned()]));
            contents.node_meta.clone_from(&files.node_meta);
            contents.record.entries = entries;
            contents.accepted.clear();
            self.follow_definitions(contents);
        });
        Ok(())
    }

    fn add_file_service(&self, file: &FileDefinition, before: &OwnEntries, entries: &mut OwnEntries) -> Answered<()> {
        let service: ServiceDefinition = decode_value(file.body.clone()).map_err(ConsulError::invalid)?;
        let id = id_of(&service)?;
        let login = if service.token.is_empty() { SenderLogin::Agent } else { SenderLogin::of_token(&service.token) };
        let mut entry = before.get(&id).filter(|entry| entry.is_from_file).cloned().unwrap_or_default();
        entry.checks.retain(|check| !check.is_from_file);
        entry.set_service(service, login, true);
        self.validate(&id, &entry, entries)?;
        entries.insert(id, entry);
        Ok(())
    }

    fn add_file_check(&self, file: &FileDefinition, entries: &mut OwnEntries) -> Answered<()> {
        let check: CheckDefinition = decode_value(file.body.clone()).map_err(ConsulError::invalid)?;
        if check.own_id().is_empty() {
            return Err(ConsulError::invalid("the check has neither a name nor an id"));
        }
        let id = check.service_id.clone();
        let unknown = || ConsulError::invalid(format!("no service of this host has the id {id:?}; see service_id"));
        let mut entry = entries.get(&id).cloned().ok_or_else(unknown)?;
        entry.set_check(check, true);
        self.validate(&id, &entry, entries)?;
        entries.insert(id, entry);
        Ok(())
    }
}
