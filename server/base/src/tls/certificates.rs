//! What operators need to know about certificates: names, dates, warnings before they expire, and why one is refused.
//!
//! Invariants:
//! - Each reason names the cause and the next step.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, ExtendedKeyPurpose, OtherError};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;
use x509_parser::x509::AttributeTypeAndValue;

const DAY_S: i64 = 86_400;
/// A warning appears this many days before the end, and changes at each step.
const WARNING_DAYS: [(i64, &str); 3] = [(1, "one day"), (7, "7 days"), (30, "30 days")];
/// No warning appears before the last quarter of a certificate's life. Tools such as cert-manager renew it earlier.
const WARNING_SHARE: i64 = 4;
/// The kinds of keys and signatures of the TLS library.
pub const SUPPORTED: &str =
    "use ECDSA P-256 or P-384 with SHA-256 or SHA-384, Ed25519, or RSA of 2048 bits or more with SHA-2";

/// The life of a certificate that a member needs. Times are in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lifetime {
    /// Names the certificate for operators.
    pub of: String,
    pub begins: i64,
    pub ends: i64,
}

/// A reason for which this member, and not the TLS library, refuses a certificate. See [`fault`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Distrusted(String);

/// The readable parts of a certificate. Times are in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Facts {
    pub subject: String,
    pub issuer: String,
    /// The host names and addresses in `subjectAltName`.
    pub hosts: Vec<String>,
    pub begins: i64,
    pub ends: i64,
    /// In DER format.
    pub public_key: Vec<u8>,
}

impl Facts {
    /// `None` if the bytes are not a certificate in DER format.
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(certificate).ok()?;
        let names = parsed.subject_alternative_name().ok()?;
        let names = names.iter().flat_map(|extension| &extension.value.general_names);
        Some(Self {
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            hosts: names.filter_map(host).collect(),
            begins: parsed.validity().not_before.timestamp(),
            ends: parsed.validity().not_after.timestamp(),
            public_key: parsed.public_key().raw.to_vec(),
        })
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(octets) => {
            let short = <[u8; 4]>::try_from(*octets).map(IpAddr::from);
            let address = short.or_else(|_| <[u8; 16]>::try_from(*octets).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

/// The user that a certificate names: its last common name, as in etcd, or else its first host name or e-mail address.
/// Without these, it is its first URI, such as a SPIFFE id. A common name that cannot be read names no user.
pub fn user_name(certificate: &[u8]) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let common_name = parsed.subject().iter_common_name().last().map_or(Ok(""), AttributeTypeAndValue::as_str).ok()?;
    if !common_name.is_empty() {
        return Some(common_name.to_owned());
    }
    let names = parsed.subject_alternative_name().ok()??;
    let ranked = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) => Some((0, *name)),
        GeneralName::URI(name) => Some((1, *name)),
        _ => None,
    });
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, name)| name.to_owned())
}

/// Whether a certificate says that it is for servers.
pub fn names_servers(certificate: &[u8]) -> bool {
    let Ok((_, parsed)) = parse_x509_certificate(certificate) else { return false };
    parsed.extended_key_usage().ok().flatten().is_some_and(|usage| usage.value.server_auth)
}

/// The day of a time in seconds since 1970, as in `2027-01-31`.
pub fn day(time: i64) -> String {
    ASN1Time::from_timestamp(time)
        .map_or_else(|_| "an unknown day".to_owned(), |time| time.to_datetime().date().to_string())
}

/// A time in seconds since 1970.
pub fn seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// A name at which clients reach this host of a certificate. `None`: the TLS library never matches the host.
pub fn name_for(host: &str) -> Option<ServerName<'static>> {
    match host.strip_prefix("*.") {
        // As in browsers, a wildcard needs two labels after it.
        Some(domain) => ServerName::try_from(format!("x.{domain}")).ok().filter(|_| domain.contains('.')),
        None => ServerName::try_from(host.to_owned()).ok(),
    }
}

