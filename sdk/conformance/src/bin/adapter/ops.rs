//! Maps each request to calls of the library.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use opentelemetry::context::FutureExt as _;
use parking_lot::Mutex;
use quorate::{
    Client, ClientBuilder, Compare, Configuration, Error, HttpClient, Instances, LeaseGuard, LockMode, OpResult,
    Reflector, Relation, Result, Revision, Token, Txn, WriteId,
};
use serde_json::{Value, json};
use tokio_stream::wrappers::WatchStream;

use crate::handles::{Events, Handles, Resource, wrong_handle};
use crate::jobs::{self, Order};
use crate::json::{self, invalid};
use crate::request::{self, Decimal, Hex, Op, Settings, TxnOp};
use crate::{registration, spans};

pub enum Outcome {
    Answer(Value),
    /// The answer also gets a handle.
    Opened {
        fields: Value,
        resource: Arc<Resource>,
        events: Events,
    },
}

#[derive(Default)]
pub struct Adapter {
    client: Mutex<Option<Client>>,
    pub handles: Handles,
    /// The write ids of failed puts, by the id of their request.
    write_ids: Mutex<HashMap<u64, WriteId>>,
    /// The lease of each owner of reentrant locks.
    sessions: tokio::sync::Mutex<HashMap<String, LeaseGuard>>,
}

impl Adapter {
    pub async fn disconnect(&self) {
        if let Ok(client) = self.client() {
            client.close().await;
        }
        self.client.lock().take();
        self.sessions.lock().await.clear();
    }

    fn client(&self) -> Result<Client> {
        self.client.lock().clone().ok_or(Error::Closed)
    }

    pub async fn run(&self, id: u64, op: Op) -> Result<Outcome> {
        Ok(Outcome::Answer(match op {
            Op::Connect { timeout_ms, shutdown_wait_ms, traced } => {
                if traced == Some(true) {
                    spans::install();
                }
                self.connect(timeout_ms, shutdown_wait_ms).await?
            }
            Op::Spans => spans::ended(),
            Op::State => json!({"state": self.client()?.connection_state().to_string()}),
            Op::Usage => {
                self.handles.forget_ended();
                self.write_ids.lock().clear();
                let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
                json!({"bytes": crate::HEAP.allocated(), "tasks": tasks})
            }
            Op::Services => {
                let services = self.client()?.services().await?;
                json!({"names": services.into_iter().map(|service| service.name).collect::<Value>()})
            }
            Op::Get { key } => json!({"kv": self.client()?.get(key).await?.kv.as_ref().map(json::kv)}),
            Op::Put(put) => self.put(id, put).await?,
            Op::Delete { key, subtree, guard } => self.delete(key, subtree == Some(true), guard).await?,
            Op::Range { prefix } => {
                json!({"kvs": self.client()?.prefix(prefix).await?.kvs.iter().map(json::kv).collect::<Value>()})
            }
            Op::List { path } => {
                let children = self.client()?.list(path).await?.children;
                json!({"names": children.into_iter().map(|child| child.name).collect::<Value>()})
            }
            Op::Txn(txn) => self.txn(txn).await?,
            Op::Leader { name } => json!({"leader": json::leader(self.client()?.election(name).leader().await?)}),
            Op::Close { handle } => self.handles.close(handle).await.map(|()| json!({}))?,
            Op::Check { handle }
            | Op::Proclaim { handle, .. }
            | Op::Snapshot { handle, .. }
            | Op::Report { handle, .. }
            | Op::SetHealth { handle, .. }
            | Op::Instances { handle }
            | Op::Value { handle }
            | Op::ReportFailure { handle, .. }
            | Op::Http { handle, .. }
            | Op::Finish { handle, .. }
            | Op::Write { handle, .. }
            | Op::Pick { handle, .. } => apply(&*self.handles.get(handle)?, op).await?,
            Op::Lock(request) => return self.lock(request).await,
            Op::TestServer => return test_server().await,
            op => return open(&self.client()?, op).await,
        }))
    }

    async fn connect(&self, timeout_ms: Option<u64>, shutdown_wait_ms: Option<u64>) -> Result<Value> {
        let mut builder = ClientBuilder::from_env()?;
        if let Some(timeout_ms) = timeout_ms {
            builder = builder.deadline(Duration::from_millis(timeout_ms));
        }
        if let Some(wait_ms) = shutdown_wait_ms {
            builder = builder.shutdown_wait(Duration::from_millis(wait_ms));
        }
        let client = builder.connect().await?;
        *self.client.lock() = Some(client);
        Ok(json!({}))
    }

