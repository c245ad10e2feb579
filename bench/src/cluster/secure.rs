//! TLS and users for a cluster of Quorate.
//!
//! Invariants:
//! - The load generator logs in with a certificate, and has the rights of a role. So its requests are the same as to a
//!   cluster without users, and the members check all of them.

use std::path::Path;
use std::process::Command;

use quorate::{Access, Client, Grant, KeySet, Tls};
use tokio::time::{Instant, sleep};

use super::Member;
use crate::failure::{Result, call, io, wrong};
use crate::plan::{PATIENCE, POLL_INTERVAL};

/// The folder of all certificates, beside the data of the members.
const CERTIFICATES: &str = "certs";
/// The administrator. Its role has the same name.
const ROOT: &str = "root";
/// The user of the load generator, and its role.
const USER: &str = "bench";

/// The argument with which a member finds its certificate.
pub fn argument(member: &Member) -> String {
    format!("--tls-dir={}", member.data.with_file_name(CERTIFICATES).join(&member.name).display())
}

/// Makes the certificates of all members and of the load generator. Returns the TLS settings of the latter.
pub fn make_certificates(quorate: &Path, dir: &Path, members: &[Member]) -> Result<Tls> {
    let dir = dir.join(CERTIFICATES);
    let make = |arguments: &[&str]| {
        let output = Command::new(quorate).arg("cert").args(arguments).arg("--dir").arg(&dir).output();
        let output = output.map_err(io("cannot run quorate cert"))?;
        if output.status.success() { Ok(()) } else { wrong(String::from_utf8_lossy(&output.stderr)) }
    };
    make(&["ca"])?;
    for member in members {
        make(&["member", &member.name, "--host", &member.address.to_string()])?;
    }
    make(&["client", USER])?;
    let file = |name| dir.join(USER).join(name);
    Ok(Tls::new().ca_file(file("ca.crt")).identity_files(file("client.crt"), file("client.key")))
}

/// Enables access control. The role of the load generator allows all that its works do.
pub async fn enable_access_control(client: &Client) -> Result<()> {
    let (auth, begun) = (client.auth(), Instant::now());
    // A young cluster of Quorate 0.6.0 has no users before its leader has raised the state version.
    while let Err(error) = auth.user_add_without_password(ROOT).await {
        if begun.elapsed() > PATIENCE {
            return wrong(format!("the cluster has no users after {PATIENCE:?}: {error}"));
        }
        sleep(POLL_INTERVAL).await;
    }
    let enabled = async {
        auth.grant_role(ROOT, ROOT).await?;
        auth.role_add(USER).await?;
        auth.grant(USER, Grant::keys(Access::ReadWrite, KeySet::prefix(""))).await?;
        auth.grant(USER, Grant::Cluster).await?;
        auth.user_add_without_password(USER).await?;
        auth.grant_role(USER, USER).await?;
        auth.enable().await
    };
    enabled.await.map_err(call("enabling access control"))
}
