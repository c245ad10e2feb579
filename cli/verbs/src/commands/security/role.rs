//! `quorate role`: roles, and what they allow.
//!
//! Invariants:
//! - `revoke` accepts what `list` prints. It never takes more access than its user has named.

use clap::{Args, Subcommand};
use quorate::{Access, Client, Grant, Role};
use serde_json::{Value as Json, json};

use super::grants::{self, GrantArgs};
use crate::candidates;
use crate::failure::Failure;
use crate::output::{Output, printable};

pub const EXAMPLES: &str = "\
Examples:
  quorate role add config
  quorate role grant config read-write /config/
  quorate role grant backup snapshot
  quorate role list
  quorate role revoke config read-write /config/";

#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// Add a role, which allows nothing yet
    #[command(after_help = "Examples:\n  quorate role add config")]
    Add(NewRole),
    /// Delete a role and its API tokens; its users lose it
    #[command(after_help = "Examples:\n  quorate role delete config")]
    Delete(OneRole),
    /// List the roles and what they allow
    #[command(after_help = "Examples:\n  quorate role list --output json")]
    List,
    /// Allow something; replaces a grant on the same keys
    #[command(before_help = grants::HELP, after_help = GRANT_EXAMPLES)]
    Grant(RoleGrantArgs),
    /// Take back a grant
    #[command(before_help = grants::HELP, after_help = "Examples:\n  quorate role revoke config read-write /config/")]
    Revoke(RoleGrantArgs),
}

const GRANT_EXAMPLES: &str = "\
Examples:
  quorate role grant config read /config/
  quorate role grant web read-write /services/web/
  quorate role grant operator cluster";

#[derive(Debug, Args)]
pub struct NewRole {
    /// Name of the role
    pub role: String,
}

#[derive(Debug, Args)]
pub struct OneRole {
    /// Name of the role
    #[arg(add = candidates::roles())]
    pub role: String,
}

#[derive(Debug, Args)]
pub struct RoleGrantArgs {
    #[command(flatten)]
    pub name: OneRole,
    #[command(flatten)]
    pub grant: GrantArgs,
}

pub async fn run(command: RoleCommand, client: &Client, output: Output) -> Result<(), Failure> {
    let auth = client.auth();
    match command {
        RoleCommand::List => list(&auth.roles().await?, output),
        RoleCommand::Add(NewRole { role }) => {
            auth.role_add(&role).await?;
            changed(&role, &format!("is added; next: quorate role grant {role} read KEYS"), output)
        }
        RoleCommand::Delete(OneRole { role }) => {
            auth.role_delete(&role).await?;
            changed(&role, "is deleted", output)
        }
        RoleCommand::Grant(RoleGrantArgs { name: OneRole { role }, grant }) => {
            let grant = grant.new_grant()?;
            auth.grant(&role, grant.clone()).await?;
            let words = grants::range_in_words(&grant).map(|words| format!(": {words}")).unwrap_or_default();
            changed(&role, &format!("allows {}{words}", text(&grant)), output)
        }
        RoleCommand::Revoke(RoleGrantArgs { name: OneRole { role }, grant }) => {
            let grant = grant.grant()?;
            let granted = auth.roles().await?.into_iter().find(|each| each.name == role).map(|each| each.grants);
            check_access(&role, &grant, &granted.unwrap_or_default())?;
            auth.revoke(&role, grant.clone()).await?;
            changed(&role, &format!("no longer allows {}", text(&grant)), output)
        }
    }
}

fn text(grant: &Grant) -> String {
    match grants::texts(grant) {
        (right, keys) if keys == "-" => right.to_owned(),
        (right, keys) => format!("{right} {keys}"),
    }
}

/// The cluster revokes all access to the keys. So a part of it needs another command.
fn check_access(role: &str, grant: &Grant, granted: &[Grant]) -> Result<(), Failure> {
    let Grant::Keys(access, keys) = grant else { return Ok(()) };
    let left = match access {
        Access::Read => Access::Write,
        Access::Write => Access::Read,
        Access::ReadWrite => return Ok(()),
    };
    let whole = Grant::keys(Access::ReadWrite, keys.clone());
    if !granted.contains(&whole) {
        return Ok(());
    }
    let left = text(&Grant::keys(left, keys.clone()));
    Err(Failure::Precondition(format!(
        "the role {role} allows {}; to leave only a part of it: quorate role grant {role} {left}",
        text(&whole)
    )))
}

fn changed(role: &str, what: &str, output: Output) -> Result<(), Failure> {
    output.either(|| printable(format!("the role {role} {what}").as_bytes()), || json!({"role": role}))
}

fn list(roles: &[Role], output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let each = |role: &Role| {
            let grants: Vec<Json> = role.grants.iter().map(grants::json_of).collect();
            json!({"name": role.name, "grants": grants})
        };
        return output.json(&json!({"roles": roles.iter().map(each).collect::<Vec<Json>>()}));
    }
    let mut rows = Vec::new();
    for role in roles {
        let name = printable(role.name.as_bytes());
        if role.grants.is_empty() {
            rows.push(vec![name.clone(), "-".to_owned(), "-".to_owned()]);
        }
        for grant in &role.grants {
            let (right, keys) = grants::texts(grant);
            rows.push(vec![name.clone(), right.to_owned(), keys]);
        }
    }
    output.table(&["ROLE", "RIGHT", "KEYS"], &rows)
}

#[cfg(test)]
mod tests {
    use quorate::KeySet;

    use super::*;

    #[test]
    fn a_part_of_an_access_is_not_revoked_by_accident() {
        let grant = |access, path: &str| Grant::keys(access, KeySet::subtree(path));
        let granted = [grant(Access::ReadWrite, "/a"), grant(Access::Read, "/b")];
        let revoke = |access, path: &str| {
            check_access("config", &grant(access, path), &granted).map_err(|failure| failure.to_string())
        };
        let refused = revoke(Access::Write, "/a").unwrap_err();
        assert!(refused.ends_with("quorate role grant config read /a/"), "{refused}");
        assert_eq!(revoke(Access::ReadWrite, "/a"), Ok(()));
        assert_eq!(revoke(Access::Read, "/b"), Ok(()));
        assert_eq!(revoke(Access::Write, "/c"), Ok(()));
    }
}
