//! The reasons why client and server cannot agree on a connection, with or without TLS.
//!
//! Invariants:
//! - The text of each error begins with the phrase of its fault. HTTP/2 passes on only the text of an error of its
//!   connection, so the phrase is how a call recognises the fault.

use std::io;
use std::net::IpAddr;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

use super::verifier::CaOutOfDate;

/// Why no TLS connection to a server is possible. [`Error::Tls`](crate::Error::Tls) has it.
///
/// ```no_run
/// # async fn example(client: quorate::Client) {
/// if let Err(quorate::Error::Tls { fault: quorate::TlsFault::Expired, endpoint, .. }) = client.get("/a").await {
///     println!("renew the certificate of {endpoint}");
/// }
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TlsFault {
    /// The client uses TLS, but the server speaks plain text.
    PlainText,
    /// The client speaks plain text, but the server uses TLS.
    TlsRequired,
    /// The certificate of the server has expired.
    Expired,
    /// The certificate of the server is not valid yet.
    NotYetValid,
    /// The certificate of the server has other names than the one that the client expects.
    OtherName,
    /// The certificate of the server is from a certificate authority that the client does not trust.
    OtherCa,
    /// The certificate of the server has another fault.
    BadCertificate,
    /// The server requires a certificate, and the client has none.
    ClientCertificateMissing,
    /// The server refuses the certificate of the client.
    ClientCertificateRefused,
    /// Client and server have no version or method of TLS in common, or one of them breaks the protocol.
    Handshake,
}

/// With this phrase a member refuses plain text. It is in the reason of a GOAWAY frame.
const REFUSAL_OF_PLAIN_TEXT: &str = "this port needs TLS";

/// The kinds of keys and signatures of the TLS library.
pub(super) const SUPPORTED: &str =
    "use ECDSA P-256 or P-384 with SHA-256 or SHA-384, Ed25519, or RSA of 2048 bits or more with SHA-2";

impl TlsFault {
    const ALL: [Self; 10] = [
        Self::PlainText,
        Self::TlsRequired,
        Self::Expired,
        Self::NotYetValid,
        Self::OtherName,
        Self::OtherCa,
        Self::BadCertificate,
        Self::ClientCertificateMissing,
        Self::ClientCertificateRefused,
        Self::Handshake,
    ];

    fn phrase(self) -> &'static str {
        match self {
            Self::PlainText => "the server speaks plain text",
            Self::TlsRequired => "the server speaks TLS",
            Self::Expired => "the certificate of the server has expired",
            Self::NotYetValid => "the certificate of the server is not valid yet",
            Self::OtherName => "the certificate of the server is not for",
            Self::OtherCa => "the certificate of the server is from another CA",
            Self::BadCertificate => "the certificate of the server cannot be used",
            Self::ClientCertificateMissing => "the server requires a client certificate",
            Self::ClientCertificateRefused => "the server refuses the client certificate",
            Self::Handshake => "the TLS handshake failed",
        }
    }

    /// The fault in the text of an error, and the message for users.
    pub(crate) fn find(text: &str) -> Option<(Self, String)> {
        if text.contains(REFUSAL_OF_PLAIN_TEXT) {
            return Some((Self::TlsRequired, Self::tls_required().to_string()));
        }
        let fault = Self::ALL.into_iter().find(|fault| text.starts_with(fault.phrase()))?;
        Some((fault, text.to_owned()))
    }

    /// The error of a client that does not use TLS, although the server does.
    pub(crate) fn tls_required() -> io::Error {
        Self::TlsRequired.error("; write https:// before its address, or give the CA of the cluster")
    }

    /// An error of the connection. `detail` continues the phrase.
    fn error(self, detail: &str) -> io::Error {
        io::Error::other(format!("{}{detail}", self.phrase()))
    }
}

/// Replaces an error of the TLS library by one that names the fault and the remedy. Other errors stay.
pub(crate) fn explain(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    match cause {
        None => error,
        Some(Error::InvalidMessage(_)) => {
            TlsFault::PlainText.error("; connect without TLS, or turn on TLS at the server")
        }
        Some(Error::InvalidCertificate(fault)) => of_certificate(fault),
        Some(Error::AlertReceived(alert)) => of_alert(*alert),
        Some(other) => TlsFault::Handshake.error(&format!(": {other}")),
    }
}

