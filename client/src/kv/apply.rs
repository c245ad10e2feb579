//! Writes many keys with their attributes in one revision.

use quorate_proto::{LeaseId, Revision, v1};

use super::{Attributes, awaited, noted, repeatable};
use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::types::{Header, IntoBytes};

impl Client {
    /// Makes all edits in one revision, or none. A key that has an owner fails the call with
    /// [`Reason::Precondition`](crate::Reason::Precondition).
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// for old in client.get("/a").at(quorate::Revision(7)).inspect().await?.keys {
    ///     let Some(attributes) = &old.attributes else { continue };
    ///     client.apply([quorate::KeyEdit::put("/a", old.kv.value).attributes(attributes)]).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn apply(&self, edits: impl IntoIterator<Item = KeyEdit>) -> Apply {
        let request = v1::ApplyRequest { edits: edits.into_iter().map(|edit| edit.0).collect(), ..Default::default() };
        Apply { client: self.clone(), request, options: CallOptions::default() }
    }
}

/// A write of many keys; made by [`Client::apply`]. For errors, see [`ErrorKind`](crate::ErrorKind).
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Apply {
    client: Client,
    request: v1::ApplyRequest,
    options: CallOptions,
}

awaited!(Apply => Header);
repeatable!(Apply);
noted!(Apply);

impl Apply {
    /// The largest number of edits in one call.
    pub const EDITS_MAX: usize = 10_000;

    /// Changes nothing, but fails as the write would. The space on disk is not checked.
    pub fn dry_run(mut self) -> Self {
        self.request.dry_run = true;
        self
    }

    /// Makes a [dry run](Self::dry_run), and also returns the violations of rules that only warn. Members older than 0.6.0
    /// report none.
    pub async fn warnings(self) -> Result<(Header, Vec<String>)> {
        let Self { client, request, options } = self.dry_run();
        let answer = client.run(request, options).await?;
        Ok((answer.header.into(), answer.warnings))
    }

    async fn run(self) -> Result<Header> {
        Ok(self.client.run(self.request, self.options).await?.header.into())
    }
}

/// The change of one key in [`Client::apply`].
#[derive(Debug, Clone, PartialEq)]
#[must_use = "an edit does nothing until a client applies it"]
pub struct KeyEdit(pub(crate) v1::KeyEdit);

impl KeyEdit {
    /// Writes a value. The key keeps its attributes and its lease.
    pub fn put(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self(v1::KeyEdit { key: key.into_bytes(), value: value.into_bytes(), ..Default::default() })
    }

    /// Deletes a key.
    pub fn delete(key: impl IntoBytes) -> Self {
        Self(v1::KeyEdit { key: key.into_bytes(), remove: true, ..Default::default() })
    }

    /// Replaces all attributes of the key. Counters never fall.
    pub fn attributes(self, attributes: &Attributes) -> Self {
        Self(v1::KeyEdit { attributes: Some(attributes.as_str().to_owned()), ..self.0 })
    }

    /// Succeeds only if the last change of the key was made at this revision.
    pub fn expect_revision(self, revision: Revision) -> Self {
        self.expect(v1::expect::What::ModRevision(revision.get()))
    }

    /// Succeeds only if the key does not exist.
    pub fn expect_absent(self) -> Self {
        self.expect(v1::expect::What::Absent(true))
    }

    /// Gives the key this lease.
    pub fn lease(self, lease: LeaseId) -> Self {
        Self(v1::KeyEdit { lease_id: lease.get(), ..self.0 })
    }

    /// Also changes a key that has an owner, and deletes one whose ACL guards children that stay.
    pub fn force(self) -> Self {
        Self(v1::KeyEdit { force: true, ..self.0 })
    }

    fn expect(self, what: v1::expect::What) -> Self {
        Self(v1::KeyEdit { expect: Some(v1::Expect { what: Some(what) }), ..self.0 })
    }
}
