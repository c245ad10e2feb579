//! The handler of each route, and its name in the metrics. The table of routes is in `quorate-consul-wire`.

use futures::future::BoxFuture;
use quorate_base::telemetry::requests::MethodKind;
use quorate_consul_wire::routes::{ConsulRoute, FoundRoute, ROUTES, RouteKind};
use quorate_member::{KnownMethod, Login, Member, Method};

use crate::{Answered, ConsulRequest, agent, catalog, health, kv, sessions, status, txn};

type ConsulHandler = fn(&ConsulRequest) -> BoxFuture<'_, Answered>;

macro_rules! route {
    ($verb:literal, $path:literal, $kind:ident, $handler:path) => {
        |request| Box::pin($handler(request))
    };
}

const HANDLERS: [ConsulHandler; ROUTES.len()] = quorate_consul_wire::route_table!();

pub(crate) fn handler_of(FoundRoute(position, _): FoundRoute) -> ConsulHandler {
    HANDLERS[position]
}

/// The names of the routes in the metrics and the audit log, such as `/consul/kv/put`.
pub(crate) struct RouteMethods {
    /// For each route, the plain method and the one for blocking queries. Waits must not count as slow requests.
    routes: Vec<[KnownMethod; 2]>,
    pub login: KnownMethod,
    pub unrouted: KnownMethod,
}

fn method_of(route: &ConsulRoute, waits: bool) -> Method {
    // Only `kv/` has several verbs.
    let verb = if route.path == "kv/" { format!("/{}", route.verb.to_ascii_lowercase()) } else { String::new() };
    let name = format!("{}{verb}{}", route.path.trim_end_matches('/'), if waits { "-blocking" } else { "" });
    let login = if route.kind == RouteKind::Status { Login::Ignored } else { Login::Needed };
    Method { login, renews: route.kind == RouteKind::Renewal, waits, ..method(&name) }
}

fn method(name: &str) -> Method {
    Method { kind: Some(MethodKind::Unary), ..Method::new(format!("/consul/{name}")) }
}

impl RouteMethods {
    pub fn register(member: &Member) -> Self {
        let routes =
            ROUTES.iter().map(|route| [false, true].map(|waits| member.register(method_of(route, waits)))).collect();
        let open = |name| member.register(Method { login: Login::Ignored, ..method(name) });
        Self { routes, login: open("login"), unrouted: open("unsupported") }
    }

    pub fn of(&self, FoundRoute(position, route): FoundRoute, has_index: bool) -> &KnownMethod {
        &self.routes[position][usize::from(has_index && route.kind == RouteKind::Read)]
    }
}
