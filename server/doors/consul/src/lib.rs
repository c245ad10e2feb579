//! The door for clients of Consul's HTTP API. A node is a host, and Consul's key `a/b` is the key `/a/b`.
//!
//! | file | job |
//! |---|---|
//! | `connection`, `routes` | who sends a request, and which handler gets it |
//! | `request` | a request as its handler gets it. `quorate-consul-wire` has the parsers, answers and refusals |
//! | `blocking` | queries that wait for a change |
//! | `kv`, `txn`, `sessions` | keys and locks |
//! | `agent`, `catalog`, `health`, `listed` | services and their checks |
//! | `status` | the leader and the voters |
//!
//! Invariants:
//! - Each request is a `Call`, so roles, limits, the audit log and metrics apply as at the other doors.
//! - A route that is not served gets 501 with a reason. Clients read 404 as an empty answer.
#![deny(clippy::disallowed_macros)]

mod agent;
mod blocking;
mod catalog;
mod connection;
mod health;
mod kv;
mod listed;
mod request;
mod routes;
mod sessions;
mod status;
mod txn;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use http::StatusCode;
use quorate_base::config::HttpAccess;
use quorate_base::net::goodbye::say_goodbye;
use quorate_base::net::open_files::Caller;
use quorate_base::tls::socket::Socket;
use quorate_consul_wire::{Answered, ConsulError, ConsulReply, GoDuration, MOUNT};
use quorate_member::port::http::{MountedDoor, serve_requests};
use quorate_member::{Accepted, Door, Member, Port, PortRules, PortThreads};
use quorate_proto::{Path, Revision};

use blocking::Indexed;
use connection::AgentConnection;
use request::ConsulRequest;
use routes::RouteMethods;

/// As at the client port. In HTTP/1, each waiting query takes one connection.
const CONNECTIONS_MAX: usize = 10_000;

#[derive(Debug, Clone)]
pub struct ConsulSettings {
    pub datacenter: String,
    /// The directory that has the keys of clients. `None` is `/`.
    pub kv_root: Option<Path>,
}

#[derive(Clone)]
pub struct ConsulDoor(Arc<DoorParts>);

/// What all requests of the door share.
struct DoorParts {
    settings: ConsulSettings,
    access: HttpAccess,
    methods: RouteMethods,
    turns: kv::WriterTurns,
    /// No index of an answer is lower. After a restore, clients wait with indexes of lost writes, and only a higher one ends
    /// their wait. It is at least 1, because some clients refuse 0.
    index_min: Revision,
}

impl Default for ConsulSettings {
    fn default() -> Self {
        Self { datacenter: "dc1".to_owned(), kv_root: None }
    }
}

impl ConsulDoor {
    pub fn new(member: &Member, settings: ConsulSettings, access: &HttpAccess) -> Self {
        let methods = RouteMethods::register(member);
        let index_min = member.restored_revision().max(Revision::FIRST);
        let parts =
            DoorParts { settings, access: access.clone(), methods, turns: kv::WriterTurns::default(), index_min };
        Self(Arc::new(parts))
    }

    /// The door as a part of the client port.
    pub fn mounted(self) -> MountedDoor {
        MountedDoor::new(MOUNT, move |accepted| {
            let connection = AgentConnection::new(&self.0, accepted, MOUNT);
            Box::new(move |request| Box::pin(Arc::clone(&connection).serve(request)))
        })
    }

    /// Serves `listener` with the TLS settings of the client port.
    pub fn open(&self, member: &Arc<Member>, listener: TcpListener, threads: PortThreads) -> io::Result<Port> {
        let tls = member.tls().clients.clone();
        let rules = PortRules { connections_max: CONNECTIONS_MAX, files: Caller::Client, tls, threads };
        member.port(listener, rules, self.clone())
    }
}

impl Door for ConsulDoor {
    async fn serve(&self, accepted: Accepted) -> io::Result<()> {
        let connection = AgentConnection::new(&self.0, &accepted, "");
        serve_requests(accepted, move |request| Arc::clone(&connection).serve(request)).await
    }

    /// Lock holders repeat a request only after the status 500.
    async fn refuse(socket: Socket, reason: String) {
        say_goodbye(socket, StatusCode::INTERNAL_SERVER_ERROR, &reason).await;
    }
}
