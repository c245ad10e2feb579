//! Files that the usual commands of `openssl` make, with the mistakes that they invite. Each is accepted, or refused with
//! the cause.

use std::net::SocketAddr;
use std::process::Command;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::tests::{connect_to, greet};
use super::*;
use crate::tls::certificates::user_name;
use crate::tls::pem::PemFile;

/// What a member needs.
const EXTENSIONS: &str = "subjectAltName=DNS:n1.example\nextendedKeyUsage=serverAuth,clientAuth";
const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const FILES: [&str; 3] = ["ca.crt", "member.crt", "member.key"];

/// The folder of a member, in which `openssl` makes the files.
struct OpenSsl(tempfile::TempDir);

impl OpenSsl {
    /// All files are right.
    fn new() -> Self {
        let openssl = Self(tempfile::tempdir().unwrap());
        openssl.run(&format!("req -x509 {NEW_KEY} -subj /CN=ca -keyout ca.key -out ca.crt"));
        openssl.run(&format!("req {NEW_KEY} -subj /CN=n1.example -keyout member.key -out member.request"));
        openssl.sign("member", "ca", EXTENSIONS);
        openssl
    }

    fn run(&self, arguments: &str) {
        let done = Command::new("openssl").args(arguments.split(' ')).current_dir(self.0.path()).output().unwrap();
        assert!(done.status.success(), "{arguments}: {}", String::from_utf8_lossy(&done.stderr));
    }

    /// Makes a certificate for the request of this name.
    fn sign(&self, name: &str, authority: &str, extensions: &str) {
        self.write("extensions", extensions);
        let signer = format!("-CA {authority}.crt -CAkey {authority}.key");
        self.run(&format!("x509 -req -in {name}.request {signer} -extfile extensions -out {name}.crt"));
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.0.path().join(file)).unwrap()
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.0.path().join(file), text).unwrap();
    }

    #[track_caller]
    fn judge(&self, what: &str) {
        self.judge_at(UnixTime::now(), what);
    }

    #[track_caller]
    fn judge_at(&self, now: UnixTime, what: &str) {
        let judged = Folder::read(self.0.path()).check(PortKind::Peers, now).map(|_| "accepted".to_owned());
        let judged = judged.unwrap_or_else(|error| error.to_string());
        assert!(judged.contains(what), "{what}: {judged}");
    }
}

#[test]
fn certificates_without_a_host_or_a_purpose_are_refused() {
    let openssl = OpenSsl::new();
    openssl.judge("accepted");
    openssl.run("x509 -req -in member.request -CA ca.crt -CAkey ca.key -out member.crt");
    openssl.judge("member.crt names no host");
    openssl.sign("member", "ca", "subjectAltName=DNS:n1.example");
    openssl.judge("member.crt could be that of a client");
    openssl.run(&format!(
        "req -x509 {NEW_KEY} -subj /CN=n1 -addext subjectAltName=DNS:n1 -keyout member.key -out member.crt"
    ));
    openssl.write("ca.crt", &openssl.read("member.crt"));
    openssl.judge("member.crt is that of a CA");
}

#[test]
fn an_expired_certificate_and_one_for_another_host_are_noticed() {
    let openssl = OpenSsl::new();
    // Without the option `-days`, a certificate is valid for 30 days.
    let later = Duration::from_secs(UnixTime::now().as_secs()) + Duration::from_hours(24 * 31);
    openssl.judge_at(UnixTime::since_unix_epoch(later), "member.crt expired on ");

    let settings = PortTls { dir: openssl.0.path().to_owned(), optional: false, must_authenticate: true };
    let port = Tls::open(PortKind::Peers, Some(&settings)).unwrap().0.unwrap();
    assert_eq!(port.wrong_host("n1.example:2380"), None);
    let reason = port.wrong_host("n2.example:2380").unwrap();
    assert!(reason.starts_with("is for n1.example, not for n2.example"), "{reason}");
}

#[test]
fn certificates_of_other_and_of_intermediate_authorities_are_told_apart() {
    let openssl = OpenSsl::new();
    openssl.run(&format!("req -x509 {NEW_KEY} -subj /CN=other -keyout other.key -out other.crt"));
    openssl.sign("member", "other", EXTENSIONS);
    openssl.judge("member.crt is signed by \"CN=other\", but ");

    openssl.run(&format!("req {NEW_KEY} -subj /CN=between -keyout between.key -out between.request"));
    openssl.sign("between", "ca", "basicConstraints=critical,CA:TRUE");
    openssl.sign("member", "between", EXTENSIONS);
    openssl.judge("If the signer is an intermediate CA, append its certificate");
    let [own, between, authority] = ["member.crt", "between.crt", "ca.crt"].map(|file| openssl.read(file));
    for bundle in [format!("{own}{between}"), format!("{authority}{between}{own}")] {
        openssl.write("member.crt", &bundle);
        openssl.judge("accepted");
    }
    // One file with everything.
    openssl.run("pkcs12 -export -in member.crt -inkey member.key -passout pass:secret -out all.p12");
    openssl.run("pkcs12 -in all.p12 -nodes -passin pass:secret -out all.pem");
    for file in ["member.crt", "member.key"] {
        openssl.write(file, &openssl.read("all.pem"));
    }
    openssl.judge("accepted");
}

