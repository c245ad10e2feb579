//! The route `txn`: several operations on keys that take effect in one revision, or not at all.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::StatusCode;
use quorate_member::Freshness;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::kv::{KeyCondition, KeyEntry, KeyOperation, KeyVerb, KeyWrite, KvRoot, SessionText, commit};
use crate::{Answered, ConsulError, ConsulReply, ConsulRequest};

const UNREADABLE: &str = "Failed to parse body";
/// An error shows this much of an unknown verb.
const VERB_CHARACTERS_MAX: usize = 64;
/// One of these verbs makes a transaction a write, also if its operation is malformed.
const WRITING_VERBS: [&str; 7] = ["set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree"];

#[derive(Default, Deserialize)]
#[serde(default)]
struct SentOperation {
    kv: Option<SentKeyOperation>,
    node: Option<Json>,
    service: Option<Json>,
    check: Option<Json>,
    session: Option<Json>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SentKeyOperation {
    verb: String,
    key: String,
    value: Json,
    flags: u64,
    index: u64,
    session: String,
    namespace: String,
    partition: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TxnAnswer<'a> {
    results: Option<Vec<ShownResult<'a>>>,
    errors: Option<Vec<ShownRefusal<'a>>>,
}

#[derive(Serialize)]
struct ShownResult<'a> {
    #[serde(rename = "KV")]
    kv: &'a KeyEntry,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ShownRefusal<'a> {
    op_index: usize,
    what: &'a str,
}

pub(crate) async fn run(request: &ConsulRequest) -> Answered {
    let sent: Vec<SentOperation> = request.json().map_err(|error| error.behind(UNREADABLE))?;
    let is_write = sent.iter().filter_map(|sent| sent.kv.as_ref()).any(|kv| WRITING_VERBS.contains(&kv.verb.as_str()));
    let operations = operations_of(request, sent)?;
    let decision = commit(request, if is_write { Freshness::LINEARIZABLE } else { request.fresh }, operations).await?;
    let reply = if decision.refusals.is_empty() {
        let results = decision.results.iter().map(|kv| ShownResult { kv }).collect();
        ConsulReply::json(&TxnAnswer { results: Some(results), errors: None })
    } else {
        let refusals = decision.refusals.iter();
        let errors = refusals.map(|(position, refusal)| ShownRefusal { op_index: *position, what: refusal.text() });
        ConsulReply::json(&TxnAnswer { results: None, errors: Some(errors.collect()) })
            .with_status(StatusCode::CONFLICT)
    };
    Ok(if is_write { reply } else { reply.with_index(decision.revision) })
}

fn operations_of(request: &ConsulRequest, sent: Vec<SentOperation>) -> Answered<Vec<KeyOperation>> {
    let (count, count_max) = (sent.len(), request.call.member().limits().txn_ops_max);
    if count > count_max {
        return Err(ConsulError::too_large(format!(
            "Transaction contains too many operations ({count} > {count_max}); split it, or raise txn-ops-max"
        )));
    }
    let root = KvRoot::of(request.door());
    let mut operations = Vec::with_capacity(count);
    for SentOperation { kv, node, service, check, session } in sent {
        if node.or(service).or(check).or(session).is_some() {
            return Err(ConsulError::unsupported(
                "A transaction can have only KV operations; use agent/… for services and checks, and session/… for sessions",
            ));
        }
        // Consul skips an empty operation, also when it counts positions.
        operations.extend(kv.map(|kv| kv.translated(&root)).transpose()?);
    }
    Ok(operations)
}

impl SentKeyOperation {
    fn translated(self, root: &KvRoot) -> Answered<KeyOperation> {
        if [&self.namespace, &self.partition].iter().any(|name| !matches!(name.as_str(), "" | "default")) {
            return Err(ConsulError::invalid("Quorate has no namespaces or partitions; leave these fields out"));
        }
        let value = bytes_of(self.value)?;
        let write = |condition| KeyVerb::Write(KeyWrite { value, flags: self.flags, condition });
        let session = SessionText::new(&self.session);
        let verb = match self.verb.as_str() {
            "get-tree" => return Ok(KeyOperation::GetTree(root.prefix(&self.key)?)),
            "delete-tree" => return Ok(KeyOperation::DeleteTree(root.prefix(&self.key)?)),
            _ if self.key.is_empty() => return Ok(KeyOperation::Malformed("Must provide key".to_owned())),
            "set" => write(KeyCondition::Always),
            "cas" => write(KeyCondition::Index(self.index)),
            "lock" => write(KeyCondition::Acquire(session)),
            "unlock" => write(KeyCondition::Release(session)),
            "delete" => KeyVerb::Delete(None),
            "delete-cas" => KeyVerb::Delete(Some(self.index)),
            "get" => KeyVerb::Get,
            "get-or-empty" => KeyVerb::GetOrEmpty,
            "check-index" => KeyVerb::CheckIndex(self.index),
            "check-session" => KeyVerb::CheckSession(session),
            "check-not-exists" => KeyVerb::CheckNotExists,
            other => {
                let shown: String = other.chars().take(VERB_CHARACTERS_MAX).collect();
                return Ok(KeyOperation::Malformed(format!("unknown KV verb {shown:?}")));
            }
        };
        Ok(KeyOperation::OnKey(root.key(&self.key)?, verb))
    }
}

/// Go reads bytes from base64, which may have line breaks, or from a list of numbers.
fn bytes_of(value: Json) -> Answered<Bytes> {
    let bytes = match value {
        Json::Null => Some(Vec::new()),
        Json::String(mut text) => {
            text.retain(|letter| !matches!(letter, '\r' | '\n'));
            BASE64_STANDARD.decode(text).ok()
        }
        other => serde_json::from_value(other).ok(),
    };
    let refusal = || ConsulError::invalid("Request decode failed: KV: Value: encode the value in base64, with padding");
    bytes.map(Bytes::from).ok_or_else(|| refusal().behind(UNREADABLE))
}
