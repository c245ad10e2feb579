//! TLS on the ports of a member, and on its connections to the same ports of other members.
//!
//! A port may accept connections with and without TLS at once, while a cluster changes to TLS member by member. The
//! first byte of a client tells the two apart. In the other direction, a member tries TLS first.
//!
//! Invariants:
//! - A client that does not complete its handshake in time is disconnected, so that it takes no place.
//! - Changed certificates are used for new connections. Open connections stay, unless their certificate is revoked.
//! - If changed files are wrong, the member keeps its certificates, and says so in the log and in `quorate status`.
//! - No connection resumes an earlier session, because that would skip the check of certificates.

mod caller;
pub mod certificates;
mod dial;
mod exposure;
pub mod folder;
pub mod machine_trust;
mod members;
pub mod pem;
pub mod plain;
pub mod revocation;
pub mod socket;
pub mod subject;
pub mod trust;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{StatusCode, Uri};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, RwLock};
use tokio::io::AsyncBufReadExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinError;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::client::{Resumption, verify_server_name};
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::server::{NoServerSessionStorage, ParsedCertificate};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tonic::transport::{Channel, Endpoint};

use crate::config::{Config, FirstAccess, PortTls};
use crate::net::goodbye::say_goodbye;
use crate::runbook::Symptom;
use certificates::{explained, fault, seconds, tls_error};
use dial::{connect, dial, late};
use exposure::ReachablePort;
use folder::{Certificates, Folder, PortKind};
use members::MetCertificates;
pub use members::OWN_CA_NAME;
use pem::Unusable;
use plain::PlainConnections;
use revocation::{NewestRevoked, RevocationCheck};
use socket::Socket;
use trust::{AllowedMembers, Verifier, provider};

/// Ten thousand clients may connect at once, when another member has ended. So this is long.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Another member completes its part of the handshake within this time, even if it is busy. So both ends of a connection
/// between members give up after it.
const MEMBER_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// The first byte of a TLS connection. HTTP/2 begins with the letter P.
const TLS_HANDSHAKE: u8 = 22;

/// With this phrase a port refuses plain text. The client library recognises it.
pub const NEEDS_TLS: &str = "this port needs TLS";

/// TLS of one port. The default is plain text.
#[derive(Clone, Default)]
pub struct Tls(Option<Arc<SecurePort>>);

/// TLS of both ports of a member.
#[derive(Clone, Default)]
pub struct MemberTls {
    pub clients: Tls,
    pub peers: Tls,
    /// The ports at which other machines can change data.
    reachable: Arc<Mutex<Vec<ReachablePort>>>,
    first_access: FirstAccess,
}

struct SecurePort {
    port: PortKind,
    settings: PortTls,
    members: AllowedMembers,
    met: MetCertificates,
    loaded: RwLock<Arc<Loaded>>,
    revoked: Arc<NewestRevoked>,
    newest: Mutex<Newest>,
    plain: Arc<PlainConnections>,
    /// At the client port: the peer port of this member, if it has TLS.
    peer_port: OnceLock<Arc<SecurePort>>,
}

/// The certificates in use.
struct Loaded {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    certificates: Certificates,
    /// Faults of the files that do not keep them from being used.
    alarms: Vec<String>,
    /// The number of revoked certificates, and their hash.
    revocations: (usize, u64),
    fingerprint: u64,
}

/// The files as they were read last.
struct Newest {
    fingerprint: u64,
    /// Why they are not in use.
    problem: Option<String>,
}

impl MemberTls {
    pub fn open(config: &Config) -> Result<Self, Unusable> {
        Ok(Self {
            clients: Tls::open(PortKind::Clients, config.client_tls.as_ref())?,
            peers: Tls::open_for(
                PortKind::Peers,
                config.peer_tls.as_ref(),
                AllowedMembers(config.allowed_members.clone()),
            )?,
            first_access: config.first_access.clone(),
            ..Self::default()
        }
        .sharing_certificates())
    }

    fn ports(&self) -> impl Iterator<Item = &Arc<SecurePort>> {
        [&self.clients, &self.peers].into_iter().filter_map(|tls| tls.0.as_ref())
    }

    /// Warns if others cannot connect to these addresses, because a certificate is not for the host.
    pub fn check_hosts(&self, client_address: &str, peer_address: &str) {
        for (tls, address) in [(&self.clients, client_address), (&self.peers, peer_address)] {
            if let Some(reason) = tls.0.as_ref().and_then(|port| port.wrong_host(address)) {
                tracing::warn!(address, "others cannot connect here: member.crt {reason}");
            }
        }
    }

