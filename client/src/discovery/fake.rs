//! A registry of instances that any number of fake members share. They have real sockets but no cluster.
//!
//! Invariants:
//! - All members of a registry report the same changes, in the order of its log.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_proto::v1;
use quorate_proto::v1::admin_server::AdminServer;
use quorate_proto::v1::discovery_server::{Discovery, DiscoveryServer};
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::Client;
pub(super) use crate::fake::Server as Member;
use crate::fake::{self, Boxed, Script, missing};

/// The state that the members share.
#[derive(Clone)]
pub(super) struct Registry {
    state: Arc<Mutex<State>>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    instances: BTreeMap<String, v1::Instance>,
    log: Vec<Entry>,
    registers: Vec<v1::RegisterInstance>,
    watches: Vec<v1::WatchServiceRequest>,
    heartbeats: usize,
    /// The members do not answer registrations.
    silent: bool,
}

/// The change of one revision.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Entry {
    Put(Box<v1::Instance>),
    Removed(String),
}

impl Registry {
    pub(super) fn new() -> Self {
        Self { state: Arc::default(), changed: watch::Sender::new(()) }
    }

    pub(super) fn put(&self, instance: v1::Instance) {
        let mut state = self.state.lock();
        state.log.push(Entry::Put(Box::new(instance.clone())));
        state.instances.insert(instance.id.clone(), instance);
        self.changed.send_replace(());
    }

    pub(super) fn remove(&self, id: &str) -> bool {
        let mut state = self.state.lock();
        let removed = state.instances.remove(id).is_some();
        if removed {
            state.log.push(Entry::Removed(id.to_owned()));
            self.changed.send_replace(());
        }
        removed
    }

    pub(super) fn instance(&self, id: &str) -> Option<v1::Instance> {
        self.state.lock().instances.get(id).cloned()
    }

    pub(super) fn log(&self) -> Vec<Entry> {
        self.state.lock().log.clone()
    }

    pub(super) fn registers(&self) -> Vec<v1::RegisterInstance> {
        self.state.lock().registers.clone()
    }

    pub(super) fn watches(&self) -> Vec<v1::WatchServiceRequest> {
        self.state.lock().watches.clone()
    }

    pub(super) fn heartbeats(&self) -> usize {
        self.state.lock().heartbeats
    }

    pub(super) fn silence(&self, silent: bool) {
        self.state.lock().silent = silent;
    }

    /// Waits until a condition on the registry holds.
    pub(super) async fn until(&self, holds: impl Fn(&Self) -> bool) {
        fake::until(|| holds(self)).await;
    }

    /// Starts another member.
    pub(super) fn member(&self) -> Member {
        self.member_at("127.0.0.1:0")
    }

    /// Starts a member at the address of a stopped one.
    pub(super) fn member_at(&self, address: &str) -> Member {
        let router = tonic::transport::Server::builder().add_service(AdminServer::new(Script::default()));
        Member::start(address, router.add_service(DiscoveryServer::new(self.clone())))
    }

    fn answer(&self, message: v1::register_request::Message, own: &mut Option<v1::RegisterInstance>) -> Option<Answer> {
        use v1::register_request::Message;
        let asked = match message {
            Message::Register(register) => {
                self.state.lock().registers.push(register.clone());
                own.insert(register).clone()
            }
            Message::Heartbeat(_) => {
                self.state.lock().heartbeats += 1;
                own.clone().unwrap()
            }
            Message::Leave(_) => panic!("the library deregisters with a call of its own"),
        };
        if self.state.lock().silent {
            return None;
        }
        let mut wanted = asked.instance.unwrap();
        if wanted.port == 0 {
            return Some(Err(refusal(v1::error_detail::Kind::InvalidArgument)));
        }
        wanted.lease_id = asked.lease_id;
        let found = self.instance(&wanted.id);
        if found.as_ref().is_some_and(|found| found.lease_id != asked.lease_id) {
            return Some(Err(refusal(v1::error_detail::Kind::InstanceExists)));
        }
        if found.as_ref() != Some(&wanted) {
            self.put(wanted.clone());
        }
        let (lease_id, renewed) = (asked.lease_id, found.is_none());
        let (ttl_ms, instance) = (asked.ttl_ms, Some(wanted));
        Some(Ok(v1::RegisterResponse { lease_id, ttl_ms, instance, renewed, ..Default::default() }))
    }

