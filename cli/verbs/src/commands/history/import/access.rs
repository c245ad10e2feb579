//! The address, the TLS settings and the login for the system that an import reads.

use std::error::Error;
use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::{fmt, io};

use quorate::Tls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::failure::Failure;
use crate::prompt;

pub const NO_ANSWER: &str = "no answer in time; raise --timeout";

#[derive(Debug, clap::Args)]
pub struct SourceTlsArgs {
    /// Certificate of the authority that has signed the source's, or the source's if it is self-signed; turns on TLS
    #[arg(long = "from-ca", id = "from_ca", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Client certificate for the source
    #[arg(long = "from-cert", id = "from_cert", value_name = "FILE", requires = "from_key")]
    pub cert: Option<PathBuf>,
    /// Key of that certificate
    #[arg(long = "from-key", id = "from_key", value_name = "FILE", requires = "from_cert")]
    pub key: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct SourceLoginArgs {
    /// User at the source: for etcd one with the role root, for ZooKeeper a digest login, usually its superuser
    #[arg(long, value_name = "NAME")]
    pub from_user: Option<String>,
    /// File with the password of that user; without it, the command asks
    #[arg(long, value_name = "FILE", requires = "from_user")]
    pub from_password_file: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// An IPv6 address has no brackets here.
    pub host: String,
    pub port: u16,
}

pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

impl SourceTlsArgs {
    /// A source that gets a client certificate counts as protected by it.
    pub fn protection(&self, product: &str) -> Option<String> {
        self.cert.as_ref().map(|_| format!("{product} is read with a client certificate"))
    }

    /// `None`: no flag asks for TLS.
    pub fn settings(&self) -> Option<Tls> {
        let tls = self.ca.iter().fold(Tls::new(), Tls::ca_file);
        match (&self.cert, &self.key) {
            (Some(certificate), Some(key)) => Some(tls.identity_files(certificate, key)),
            _ => self.ca.is_some().then_some(tls),
        }
    }
}

impl SourceLoginArgs {
    /// The user and its password. `product` names the source in the question for a password.
    pub fn read(&self, product: &str) -> Result<Option<(String, String)>, Failure> {
        let Some(user) = &self.from_user else { return Ok(None) };
        let password = match &self.from_password_file {
            Some(file) => prompt::from_file(file)?,
            None => prompt::password(&format!("Password of {user} at {product}: "))?,
        };
        Ok(Some((user.clone(), password)))
    }
}

impl Server {
    /// `None`: the text is not `HOST` or `HOST:PORT`.
    pub fn parse(text: &str, default_port: u16) -> Option<Self> {
        let has_no_port = text.ends_with(']') || text.parse::<Ipv6Addr>().is_ok();
        let (host, port) = match text.rsplit_once(':').filter(|_| !has_no_port) {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)?),
            None => (text, default_port),
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let is_name = |c: char| c.is_alphanumeric() || matches!(c, '.' | '-' | '_');
        let is_host = host.parse::<Ipv6Addr>().is_ok() || (!host.is_empty() && host.chars().all(is_name));
        is_host.then(|| Self { host: host.to_owned(), port })
    }

    pub async fn connect(&self, tls: Option<&Tls>) -> io::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(match tls {
            Some(tls) => Box::new(tls.secure(&self.host, stream).await?),
            None => Box::new(stream),
        })
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Whether a connection has failed because of a file of the TLS settings, which no other server would change.
pub fn is_of_settings(error: &io::Error) -> bool {
    error.get_ref().is_some_and(<dyn Error + Send + Sync>::is::<quorate::Error>)
}

/// The causes of failed connections that a flag can remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectFault {
    NoServer,
    UnknownCa,
    OtherName,
    NoTls,
    ClientCertificate,
}

impl ConnectFault {
    pub fn of(error_text: &str) -> Option<Self> {
        let signs: [(Self, &[&str]); 5] = [
            (Self::NoServer, &["Connection refused", "lookup address"]),
            (Self::UnknownCa, &["another CA", "the certificate of a CA"]),
            (Self::OtherName, &["is not for"]),
            (Self::NoTls, &["plain text", "handshake eof"]),
            (Self::ClientCertificate, &["alert", "client certificate", "close_notify"]),
        ];
        signs.into_iter().find(|(_, parts)| parts.iter().any(|part| error_text.contains(part))).map(|(fault, _)| fault)
    }
}
