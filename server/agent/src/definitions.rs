//! The instances and checks that the agent owns. An entry is an instance with its checks, or the host with its node checks.
//!
//! Invariants:
//! - The id of a check is unique on the host.
//! - Only a file defines a script, and only with `--script-checks`.

use std::collections::BTreeMap;

use quorate_consul_wire::{Answered, CheckDefinition, ConsulError, ServiceDefinition, is_set};
use quorate_services::{Check, Document, HostName, HostRecord};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use crate::AgentCore;
use crate::checks::CheckAction;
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
    #[serde(serialize_with = "without_password")]
    pub login: SenderLogin,
    pub is_from_file: bool,
    pub checks: Vec<OwnCheck>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct OwnCheck {
    pub definition: CheckDefinition,
    pub is_from_file: bool,
    /// It replaces a check of a file that the agent cannot run, and keeps its first status.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stand_in: bool,
}

/// A check as it runs.
pub(crate) struct CheckPlan {
    pub check: Check,
    /// `None`: the check waits for reports.
    pub action: Option<CheckAction>,
}

/// Decides which entries a host can have.
pub(crate) struct EntryRules<'a> {
    pub name: &'a HostName,
    pub address: &'a str,
    pub script_checks: bool,
}

/// After a restart, an instance that came with a password is sent like that of a file without a token.
fn without_password<S: Serializer>(login: &SenderLogin, serializer: S) -> Result<S::Ok, S::Error> {
    match login {
        SenderLogin::Authorization(value) if value.to_ascii_lowercase().starts_with("basic ") => {
            SenderLogin::Agent.serialize(serializer)
        }
        _ => login.serialize(serializer),
    }
}

impl OwnEntry {
    pub fn has_file_check(&self) -> bool {
        self.checks.iter().any(|check| check.is_from_file)
    }

    pub fn is_of_service(&self, name: &str) -> bool {
        self.service.as_ref().is_some_and(|service| service.name.eq_ignore_ascii_case(name))
    }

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
        let check = OwnCheck { definition, is_from_file, is_stand_in: false };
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
            (self.is_stand_in, "refused"),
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
        if self.is_stand_in {
            return Ok(CheckPlan { check: self.definition.head()?, action: None });
        }
        let check = self.definition.local_check()?;
        let action = CheckAction::of(&self.definition).map_err(|reason| self.invalid(&reason))?;
        Ok(CheckPlan { check, action })
    }

    fn invalid(&self, reason: &str) -> ConsulError {
        ConsulError::invalid(format!("Invalid check: {reason} (check ID {:?})", self.id()))
    }
}

impl EntryRules<'_> {
    pub fn validate_check(&self, check: &OwnCheck) -> Answered<()> {
        if check.script().is_some() && !(check.is_from_file && self.script_checks) {
            return Err(check.invalid("Scripts are disabled; a script needs a service file and --script-checks"));
        }
        check.plan().map(drop)
    }

    /// Refuses an entry that the agent cannot run, or the cluster would not take. It is to join `entries`.
    pub fn validate(&self, id: &str, entry: &OwnEntry, entries: &OwnEntries) -> Answered<()> {
        if entries.len() > INSTANCES_MAX && !entries.contains_key(id) {
            return Err(ConsulError::invalid(format!("This host has {INSTANCES_MAX} instances; deregister one first")));
        }
        let mut checks = Vec::new();
        for check in &entry.checks {
            self.validate_check(check)?;
            if let Some((other, _)) =
                entries.iter().find(|(other_id, other)| *other_id != id && other.check(check.id()).is_some())
            {
                let owner = if other == HOST { "the node".to_owned() } else { format!("the instance {other:?}") };
                return Err(
                    check.invalid(&format!("another check of this host has the ID, at {owner}; choose another"))
                );
            }
            // The cluster cuts long texts.
            checks.push(Check { name: String::new(), notes: String::new(), ..check.blank_result()? });
        }
        let Some(mut document) = entry.document(self.address)? else {
            return self.validate_host(HostRecord { checks, ..HostRecord::default() }).map_err(ConsulError::invalid);
        };
        document.checks = checks;
        document.check().map_err(ConsulError::invalid)?;
        document.consul.map(|origin| origin.instance_name()).transpose()?;
        Ok(())
    }

    pub fn validate_host(&self, record: HostRecord) -> Result<(), String> {
        HostRecord::read(&HostRecord { address: self.address.to_owned(), ..record }.write(self.name)?).map(drop)
    }
}

impl AgentCore {
    pub(crate) fn rules(&self) -> EntryRules<'_> {
        EntryRules { name: &self.name, address: &self.address, script_checks: self.settings.script_checks }
    }
}