impl Lifetime {
    /// The warning for operators if the certificate expires soon, or has expired.
    pub fn warning(&self, now: i64) -> Option<String> {
        let (of, day, left) = (&self.of, day(self.ends), self.ends - now);
        let advice = "replace it; a member loads changed certificates without a restart";
        if left <= 0 {
            return Some(format!("{of} expired on {day}: {advice}"));
        }
        let is_late = left <= (self.ends - self.begins) / WARNING_SHARE;
        let (_, within) = WARNING_DAYS.into_iter().find(|(days, _)| is_late && left <= days * DAY_S)?;
        Some(format!("{of} expires on {day}, within {within}: {advice}"))
    }
}

/// The refusal of a certificate. `reason` continues a sentence that begins with the certificate.
pub fn distrusted(reason: String) -> Error {
    CertificateError::Other(OtherError(Arc::new(Distrusted(reason)))).into()
}

/// Whether the TLS library cannot check the signature of a certificate.
pub fn is_unsupported(error: &CertificateError) -> bool {
    matches!(
        error,
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
    )
}

/// Why a certificate is refused. Continues a sentence that begins with the certificate.
pub fn fault(error: &CertificateError) -> String {
    let day = |time: u64| day(i64::try_from(time).unwrap_or(i64::MAX));
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired on {}; make a new one with `quorate cert`", day(not_after.as_secs()))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is valid only from {} on; check the clocks of both machines", day(not_before.as_secs()))
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is from another CA than those in ca.crt, or the certificate of an intermediate CA is missing after it"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let expected = expected.to_str();
            let hosts: Vec<String> = presented.iter().map(|name| plain(name)).collect();
            let hosts = if hosts.is_empty() { "no host".to_owned() } else { hosts.join(", ") };
            format!("is for {hosts}, not for {expected}; make one with `quorate cert member NAME --host {expected}`")
        }
        CertificateError::InvalidPurposeContext { presented, .. } if presented.is_empty() => {
            "could be that of a client, because it names no purpose; members need extendedKeyUsage = serverAuth, \
             clientAuth, as in those of `quorate cert member`"
                .to_owned()
        }
        CertificateError::InvalidPurposeContext { required: ExtendedKeyPurpose::ServerAuth, .. } => {
            "is only for clients (extendedKeyUsage lacks serverAuth); `quorate cert member` makes one for members"
                .to_owned()
        }
        CertificateError::InvalidPurposeContext { .. } => {
            "is only for servers (extendedKeyUsage lacks clientAuth); `quorate cert` makes one for both ends".to_owned()
        }
        CertificateError::Revoked => "is revoked by a list in ca.crt; make a new one with `quorate cert`".to_owned(),
        error if is_unsupported(error) => format!(
            "has a signature that is not supported, such as one with SHA-1, ECDSA with SHA-512, or one by a P-521 key; \
             {SUPPORTED}"
        ),
        CertificateError::Other(other) if other.0.is::<Distrusted>() => other.0.to_string(),
        CertificateError::Other(other) => match other.0.downcast_ref::<webpki::Error>() {
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "is that of a CA, which only signs others; make one for this purpose with `quorate cert`".to_owned()
            }
            Some(webpki::Error::NameConstraintViolation) => {
                "has a name that its CA may not sign (nameConstraints); leave the name out, or use another CA"
                    .to_owned()
            }
            Some(webpki::Error::UnsupportedCertVersion) => {
                "has X.509 version 1, which is not supported; make one with `quorate cert`, or give openssl a file of \
                 extensions"
                    .to_owned()
            }
            Some(webpki::Error::UnsupportedCriticalExtension) => {
                "has a critical extension that is not supported; let its CA mark the extension as not critical"
                    .to_owned()
            }
            _ => format!("is refused: {}", other.0),
        },
        error => format!("is refused: {error}"),
    }
}

