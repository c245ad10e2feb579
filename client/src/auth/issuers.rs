//! Calls and types for the issuers of JWTs, with which programs log in without a lasting secret.
//!
//! Invariants:
//! - No type keeps the text of a token.

use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::issuer::Source;

use super::Auth;
use crate::call::CallOptions;
use crate::error::Result;

/// A member waits 10 s for an issuer. With this much more time, one attempt outlasts that wait, and gets the cause.
const FETCH_ALLOWANCE: Duration = Duration::from_secs(30);

impl Auth {
    /// Adds an issuer of JWTs. Its tokens are refused until [`Self::issuer_bind`] gives them a
    /// user. If the member must first fetch the keys, the call may take 30 s longer than the client's deadline.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// client.auth().issuer_add(quorate::NewIssuer::kubernetes("k8s", "quorate")).await?;
    /// # Ok(()) }
    /// ```
    pub async fn issuer_add(&self, issuer: NewIssuer) -> Result<()> {
        let fetches = issuer.request.source() != Source::File;
        let deadline = fetches.then(|| self.client.state().config.deadline.saturating_add(FETCH_ALLOWANCE));
        self.client.run(issuer.request, CallOptions { deadline, write_id: None }).await.map(drop)
    }

    /// Deletes an issuer and its bindings. Programs that use its tokens lose their access at once.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// client.auth().issuer_delete("k8s").await?;
    /// # Ok(()) }
    /// ```
    pub async fn issuer_delete(&self, name: impl Into<String>) -> Result<()> {
        self.run(v1::IssuerDeleteRequest { id: None, name: name.into() }).await.map(drop)
    }

    /// Lists the issuers in order of their names, with their keys and bindings.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// for issuer in client.auth().issuers().await? { println!("{}: {} keys", issuer.name, issuer.keys.len()); }
    /// # Ok(()) }
    /// ```
    pub async fn issuers(&self) -> Result<Vec<Issuer>> {
        let answer = self.run(v1::IssuerListRequest {}).await?;
        Ok(answer.issuers.into_iter().map(Into::into).collect())
    }

    /// Lets the issuer's tokens that have all these claims act as a user. Each claim is a name and a value, as in
    /// [`Binding::claims`]. The user must not have the role `root`. A binding that exists already changes nothing.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// client.auth().issuer_bind("k8s", [("sub", "system:serviceaccount:shop:orders")], "orders").await?;
    /// # Ok(()) }
    /// ```
    pub async fn issuer_bind(
        &self,
        issuer: impl Into<String>,
        claims: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
        user: impl Into<String>,
    ) -> Result<()> {
        let claims = claims.into_iter().map(|(name, value)| v1::BoundClaim { name: name.into(), value: value.into() });
        let request =
            v1::IssuerBindRequest { id: None, issuer: issuer.into(), claims: claims.collect(), user: user.into() };
        self.run(request).await.map(drop)
    }

    /// Deletes a binding by its [`Binding::id`]. The watches and waits of its tokens end.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// client.auth().issuer_unbind("k8s", 1).await?;
    /// # Ok(()) }
    /// ```
    pub async fn issuer_unbind(&self, issuer: impl Into<String>, binding_id: u64) -> Result<()> {
        self.run(v1::IssuerUnbindRequest { id: None, issuer: issuer.into(), binding_id }).await.map(drop)
    }

    /// Says which user a JWT acts as, or why the cluster refuses it.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, token: String) -> quorate::Result<()> {
    /// match client.auth().issuer_check(token).await? {
    ///     quorate::JwtCheck::Accepted(jwt) => println!("{} acts as {}", jwt.subject, jwt.user),
    ///     quorate::JwtCheck::Refused(reason) => println!("refused: {reason}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn issuer_check(&self, token: impl Into<String>) -> Result<JwtCheck> {
        Ok(self.run(v1::IssuerCheckRequest { token: token.into() }).await?.into())
    }
}

/// The settings of an issuer, for [`Auth::issuer_add`]. The claim `aud` of a token must have the `audience`.
#[derive(Clone)]
pub struct NewIssuer {
    request: v1::IssuerAddRequest,
}

impl NewIssuer {
    /// The service accounts of the Kubernetes cluster in which the members run.
    pub fn kubernetes(name: impl Into<String>, audience: impl Into<String>) -> Self {
        Self::new(Source::Kubernetes, name.into(), String::new(), audience.into())
    }

    /// An issuer that publishes its keys by `OpenID` discovery. `url` is the claim `iss`, and begins with `https://`.
    pub fn discovery(name: impl Into<String>, url: impl Into<String>, audience: impl Into<String>) -> Self {
        Self::new(Source::Discovery, name.into(), url.into(), audience.into())
    }

    /// An issuer that members never ask. `url` is the claim `iss`. `keys` is a JSON Web Key Set, a single JSON Web Key,
    /// or public keys in PEM.
    pub fn with_keys(
        name: impl Into<String>,
        url: impl Into<String>,
        audience: impl Into<String>,
        keys: impl Into<String>,
    ) -> Self {
        let mut issuer = Self::new(Source::File, name.into(), url.into(), audience.into());
        issuer.request.keys = keys.into();
        issuer
    }

