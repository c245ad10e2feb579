//! What each route does.
//!
//! Invariants:
//! - A read sees all acknowledged writes while there is a quorum. Without one, it uses the local store, so that programs
//!   can start. But then a delta, an empty list and an unknown name get 503, and clients keep the instances they know.

use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode};
use quorate_discovery::{EurekaName, JournalView, OverrideChange, WithServices as _};
use quorate_member::Call;
use quorate_services::{EurekaStatus, ServiceName};
use tokio::time::Instant;
use tonic::body::Body;

use crate::cache::ListCache;
use crate::error::EurekaError;
use crate::lists::{EncodedList, ListQuestion, ListSelection};
use crate::routes::{EurekaAction, EurekaRoute};
use crate::tree::{TreeFormat, TreeWriter};
use crate::{instance, registration};

/// A read waits this long for a quorum before it uses the local store.
const BARRIER_PATIENCE: Duration = Duration::from_secs(1);

type Handled = Result<Response<Body>, EurekaError>;

pub(crate) struct EurekaRequest<'a> {
    pub call: &'a Call,
    pub head: &'a Parts,
    pub route: &'a EurekaRoute<'a>,
    pub cache: &'a ListCache,
}

impl EurekaRequest<'_> {
    pub async fn handle(&self, body: Bytes) -> Handled {
        let vip = |field| ListSelection::Vip { field, name: self.route.names[0].to_string() };
        let (services, mut response) = (self.call.services(), Response::new(Body::empty()));
        // The rare requests are boxed, so that the futures of heartbeats and lists stay small.
        match self.route.action {
            EurekaAction::Applications => return self.list(ListSelection::All).await,
            EurekaAction::Delta => return self.list(ListSelection::Delta).await,
            EurekaAction::Vip => return self.list(vip("vipAddress")).await,
            EurekaAction::SecureVip => return self.list(vip("secureVipAddress")).await,
            EurekaAction::Application => return self.list(ListSelection::Application(self.service()?)).await,
            EurekaAction::Instance => return self.instance(Some(&self.service()?), &self.route.names[1]).await,
            EurekaAction::InstanceById => return self.instance(None, &self.route.names[0]).await,
            EurekaAction::Heartbeat => services.renew_eureka(&self.name()?, self.dirty_ms()?).await?,
            EurekaAction::Register => {
                let document = registration::read(&self.route.names[0], &body).map_err(EurekaError::invalid)?;
                Box::pin(services.register_eureka(&document)).await?;
                *response.status_mut() = StatusCode::NO_CONTENT;
            }
            EurekaAction::Cancel => Box::pin(services.cancel_eureka(&self.name()?)).await?,
            EurekaAction::SetOverride | EurekaAction::EndOverride => {
                Box::pin(services.override_eureka(&self.name()?, self.override_change()?)).await?;
            }
            EurekaAction::SetMetadata => {
                let pairs: Vec<_> = self.query().into_owned().collect();
                Box::pin(services.annotate_eureka(&self.name()?, &pairs)).await?;
            }
        }
        Ok(response)
    }

    async fn list(&self, selection: ListSelection) -> Handled {
        let is_fresh = if selection == ListSelection::Delta {
            self.call.barrier().await?;
            true
        } else {
            self.try_barrier().await
        };
        // Eureka's server compresses only these two, so a client may ask for gzip elsewhere without reading it.
        let is_gzip = matches!(selection, ListSelection::All | ListSelection::Delta) && self.accepts_gzip();
        let question = ListQuestion { selection, format: self.format(), is_gzip };
        let only = if let ListSelection::Application(name) = &question.selection { Some(name) } else { None };
        let make = || async { self.cache.answer(self.call.member(), &question, self.journal(only).await?).await };
        let list = self.call.make_answer(make, |list: &EncodedList| list.bytes).await?;
        if list.is_empty && (only.is_some() || !is_fresh) {
            return Err(absent(is_fresh));
        }
        let mut response = self.response(Body::new(list));
        if is_gzip {
            response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        Ok(response)
    }

    async fn instance(&self, only: Option<&ServiceName>, id: &str) -> Handled {
        let is_fresh = self.try_barrier().await;
        let view = self.journal(only).await?;
        let all = view.services().flat_map(|service| &service.listed).map(|entry| &entry.instance);
        let holders = all.filter(|listed| instance::shown_id(listed) == id).cloned().collect();
        let found = self.call.services().meant_among(holders).await?.ok_or_else(|| absent(is_fresh))?;
        let mut tree = TreeWriter::new(self.format());
        tree.json("{\"instance\":");
        instance::write(&mut tree, &found, "ADDED");
        tree.json("}");
        Ok(self.response(Body::new(tree.finish())))
    }

    async fn journal(&self, only: Option<&ServiceName>) -> Result<JournalView, EurekaError> {
        let services = self.call.services();
        Ok(match only {
            Some(name) => services.journal_of(name).await?,
            None => services.journal().await?,
        })
    }

    /// Returns whether the local store has all acknowledged writes.
    async fn try_barrier(&self) -> bool {
        let is_cut_off = *self.call.member().contact_lost().borrow();
        !is_cut_off && self.call.clone().until(Instant::now() + BARRIER_PATIENCE).barrier().await.is_ok()
    }

    fn response(&self, body: Body) -> Response<Body> {
        let mut response = Response::new(body);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(self.format().content_type()));
        response
    }

    fn format(&self) -> TreeFormat {
        let wants_json = self.header_items(header::ACCEPT).any(|item| item.contains("json"));
        if wants_json { TreeFormat::Json } else { TreeFormat::Xml }
    }

    fn accepts_gzip(&self) -> bool {
        let is_refused = |item: &str| item.split_once("q=").is_some_and(|(_, q)| q.trim_matches(['0', '.']).is_empty());
        self.header_items(header::ACCEPT_ENCODING).any(|item| item.starts_with("gzip") && !is_refused(item))
    }

    fn header_items(&self, name: header::HeaderName) -> impl Iterator<Item = &str> {
        let values = self.head.headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).map(str::trim)
    }

    /// A name that no service can have is unknown.
    fn service(&self) -> Result<ServiceName, EurekaError> {
        ServiceName::new(self.route.names[0].to_ascii_lowercase()).map_err(|_| absent(true))
    }

    fn name(&self) -> Result<EurekaName, EurekaError> {
        EurekaName::new(&self.route.names[0], &self.route.names[1]).map_err(|_| absent(true))
    }

    fn query(&self) -> form_urlencoded::Parse<'_> {
        form_urlencoded::parse(self.head.uri.query().unwrap_or_default().as_bytes())
    }

    /// An empty value counts as none.
    fn parameter(&self, name: &str) -> Option<std::borrow::Cow<'_, str>> {
        self.query().find(|(known, value)| known == name && !value.is_empty()).map(|(_, value)| value)
    }

    fn dirty_ms(&self) -> Result<i64, EurekaError> {
        let parsed = self.parameter("lastDirtyTimestamp").map_or(Ok(0), |text| text.parse());
        parsed.map_err(|_| EurekaError::invalid("lastDirtyTimestamp must be a whole number of ms since 1970"))
    }

    fn override_change(&self) -> Result<OverrideChange, EurekaError> {
        let wrong = || EurekaError::invalid("?value must be UP, DOWN, STARTING, OUT_OF_SERVICE or UNKNOWN");
        let status = self.parameter("value").map(|name| EurekaStatus::named(&name).ok_or_else(wrong)).transpose()?;
        if self.route.action == EurekaAction::SetOverride {
            return status.map(OverrideChange::Set).ok_or_else(wrong);
        }
        Ok(OverrideChange::End(status.filter(|status| *status != EurekaStatus::Unknown)))
    }
}

/// The refusal of a read that has found no instance.
fn absent(is_fresh: bool) -> EurekaError {
    if is_fresh {
        EurekaError::not_found("there is no such application or instance")
    } else {
        EurekaError::unavailable("this member has no quorum, and knows no such instance; ask another member")
    }
}
