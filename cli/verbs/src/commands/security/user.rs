//! `quorate user`: users of the cluster, their passwords and their roles.
//!
//! Invariants:
//! - A password is never an argument, because others could see it.

use clap::{Args, Subcommand};
use quorate::{Client, User};
use serde_json::{Value as Json, json};

use super::auth::ROOT;
use crate::candidates;
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::prompt;

pub const EXAMPLES: &str = "\
A user may do what its roles allow. The role root allows everything. Without a terminal, a new password is the next \
line of stdin.

Examples:
  quorate user add alice                       asks for a password
  quorate user add alice < password.txt
  quorate user add billing --no-password       logs in with a certificate: quorate cert client billing
  quorate user grant alice config
  quorate user password alice
  quorate user list";

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user; the user root gets the role root
    #[command(after_help = "Examples:\n  quorate user add alice\n  quorate user add billing --no-password")]
    Add(PasswordArgs),
    /// Delete a user, and end its sessions
    #[command(after_help = "Examples:\n  quorate user delete alice")]
    Delete(OneUser),
    /// List the users and their roles
    #[command(after_help = "Examples:\n  quorate user list --output json")]
    List,
    /// Change a password, and end the sessions of the user
    #[command(after_help = "Examples:\n  quorate --user alice user password alice")]
    Password(PasswordArgs),
    /// Give a role to a user
    #[command(after_help = "Examples:\n  quorate user grant alice config")]
    Grant(RoleArgs),
    /// Take a role from a user
    #[command(after_help = "Examples:\n  quorate user revoke alice config")]
    Revoke(RoleArgs),
}

#[derive(Debug, Args)]
pub struct OneUser {
    /// Name of the user
    #[arg(add = candidates::users(), value_parser = name)]
    pub user: String,
}

#[derive(Debug, Args)]
pub struct PasswordArgs {
    #[command(flatten)]
    pub name: OneUser,
    /// The user has no password, and logs in with a client certificate of its name
    #[arg(long)]
    pub no_password: bool,
}

#[derive(Debug, Args)]
pub struct RoleArgs {
    #[command(flatten)]
    pub name: OneUser,
    /// Name of the role; root allows everything
    #[arg(add = candidates::roles())]
    pub role: String,
}

fn name(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("the name is empty".to_owned()) } else { Ok(text.to_owned()) }
}

impl UserCommand {
    /// Asks for the new password, if the command needs one. This blocks, so it must not run with the client.
    pub fn ask(&self) -> Result<Option<String>, Failure> {
        match self {
            Self::Add(args) | Self::Password(args) if !args.no_password => {
                // etcdctl reads `NAME:PASSWORD` here.
                if matches!(self, Self::Add(_)) && args.name.user.contains(':') {
                    note("the ':' is a part of the name; quorate asks for the password, or reads it from stdin");
                }
                prompt::new_password(&args.name.user).map(Some)
            }
            _ => Ok(None),
        }
    }
}

/// `password` is the answer of [`UserCommand::ask`].
pub async fn run(
    command: UserCommand,
    password: Option<String>,
    client: &Client,
    output: Output,
) -> Result<(), Failure> {
    let auth = client.auth();
    match command {
        UserCommand::List => list(&auth.users().await?, output),
        UserCommand::Add(args) => add(&args.name.user, password, client, output).await,
        UserCommand::Delete(OneUser { user }) => {
            auth.user_delete(&user).await?;
            changed(&user, "is deleted", output)
        }
        UserCommand::Password(args) => {
            let user = args.name.user;
            let Some(password) = password else {
                auth.remove_password(&user).await?;
                return changed(&user, "has no password any more, and logs in with a certificate", output);
            };
            auth.set_password(&user, password).await?;
            changed(&user, "has another password; its sessions have ended", output)
        }
        UserCommand::Grant(RoleArgs { name: OneUser { user }, role }) => {
            auth.grant_role(&user, &role).await?;
            changed(&user, &format!("has the role {role}"), output)
        }
        UserCommand::Revoke(RoleArgs { name: OneUser { user }, role }) => {
            auth.revoke_role(&user, &role).await?;
            changed(&user, &format!("no longer has the role {role}"), output)
        }
    }
}

async fn add(user: &str, password: Option<String>, client: &Client, output: Output) -> Result<(), Failure> {
    let auth = client.auth();
    match password {
        Some(password) => auth.user_add(user, password).await?,
        None => auth.user_add_without_password(user).await?,
    }
    if user == ROOT {
        auth.grant_role(ROOT, ROOT).await?;
        return changed(user, "is added, and may do everything; next: quorate auth enable", output);
    }
    changed(user, &format!("is added without roles; next: quorate user grant {user} ROLE"), output)
}

fn changed(user: &str, what: &str, output: Output) -> Result<(), Failure> {
    output.either(|| printable(format!("the user {user} {what}").as_bytes()), || json!({"user": user}))
}

fn list(users: &[User], output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let each = |user: &User| json!({"name": user.name, "roles": user.roles, "has_password": user.has_password});
        let users: Vec<Json> = users.iter().map(each).collect();
        return output.json(&json!({"users": users}));
    }
    let row = |user: &User| {
        let roles = if user.roles.is_empty() { "-".to_owned() } else { user.roles.join(", ") };
        let password = if user.has_password { "yes" } else { "-" };
        vec![printable(user.name.as_bytes()), printable(roles.as_bytes()), password.to_owned()]
    };
    output.table(&["NAME", "ROLES", "PASSWORD"], &users.iter().map(row).collect::<Vec<_>>())
}