    /// For [`Self::discovery`]: the CA certificates in PEM that sign the issuer's certificate. Without them, the leader
    /// trusts those of its machine.
    #[must_use]
    pub fn ca(mut self, pem: impl Into<String>) -> Self {
        self.request.ca = pem.into();
        self
    }

    /// Replaces the settings and the keys if an issuer has this name. Its bindings stay.
    #[must_use]
    pub fn replace(mut self) -> Self {
        self.request.replace = true;
        self
    }

    fn new(source: Source, name: String, url: String, audience: String) -> Self {
        Self { request: v1::IssuerAddRequest { name, source: source.into(), url, audience, ..Default::default() } }
    }
}

/// Leaves out the keys, because a caller may have given a private key by mistake.
impl std::fmt::Debug for NewIssuer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let v1::IssuerAddRequest { name, url, audience, .. } = &self.request;
        let mut shown = f.debug_struct("NewIssuer");
        shown.field("name", name).field("url", url).field("audience", audience).finish_non_exhaustive()
    }
}

/// An issuer of JWTs; from [`Auth::issuers`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Issuer {
    /// The name.
    pub name: String,
    /// The claim `iss` of its tokens.
    pub url: String,
    /// The claim `aud` must have this value.
    pub audience: String,
    /// Where its keys come from.
    pub source: IssuerSource,
    /// Its public keys.
    pub keys: Vec<IssuerKey>,
    /// When the stored keys last changed, in ms since the Unix epoch.
    pub keys_changed_unix_ms: i64,
    /// When the present leader last fetched the keys, in ms since the Unix epoch. `None`: it has not.
    pub fetched_unix_ms: Option<i64>,
    /// Why the last fetch has failed. The stored keys then stay.
    pub fetch_error: Option<String>,
    /// In order of their ids.
    pub bindings: Vec<Binding>,
}

/// Where the keys of an issuer come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum IssuerSource {
    /// [`NewIssuer::with_keys`].
    File,
    /// [`NewIssuer::discovery`].
    Discovery,
    /// [`NewIssuer::kubernetes`].
    Kubernetes,
    /// A newer member has named a source that this client does not know.
    Unknown,
}

/// A public key of an issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct IssuerKey {
    /// The `kid`, or empty.
    pub id: String,
    /// `RS256`, `ES256` or `EdDSA`.
    pub algorithm: String,
}

/// A JWT that has all these claims acts as the user.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Binding {
    /// The id, for [`Auth::issuer_unbind`].
    pub id: u64,
    /// Names and values. A name may be a JSON pointer. A value with a last `*` matches each text that begins with the rest.
    pub claims: Vec<(String, String)>,
    /// The name of the user.
    pub user: String,
}

impl From<v1::Issuer> for Issuer {
    fn from(issuer: v1::Issuer) -> Self {
        let source = match issuer.source() {
            Source::File => IssuerSource::File,
            Source::Discovery => IssuerSource::Discovery,
            Source::Kubernetes => IssuerSource::Kubernetes,
            Source::Unspecified => IssuerSource::Unknown,
        };
        let binding = |binding: v1::Binding| Binding {
            id: binding.id,
            claims: binding.claims.into_iter().map(|claim| (claim.name, claim.value)).collect(),
            user: binding.user,
        };
        Self {
            name: issuer.name,
            url: issuer.url,
            audience: issuer.audience,
            source,
            keys: issuer.keys.into_iter().map(|key| IssuerKey { id: key.id, algorithm: key.algorithm }).collect(),
            keys_changed_unix_ms: issuer.keys_changed_ms,
            fetched_unix_ms: Some(issuer.fetched_ms).filter(|fetched_ms| *fetched_ms != 0),
            fetch_error: Some(issuer.fetch_error).filter(|error| !error.is_empty()),
            bindings: issuer.bindings.into_iter().map(binding).collect(),
        }
    }
}

/// The cluster's verdict on a JWT; from [`Auth::issuer_check`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JwtCheck {
    /// The token acts as a user.
    Accepted(AcceptedJwt),
    /// The token is refused for this reason.
    Refused(String),
}

/// Whom an accepted JWT stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AcceptedJwt {
    /// The user as which the token acts.
    pub user: String,
    /// The name of its issuer.
    pub issuer: String,
    /// The binding that matches it.
    pub binding_id: u64,
    /// The claim `sub`, or empty.
    pub subject: String,
    /// When the token expires, in ms since the Unix epoch.
    pub expires_unix_ms: i64,
}

impl From<v1::IssuerCheckResponse> for JwtCheck {
    fn from(answer: v1::IssuerCheckResponse) -> Self {
        let v1::IssuerCheckResponse { refusal, user, issuer, binding_id, subject, expires_ms, .. } = answer;
        if !refusal.is_empty() {
            return Self::Refused(refusal);
        }
        Self::Accepted(AcceptedJwt { user, issuer, binding_id, subject, expires_unix_ms: expires_ms })
    }
}