    /// The alarms for ports that accept connections without TLS.
    pub fn plain_alarms(&self) -> BTreeSet<String> {
        let plain = self.ports().filter(|port| port.settings.optional);
        let plain = plain.map(|port| format!("the {} port {}", port.port, port.plain.report()));
        plain.chain(self.without_tls()).collect()
    }

    /// When the first of this member's certificates expires, in seconds since 1970.
    pub fn first_expiry(&self) -> Option<i64> {
        let first = |port: &Arc<SecurePort>| port.loaded.read().certificates.lifetimes.iter().map(|it| it.ends).min();
        self.ports().filter_map(first).min()
    }

    /// Whether no client can connect any more, because the certificate of the client port has expired.
    pub fn has_expired(&self) -> bool {
        let port = self.clients.0.as_ref().filter(|port| !port.settings.optional);
        let ends = port.and_then(|port| port.loaded.read().certificates.lifetimes.first().map(|own| own.ends));
        ends.is_some_and(|ends| ends < seconds(UnixTime::now()))
    }

    /// A text that is equal at members that refuse the same certificates. `None`: this member has no TLS.
    pub fn revocations(&self) -> Option<String> {
        let of_ports = self.ports().map(|port| port.loaded.read().revocations);
        let (count, hash) = of_ports.reduce(|one, other| (one.0.max(other.0), one.1.wrapping_add(other.1)))?;
        Some(if count == 0 { "0".to_owned() } else { format!("{count} (hash {hash:016x})") })
    }

    /// Both ports may have the same problem, which then appears once.
    pub fn certificate_alarms(&self) -> BTreeSet<String> {
        let now = seconds(UnixTime::now());
        self.ports().flat_map(|port| port.alarms(now)).collect()
    }

    /// Loads changed certificates, and logs each new alarm once.
    pub async fn watch(self) -> Result<(), JoinError> {
        let mut logged = BTreeSet::new();
        while self.ports().next().is_some() {
            let alarms = self.certificate_alarms();
            alarms.difference(&logged).for_each(|alarm| tracing::warn!(see = Symptom::Certificate.link(), "{alarm}"));
            logged = alarms;
            sleep(RELOAD_INTERVAL).await;
            let tls = self.clone();
            let reload = move || tls.ports().for_each(|port| port.reload());
            // The files may be on a slow file system.
            tokio::task::spawn_blocking(reload).await?;
        }
        Ok(())
    }
}

impl Tls {
    pub fn open(port: PortKind, settings: Option<&PortTls>) -> Result<Self, Unusable> {
        Self::open_for(port, settings, AllowedMembers::default())
    }

    /// `members` matter only for the peer port.
    fn open_for(port: PortKind, settings: Option<&PortTls>, members: AllowedMembers) -> Result<Self, Unusable> {
        let Some(settings) = settings else { return Ok(Self::default()) };
        let loaded = Loaded::new(&Folder::read(&settings.dir), port, settings, &members)?;
        tracing::info!(%port, folder = %settings.dir.display(), optional = settings.optional, "TLS is on");
        let newest = Mutex::new(Newest { fingerprint: loaded.fingerprint, problem: None });
        let loaded = RwLock::new(Arc::new(loaded));
        let (settings, plain, revoked, peer_port) = (settings.clone(), Arc::default(), Arc::default(), OnceLock::new());
        let met = MetCertificates::default();
        Ok(Self(Some(Arc::new(SecurePort { port, settings, members, met, loaded, revoked, newest, plain, peer_port }))))
    }

    /// Whether clients can connect with TLS, and so with a certificate.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Whether connections without TLS are refused.
    pub fn is_required(&self) -> bool {
        self.0.as_ref().is_some_and(|port| !port.settings.optional)
    }

    /// Prepares an accepted connection. `None`: it is refused, and the reason is logged.
    pub async fn accept(&self, stream: TcpStream) -> Option<Socket> {
        let Some(port) = &self.0 else { return Some(Socket::Plain(stream, None)) };
        // Without the port, so that the log recognises repeated lines.
        let from = stream.peer_addr().ok().map(|from| tracing::field::display(from.ip()));
        let silent = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "it did not complete the TLS handshake in time"));
        let patience = if port.port == PortKind::Peers { MEMBER_HANDSHAKE_TIMEOUT } else { HANDSHAKE_TIMEOUT };
        match timeout(patience, port.accept(stream)).await.unwrap_or_else(silent) {
            Ok(socket) => Some(socket),
            // Load balancers and members connect only to learn whether the port is open.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(error) => {
                let error = explained(error);
                tracing::info!(port = %port.port, from, %error, "a connection failed");
                None
            }
        }
    }

    /// A channel that connects when it is first used. A TCP connection is made within `patience`, after the lookup of
    /// the name.
    pub fn channel(&self, endpoint: &Endpoint, patience: Duration) -> Channel {
        let port = self.0.clone();
        endpoint.connect_with_connector_lazy(tower::service_fn(move |address: Uri| {
            let port = port.clone();
            async move {
                match port {
                    Some(port) => port.connect(&address, patience).await.map(TokioIo::new),
                    None => Ok(TokioIo::new(Socket::Plain(dial_uri(&address, patience).await?, None))),
                }
            }
        }))
    }
}

