//! `quorate issuer`: the issuers of JWTs, and the bindings that give their tokens a user.
//!
//! Invariants:
//! - A token comes only from stdin, and is never printed.
//! - A file with a private key is not sent.

mod list;

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand};
use quorate::{Client, JwtCheck, NewIssuer};
use quorate_base::files::{read_at_most, read_named_text};
use serde_json::{Value as Json, json};

pub use self::list::{json_of, keys_text};
use crate::failure::{DENIED, Failure};
use crate::output::{Output, note, printable, without_controls};
use crate::{candidates, render};

/// Far more than the 8 KiB of a token, so that the member names that limit.
const STDIN_BYTES_MAX: usize = 64 << 10;

pub const EXAMPLES: &str = "\
A pod or a CI job has a signed token that lasts about an hour. Add its issuer once, and bind claims of the token to a \
user. The program then needs only QUORATE_TOKEN_FILE. See docs/operate/jwt.md.

Examples:
  quorate issuer add k8s --kubernetes --audience quorate
  quorate issuer bind k8s --claim sub=system:serviceaccount:shop:orders --as orders
  quorate issuer check < token
  quorate issuer list";

const ADD_HELP: &str = "\
With --kubernetes or --url alone, the leader fetches the keys every five minutes. It never fetches those of --keys-file.

Examples:
  quorate issuer add k8s --kubernetes --audience quorate
  quorate issuer add ci --url https://ci.example --audience quorate-prod
  quorate issuer add ci --url https://ci.example --keys-file jwks.json --audience quorate --replace";

const BIND_HELP: &str = "\
A token must have all claims. A value with a last * matches each text that begins with the rest. A name that begins \
with / is a JSON pointer. --as names the user of the tokens, and --user your own login.

Examples:
  quorate issuer bind k8s --claim sub=system:serviceaccount:shop:orders --as orders
  quorate issuer bind k8s --claim /kubernetes.io/namespace=shop --as shop
  quorate issuer bind ci --claim project_id=17 --claim 'ref=release/*' --as deploy";

#[derive(Debug, Subcommand)]
pub enum IssuerCommand {
    /// Trust the keys of an issuer; its tokens also need a binding
    #[command(after_help = ADD_HELP)]
    Add(AddArgs),
    /// List the issuers with their keys and bindings
    #[command(after_help = "Examples:\n  quorate issuer list --output json")]
    List,
    /// Remove an issuer and its bindings; its tokens lose their access at once
    #[command(after_help = "Examples:\n  quorate issuer remove ci", visible_alias = "delete")]
    Remove(OneIssuer),
    /// Let the tokens with certain claims act as a user
    #[command(after_help = BIND_HELP)]
    Bind(BindArgs),
    /// Remove a binding; its tokens lose their access at once
    #[command(after_help = "Examples:\n  quorate issuer unbind k8s 12")]
    Unbind(UnbindArgs),
    /// Read a token from stdin, and say which user it acts as, or why not; exit code 10 if it is refused
    #[command(after_help = "Examples:\n  quorate issuer check < token")]
    Check(CheckArgs),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("source").required(true).args(["kubernetes", "url"])))]
pub struct AddArgs {
    /// Name of the issuer in this cluster
    pub name: String,
    /// Trust the service accounts of the Kubernetes cluster in which the members run
    #[arg(long)]
    pub kubernetes: bool,
    /// The claim iss of the tokens. Without --keys-file, the keys come from there by OIDC's discovery
    #[arg(long)]
    pub url: Option<String>,
    /// CA certificates that sign the certificate of --url. Default: those of the leader's machine
    #[arg(long, value_name = "FILE", conflicts_with_all = ["kubernetes", "keys_file"])]
    pub issuer_ca: Option<PathBuf>,
    /// Public keys of the issuer: a JSON Web Key Set, one JSON Web Key, or PEM
    #[arg(long, value_name = "FILE", conflicts_with = "kubernetes")]
    pub keys_file: Option<PathBuf>,
    /// The claim aud must have this value. Choose one that only this cluster accepts
    #[arg(long)]
    pub audience: String,
    /// Replace the settings and keys if the name exists; its bindings stay
    #[arg(long)]
    pub replace: bool,
}

#[derive(Debug, Args)]
pub struct OneIssuer {
    /// Name of the issuer
    #[arg(add = candidates::issuers())]
    pub name: String,
}