    async fn put(&self, id: u64, put: request::Put) -> Result<Value> {
        let mut call = match put.guard.map(|guard| self.handles.get(guard)).transpose()?.as_deref() {
            None => self.client()?.put(put.key, put.value.0),
            Some(Resource::Lock(guard)) => guard.put(put.key, put.value.0),
            Some(Resource::Leadership(leadership)) => leadership.put(put.key, put.value.0),
            Some(ended) => self.client()?.put(put.key, put.value.0).fence(ended.fence()?),
        };
        if let Some(ttl_ms) = put.ttl_ms {
            call = call.ttl(Duration::from_millis(ttl_ms));
        }
        if let Some(lease) = put.lease {
            let Resource::Lease(lease) = &*self.handles.get(lease)? else { return Err(wrong_handle()) };
            call = call.lease(lease);
        }
        if let Some(failed) = put.repeat {
            let write_id = self.write_ids.lock().get(&failed).cloned();
            call = call.write_id(write_id.ok_or_else(|| invalid("the error of that put had no write id"))?);
        }
        call = match put.expect.as_deref() {
            None => call,
            Some("absent") => call.expect_absent(),
            Some("present") => call.expect_present(),
            Some(revision) => call.expect_revision(Revision(revision.parse().map_err(invalid)?)),
        };
        let keep_write_id = |error: &Error| self.write_ids.lock().extend(error.write_id().map(|write| (id, write)));
        let call = call.into_future().with_context(spans::context(put.traceparent.as_deref()));
        Ok(json!({"revision": call.await.inspect_err(keep_write_id)?.header.revision.to_string()}))
    }

    async fn delete(&self, key: String, subtree: bool, guard: Option<u64>) -> Result<Value> {
        let client = self.client()?;
        let mut call = if subtree { client.delete_subtree(key) } else { client.delete(key) };
        if let Some(guard) = guard {
            call = call.fence(self.handles.get(guard)?.fence()?);
        }
        Ok(json!({"deleted": call.await?.deleted}))
    }

    async fn lock(&self, request: request::Lock) -> Result<Outcome> {
        let client = self.client()?;
        let mut lock = client.lock(request.name).mode(match request.mode.as_deref() {
            None | Some("exclusive") => LockMode::Exclusive,
            Some("shared") => LockMode::Shared,
            Some("permit") => LockMode::Permit(request.permits.unwrap_or_default()),
            Some(other) => return Err(invalid(format!("there is no mode {other}"))),
        });
        if let Some(ttl_ms) = request.ttl_ms {
            lock = lock.ttl(Duration::from_millis(ttl_ms));
        }
        if let Some(wait_ms) = request.wait_ms {
            lock = lock.wait(Duration::from_millis(wait_ms));
        }
        if let Some(delay_ms) = request.delay_ms {
            lock = lock.lock_delay(Duration::from_millis(delay_ms));
        }
        let owner = request.owner.unwrap_or_default();
        if request.reentrant == Some(true) {
            let mut sessions = self.sessions.lock().await;
            if sessions.get(&owner).is_none_or(|session| session.check().is_err()) {
                let session = client.lease(Duration::from_millis(request.ttl_ms.unwrap_or(10_000))).grant().await?;
                sessions.insert(owner.clone(), session);
            }
            lock = lock.session(&sessions[&owner]).reentrant();
        }
        let guard = lock.owner(owner).acquire().with_context(spans::context(request.traceparent.as_deref())).await?;
        Ok(guarded(hold(guard.key(), guard.token()), Resource::Lock(guard)))
    }

    async fn txn(&self, request: request::Txn) -> Result<Value> {
        let txn = Txn::when(request.compares.into_iter().map(compare).collect::<Result<Vec<_>>>()?);
        let txn = request.then.into_iter().map(operation).fold(txn, Txn::then);
        let mut call = self.client()?.txn(request.otherwise.into_iter().map(operation).fold(txn, Txn::otherwise));
        if let Some(guard) = request.guard {
            call = call.fence(self.handles.get(guard)?.fence()?);
        }
        let done = call.await?;
        let read = |result: &OpResult| match result {
            OpResult::Get(kv) => Some(kv.as_ref().map(json::kv)),
            _ => None,
        };
        let (revision, kvs) =
            (done.header.revision.to_string(), done.results.iter().filter_map(read).collect::<Value>());
        Ok(json!({"succeeded": done.succeeded, "revision": revision, "replayed": done.replayed, "kvs": kvs}))
    }
}