impl Loaded {
    fn new(folder: &Folder, port: PortKind, settings: &PortTls, members: &AllowedMembers) -> Result<Self, Unusable> {
        let certificates = folder.check(port, UnixTime::now())?;
        if settings.must_authenticate && certificates.authorities.is_empty() {
            let reason = "has no ca.crt, but client-auth = required needs the CA of the clients".to_owned();
            return Err(Unusable { path: settings.dir.clone(), reason });
        }
        let (file, chain) = (folder.certificate(), &certificates.own.cert);
        // Members of a cluster have the same list. The others would refuse this one.
        chain.first().map_or(Ok(()), |own| members.check(own)).map_err(|reason| file.unusable(reason))?;
        let is_revoked = certificates.authorities.revoked.has_any(chain);
        let own_revocation = is_revoked.then(|| file.unusable(fault(&CertificateError::Revoked)));
        let faults = own_revocation.into_iter().chain(folder.authorities().ignored_data());
        let alarms = faults.map(|found| found.to_string()).collect();
        let revocations = certificates.authorities.revoked.summary();
        let members = (port == PortKind::Peers).then(|| members.clone());
        let configured = configure(&certificates, members, settings.must_authenticate);
        let (server, client) = configured.map_err(|error| unusable(&settings.dir, &error))?;
        let fingerprint = folder.fingerprint();
        Ok(Self { server: Arc::new(server), client: Arc::new(client), certificates, alarms, revocations, fingerprint })
    }
}

async fn dial_uri(address: &Uri, patience: Duration) -> io::Result<TcpStream> {
    dial(host_of(address.host().unwrap_or_default()), address.port_u16().unwrap_or_default(), patience).await
}

fn unusable(dir: &Path, error: &Error) -> Unusable {
    Unusable { path: dir.to_owned(), reason: format!("has certificates that cannot be used: {error}") }
}

/// The settings of the TLS library for both ends of a connection.
fn configure(
    certificates: &Certificates,
    members: Option<AllowedMembers>,
    must_authenticate: bool,
) -> Result<(ServerConfig, ClientConfig), Error> {
    let Certificates { own, authorities, .. } = certificates;
    let server = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let client = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let (server, client) = if authorities.is_empty() {
        // The certificates of the client port may come from a public CA.
        let mut public = RootCertStore::empty();
        public.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        (server.with_no_client_auth(), client.with_root_certificates(public))
    } else {
        let must_authenticate = must_authenticate || members.is_some();
        let verifier = Arc::new(Verifier::new(authorities.clone(), members, must_authenticate));
        let server = server.with_client_cert_verifier(verifier.clone());
        (server, client.dangerous().with_custom_certificate_verifier(verifier))
    };
    let own = Arc::new(SingleCertAndKey::from(Arc::clone(own)));
    let mut server = server.with_cert_resolver(own.clone());
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    let mut client = client.with_client_cert_resolver(own);
    client.alpn_protocols = vec![b"h2".to_vec()];
    client.resumption = Resumption::disabled();
    Ok((server, client))
}

