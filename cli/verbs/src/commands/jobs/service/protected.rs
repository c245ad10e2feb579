//! Finds the protected services, for `quorate service list` and `quorate doctor`.
//!
//! It resolves each service. That needs no right beyond those of the list.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use quorate::{Client, ServiceSummary};

/// This many services are read at once, so that a distant caller waits for few round trips.
const READS_MAX: usize = 32;
/// Only the flag of an answer matters. A filter by this zone keeps the instances of a large service out of it.
const NO_ZONE: &str = "-";

pub async fn protected_among(services: &[ServiceSummary], client: &Client) -> quorate::Result<BTreeSet<String>> {
    let mut protected = BTreeSet::new();
    for some in services.chunks(READS_MAX) {
        let answers = try_join_all(some.iter().map(|it| client.service(&it.name).only_zone(NO_ZONE).resolve())).await?;
        protected
            .extend(some.iter().zip(answers).filter(|(_, answer)| answer.protected).map(|(it, _)| it.name.clone()));
    }
    Ok(protected)
}