fn compare(request::Compare { key, target, relation, operand }: request::Compare) -> Result<Compare> {
    let relation = match &*relation {
        "=" => Relation::Equal,
        "!=" => Relation::NotEqual,
        ">" => Relation::Greater,
        "<" => Relation::Less,
        other => return Err(invalid(format!("there is no relation {other}"))),
    };
    let number = || operand.parse::<i64>().map_err(invalid);
    Ok(match &*target {
        "value" => Compare::value(key, relation, Hex::try_from(operand).map_err(invalid)?.0),
        "version" => Compare::version(key, relation, number()?),
        "create_revision" => Compare::create_revision(key, relation, Revision(number()?)),
        "mod_revision" => Compare::mod_revision(key, relation, Revision(number()?)),
        other => return Err(invalid(format!("there is no target {other}"))),
    })
}

fn operation(op: TxnOp) -> quorate::Op {
    match op {
        TxnOp::Get { key } => quorate::Op::get(key),
        TxnOp::Put { key, value } => quorate::Op::put(key, value.0),
        TxnOp::Delete { key } => quorate::Op::delete(key),
    }
}

/// Runs a request on an open handle.
async fn apply(resource: &Resource, op: Op) -> Result<Value> {
    match (resource, op) {
        (_, Op::Check { .. }) => resource.check()?,
        (Resource::Leadership(leadership), Op::Proclaim { value, .. }) => leadership.proclaim(value.0).await?,
        (Resource::Registration(registration, _), Op::Report { health, .. }) => {
            let health = registration::health_named(&health).ok_or_else(|| invalid("there is no such health"))?;
            registration.report(health, "").await?;
        }
        (Resource::Registration(_, mode), Op::SetHealth { health, .. }) => drop(mode.send_replace(health)),
        (Resource::Cache(cache), Op::Snapshot { min_revision, .. }) => {
            if let Some(Decimal(revision)) = min_revision {
                cache.wait_until(Revision(revision)).await?;
            }
            let tree = cache.snapshot();
            let kvs: Value = tree.iter().map(json::kv).collect();
            return Ok(json!({"revision": tree.revision().to_string(), "kvs": kvs, "stale": cache.stale().is_some()}));
        }
        (Resource::Configuration(configuration), Op::Value { .. }) => {
            let mut value = fields(&configuration.get());
            (value["stale"], value["candidate"]) =
                (configuration.stale().is_some().into(), configuration.is_candidate().into());
            return Ok(value);
        }
        (Resource::Job(work), Op::Finish { fail, .. }) => work.order(Order::Finish { fails: fail == Some(true) }),
        (Resource::Job(work), Op::Write { key, fenced, hide, .. }) => {
            work.order(Order::Write { key, is_fenced: fenced == Some(true), hides: hide == Some(true) });
        }
        (Resource::Service(instances, _), Op::ReportFailure { instance, .. }) => instances.report_failure(&instance),
        (Resource::Service(instances, caller), Op::Http { method, path, body, .. }) => {
            let url = format!("http://{}{path}", instances.service());
            let request = http::Request::builder().method(method.as_str()).uri(url).body(body.unwrap_or_default());
            let (head, body) = caller.request(request.map_err(invalid)?).await?.into_parts();
            let body = body.bytes().await?;
            return Ok(json!({"status": head.status.as_u16(), "body": String::from_utf8_lossy(&body)}));
        }
        (Resource::Service(instances, _), Op::Instances { .. }) => {
            let set = instances.now();
            let ids: Vec<&String> = set.instances.iter().map(|instance| &instance.id).collect();
            return Ok(json!({"ids": ids, "following": set.following}));
        }
        (Resource::Service(instances, _), Op::Pick { count, .. }) => return Ok(pick(instances, count)),
        _ => return Err(wrong_handle()),
    }
    Ok(json!({}))
}

/// The library returns `None` where other languages raise an error.
fn pick(instances: &Instances, count: usize) -> Value {
    let ids: Option<Vec<String>> = (0..count).map(|_| Some(instances.pick()?.id)).collect();
    let message = format!("the service {} has no instance", instances.service());
    match ids {
        Some(ids) => json!({"ids": ids}),
        None => json!({"error": {"kind": "retry", "reason": null, "happened": "no", "message": message}}),
    }
}

