//! Keeps the query of a check's URL from the readers of its instance, because it may have a token.
//!
//! `http://web:80/health?token=1` is stored as `"http": "http://web:80/health", "encrypted_query": "…"`.
//!
//! Invariants:
//! - A registration encrypts its queries before it is compared with the stored document, or written.
//! - A query opens only for the URL that it came with. No probe is made without its query.

use quorate_services::{Check, DiscoveryError};

use super::Services;

/// The note of a check whose query does not open.
pub const FOREIGN_QUERY: &str =
    "the query of this check was encrypted for another URL or cluster; register the instance again";

impl Services {
    /// The queries stay as they are while members of an earlier release may make the checks.
    pub(super) async fn encrypt_queries<'c>(
        &self,
        checks: impl IntoIterator<Item = &'c mut Check>,
    ) -> Result<(), DiscoveryError> {
        let checks: Vec<&mut Check> = checks.into_iter().filter(|check| has_plain_query(check)).collect();
        if checks.is_empty() {
            return Ok(());
        }
        // The bounds hold for the whole URL.
        checks.iter().try_for_each(|check| check.check()).map_err(DiscoveryError::Invalid)?;
        let Some(cipher) = Box::pin(self.call.new_or_stored_cipher()).await? else { return Ok(()) };
        for check in checks {
            let Some((url, query)) = check.http.as_deref().and_then(|url| url.split_once('?')) else { continue };
            check.encrypted_query =
                cipher.encrypt(url, query).ok_or_else(|| DiscoveryError::invalid("the URL of a check is too long"))?;
            check.http = Some(url.to_owned());
        }
        Ok(())
    }

    /// The check as it was registered. `None`: its query does not open.
    pub(super) async fn with_plain_query(&self, check: &Check) -> Result<Option<Check>, DiscoveryError> {
        let Some(url) = check.http.as_deref().filter(|_| !check.encrypted_query.is_empty()) else {
            return Ok(Some(check.clone()));
        };
        let query = self.call.cipher().await?.and_then(|cipher| cipher.decrypt(url, &check.encrypted_query));
        let plain =
            |query| Check { http: Some(format!("{url}?{query}")), encrypted_query: String::new(), ..check.clone() };
        Ok(query.map(plain))
    }
}

pub fn has_plain_query(check: &Check) -> bool {
    check.http.as_ref().is_some_and(|url| url.contains('?'))
}
