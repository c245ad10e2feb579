//! `quorate auth`: enables and disables access control, and says who may do what.
//!
//! Invariants:
//! - `enable` refuses to lock out its caller, and says what is missing.

use clap::{Args, Subcommand};
use quorate::{Client, RefusedCaller};
use serde_json::json;

use super::grants::{self, GrantArgs};
use crate::failure::{DENIED, Failure};
use crate::output::{Output, printable};
use crate::{candidates, render};

/// The user, and the role, that may do everything.
pub const ROOT: &str = "root";

pub const EXAMPLES: &str = "\
While access control is enabled, each request needs a user, an API token or a client certificate with the name of a \
user. A running cluster is secured in these steps:

  quorate user add root                        asks for a password
  quorate role add config
  quorate role grant config read-write /config/
  quorate user add alice
  quorate user grant alice config
  quorate role add dns                         if members answer DNS queries
  quorate role grant dns read /services/
  quorate auth enable --dry-run                names the callers that would be refused
  quorate auth enable
  quorate --user alice get /config/db

Examples:
  quorate auth status
  quorate --user root auth can alice write /config/db
  quorate --user root auth disable";

#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Require credentials for each request; needs the user root
    #[command(after_help = "Examples:\n  quorate auth enable --dry-run\n  quorate auth enable")]
    Enable {
        /// Change nothing, and list the callers of the last ten minutes that would be refused
        #[arg(long)]
        dry_run: bool,
    },
    /// Allow all requests again; users, roles and tokens stay
    #[command(after_help = "Examples:\n  quorate --user root auth disable")]
    Disable,
    /// Show whether access control is enabled, and who you are
    #[command(after_help = "Examples:\n  quorate --user alice auth status")]
    Status,
    /// Say whether a user may do something, and why; exit code 10 if not
    #[command(after_help = CAN_HELP)]
    Can(CanArgs),
}

const CAN_HELP: &str = "\
Only root may ask for other users. While access control is disabled, the answer also says what will hold later.

Examples:
  quorate --user root auth can alice write /config/db
  quorate --user root auth can alice read /config/
  quorate --user alice auth can alice snapshot";

#[derive(Debug, Args)]
pub struct CanArgs {
    /// Name of the user
    #[arg(add = candidates::users())]
    pub user: String,
    #[command(flatten)]
    pub grant: GrantArgs,
}

/// `caller` is the user who logs in.
pub async fn run(command: AuthCommand, caller: Option<String>, client: &Client, output: Output) -> Result<(), Failure> {
    match command {
        AuthCommand::Enable { dry_run } => enable(caller, dry_run, client, output).await,
        AuthCommand::Disable => {
            client.auth().disable().await?;
            output.either(|| "access control is disabled".to_owned(), || json!({"enabled": false}))
        }
        AuthCommand::Status => status(client, output).await,
        AuthCommand::Can(args) => can(args, client, output).await,
    }
}

async fn enable(caller: Option<String>, dry_run: bool, client: &Client, output: Output) -> Result<(), Failure> {
    let auth = client.auth();
    let is_enabled = auth.status().await?.enabled;
    if !is_enabled {
        let users = auth.users().await?;
        let is_root =
            |name: &str| users.iter().any(|user| user.name == name && user.roles.iter().any(|role| role == ROOT));
        if !users.iter().any(|user| user.name == ROOT) {
            return Err(missing("there is no user root yet; add it first: quorate user add root"));
        }
        if !is_root(ROOT) {
            return Err(missing("the user root lacks the role root; grant it first: quorate user grant root root"));
        }
        if let Some(caller) = caller.filter(|caller| !is_root(caller)) {
            let text = format!(
                "{caller} does not have the role root, so you could not disable access control again; use --user root"
            );
            return Err(missing(&text));
        }
    }
    if dry_run && is_enabled {
        return Err(missing("access control is enabled already; the audit log has the callers that it refuses"));
    }
    if dry_run {
        return print_refused(&auth.would_refuse().await?, output);
    }
    auth.enable().await?;
    output.either(
        || "access control is enabled; requests now need --user, --token or --cert".to_owned(),
        || json!({"enabled": true}),
    )
}

fn print_refused(callers: &[RefusedCaller], output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let each = |caller: &RefusedCaller| {
            let RefusedCaller { address, call, reason, last_unix_ms, .. } = caller;
            json!({"address": address, "call": call, "reason": reason, "last_unix_ms": last_unix_ms})
        };
        return output.json(&json!({"enabled": false, "refused": callers.iter().map(each).collect::<Vec<_>>()}));
    }
    if callers.is_empty() {
        return output.line("no caller of the last ten minutes would be refused; nothing was changed");
    }
    let row = |caller: &RefusedCaller| {
        let [address, call, reason] =
            [&caller.address, &caller.call, &caller.reason].map(|text| printable(text.as_bytes()));
        vec![address, call, render::time(caller.last_unix_ms), reason]
    };
    output.table(&["FROM", "CALL", "LAST", "REFUSED FOR"], &callers.iter().map(row).collect::<Vec<_>>())?;
    output.line("these callers would be refused; nothing was changed")
}

fn missing(text: &str) -> Failure {
    Failure::Precondition(text.to_owned())
}

async fn status(client: &Client, output: Output) -> Result<(), Failure> {
    let status = client.auth().status().await?;
    let token = status.token.map(|id| id.to_string());
    let text = || {
        let who = match (&status.user, &token) {
            _ if !status.enabled => {
                return "access control is disabled; quorate auth --help shows how to enable it".to_owned();
            }
            (Some(user), _) => match &status.subject {
                Some(subject) => format!("you are {user}, by a JWT of {}", printable(subject.as_bytes())),
                None => format!("you are {user}"),
            },
            (None, Some(token)) => format!("you use the API token {token}"),
            (None, None) => "you are not logged in; use --user, --token or --cert".to_owned(),
        };
        format!("access control is enabled; {who}")
    };
    let document = || {
        json!({
            "enabled": status.enabled, "revision": status.revision, "user": status.user, "token": token,
            "subject": status.subject,
        })
    };
    output.either(text, document)
}

async fn can(args: CanArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let CanArgs { user, grant } = args;
    let grant = grant.grant()?;
    let decision = client.auth().can(&user, grant.clone()).await?;
    let answer = if decision.allowed { "yes" } else { "no" };
    output.either(
        || format!("{answer}: {}", decision.reason),
        || {
            let (allowed, reason) = (decision.allowed, &decision.reason);
            json!({"user": user, "grant": grants::json_of(&grant), "allowed": allowed, "reason": reason})
        },
    )?;
    // The answer is printed already.
    if decision.allowed { Ok(()) } else { Err(Failure::Command(DENIED)) }
}
