//! Logins, passwords and the issuers of JWTs.

use quorate_base::error::RequestError;
use quorate_proto::Revision;
use quorate_proto::peer::IssuerFetch;
use quorate_proto::v1::RefusedCaller;
use quorate_state::accounts::{Issuer, SecretHash};

use crate::access::jwt::{AcceptedJwt, JwtRefusal, fetch};
use crate::access::{LoginError, NewKeys};
use crate::{Call, Freshness, Needs, Weight};

impl Call {
    /// Checks a name and a password. Gives the token of a session.
    pub async fn log_in(&self, name: &str, password: &str) -> Result<String, LoginError> {
        self.member.authenticator.log_in(self, name, password).await
    }

    /// Like [`Self::log_in`], but each use prolongs the session.
    pub async fn log_in_prolonged(&self, name: &str, password: &str) -> Result<String, LoginError> {
        self.member.authenticator.log_in_prolonged(self, name, password).await
    }

    /// A session that will be valid once access control is enabled. `None`: the password is wrong, or was not checked.
    pub async fn log_in_while_disabled(&self, name: &str, password: &str) -> Option<String> {
        self.member.authenticator.log_in_while_disabled(self, name, password).await
    }

    /// Hashes a new password. It takes 100 ms of a processor, so check first that the caller may set it.
    pub async fn hash_password(&self, password: String) -> Result<SecretHash, LoginError> {
        self.member.authenticator.hash_password(self, password).await
    }

    /// Whether a user certainly has this password now. Check first that the caller may set it.
    pub async fn has_password(&self, name: &str, password: &str) -> bool {
        self.barrier().await.is_ok()
            && matches!(self.member.authenticator.has_password(self, name, password).await, Ok(Some(_)))
    }

    /// A new issuer with its keys, or why they cannot be had. Check first that the caller has the role `root`.
    pub async fn new_issuer(&self, url: String, audience: String, keys: NewKeys) -> Result<Issuer, String> {
        fetch::new_issuer(&self.member.tasks, url, audience, keys).await
    }

    /// The leader's last fetch for each issuer. Check first that the caller has the role `root`.
    pub async fn issuer_fetches(&self) -> Vec<IssuerFetch> {
        self.member.leaders_fetches("").await
    }

    /// The user of a JWT, or why it is refused. Check first, behind a read barrier, that the caller has the role `root`.
    pub async fn check_jwt(&self, text: &str) -> Result<Result<AcceptedJwt, JwtRefusal>, RequestError> {
        self.member.check_jwt(text).await
    }

    /// The recent callers that access control would refuse, and the revision of this read. None once it is enabled.
    pub async fn would_refuse(&self) -> Result<(Vec<RefusedCaller>, Revision), RequestError> {
        let read = self.read(Freshness::LINEARIZABLE, Needs::Root, Weight::Light, |view| {
            Ok((view.auth().enabled, view.revision()))
        });
        let (is_enabled, revision) = read.await?;
        let callers = self.member.authenticator.would_refuse().into_iter().chain(self.member.refused_dns());
        Ok((if is_enabled { Vec::new() } else { callers.collect() }, revision))
    }
}