#[test]
fn files_in_other_formats_are_read_or_refused() {
    let openssl = OpenSsl::new();
    for file in FILES {
        openssl.write(file, &openssl.read(file).replace('\n', "\r\n"));
    }
    openssl.judge("accepted");
    openssl.run("ec -in member.key -out old.key");
    openssl.write("member.key", &openssl.read("old.key"));
    openssl.judge("accepted");
    for program in ["ec", "pkey"] {
        openssl.run(&format!("{program} -in old.key -aes256 -passout pass:secret -out member.key"));
        openssl.judge("member.key is encrypted");
    }
    openssl.write("member.key", &openssl.read("old.key"));
    openssl.run("x509 -in member.crt -outform der -out der");
    std::fs::rename(openssl.0.path().join("der"), openssl.0.path().join("member.crt")).unwrap();
    openssl.judge("member.crt has no certificate in PEM format");
}

/// What a member on this machine needs.
const LOCAL: &str = "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth";

impl OpenSsl {
    /// Another folder with a member of this CA.
    fn other_member(&self, subject: &str) -> Self {
        let other = Self(tempfile::tempdir().unwrap());
        for file in ["ca.crt", "ca.key"] {
            other.write(file, &self.read(file));
        }
        other.run(&format!("req {NEW_KEY} -subj {subject} -keyout member.key -out member.request"));
        other.sign("member", "ca", LOCAL);
        other
    }

    fn open(&self, port: PortKind, allowed: &[&str]) -> Result<Tls, Unusable> {
        let settings = PortTls { dir: self.0.path().to_owned(), optional: false, must_authenticate: true };
        Tls::open_for(port, Some(&settings), AllowedMembers(allowed.iter().map(|name| (*name).to_owned()).collect()))
    }

    fn chain(&self) -> Vec<tokio_rustls::rustls::pki_types::CertificateDer<'static>> {
        PemFile::read(self.0.path().join("member.crt")).certificates().unwrap()
    }

    /// Appends a list to `ca.crt` that revokes the certificate of `other`. It has version 1, as by default.
    fn revoke(&self, other: &Self) {
        self.write("index", "");
        self.write("ca.cnf", "[ca]\ndefault_ca=c\n[c]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=1\n");
        self.write("revoked.crt", &other.read("member.crt"));
        self.run("ca -config ca.cnf -cert ca.crt -keyfile ca.key -revoke revoked.crt");
        self.run("ca -config ca.cnf -cert ca.crt -keyfile ca.key -gencrl -out list");
        self.write("ca.crt", &(self.read("ca.crt") + &self.read("list")));
    }
}

async fn refusal(from: &Tls, to: SocketAddr) -> String {
    connect_to(from, to).await.map(drop).unwrap_err().to_string()
}

#[test]
fn a_ca_that_expires_beside_a_new_one_is_not_trusted_and_raises_the_alarm() {
    let openssl = OpenSsl::new();
    let signer = "-CA ca.crt -CAkey ca.key -extfile extensions";
    openssl.run(&format!("x509 -req -in member.request {signer} -days 365 -out member.crt"));
    openssl.run(&format!("req -x509 {NEW_KEY} -subj /CN=new -days 3650 -keyout new.key -out new.crt"));
    openssl.write("ca.crt", &(openssl.read("ca.crt") + &openssl.read("new.crt")));
    // The first CA is valid for 30 days. The member has loaded its files before they end.
    let port = openssl.open(PortKind::Clients, &[]).unwrap().0.unwrap();
    let trust = port.loaded.read().certificates.authorities.clone();
    let now = UnixTime::now();
    let later = UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs()) + Duration::from_hours(24 * 31));
    trust.verify_client(&openssl.chain(), now).unwrap();
    assert_eq!(port.alarms(seconds(now)), [""; 0]);

    let what = "is from the CA \"CN=ca\", which expired on ";
    let refused = trust.verify_client(&openssl.chain(), later);
    assert!(matches!(&refused, Err(Error::InvalidCertificate(error)) if fault(error).contains(what)), "{refused:?}");
    let alarms = port.alarms(seconds(later));
    assert!(alarms.len() == 1 && alarms[0].contains(what), "{alarms:?}");
    openssl.judge_at(later, what);

    openssl
        .run("x509 -req -in member.request -CA new.crt -CAkey new.key -extfile extensions -days 365 -out member.crt");
    openssl.judge_at(later, "accepted");
    assert_eq!(openssl.open(PortKind::Peers, &[]).unwrap().0.unwrap().alarms(seconds(later)), [""; 0]);
}