/// The name in `DnsName("n1.example")` and `IpAddress(10.0.0.7)`, as the TLS library shows them.
fn plain(name: &str) -> String {
    let name = name.split_once('(').map_or(name, |(_, name)| name.trim_end_matches(')').trim_matches('"'));
    // The library writes `::1` as `0::1`.
    name.parse::<IpAddr>().map_or_else(|_| name.to_owned(), |address| address.to_string())
}

/// The reason for which the TLS library ended a connection.
pub fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Replaces an error of the TLS library by one that names the cause and the next step.
pub fn explained(error: io::Error) -> io::Error {
    let reason = match tls_error(&error) {
        None => return error,
        Some(Error::InvalidCertificate(error)) => format!("the certificate of the other side {}", fault(error)),
        Some(Error::NoCertificatesPresented) => {
            "the other side presents no certificate; `quorate cert` makes one".to_owned()
        }
        Some(Error::InvalidMessage(_)) => "the other side does not use TLS".to_owned(),
        Some(Error::AlertReceived(alert)) => match alert {
            AlertDescription::CertificateExpired => {
                "the other side refuses the certificate of this one, because it has expired".to_owned()
            }
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "the other side refuses the certificate of this one, because it is from another CA".to_owned()
            }
            AlertDescription::BadCertificate => {
                "the other side refuses the certificate of this one, perhaps because it is from another CA, or not for this host".to_owned()
            }
            AlertDescription::UnsupportedCertificate => {
                "the other side refuses the certificate of this one, because it is not for this purpose".to_owned()
            }
            AlertDescription::CertificateRevoked => {
                "the other side refuses the certificate of this one, because it is revoked".to_owned()
            }
            AlertDescription::CertificateUnknown => {
                "the other side refuses the certificate of this one, perhaps because allowed-members lacks it, or its CA has expired; its log has the reason".to_owned()
            }
            AlertDescription::HandshakeFailure => {
                format!("the other side ended the TLS handshake, perhaps because it has a P-521 key; {SUPPORTED}")
            }
            AlertDescription::CertificateRequired => "the other side wants a certificate".to_owned(),
            alert => format!("the other side ended the TLS handshake ({alert:?}); its log has the reason"),
        },
        Some(error) => error.to_string(),
    };
    io::Error::new(error.kind(), reason)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// 2027-01-31, 12:00 UTC.
    const END: i64 = 1_801_396_800;

    #[test]
    fn the_facts_of_a_certificate_are_read() {
        let key = rcgen::KeyPair::generate().unwrap();
        let hosts = ["n1.example", "10.0.0.7", "::1"].map(str::to_owned);
        let mut wanted = rcgen::CertificateParams::new(hosts.clone()).unwrap();
        wanted.distinguished_name = rcgen::DistinguishedName::new();
        wanted.distinguished_name.push(rcgen::DnType::CommonName, "n1");
        wanted.not_after = rcgen::date_time_ymd(2027, 1, 31);
        let facts = Facts::of(wanted.self_signed(&key).unwrap().der()).unwrap();
        assert_eq!((facts.subject.as_str(), facts.issuer.as_str()), ("CN=n1", "CN=n1"));
        assert_eq!((facts.hosts, day(facts.ends)), (hosts.to_vec(), "2027-01-31".to_owned()));
        assert_eq!(Facts::of(b"something else"), None);
    }

    #[test]
    fn a_certificate_names_its_user_by_the_common_name_or_else_by_a_host_or_an_address() {
        let key = rcgen::KeyPair::generate().unwrap();
        let named = |common_name: Option<&str>, others: Vec<rcgen::SanType>| {
            let mut wanted = rcgen::CertificateParams::new(Vec::<String>::new()).unwrap();
            wanted.distinguished_name = rcgen::DistinguishedName::new();
            if let Some(name) = common_name {
                wanted.distinguished_name.push(rcgen::DnType::CommonName, name);
            }
            wanted.subject_alt_names = others;
            user_name(wanted.self_signed(&key).unwrap().der())
        };
        let address = || rcgen::SanType::IpAddress("10.0.0.7".parse().unwrap());
        let host = || rcgen::SanType::DnsName("alice.example".try_into().unwrap());
        let mail = || rcgen::SanType::Rfc822Name("alice@example".try_into().unwrap());
        let uri = || rcgen::SanType::URI("spiffe://example/alice".try_into().unwrap());
        for (common_name, others, user) in [
            (None, vec![uri()], Some("spiffe://example/alice")),
            (None, vec![uri(), host()], Some("alice.example")),
            (Some("alice"), vec![host()], Some("alice")),
            (Some(""), vec![address(), mail(), host()], Some("alice@example")),
            (None, vec![host(), mail()], Some("alice.example")),
            (None, vec![address()], None),
            (None, vec![], None),
        ] {
            assert_eq!(named(common_name, others).as_deref(), user);
        }
        assert_eq!(user_name(b"something else"), None);
    }

    fn lifetime(days: i64) -> Lifetime {
        Lifetime { of: "a.crt".to_owned(), begins: END - days * DAY_S, ends: END }
    }

    #[test]
    fn a_short_lived_certificate_warns_only_in_its_last_quarter() {
        assert_eq!(lifetime(1).warning(END - DAY_S / 4 - 1), None);
        assert!(lifetime(1).warning(END - DAY_S / 4).unwrap().contains("within one day"));
        assert_eq!(lifetime(90).warning(END - 30 * DAY_S), None, "cert-manager renews it now");
    }

    #[test]
    fn a_warning_changes_30_7_and_1_days_before_the_end() {
        let warning = |before: i64| lifetime(365).warning(END - before);
        assert_eq!(warning(30 * DAY_S + 1), None);
        for (before, what) in [
            (30 * DAY_S, "a.crt expires on 2027-01-31, within 30 days: replace it"),
            (7 * DAY_S + 1, "within 30 days"),
            (7 * DAY_S, "within 7 days"),
            (DAY_S, "within one day"),
            (0, "a.crt expired on 2027-01-31"),
            (-DAY_S, "a.crt expired on 2027-01-31"),
        ] {
            let warning = warning(before).unwrap();
            assert!(warning.contains(what), "{before}: {warning}");
        }
    }

    #[test]
    fn a_refused_certificate_is_explained() {
        let (time, not_after) = (UnixTime::now(), UnixTime::since_unix_epoch(Duration::from_secs(END.cast_unsigned())));
        let wrong_host = |presented: &[&str]| CertificateError::NotValidForNameContext {
            expected: ServerName::try_from("n2.example").unwrap(),
            presented: presented.iter().map(|name| (*name).to_owned()).collect(),
        };
        for (error, what) in [
            (CertificateError::ExpiredContext { time, not_after }, "expired on 2027-01-31"),
            (CertificateError::UnknownIssuer, "another CA"),
            (wrong_host(&[]), "is for no host, not for n2.example"),
            (wrong_host(&["DnsName(\"n1.example\")", "IpAddress(0::1)"]), "is for n1.example, ::1, not for n2.example"),
        ] {
            let explained = explained(io::Error::new(io::ErrorKind::InvalidData, Error::InvalidCertificate(error)));
            let text = explained.to_string();
            assert!(text.starts_with("the certificate of the other side ") && text.contains(what), "{text}");
        }
        let alert = io::Error::new(io::ErrorKind::InvalidData, Error::AlertReceived(AlertDescription::UnknownCA));
        assert!(explained(alert).to_string().contains("from another CA"));
        let other = io::Error::from(io::ErrorKind::ConnectionRefused);
        assert_eq!(explained(other).kind(), io::ErrorKind::ConnectionRefused);
    }
}