    fn response(&self, after: usize, snapshot: bool) -> (usize, v1::WatchServiceResponse) {
        let state = self.state.lock();
        let revision = state.log.len();
        let header = Some(v1::Header { revision: i64::try_from(revision).unwrap(), ..Default::default() });
        let mut response = v1::WatchServiceResponse { header, snapshot, ..Default::default() };
        if snapshot {
            response.changed = state.instances.values().cloned().collect();
        } else {
            for entry in &state.log[after..] {
                match entry {
                    Entry::Put(instance) => response.changed.push((**instance).clone()),
                    Entry::Removed(id) => response.removed.push(id.clone()),
                }
            }
        }
        (revision, response)
    }
}

type Answer = Result<v1::RegisterResponse, Status>;

fn refusal(kind: v1::error_detail::Kind) -> Status {
    fake::refusal(kind, v1::error_detail::Happened::No, 0)
}

/// A client of these members.
pub(super) fn client<'a>(members: impl IntoIterator<Item = &'a Member>) -> Client {
    Client::builder().endpoints(members.into_iter().map(|member| &member.address)).build().unwrap()
}

#[tonic::async_trait]
impl Discovery for Registry {
    type RegisterStream = Boxed<v1::RegisterResponse>;
    type WatchStream = Boxed<v1::WatchServiceResponse>;

    async fn register(
        &self,
        request: Request<Streaming<v1::RegisterRequest>>,
    ) -> Result<Response<Self::RegisterStream>, Status> {
        let mut requests = request.into_inner();
        let (answers, outgoing) = mpsc::channel(16);
        let registry = self.clone();
        tokio::spawn(async move {
            let mut own = None;
            while let Some(Ok(request)) = requests.next().await {
                let Some(answer) = registry.answer(request.message.unwrap(), &mut own) else { continue };
                if answers.send(answer).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(outgoing))))
    }

    async fn watch(&self, request: Request<v1::WatchServiceRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let request = request.into_inner();
        self.state.lock().watches.push(request.clone());
        let (answers, outgoing) = mpsc::channel(16);
        let (registry, mut changed) = (self.clone(), self.changed.subscribe());
        tokio::spawn(async move {
            let mut after = usize::try_from(request.after_revision).unwrap();
            let mut snapshot = after == 0;
            loop {
                if snapshot || registry.log().len() > after {
                    let (revision, response) = registry.response(after, snapshot);
                    (after, snapshot) = (revision, false);
                    if answers.send(Ok(response)).await.is_err() {
                        return;
                    }
                }
                tokio::select! {
                    _ = changed.changed() => {}
                    () = answers.closed() => return,
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(outgoing))))
    }

    async fn deregister(
        &self,
        request: Request<v1::DeregisterRequest>,
    ) -> Result<Response<v1::DeregisterResponse>, Status> {
        let v1::DeregisterRequest { id, lease_id, .. } = request.into_inner();
        let is_meant = self.instance(&id).is_some_and(|found| lease_id == 0 || lease_id == found.lease_id);
        let deregistered = is_meant && self.remove(&id);
        Ok(Response::new(v1::DeregisterResponse { deregistered, header: None }))
    }

    async fn resolve(&self, _: Request<v1::ResolveRequest>) -> Result<Response<v1::ResolveResponse>, Status> {
        let instances = self.state.lock().instances.values().cloned().collect();
        Ok(Response::new(v1::ResolveResponse { instances, ..Default::default() }))
    }

    async fn report_health(
        &self,
        request: Request<v1::ReportHealthRequest>,
    ) -> Result<Response<v1::ReportHealthResponse>, Status> {
        let request = request.into_inner();
        let mut instance =
            self.instance(&request.id).ok_or_else(|| refusal(v1::error_detail::Kind::InstanceNotFound))?;
        instance.health = request.health;
        instance.health_note = request.note;
        self.put(instance);
        Ok(Response::new(v1::ReportHealthResponse { health: request.health, header: None }))
    }

    missing! {
        services, ServicesRequest => ServicesResponse;
        set_maintenance, SetMaintenanceRequest => SetMaintenanceResponse;
        hosts, HostsRequest => HostsResponse;
        describe_host, DescribeHostRequest => DescribeHostResponse;
        set_host_maintenance, SetHostMaintenanceRequest => SetHostMaintenanceResponse;
        remove_host, RemoveHostRequest => RemoveHostResponse;
        set_host_alias, SetHostAliasRequest => SetHostAliasResponse;
        configure_hosts, ConfigureHostsRequest => ConfigureHostsResponse;
    }
}
