//! Decides who answers a request: the agent, a member, or the table of last answers.
//!
//! Invariants:
//! - Only reads of services, and of keys with `?stale`, get an old answer. All other reads get 500 in an outage.
//! - While the cluster answers, it decides what a caller may read.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use quorate_consul_wire::{ConsulError, ConsulReply, LocalRoute, QueryPairs, route_of};
use quorate_services::Health;
use serde_json::{Map, Value};

use crate::AgentCore;
use crate::repair::{JsonById, maintained_entry};
use crate::results::HostContents;
use crate::upstream::{Relayed, RelayedRequest, whole};

impl AgentCore {
    pub(crate) async fn answer(self: &Arc<Self>, head: &Parts, body: Bytes) -> Response<Bytes> {
        let response = match Box::pin(self.route(head, body)).await {
            Ok(response) => response,
            Err(error) => whole(error.into_response()).await,
        };
        if response.status() == StatusCode::FORBIDDEN {
            self.note_access_control(true);
        }
        response
    }

    async fn route(self: &Arc<Self>, head: &Parts, body: Bytes) -> Relayed {
        let query = QueryPairs::parse(head.uri.query());
        query.check_tenancy(head)?;
        let own = |path| LocalRoute { path, rest: String::new(), is_repeatable: true };
        let route = match (&head.method, head.uri.path()) {
            (&Method::OPTIONS, _) => return Ok(Response::default()),
            (&Method::PUT, "/v1/agent/reload") => own("agent/reload"),
            (&Method::PUT, "/v1/agent/leave") => own("agent/leave"),
            (method, "/v1/agent/reload" | "/v1/agent/leave") => return Err(ConsulError::wrong_method(method, "PUT")),
            (method, path) => route_of(method, path)?,
        };
        let request = RelayedRequest::of_caller(head, &query, body, route.is_repeatable);
        if head.method == Method::GET {
            self.read(&route, &query, &request).await
        } else {
            self.write(&route, &query, request).await
        }
    }

    async fn write(self: &Arc<Self>, route: &LocalRoute, query: &QueryPairs, mut request: RelayedRequest) -> Relayed {
        let (id, note) = (route.rest.as_str(), query.first("note").unwrap_or_default());
        let ends_maintenance = route.path == "agent/check/deregister/" && maintained_entry(id).is_some();
        if ends_maintenance || matches!(route.path, "agent/maintenance" | "agent/service/maintenance/") {
            self.admitted().await?;
            request.is_repeatable = true;
            let response = self.link.send(&request).await?;
            if response.status().is_success() {
                // After a failure, the next repair learns the maintenance.
                drop(self.read_checks().await);
            }
            return Ok(response);
        }
        let (caller, body) = (&request.login, &request.body[..]);
        match route.path {
            "agent/service/register" => self.register(caller, body, query.flag("replace-existing-checks")?).await,
            "agent/service/deregister/" => self.deregister(caller, id).await,
            "agent/check/register" => self.register_check(caller, body).await,
            "agent/check/deregister/" => self.deregister_check(caller, id).await,
            "agent/check/pass/" => self.report(caller, id, Health::Passing, note).await,
            "agent/check/warn/" => self.report(caller, id, Health::Warning, note).await,
            "agent/check/fail/" => self.report(caller, id, Health::Critical, note).await,
            "agent/check/update/" => self.update(caller, id, body).await,
            "agent/reload" => self.reload_for(caller).await,
            "agent/leave" => self.leave_for(caller).await,
            // The request may name an instance of this agent.
            "catalog/deregister" => self.link.send(&request).await.inspect(|_| self.wake.refused.notify_one()),
            "session/create" => {
                // The session is bound to the lease of the host.
                self.admitted().await?;
                self.link.send(&request).await
            }
            _ => self.link.send(&request).await,
        }
    }