#[test]
fn the_last_common_name_is_the_user() {
    let openssl = OpenSsl::new();
    for subject in ["/CN=root/CN=alice", "/DC=x/CN=Users/CN=alice"] {
        assert_eq!(user_name(&openssl.other_member(subject).chain()[0]).as_deref(), Some("alice"), "{subject}");
    }
    // The common name is in UTF-16. The host must not take its place.
    openssl.write("utf16.cnf", "[req]\ndistinguished_name=n\nstring_mask=MASK:0x800\n[n]\n");
    openssl.run("req -new -config utf16.cnf -key member.key -subj /CN=alice -out member.request");
    openssl.sign("member", "ca", "subjectAltName=DNS:root");
    assert_eq!(user_name(&openssl.chain()[0]), None);
}

#[tokio::test]
async fn only_allowed_members_are_members_at_either_end() {
    let ca = OpenSsl::new();
    let [one, two, shop] = ["/CN=n1", "/CN=n2.members.example", "/CN=shop"].map(|subject| ca.other_member(subject));
    let allowed = ["n1", "*.members.example"];
    let member = one.open(PortKind::Peers, &allowed).unwrap();
    let (address, stranger) = (greet(&member).await, shop.open(PortKind::Peers, &[]).unwrap());
    connect_to(&two.open(PortKind::Peers, &allowed).unwrap(), address).await.unwrap();
    let text = refusal(&stranger, address).await;
    assert!(text.contains("the other side refuses") && text.contains("allowed-members"), "{text}");
    let what = "has the names [\"shop\", \"127.0.0.1\"], but allowed-members lists none of them";
    let text = refusal(&member, greet(&stranger).await).await;
    assert!(text.contains(what), "{text}");
    assert!(shop.open(PortKind::Peers, &allowed).map(drop).unwrap_err().to_string().contains(what));
}

#[tokio::test]
async fn a_new_revocation_list_refuses_a_certificate_and_ends_its_connections() {
    for port in [PortKind::Clients, PortKind::Peers] {
        let ca = OpenSsl::new();
        let [one, two, stolen] = ["/CN=n1", "/CN=n2", "/CN=n3"].map(|subject| ca.other_member(subject));
        let [member, honest, thief] = [&one, &two, &stolen].map(|folder| folder.open(port, &[]).unwrap());
        let address = greet(&member).await;
        let greeted = async |from: &Tls| {
            let mut socket = connect_to(from, address).await?;
            socket.read_exact(&mut [0; 5]).await.map(|_| socket)
        };
        let (kept, ended) = (greeted(&honest).await.unwrap(), greeted(&thief).await.unwrap());

        one.revoke(&stolen);
        (0..2).for_each(|_| member.0.as_ref().unwrap().reload());
        for (mut socket, answer) in [(kept, Some(b'x')), (ended, None)] {
            socket.write_all(b"x").await.unwrap();
            assert_eq!(socket.read_u8().await.ok(), answer, "{port}");
        }
        greeted(&honest).await.unwrap();
        let text = greeted(&thief).await.map(drop).unwrap_err().to_string();
        assert!(text.contains("because it is revoked"), "{text}");
        let text = refusal(&member, greet(&thief).await).await;
        assert!(text.contains("is revoked by a list in ca.crt"), "{text}");

        stolen.write("ca.crt", &one.read("ca.crt"));
        let alarms = stolen.open(port, &[]).unwrap().0.unwrap().alarms(0);
        assert!(alarms.len() == 1 && alarms[0].contains("member.crt is revoked"), "{alarms:?}");
    }
}

#[test]
fn a_sentence_names_what_is_not_supported() {
    let openssl = OpenSsl::new();
    openssl.run("x509 -req -in member.request -CA ca.crt -CAkey ca.key -extfile extensions -sha512 -out member.crt");
    openssl.judge("member.crt has a signature that is not supported, such as one with SHA-1, ECDSA with SHA-512");
    let large_key = NEW_KEY.replace("P-256", "P-521");
    openssl.run(&format!("req -x509 {large_key} -subj /CN=ca -keyout ca.key -out ca.crt"));
    openssl.sign("member", "ca", EXTENSIONS);
    openssl.judge("member.crt has a signature that is not supported");
    openssl.write("member.key", &openssl.read("ca.key"));
    openssl.judge("member.key is of an unknown kind, or of one that is not supported, such as P-521");
}

#[test]
fn a_revocation_list_in_der_format_counts_and_half_of_one_is_an_alarm() {
    let ca = OpenSsl::new();
    let (authority, stolen) = (ca.read("ca.crt").into_bytes(), ca.other_member("/CN=n2"));
    ca.revoke(&stolen);
    ca.run("crl -in list -outform der -out list.der");
    let list = std::fs::read(ca.0.path().join("list.der")).unwrap();
    let (authority, list) = (&authority[..], &list[..]);
    for (parts, counts) in [([authority, list], true), ([list, authority], true), ([authority, &list[..99]], false)] {
        std::fs::write(ca.0.path().join("ca.crt"), parts.concat()).unwrap();
        let port = ca.open(PortKind::Clients, &[]).unwrap().0.unwrap();
        assert_eq!(port.loaded.read().certificates.authorities.revoked.has_any(&stolen.chain()), counts);
        assert_eq!(port.alarms(0).concat().contains("ca.crt has binary data"), !counts);
    }
}
