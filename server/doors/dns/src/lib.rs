//! DNS, for programs that have no other way to find services. UDP and TCP on one address.
//!
//! Answers come from this member's own store. They may be old, but they need no quorum. This door may use
//! `quorate-discovery` and below. Each query is a call of the role `dns`, and each packet a connection of its own.
//! An agent serves the same names from another [`NameSource`].
#![deny(clippy::disallowed_macros)]

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::Name;
use quinn_udp::UdpSocketState;
use quorate_base::net::open_files::Caller;
use quorate_base::runtime::tasks::Task;
use quorate_base::telemetry::requests::MethodKind;
use quorate_base::tls::Tls;
use quorate_discovery::{Services, WithServices as _, member_instances};
pub use quorate_dns_wire::Sockets;
use quorate_dns_wire::{
    CONNECTIONS_MAX, Lookup, LookupFailure, NameSource, Transport, failure, packets, prepare, queries, query_head,
};
use quorate_member::{Accepted, Connection, Door, KnownMethod, Login, Member, Method, Port, PortRules, PortThreads};
use quorate_services::listed::MEMBERS_SERVICE;
use quorate_services::{DNS_ROLE, FoundService, ListedInstance, ServiceName};
use tokio::runtime::Handle;
use tonic::Code;

/// Answers queries for `domains` on this runtime, until the member stops. Dropping the port ends TCP.
pub fn serve(
    sockets: Sockets,
    member: &Arc<Member>,
    domains: Vec<Name>,
    udp_bytes_max: u16,
    runtime: &Handle,
) -> io::Result<Port> {
    let answers = Arc::new(NameServer::new(member, domains));
    let state = prepare(&sockets.udp)?;
    let entered = runtime.enter();
    let udp = tokio::net::UdpSocket::from_std(sockets.udp)?;
    drop(entered);
    let serving = member_packets(udp, state, Transport::Udp(udp_bytes_max), Arc::clone(&answers), Arc::clone(member));
    member.tasks().spawn(Task::DnsUdp, runtime, serving);
    let threads = PortThreads { accept_on: runtime.clone(), serve_on: vec![runtime.clone()] };
    let rules = PortRules { connections_max: CONNECTIONS_MAX, files: Caller::Client, tls: Tls::default(), threads };
    member.port(sockets.tcp, rules, DnsDoor(answers))
}

struct DnsDoor(Arc<NameServer>);

impl Door for DnsDoor {
    fn changes_data(&self) -> bool {
        false
    }

    async fn serve(&self, Accepted { connection, socket, port }: Accepted) -> io::Result<()> {
        let (connection, asked) = (&connection, socket.local_address()?.ip().to_canonical());
        let answer =
            move |query: Vec<u8>| async move { self.0.answer(connection, &query, Transport::Tcp, Some(asked)).await };
        tokio::select! {
            biased;
            _ = port.closing() => Ok(()),
            done = queries(socket, || port.stays(), answer) => done,
        }
    }
}

async fn member_packets(
    socket: tokio::net::UdpSocket,
    state: UdpSocketState,
    transport: Transport,
    answers: Arc<NameServer>,
    member: Arc<Member>,
) -> Result<(), Infallible> {
    let answer = |query: Vec<u8>, from, asked| {
        let (answers, connection) = (&answers, member.connect(Some(from), None));
        async move { answers.answer(&connection, &query, transport, asked).await }
    };
    tokio::select! {
        biased;
        () = member.tasks().stopped() => Ok(()),
        () = packets(socket, state, answer) => Ok(()),
    }
}

struct NameServer {
    method: KnownMethod,
    /// Each of them has the same names below it.
    domains: Vec<Name>,
}

impl NameServer {
    fn new(member: &Member, domains: Vec<Name>) -> Self {
        let method =
            Method { kind: Some(MethodKind::Unary), login: Login::Role(DNS_ROLE), ..Method::new("/dns/Query") };
        Self { method: member.register(method), domains: quorate_dns_wire::with_datacenter_names(domains) }
    }

    /// The answer to a query that came to the address `server` of this member. `None`: send no answer.
    async fn answer(
        &self,
        connection: &Connection,
        bytes: &[u8],
        transport: Transport,
        server: Option<IpAddr>,
    ) -> Option<Vec<u8>> {
        query_head(bytes)?;
        let Ok(call) = connection.call(&self.method, None, None).await else {
            return failure(bytes, ResponseCode::Refused);
        };
        let services = StoredNames(call.services(), call.member());
        let lookup = Lookup::new(&services, &self.domains);
        let (code, answer) = lookup.answer(bytes, transport, server).await;
        match (code, lookup.refusal.get()) {
            (ResponseCode::NoError | ResponseCode::NXDomain, _) => call.end(Code::Ok, ""),
            (ResponseCode::Refused, Some(reason)) => call.end(Code::PermissionDenied, reason),
            (ResponseCode::ServFail, _) => call.end(Code::Unavailable, ""),
            _ => call.end(Code::InvalidArgument, ""),
        }
        answer
    }
}

struct StoredNames<'a>(Services, &'a Member);

impl NameSource for StoredNames<'_> {
    async fn service(&self, name: &ServiceName) -> Result<Option<FoundService>, LookupFailure> {
        let found = self.0.find_service(name).await?;
        if name.as_str() != MEMBERS_SERVICE || found.as_ref().is_some_and(|found| !found.instances.is_empty()) {
            return Ok(found);
        }
        let members = member_instances(self.1, false).iter().map(ListedInstance::to_wire).collect();
        Ok(Some(FoundService::new(members, found.map(|found| found.settings).unwrap_or_default())))
    }

    async fn host_address(&self, name: &str) -> Result<Option<String>, LookupFailure> {
        Ok(self.0.find_node(name).await?)
    }

    async fn is_parent(&self, name: &str) -> Result<bool, LookupFailure> {
        Ok(self.0.is_above_services(name).await?)
    }

    fn zone_serial(&self) -> u32 {
        self.0.serial()
    }
}