#[derive(Debug, Args)]
pub struct BindArgs {
    #[command(flatten)]
    pub issuer: OneIssuer,
    /// A claim that the token must have; repeat the flag for more
    #[arg(long = "claim", value_name = "NAME=VALUE", required = true, value_parser = claim)]
    pub claims: Vec<(String, String)>,
    /// The user as which the tokens act. It must not have the role root
    #[arg(long = "as", value_name = "USER", add = candidates::users())]
    pub user: String,
}

#[derive(Debug, Args)]
pub struct UnbindArgs {
    #[command(flatten)]
    pub issuer: OneIssuer,
    /// Id of the binding; `quorate issuer list` shows it
    pub id: u64,
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Takes a token that was typed as an argument, because the parser's own refusal would print it.
    #[arg(hide = true)]
    misplaced: Vec<String>,
}

fn claim(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("write NAME=VALUE, as in sub=orders")?;
    if name.trim() != name {
        return Err("write no space around the name, as in sub=orders");
    }
    Ok((name.to_owned(), value.to_owned()))
}

pub async fn run(command: IssuerCommand, client: &Client, output: Output) -> Result<(), Failure> {
    let auth = client.auth();
    match command {
        IssuerCommand::Add(args) => add(args, client, output).await,
        IssuerCommand::List => list::print(&auth.issuers().await?, output),
        IssuerCommand::Remove(OneIssuer { name }) => {
            auth.issuer_delete(&name).await?;
            output.either(|| format!("the issuer {name} is removed, with its bindings"), || json!({"issuer": name}))
        }
        IssuerCommand::Bind(args) => bind(args, client, output).await,
        IssuerCommand::Unbind(UnbindArgs { issuer: OneIssuer { name }, id }) => {
            auth.issuer_unbind(&name, id).await?;
            output.either(|| format!("the binding {id} of {name} is removed"), || json!({"issuer": name, "id": id}))
        }
        IssuerCommand::Check(args) => check(&args, client, output).await,
    }
}

async fn add(args: AddArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let AddArgs { name, url, issuer_ca, keys_file, audience, replace, .. } = args;
    let mut issuer = match (url, keys_file) {
        (None, _) => NewIssuer::kubernetes(&name, audience),
        (Some(url), None) => NewIssuer::discovery(&name, url, audience),
        (Some(url), Some(file)) => NewIssuer::with_keys(&name, url, audience, public_text(&file)?),
    };
    if let Some(file) = issuer_ca {
        issuer = issuer.ca(public_text(&file)?);
    }
    client.auth().issuer_add(if replace { issuer.replace() } else { issuer }).await?;
    let text = || {
        if replace {
            return format!(
                "the issuer {name} is stored; its bindings stay, and open streams end if their key is gone"
            );
        }
        format!(
            "the issuer {name} is added; give its tokens a user: quorate issuer bind {name} --claim sub=SUBJECT --as USER"
        )
    };
    output.either(text, || json!({"issuer": name}))
}

/// Reads a file with public keys or certificates.
fn public_text(file: &Path) -> Result<String, Failure> {
    let name = file.display();
    let text = read_named_text(file).map_err(|error| Failure::io(&format!("cannot read {name}"), &error))?;
    match text.trim() {
        "" => Err(Failure::Usage(format!("{name} is empty; it needs public keys or certificates"))),
        text if has_private_key(text) => Err(Failure::Usage(format!(
            "{name} has a private key, which members must not get; give only the public part, as `openssl pkey -pubout` prints it"
        ))),
        text => Ok(text.to_owned()),
    }
}

/// A JSON Web Key has its secret in `d`, or in `k` if it is symmetric.
fn has_private_key(text: &str) -> bool {
    let Ok(document) = serde_json::from_str::<Json>(text) else { return text.contains("PRIVATE KEY-----") };
    let mut keys = document["keys"].as_array().into_iter().flatten().chain([&document]);
    keys.any(|key| key.get("d").or_else(|| key.get("k")).is_some())
}