impl SecurePort {
    /// Why the certificate of this member does not fit its address.
    fn wrong_host(&self, address: &str) -> Option<String> {
        let host = host_of(address.rsplit_once(':')?.0);
        if host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
            return None;
        }
        let loaded = self.loaded.read().clone();
        let name = ServerName::try_from(host).ok()?;
        let own = ParsedCertificate::try_from(loaded.certificates.own.cert.first()?).ok()?;
        match verify_server_name(&own, &name) {
            Err(Error::InvalidCertificate(error)) => Some(fault(&error)),
            _ => None,
        }
    }

    fn alarms(&self, now: i64) -> Vec<String> {
        let loaded = self.loaded.read().clone();
        let ends = loaded.certificates.lifetimes.iter().filter_map(|lifetime| lifetime.warning(now));
        ends.chain(loaded.alarms.clone()).chain(self.newest.lock().problem.clone()).collect()
    }

    /// Reads the files, and uses them if they have changed. A change counts once two reads in a row agree, because
    /// people replace the files one after the other.
    fn reload(&self) {
        let folder = Folder::read(&self.settings.dir);
        let fingerprint = folder.fingerprint();
        let is_in_use = self.loaded.read().fingerprint == fingerprint;
        let mut newest = self.newest.lock();
        let is_complete = std::mem::replace(&mut newest.fingerprint, fingerprint) == fingerprint;
        if is_in_use {
            newest.problem = None;
        } else if is_complete {
            let loaded = Loaded::new(&folder, self.port, &self.settings, &self.members);
            match loaded.and_then(|loaded| self.keeps_authorities(loaded)) {
                Ok(loaded) => {
                    self.revoked.replace(loaded.certificates.authorities.revoked.clone());
                    *self.loaded.write() = Arc::new(loaded);
                    newest.problem = None;
                    tracing::info!(port = %self.port, "changed certificates are in use");
                }
                Err(error) => newest.problem = Some(format!("the changed certificates are not in use: {error}")),
            }
        }
    }

    /// Refuses changed files without a CA. Somebody may be replacing them, and this port would ignore the certificates of
    /// all clients that connect meanwhile.
    fn keeps_authorities(&self, changed: Loaded) -> Result<Loaded, Unusable> {
        let had_some = !self.loaded.read().certificates.authorities.is_empty();
        if had_some && changed.certificates.authorities.is_empty() {
            let reason =
                "is gone; put it back, or restart this member to ignore the certificates of clients".to_owned();
            return Err(Unusable { path: self.settings.dir.join("ca.crt"), reason });
        }
        Ok(changed)
    }

    async fn accept(&self, stream: TcpStream) -> io::Result<Socket> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first != [TLS_HANDSHAKE] {
            if self.settings.optional {
                let counted = self.plain.count(stream.peer_addr()?.ip().to_canonical());
                return Ok(Socket::Plain(stream, Some(counted)));
            }
            let reason = format!("{NEEDS_TLS}; name the CA of the cluster, and connect again");
            say_goodbye(stream, StatusCode::BAD_REQUEST, &reason).await;
            return Err(io::Error::other("it does not use TLS"));
        }
        let loaded = self.loaded.read().clone();
        let stream = TlsAcceptor::from(Arc::clone(&loaded.server)).accept(stream).await?;
        Ok(Socket::tls(stream, RevocationCheck::new(&self.revoked)))
    }

    /// Connects to the same port of another member.
    async fn connect(&self, address: &Uri, patience: Duration) -> io::Result<Socket> {
        let host = host_of(address.host().unwrap_or_default());
        let stream = dial_uri(address, patience).await?;
        let reached = stream.peer_addr()?;
        let silent = || {
            let late = late(MEMBER_HANDSHAKE_TIMEOUT);
            io::Error::new(late.kind(), format!("the TLS handshake with {reached} failed: {late}"))
        };
        let secured = timeout(MEMBER_HANDSHAKE_TIMEOUT, self.secure(host, stream)).await;
        let secured = secured.unwrap_or_else(|_| Err(silent()));
        if let (Some(certificate), Some(at)) =
            (secured.as_ref().ok().and_then(Socket::certificate), address.authority())
        {
            self.met.note(at.as_str(), certificate);
        }
        match secured {
            Err(error) if self.settings.optional => {
                let speaks_tls =
                    matches!(tls_error(&error), Some(Error::InvalidCertificate(_) | Error::AlertReceived(_)));
                if speaks_tls {
                    let error = explained(error);
                    tracing::warn!(%address, %error, "TLS fails, so this member connects without it (tls = optional)");
                }
                connect(reached, patience).await.map(|stream| Socket::Plain(stream, None))
            }
            secured => secured.map_err(explained),
        }
    }

    async fn secure(&self, host: &str, stream: TcpStream) -> io::Result<Socket> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let config = self.caller_config();
        let mut stream = TlsConnector::from(config).connect(name, stream).await?;
        // With TLS 1.3, the other member checks this one's certificate only now. Its first bytes prove that it accepts
        // the certificate. A client port sends nothing before the client does.
        if self.port == PortKind::Peers && stream.fill_buf().await?.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Socket::tls(stream, RevocationCheck::new(&self.revoked)))
    }
}

/// An IPv6 address has brackets in an address with a port, but not in a certificate.
fn host_of(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

#[cfg(test)]
mod openssl;
#[cfg(test)]
mod tests;
