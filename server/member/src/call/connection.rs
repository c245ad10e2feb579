//! The connection of a client, on which its calls begin.
//!
//! Invariants:
//! - A call is counted before its credentials are checked, so the limits also hold for wrong ones.
//! - While access control is disabled, credentials refuse and delay no call. Valid ones still name the sender, so that
//!   its open calls go on when access control is enabled.
//! - Only a caller without credentials can be a guest. Wrong credentials are refused, and no guest manages accounts.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_base::error::RequestError;
use quorate_state::command::Principal;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::access::Meter;
use crate::access::authenticator::Credentials;
use crate::access::meter::ClientLink;
use crate::{Call, KnownMethod, Login, Member, Method};

/// Cheap to clone.
#[derive(Clone)]
pub struct Connection {
    member: Arc<Member>,
    pub(crate) link: Arc<ClientLink>,
    ignores_certificate: bool,
}

/// A call that has not begun, because of a limit or of its credentials.
pub struct RefusedCall {
    pub error: RequestError,
    /// It records the refusal when it is dropped. Before that, the door may give it the words of its API.
    pub meter: Arc<Meter>,
}

impl Member {
    /// A connection that no port has accepted, such as a datagram. `certificate` must have been checked.
    pub fn connect(
        self: &Arc<Self>,
        from: Option<SocketAddr>,
        certificate: Option<CertificateDer<'static>>,
    ) -> Connection {
        Connection { member: Arc::clone(self), link: self.meters.link(from, certificate), ignores_certificate: false }
    }
}

impl Connection {
    pub fn member(&self) -> &Arc<Member> {
        &self.member
    }

    /// The address of the client. `None`: the connection had ended before it was accepted.
    pub fn address(&self) -> Option<SocketAddr> {
        self.link.address()
    }

    /// The certificate of the client, in DER. It has been checked.
    pub fn certificate(&self) -> Option<&[u8]> {
        self.link.certificate_der()
    }

    /// The same connection for requests that its client forwards for others. They get no rights from its certificate.
    #[must_use]
    pub fn ignoring_certificate(self) -> Self {
        Self { ignores_certificate: true, ..self }
    }

    /// Begins a call. A `token` counts before the certificate of the connection. `traceparent` is the header of that name.
    pub async fn call(
        &self,
        method: &KnownMethod,
        token: Option<&str>,
        traceparent: Option<&[u8]>,
    ) -> Result<Call, RefusedCall> {
        let meter = self.link.meter(Some(method));
        meter.measure(method, traceparent);
        let admitted = async {
            meter.begin()?;
            let who = self.sender(&meter, meter.path(), method.method().login, token).await?;
            if who != Principal::Nobody {
                meter.identify(&who)?;
            }
            Ok(who)
        };
        match admitted.await {
            Ok(who) => Ok(Call::new(&self.member, who, Some(meter))),
            Err(error) => {
                match &error {
                    RequestError::Limited(reached) => meter.limited(reached),
                    error => meter.met(error),
                }
                Err(RefusedCall { error, meter })
            }
        }
    }

    async fn sender(
        &self,
        meter: &Meter,
        path: &str,
        login: Login,
        token: Option<&str>,
    ) -> Result<Principal, RequestError> {
        if matches!(login, Login::Ignored | Login::Role(_)) {
            return Ok(Principal::Nobody);
        }
        let authenticator = &self.member.authenticator;
        let certified = || self.link.user_name().filter(|_| !self.ignores_certificate);
        let credentials = token.map(Credentials::Token).or_else(|| certified().map(Credentials::Certificate));
        let credentials = match self.guest(path).filter(|_| login == Login::Needed && token.is_none()) {
            // The network vouches for this name, as a certificate would.
            Some(guest) if !self.has_own_user() && (authenticator.is_enabled() || self.knows_user(guest)) => {
                Some(Credentials::Certificate(guest))
            }
            _ => credentials,
        };
        if !authenticator.is_enabled() {
            return Ok(authenticator.sender_while_disabled(meter, credentials).unwrap_or_default());
        }
        let Some(credentials) = credentials else { return Ok(Principal::Nobody) };
        match authenticator.recognise(credentials) {
            Ok(Some(who)) => Ok(who),
            _ if login == Login::Optional => Ok(Principal::Nobody),
            // Boxed, so that the futures of all other calls do not grow.
            _ => Box::pin(self.member.authenticate(credentials)).await,
        }
    }

    /// The user that the setting `guests` names for calls of the method at `path`.
    pub fn guest(&self, path: &str) -> Option<&str> {
        self.member.meters.guests.user(path, self.address()?.ip())
    }

    /// Whether the client is on this machine, and needs no credentials. A page in a browser may have sent any header, so
    /// the headers of a request prove nothing.
    pub(crate) fn is_open_to_local_pages(&self) -> bool {
        let local = self.address().map(|from| from.ip().to_canonical()).filter(std::net::IpAddr::is_loopback);
        local.is_some_and(|from| !self.member.has_access_control() || self.member.meters.guests.cover(from))
    }

    /// A client that has shown a password must be refused, because only then it logs in again.
    fn has_own_user(&self) -> bool {
        if self.ignores_certificate {
            return false;
        }
        self.link.early_login.get().is_some() || self.link.user_name().is_some_and(|name| self.knows_user(name))
    }

    /// Refuses a request without valid credentials before its large body is read. The request is not counted yet.
    pub async fn refuse_stranger(&self, path: &str, token: Option<&str>) -> Result<(), RequestError> {
        let checked = async {
            let who = self.sender(&self.meter(), path, Login::Needed, token).await?;
            Call::new(&self.member, who, None).refuse_stranger().await
        };
        checked.await.inspect_err(|error| self.refused(path, &error.to_string()))
    }

    /// Records a request that the door has refused before its call began.
    pub fn refused(&self, path: &str, reason: &str) {
        self.link.meter(Some(&self.member.register(Method::new(path)))).refused(reason);
    }

    /// Counts bytes that belong to no call yet.
    pub fn meter(&self) -> Arc<Meter> {
        self.link.meter(None)
    }

    /// Whether a password is a JWT of a stored issuer. It need not be valid.
    pub fn is_jwt(&self, password: &str) -> bool {
        self.member.authenticator.is_jwt(password)
    }

    /// Whether a user has this name. A door needs this to find the end of a name in a login, and must not tell it.
    pub fn knows_user(&self, name: &str) -> bool {
        self.member.authenticator.user(name).is_some()
    }

    /// The connection has ended. Call it before the calls on it are dropped. The socket of a port does so by itself.
    pub fn set_broken(&self) {
        self.link.set_broken();
    }
}
