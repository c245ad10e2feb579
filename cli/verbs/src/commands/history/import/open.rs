//! Stops each import that would copy a protected source into a cluster without access control.
//!
//! Invariants:
//! - A dry run and a real run refuse alike, before the first write.
//! - ACLs of ZooKeeper do not protect a copy, because they apply only at the ZooKeeper port.

use quorate::{Client, Reason};

use crate::failure::Failure;

#[derive(Debug, Default, clap::Args)]
pub struct OpenArgs {
    /// Copy a protected source although this cluster has no access control, so that all its clients can read the copy
    #[arg(long)]
    accept_open: bool,
}

impl OpenArgs {
    /// Whether the copy needs a protection that this cluster lacks, if the source has one.
    pub async fn must_refuse(&self, client: &Client) -> Result<bool, Failure> {
        Ok(!self.accept_open && !has_access_control(client).await?)
    }

    /// `protection` is a sentence that says how the source is protected. `None`: it is open.
    pub async fn check(&self, protection: Option<String>, client: &Client) -> Result<(), Failure> {
        match protection {
            Some(protection) if self.must_refuse(client).await? => Err(Failure::Precondition(format!(
                "{protection}, but this cluster has no access control, so all its clients could read the copy; nothing \
                 was changed. Secure it first: `quorate prepare` makes a new cluster, and docs/operate/security.md leads \
                 to `quorate auth enable` in a running one. --accept-open accepts an open copy"
            ))),
            _ => Ok(()),
        }
    }
}

pub async fn has_access_control(client: &Client) -> Result<bool, Failure> {
    match client.auth().status().await {
        Err(error) if error.reason() == Some(Reason::PermissionDenied) => Ok(true),
        status => Ok(status?.enabled),
    }
}
