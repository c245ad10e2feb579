//! Lists all services.
//!
//! Invariants:
//! - The listing comes in pages, and each page has its own revision. Awaiting a listing collects all pages.

use quorate_proto::v1;

use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::kv::{Cursor, awaited, paged};
use crate::types::Header;

/// A listing of all services; made by [`Client::services`]. Awaiting it collects all pages. For errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// for each in client.services().await? { println!("{}", each.name); }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Services {
    client: Client,
    request: v1::ServicesRequest,
    options: CallOptions,
}

awaited!(Services => Vec<ServiceSummary>);
paged!(Services);

impl Services {
    pub(super) fn new(client: &Client) -> Self {
        let request = v1::ServicesRequest::default();
        Self { client: client.clone(), request, options: CallOptions::default() }
    }

    /// Reads one page.
    pub async fn page(self) -> Result<ServicesPage> {
        let answer = self.client.run(self.request, self.options).await?;
        let summary = |service: v1::services_response::Service| ServiceSummary {
            name: service.name,
            instances: service.instances,
            healthy: service.healthy,
            unreadable: service.unreadable,
        };
        Ok(ServicesPage {
            header: answer.header.into(),
            services: answer.services.into_iter().map(summary).collect(),
            next: Cursor::of(answer.next_cursor),
        })
    }

    async fn run(self) -> Result<Vec<ServiceSummary>> {
        let (mut all, mut list) = (Vec::new(), self);
        loop {
            let page = list.clone().page().await?;
            all.extend(page.services);
            let Some(cursor) = page.next else { return Ok(all) };
            list = list.after(cursor);
        }
    }
}

/// A service and the number of its instances.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let empty = client.services().await?.into_iter().filter(|each| each.healthy == 0).count();
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceSummary {
    /// The name of the service.
    pub name: String,
    /// The number of instances.
    pub instances: u64,
    /// The number of healthy instances.
    pub healthy: u64,
    /// The number of instances whose document cannot be read. Callers do not see them.
    pub unreadable: u64,
}

/// A page of services, in the order of their names; from [`Services::page`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicesPage {
    /// The answering member, and the current revision.
    pub header: Header,
    /// The services.
    pub services: Vec<ServiceSummary>,
    /// The start of the next page; `None` on the last page.
    pub next: Option<Cursor>,
}