    async fn read(&self, route: &LocalRoute, query: &QueryPairs, request: &RelayedRequest) -> Relayed {
        let is_below = |starts: &[&str]| starts.iter().any(|start| route.path.starts_with(start));
        if is_below(&["agent/service", "agent/checks", "agent/health/"]) {
            return self.read_own(route, query, request).await;
        }
        let is_of_keys = route.path == "kv/";
        let may_be_old = is_below(&["catalog/", "health/", "agent/self", "agent/host", "agent/version"])
            || is_of_keys && query.first("stale").is_some();
        if may_be_old && query.first("consistent").is_none() {
            return self.last_answers.read(&self.link, request).await;
        }
        tokio::select! {
            answer = self.link.send(request) => answer,
            () = self.wake.lease_lost.notified(), if is_of_keys && request.wait.is_some() => {
                Err(ConsulError::failed("the agent has lost its lease, so the sessions of this host may have ended"))
            }
        }
    }

    /// Reads instances or checks of this host.
    async fn read_own(&self, route: &LocalRoute, query: &QueryPairs, request: &RelayedRequest) -> Relayed {
        let is_shown = |contents: &HostContents, id: &str| contents.trusts(id, &request.login);
        let (sees_any, sees_all) = {
            let contents = self.contents.lock();
            (contents.record.entries.keys().any(|id| is_shown(&contents, id)), contents.record.is_open)
        };
        let ask = async {
            self.admitted().await?;
            // The caller must see the changes that the agent has taken during an outage.
            self.flush().await.map_err(ConsulError::failed)?;
            let response = self.link.send(request).await?;
            if self.is_incomplete(&response, route, query, |_, _| true).await {
                if self.is_incomplete(&response, route, query, is_shown).await {
                    self.repair().await.map_err(ConsulError::failed)?;
                    return self.link.send(request).await;
                }
                // The caller may only lack the right to see the instance.
                self.wake.refused.notify_one();
            }
            Ok(response)
        };
        let failure = tokio::select! {
            biased;
            () = self.link.outage(), if sees_any => ConsulError::failed("No cluster leader: only the cluster knows this"),
            answer = ask => match answer {
                Ok(response) if route.path == "agent/checks" => return Ok(response.map(|body| self.with_outputs(body))),
                Err(failure) if sees_any => failure,
                answer => return answer,
            },
        };
        let shown = self.show(route, query, is_shown).map(ConsulReply::into_plain_response);
        let response = whole(shown.unwrap_or_else(ConsulError::into_response)).await;
        // The instance may exist with another token.
        if response.status() == StatusCode::NOT_FOUND && !sees_all { Err(failure) } else { Ok(response) }
    }

    /// Whether the cluster's answer lacks a part of the agent's own, as after `catalog/deregister`.
    async fn is_incomplete(
        &self,
        theirs: &Response<Bytes>,
        route: &LocalRoute,
        query: &QueryPairs,
        is_shown: impl Fn(&HostContents, &str) -> bool,
    ) -> bool {
        let is_unknown = theirs.status() == StatusCode::NOT_FOUND;
        if !is_unknown && !matches!(route.path, "agent/services" | "agent/checks") {
            return false;
        }
        let Ok(ours) = self.show(route, query, is_shown) else { return false };
        let ours = whole(ours.into_plain_response()).await;
        match [&ours, theirs].map(|response| serde_json::from_slice::<JsonById>(response.body())) {
            [Ok(ours), Ok(theirs)] => ours.keys().any(|id| !theirs.contains_key(id)),
            _ => is_unknown && ours.status() != StatusCode::NOT_FOUND,
        }
    }

    /// Puts the latest outputs into an answer of `agent/checks`.
    fn with_outputs(&self, body: Bytes) -> Bytes {
        let Ok(mut checks) = serde_json::from_slice::<BTreeMap<String, Map<String, Value>>>(&body) else { return body };
        let contents = self.contents.lock();
        for (id, check) in &mut checks {
            let entry = check.get("ServiceID").and_then(Value::as_str);
            let is_own = contents.running.get(id).is_some_and(|running| Some(&*running.entry) == entry);
            if let Some(result) = contents.record.results.get(id).filter(|_| is_own) {
                check.insert("Output".to_owned(), result.output.as_str().into());
            }
        }
        serde_json::to_vec(&checks).map_or(body, Bytes::from)
    }
}