async fn bind(args: BindArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let BindArgs { issuer: OneIssuer { name }, claims, user } = args;
    client.auth().issuer_bind(&name, claims.clone(), &user).await?;
    for (claim, value) in &claims {
        if value.strip_suffix('*').unwrap_or(value).contains('*') {
            note(&format!("only a last * is a wildcard; the others in {} match only a *", printable(claim.as_bytes())));
        }
    }
    // The answer has no id. The binding exists also if this read fails.
    let issuers = client.auth().issuers().await.unwrap_or_default();
    let mut bindings = issuers.iter().filter(|issuer| issuer.name == name).flat_map(|issuer| &issuer.bindings);
    let within = |some: &[(String, String)], all: &[(String, String)]| some.iter().all(|claim| all.contains(claim));
    let id = bindings.find(|it| it.user == user && within(&it.claims, &claims) && within(&claims, &it.claims));
    let id = id.map(|binding| binding.id);
    let suffix = id.map(|id| format!(" (binding {id})")).unwrap_or_default();
    output.either(
        || format!("tokens of {name} with {} act as {user}{suffix}", list::claims_text(&claims)),
        || json!({"issuer": name, "id": id, "claims": list::claims_json(&claims), "user": user}),
    )
}

async fn check(args: &CheckArgs, client: &Client, output: Output) -> Result<(), Failure> {
    // `-` is the usual name of stdin.
    if args.misplaced.iter().any(|word| word != "-") || io::stdin().is_terminal() {
        let text = "the token comes from stdin, because other users can see an argument: quorate issuer check < FILE";
        return Err(Failure::Usage(text.to_owned()));
    }
    let read = read_at_most(io::stdin(), STDIN_BYTES_MAX).map_err(|error| Failure::io("cannot read stdin", &error))?;
    let token = token_in(read.as_deref().unwrap_or_default())
        .ok_or_else(|| Failure::Usage("stdin has no token, which is one line of at most 8 KiB".to_owned()))?;
    match client.auth().issuer_check(&token).await? {
        JwtCheck::Accepted(jwt) => {
            let [user, issuer, subject] = [&jwt.user, &jwt.issuer, &jwt.subject].map(|it| printable(it.as_bytes()));
            let (id, end) = (jwt.binding_id, render::time(jwt.expires_unix_ms));
            let whose = if subject.is_empty() { "the token".to_owned() } else { subject };
            output.either(
                || {
                    format!(
                        "accepted: {whose} acts as {user}\nit matches the binding {id} of {issuer}, and expires at {end}"
                    )
                },
                || {
                    json!({
                        "accepted": true, "user": jwt.user, "issuer": jwt.issuer, "binding_id": id,
                        "subject": jwt.subject, "expires_unix_ms": jwt.expires_unix_ms,
                    })
                },
            )
        }
        JwtCheck::Refused(reason) => {
            let text = || format!("refused: {}", without_controls(&reason));
            output.either(text, || json!({"accepted": false, "reason": reason}))?;
            // The answer is printed already.
            Err(Failure::Command(DENIED))
        }
    }
}

/// The token of a file, or of a copied header.
fn token_in(input: &[u8]) -> Option<String> {
    let text = quorate_formats::text::decode(input).ok()?;
    let token = text.trim().trim_start_matches("Bearer ");
    (!token.is_empty() && !token.contains('\n')).then(|| token.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_is_split_at_its_first_equals_sign() {
        assert_eq!(claim("sub=cn=a,o=b"), Ok(("sub".to_owned(), "cn=a,o=b".to_owned())));
        assert!(claim("sub").is_err() && claim("=a").is_err() && claim("sub = a").is_err());
    }

    #[test]
    fn a_token_is_read_as_people_store_it() {
        for input in ["a.b.c", "a.b.c\n", "\u{feff}a.b.c\r\n\r\n", "Bearer a.b.c"] {
            assert_eq!(token_in(input.as_bytes()).as_deref(), Some("a.b.c"), "{input:?}");
        }
        for input in [&b""[..], b" \n", b"a.b.c\nd.e.f", b"\xff"] {
            assert_eq!(token_in(input), None, "{input:?}");
        }
    }

    #[test]
    fn private_keys_are_recognised_in_each_form() {
        for (text, is_private) in [
            ("-----BEGIN RSA PRIVATE KEY-----", true),
            ("-----BEGIN PUBLIC KEY-----", false),
            (r#"{"kty": "OKP", "x": "a", "d": "b"}"#, true),
            (r#"{"keys": [{"kty": "OKP", "x": "a"}, {"kty": "oct", "k": "b"}]}"#, true),
            (r#"{"keys": [{"kty": "OKP", "x": "a", "kid": "d"}]}"#, false),
        ] {
            assert_eq!(has_private_key(text), is_private, "{text}");
        }
    }
}
