//! Files that the usual commands of `openssl` make, with the mistakes that they invite. Each is accepted, or refused with
//! the cause.

use std::process::Command;

use super::*;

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
        let judged = Folder::read(self.0.path()).check(Port::Peers, now).map(|_| "accepted".to_owned());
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
    let port = Tls::open(Port::Peers, Some(&settings)).unwrap().0.unwrap();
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
