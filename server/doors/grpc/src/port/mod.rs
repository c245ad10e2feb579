//! Serves gRPC and HTTP on the connections of the client port. [`quorate_member::port::http`] runs the connections.

pub mod admission;
mod authority;
pub mod compatible_errors;
mod idle;
pub mod methods;
pub mod token;

use std::convert::Infallible;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use futures::FutureExt as _;
use http::Request;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use quorate_base::config::HttpAccess;
use quorate_base::net::goodbye::say_goodbye;
use quorate_base::net::open_files::Caller;
use quorate_base::tls::Tls;
use quorate_base::tls::socket::Socket;
use quorate_member::port::http::{Exchange, MountedDoor, PendingResponse, serve_http};
use quorate_member::{Accepted, Door, Member, Port, PortRules, PortThreads};
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service as _;

use crate::http::console::ConsoleFiles;
use crate::http::{Gateway, is_grpc};
use crate::native;
use crate::port::authority::LenientSocket;
use admission::Admitted;
use compatible_errors::CompatibleErrors;
use methods::Methods;

const CONNECTIONS_MAX: usize = 10_000;
/// At the address of `metrics-listen`. These use files that are kept from clients, so probes work at a full member.
const METRICS_CONNECTIONS_MAX: usize = 32;

/// Everything that the client port serves.
#[derive(Clone)]
pub struct GrpcDoor {
    /// `None` at the address of `metrics-listen`, which has only probes and metrics.
    services: Option<Arc<(Routes, Methods)>>,
    access: Arc<HttpAccess>,
    console: Option<ConsoleFiles>,
    mounted: Option<MountedDoor>,
}

impl GrpcDoor {
    /// Serves all APIs at the client port.
    pub fn open(
        member: &Arc<Member>,
        listener: TcpListener,
        access: &HttpAccess,
        console: Option<ConsoleFiles>,
        mounted: MountedDoor,
        threads: PortThreads,
    ) -> io::Result<Port> {
        let routes = native::with_reflection(native::routes(member)).map_err(io::Error::other)?;
        let door = Self {
            services: Some(Arc::new((routes, Methods::register(member)))),
            access: Arc::new(access.clone()),
            console,
            mounted: Some(mounted),
        };
        let tls = member.tls().clients.clone();
        member.port(listener, PortRules { connections_max: CONNECTIONS_MAX, files: Caller::Client, tls, threads }, door)
    }

    /// Serves only probes and metrics, in plain HTTP.
    pub fn open_metrics(
        member: &Arc<Member>,
        listener: TcpListener,
        access: &HttpAccess,
        threads: PortThreads,
    ) -> io::Result<Port> {
        let rules =
            PortRules { connections_max: METRICS_CONNECTIONS_MAX, files: Caller::Member, tls: Tls::default(), threads };
        let door = Self { services: None, access: Arc::new(access.clone()), console: None, mounted: None };
        member.port(listener, rules, door)
    }
}

impl Door for GrpcDoor {
    fn changes_data(&self) -> bool {
        self.services.is_some()
    }

    async fn serve(&self, accepted: Accepted) -> io::Result<()> {
        let (connection, port, has_tls) =
            (accepted.connection.clone(), accepted.port.clone(), accepted.socket.has_tls());
        let grpc = self
            .services
            .clone()
            .map(|services| CompatibleErrors(Admitted { services, connection: connection.clone() }));
        let gateway =
            Arc::new(Gateway { grpc, access: Arc::clone(&self.access), console: self.console, connection, has_tls });
        let mounted = self.mounted.clone().map(|door| (door.connect(&accepted), door));
        let answer = move |request: Request<Incoming>, exchange: Option<Exchange>| -> PendingResponse {
            // A client of probes and metrics may always be displaced, because it only reads.
            if let Some(grpc) = &gateway.grpc {
                port.stays();
                if let Some((answer, _)) = mounted.as_ref().filter(|(_, door)| door.serves(request.uri().path())) {
                    return answer(request).inspect(move |_| drop(exchange)).map(Ok).boxed();
                }
                if is_grpc(&request) {
                    return grpc.clone().call(request);
                }
            }
            serve_other(Arc::clone(&gateway), request, exchange).map(Ok::<_, Infallible>).boxed()
        };
        serve_http(accepted, LenientSocket::new, answer).await
    }

    async fn refuse(socket: Socket, reason: String) {
        say_goodbye(socket, http::StatusCode::SERVICE_UNAVAILABLE, &reason).await;
    }
}

/// Serves a request that is not gRPC. The socket learns when a request in HTTP/1 begins and ends.
fn serve_other(
    gateway: Arc<Gateway>,
    request: Request<Incoming>,
    exchange: Option<Exchange>,
) -> impl Future<Output = http::Response<Body>> {
    gateway.serve(request.map(Body::new)).map(|response| {
        response.map(|body| {
            // The closure lives as long as the body.
            Body::new(body.map_err(move |error| {
                let _ = &exchange;
                error
            }))
        })
    })
}
