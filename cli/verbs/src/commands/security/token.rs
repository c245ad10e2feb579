//! `quorate token`: API tokens, with which programs use the cluster.
//!
//! Invariants:
//! - The text of a token is printed once, alone on stdout.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate::{ApiToken, ApiTokenId, Client};
use serde_json::{Value as Json, json};

use crate::candidates;
use crate::failure::Failure;
use crate::input;
use crate::output::{Output, note, printable};
use crate::render;

pub const EXAMPLES: &str = "\
A token has the rights of one role. The cluster keeps only its hash, so a lost token must be replaced.

Examples:
  quorate token create --role orders --expires 90d --note 'the web shop'
  QUORATE_TOKEN=qt_… quorate get /orders/7
  quorate token list
  quorate token revoke 6f3a9c0000000001";

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print it
    #[command(after_help = "Examples:\n  quorate token create --role orders --expires 90d\n  \
                            quorate token create --role backup --expires never --note 'nightly backup'")]
    Create(CreateArgs),
    /// List the tokens, without their texts
    #[command(after_help = "Examples:\n  quorate token list --output json")]
    List,
    /// Delete a token; programs that use it lose their access at once
    #[command(after_help = "Examples:\n  quorate token revoke 6f3a9c0000000001")]
    Revoke(OneToken),
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Role whose rights the token has
    #[arg(long, add = candidates::roles())]
    pub role: String,
    /// How long the token is valid, such as 12h or 90d, or never to let it last
    #[arg(long, value_name = "DURATION", value_parser = lifetime, default_value = "90d")]
    pub expires: Lifetime,
    /// Text for people, such as the name of the program
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub note: String,
}

#[derive(Debug, Args)]
pub struct OneToken {
    /// Id of the token, in hexadecimal
    #[arg(value_parser = token_id, add = candidates::api_tokens())]
    pub id: ApiTokenId,
}

/// How long a token is valid. `None`: it does not expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetime(Option<Duration>);

fn lifetime(text: &str) -> Result<Lifetime, String> {
    if text == "never" {
        return Ok(Lifetime(None));
    }
    match input::duration(text) {
        Ok(Duration::ZERO) => Err("the token would never be valid; write never for a token that lasts".to_owned()),
        Ok(duration) => Ok(Lifetime(Some(duration))),
        Err(error) => Err(format!("{error}; or write never")),
    }
}

fn token_id(text: &str) -> Result<ApiTokenId, String> {
    let id = u64::from_str_radix(text, 16).ok().and_then(ApiTokenId::new);
    id.ok_or_else(|| "the id of a token has up to 16 hexadecimal digits; quorate token list shows it".to_owned())
}

pub async fn run(command: TokenCommand, client: &Client, output: Output) -> Result<(), Failure> {
    match command {
        TokenCommand::Create(args) => create(args, client, output).await,
        TokenCommand::List => list(&client.auth().tokens().await?, output),
        TokenCommand::Revoke(OneToken { id }) => {
            client.auth().token_revoke(id).await?;
            output.either(|| format!("the token {id} is revoked"), || json!({"id": id.to_string()}))
        }
    }
}

async fn create(args: CreateArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let CreateArgs { role, expires, note: text } = args;
    let created = client.auth().token_create(&role, expires.0, text).await?;
    if output.is_json() {
        return output.json(&json!({
            "id": created.id.to_string(), "token": created.token, "role": role,
            "expires_unix_ms": created.expires_unix_ms,
        }));
    }
    let end = created.expires_unix_ms.map_or_else(|| "it is revoked".to_owned(), render::time);
    note(&format!("the token {} has the role {role} until {end}; it is shown only now:", created.id));
    output.line(&created.token)
}

fn list(tokens: &[ApiToken], output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let each = |token: &ApiToken| {
            json!({
                "id": token.id.to_string(), "role": token.role, "expires_unix_ms": token.expires_unix_ms,
                "note": token.note,
            })
        };
        return output.json(&json!({"tokens": tokens.iter().map(each).collect::<Vec<Json>>()}));
    }
    let row = |token: &ApiToken| {
        let expires = token.expires_unix_ms.map_or_else(|| "never".to_owned(), render::time);
        vec![token.id.to_string(), printable(token.role.as_bytes()), expires, printable(token.note.as_bytes())]
    };
    output.table(&["ID", "ROLE", "EXPIRES", "NOTE"], &tokens.iter().map(row).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_for_a_time_or_until_it_is_revoked() {
        assert_eq!(lifetime("90d"), Ok(Lifetime(Some(Duration::from_hours(90 * 24)))));
        assert_eq!(lifetime("12h"), Ok(Lifetime(Some(Duration::from_hours(12)))));
        assert_eq!(lifetime("never"), Ok(Lifetime(None)));
        for wrong in ["90", "0d", "soon", ""] {
            assert!(lifetime(wrong).unwrap_err().contains("never"), "{wrong:?}");
        }
    }

    #[test]
    fn an_id_is_read_as_it_is_shown() {
        let id = ApiTokenId::new(0xa1).unwrap();
        assert_eq!(token_id(&id.to_string()), Ok(id));
        assert!(token_id("0").is_err() && token_id("qt_1").is_err());
    }
}