fn of_certificate(fault: &CertificateError) -> io::Error {
    match fault {
        CertificateError::ExpiredContext { time, not_after } => {
            let ago = span(time.as_secs().saturating_sub(not_after.as_secs()));
            TlsFault::Expired.error(&format!(" {ago} ago; renew it at the server"))
        }
        CertificateError::Expired => TlsFault::Expired.error("; renew it at the server"),
        CertificateError::NotValidYetContext { time, not_before } => {
            let left = span(not_before.as_secs().saturating_sub(time.as_secs()));
            TlsFault::NotYetValid.error(&format!(", only in {left}; compare the clocks of both machines"))
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<String> = presented.iter().map(|name| bare(name)).collect();
            let remedy = if names.is_empty() {
                "it has no subject alternative name (SAN)".to_owned()
            } else {
                format!("it is for {}; connect by such a name, or set the server name", names.join(", "))
            };
            TlsFault::OtherName.error(&format!(" {}: {remedy}", expected.to_str()))
        }
        // The signature is wrong if both CAs have the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            TlsFault::OtherCa.error("; give the CA certificate of this cluster")
        }
        CertificateError::Other(other) if other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) => {
            TlsFault::BadCertificate.error(": it is the certificate of a CA; let the CA issue one for the server")
        }
        CertificateError::Other(other) if other.0.is::<CaOutOfDate>() => {
            TlsFault::BadCertificate.error(&format!(": {CaOutOfDate}; give the server a certificate of a valid CA"))
        }
        other => {
            let reason = unsupported(other).unwrap_or_else(|| other.to_string());
            TlsFault::BadCertificate.error(&format!(": {reason}"))
        }
    }
}

/// The part of a certificate that the TLS library does not support.
pub(super) fn unsupported(fault: &CertificateError) -> Option<String> {
    match fault {
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => Some(format!(
            "its signature is not supported, such as one with SHA-1, ECDSA with SHA-512, or one by a P-521 key; \
             {SUPPORTED}"
        )),
        CertificateError::Other(other) if other.0.downcast_ref() == Some(&webpki::Error::UnsupportedCertVersion) => {
            Some(
                "X.509 version 1 is not supported; give openssl a file of extensions, or use `quorate cert`".to_owned(),
            )
        }
        CertificateError::Other(other)
            if other.0.downcast_ref() == Some(&webpki::Error::UnsupportedCriticalExtension) =>
        {
            Some("it has a critical extension that is not supported; let its CA mark it as not critical".to_owned())
        }
        _ => None,
    }
}

fn of_alert(alert: AlertDescription) -> io::Error {
    let refused = |why| TlsFault::ClientCertificateRefused.error(why);
    match alert {
        AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
            TlsFault::ClientCertificateMissing.error("; give one with its key")
        }
        AlertDescription::CertificateExpired => refused(": it has expired, or is not valid yet"),
        AlertDescription::UnknownCA | AlertDescription::DecryptError => refused(": it is from another CA"),
        AlertDescription::UnsupportedCertificate => refused(": it is not for clients"),
        AlertDescription::CertificateRevoked => refused(": it was revoked"),
        AlertDescription::BadCertificate | AlertDescription::AccessDenied => refused(", or requires one"),
        AlertDescription::CertificateUnknown => refused(
            ", perhaps because its CA has expired, or its signature is not supported; the log of the server has the reason",
        ),
        AlertDescription::HandshakeFailure => TlsFault::Handshake
            .error(&format!(": the server may have a key that is not supported, such as P-521; {SUPPORTED}")),
        other => TlsFault::Handshake.error(&format!(": the server answered {other:?}")),
    }
}

/// The name itself, from a form such as `DnsName("n1.example")`.
fn bare(name: &str) -> String {
    let inside = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    let inside = inside.unwrap_or(name).trim_matches('"');
    // The TLS library writes `::1` as `0::1`.
    inside.parse::<IpAddr>().map_or_else(|_| inside.to_owned(), |address| address.to_string())
}

/// A time in the largest unit of which it has at least two.
fn span(seconds: u64) -> String {
    let (size, unit) = match seconds {
        0..120 => (1, "seconds"),
        120..7_200 => (60, "minutes"),
        7_200..172_800 => (3_600, "hours"),
        _ => (86_400, "days"),
    };
    format!("{} {unit}", seconds / size)
}