/// Runs a request whose answer has a handle.
async fn open(client: &Client, op: Op) -> Result<Outcome> {
    Ok(match op {
        Op::Lease { ttl_ms } => {
            let lease = client.lease(Duration::from_millis(ttl_ms)).grant().await?;
            guarded(json!({"lease_id": lease.id().get().to_string()}), Resource::Lease(lease))
        }
        Op::States => {
            let states = WatchStream::from_changes(client.connection_states());
            opened(Resource::Stream, states.map(|now| Ok(json!({"event": "state", "state": now.to_string()}))).boxed())
        }
        Op::Once(request) => jobs::once(client, request),
        Op::Every(request) => jobs::every(client, request),
        Op::Lead(request) => jobs::lead(client, request),
        Op::Config { path, reader: Some(reader) } => configuration(client.named_config(path, &reader).await?),
        Op::Config { path, reader: None } => configuration(client.config::<Settings>(path).await?),
        Op::Campaign { name, value, ttl_ms, wait_ms } => {
            let mut election = client.election(name);
            if let Some(ttl_ms) = ttl_ms {
                election = election.ttl(Duration::from_millis(ttl_ms));
            }
            if let Some(wait_ms) = wait_ms {
                election = election.wait(Duration::from_millis(wait_ms));
            }
            let leadership = election.campaign(value.0).await?;
            guarded(hold(leadership.key(), leadership.term()), Resource::Leadership(leadership))
        }
        Op::Observe { name } => {
            let leaders = client.election(name).observe();
            opened(
                Resource::Stream,
                leaders.map_ok(|now| json!({"event": "leader", "leader": json::leader(now)})).boxed(),
            )
        }
        Op::Watch(request) => watch(client, request).await?,
        Op::Cache { path } => cache(client.reflector(path).await?),
        Op::Register(request) => registration::register(client, request).await?,
        Op::Service { service, tags, prefer_zone } => {
            let service = tags.into_iter().flatten().fold(client.service(service), quorate::Service::tag);
            let instances = service.zone(prefer_zone.unwrap_or_default()).instances().await?;
            let caller = Box::new(HttpClient::new([instances.clone()]));
            opened(Resource::Service(instances, caller), stream::empty().boxed())
        }
        _ => return Err(invalid("this request opens no handle")),
    })
}

pub fn opened(resource: Resource, events: Events) -> Outcome {
    Outcome::Opened { fields: json!({}), resource: Arc::new(resource), events }
}

fn guarded(fields: Value, guard: Resource) -> Outcome {
    let resource = Arc::new(guard);
    Outcome::Opened { fields, events: Arc::clone(&resource).loss(), resource }
}

fn hold(key: &[u8], token: Token) -> Value {
    json!({"key": String::from_utf8_lossy(key), "token": token.to_string()})
}

async fn watch(client: &Client, request: request::Watch) -> Result<Outcome> {
    let mut watch = match &*request.scope {
        "key" => client.watch(request.key),
        "children" => client.watch(request.key).children(),
        "subtree" => client.watch(request.key).subtree(),
        other => return Err(invalid(format!("there is no scope {other}"))),
    };
    if let Some(Decimal(revision)) = request.start_revision {
        watch = watch.from(Revision(revision));
    }
    let watch = watch.start().await?;
    if request.unread == Some(true) {
        return Ok(opened(Resource::UnreadWatch { _stream: Mutex::new(watch) }, stream::empty().boxed()));
    }
    let changes = watch.try_filter(|changes| std::future::ready(!changes.is_progress()));
    Ok(opened(Resource::Stream, changes.map_ok(|changes| json::changes(&changes)).boxed()))
}

fn cache(reflector: Reflector) -> Outcome {
    let (cache, mut reported_reloads) = (reflector.clone(), 0);
    let events = reflector.changes().map_ok(move |_| {
        let reloads = cache.reloads();
        let reset = std::mem::replace(&mut reported_reloads, reloads) != reloads;
        json!({"event": "changed", "revision": cache.revision().to_string(), "reset": reset})
    });
    opened(Resource::Cache(reflector), events.boxed())
}

fn configuration(configuration: Configuration<Settings>) -> Outcome {
    let valid = WatchStream::from_changes(configuration.subscribe()).map(|now| {
        let mut event = fields(&now.value);
        (event["event"], event["revision"], event["keys"]) =
            ("changed".into(), now.revision.to_string().into(), now.keys.into());
        event
    });
    let refused = WatchStream::from_changes(configuration.invalid())
        .filter_map(|now| std::future::ready(now.map(|change| json!({"event": "invalid", "keys": change.keys}))));
    opened(Resource::Configuration(configuration), stream::select(valid, refused).map(Ok).boxed())
}

fn fields(Settings { name, size, secret, sealed }: &Settings) -> Value {
    json!({"name": name, "size": size, "secret": secret, "sealed": sealed.as_ref().map(|text| &text.0)})
}

async fn test_server() -> Result<Outcome> {
    let member = quorate::testing::Member::start().await.map_err(invalid)?;
    let fields = json!({"endpoint": member.endpoint()});
    Ok(Outcome::Opened {
        fields,
        resource: Arc::new(Resource::TestServer { _member: member }),
        events: stream::empty().boxed(),
    })
}
