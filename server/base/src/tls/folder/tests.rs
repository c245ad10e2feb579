//! Certificates in the ways in which people make them wrong. Each is accepted, or refused with the cause.

use quorate_tests::certificates::{Authority, Signed, wanted};
use rcgen::{BasicConstraints, ExtendedKeyUsagePurpose, IsCa, date_time_ymd};

use super::*;

/// 2026-12-22.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_hours(24 * 20_809));

/// The folder of a test, whose files can be changed.
struct Test {
    dir: tempfile::TempDir,
    authority: Authority,
}

impl Test {
    fn new() -> Self {
        let test = Self { dir: tempfile::tempdir().unwrap(), authority: Authority::new("CA one") };
        test.authority.write_member(test.dir.path(), &["n1.example"]);
        test
    }

    fn write(&self, signed: &Signed, authorities: &str) {
        signed.write(self.dir.path(), authorities);
    }

    /// Changes the text of one file.
    fn edit(&self, file: &str, change: impl FnOnce(String) -> String) {
        let path = self.dir.path().join(file);
        std::fs::write(&path, change(std::fs::read_to_string(&path).unwrap())).unwrap();
    }

    fn check(&self, port: PortKind) -> Result<Certificates, Unusable> {
        Folder::read(self.dir.path()).check(port, NOW)
    }

    /// The reason why the certificates are refused for both ports.
    #[track_caller]
    fn refused(&self, what: &str) {
        for port in [PortKind::Clients, PortKind::Peers] {
            self.refused_for(port, what);
        }
    }

    #[track_caller]
    fn refused_for(&self, port: PortKind, what: &str) {
        let error = self.check(port).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains(what) && error.starts_with(&*self.dir.path().to_string_lossy()), "{error}");
    }
}

#[test]
fn files_that_people_have_edited_are_accepted() {
    let test = Test::new();
    let first = Folder::read(test.dir.path()).fingerprint();
    for file in ["ca.crt", "member.crt", "member.key"] {
        test.edit(file, |text| format!("made by hand\r\n{}\r\n", text.replace('\n', "\r\n")));
    }
    assert_eq!(test.check(PortKind::Peers).unwrap().own.cert.len(), 1);
    assert_ne!(Folder::read(test.dir.path()).fingerprint(), first, "a change is noticed");
}

#[test]
fn a_bundle_may_have_any_order_and_intermediate_authorities() {
    let test = Test::new();
    let intermediate = test.authority.intermediate("CA two");
    let mut signed = intermediate.sign(&wanted("n1", &["n1.example"]));
    let own = signed.certificate.clone();
    test.write(&signed, &test.authority.certificate());
    test.refused_for(PortKind::Peers, "is signed by \"CN=CA two\", but ");
    signed.certificate = [intermediate.certificate(), own.clone(), test.authority.certificate()].concat();
    test.write(&signed, &test.authority.certificate());
    let checked = test.check(PortKind::Peers).unwrap();
    assert_eq!(crate::tls::pem::encode("CERTIFICATE", &checked.own.cert[0]), own);
    assert_eq!(checked.own.cert.len(), 3);
    // While members change to a new CA, both are trusted.
    let both = [Authority::new("CA three").certificate(), test.authority.certificate()].concat();
    test.write(&signed, &both);
    assert_eq!(test.check(PortKind::Peers).unwrap().authorities.len(), 2);
}

#[test]
fn certificates_of_another_time_or_without_a_host_are_refused() {
    let test = Test::new();
    let mut old = wanted("n1", &["n1.example"]);
    old.not_after = date_time_ymd(2026, 12, 1);
    test.write(&test.authority.sign(&old), &test.authority.certificate());
    test.refused("member.crt expired on 2026-12-01");
    let mut early = wanted("n1", &["n1.example"]);
    early.not_before = date_time_ymd(2027, 2, 1);
    test.write(&test.authority.sign(&early), &test.authority.certificate());
    test.refused("is valid only from 2027-02-01 on");
    test.write(&test.authority.sign(&wanted("n1.example", &[])), &test.authority.certificate());
    test.refused("names no host");
}

#[test]
fn certificates_of_another_authority_are_refused_for_members() {
    let test = Test::new();
    let (other, same_name) = (Authority::new("CA two"), Authority::new("CA one"));
    test.edit("ca.crt", |_| other.certificate());
    test.refused_for(PortKind::Peers, "is signed by \"CN=CA one\", but ");
    test.edit("ca.crt", |_| same_name.certificate());
    test.refused_for(PortKind::Peers, "although both are named \"CN=CA one\"");
    // On the client port, `ca.crt` has the CA of the clients. It may be another one, or missing.
    assert!(test.check(PortKind::Clients).is_ok());
    std::fs::remove_file(test.dir.path().join("ca.crt")).unwrap();
    assert!(test.check(PortKind::Clients).unwrap().authorities.is_empty());
    test.refused_for(PortKind::Peers, "ca.crt does not exist");
}

#[test]
fn keys_that_are_encrypted_or_do_not_fit_are_refused() {
    let test = Test::new();
    let other = test.authority.sign(&wanted("n2", &["n2.example"]));
    test.edit("member.key", |_| other.key);
    test.refused("member.key does not fit ");
    test.edit("member.key", |text| text.replace("PRIVATE", "ENCRYPTED PRIVATE"));
    test.refused("member.key is encrypted");
    test.edit("member.key", |_| crate::tls::pem::encode("PRIVATE KEY", b"no key"));
    test.refused("member.key is of an unknown kind");
}

/// A member is a server for some members and a client of the others.
#[test]
fn a_member_needs_a_certificate_for_both_ends() {
    let test = Test::new();
    let mut one_end = wanted("n1", &["n1.example"]);
    for (usages, what) in [
        (vec![], "member.crt could be that of a client"),
        (vec![ExtendedKeyUsagePurpose::ClientAuth], "member.crt is only for clients"),
        (vec![ExtendedKeyUsagePurpose::ServerAuth], "member.crt is only for servers"),
    ] {
        one_end.extended_key_usages = usages;
        test.write(&test.authority.sign(&one_end), &test.authority.certificate());
        test.refused_for(PortKind::Peers, what);
    }
    let mut authority = wanted("n1", &["n1.example"]);
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    test.write(&test.authority.sign(&authority), &test.authority.certificate());
    test.refused_for(PortKind::Peers, "member.crt is that of a CA");
}

#[test]
fn the_end_of_each_file_is_known() {
    let test = Test::new();
    let mut short = wanted("n1", &["n1.example"]);
    short.not_after = date_time_ymd(2027, 1, 31);
    test.write(&test.authority.sign(&short), &test.authority.certificate());
    let lifetimes = test.check(PortKind::Peers).unwrap().lifetimes;
    let [own, authority] = &lifetimes[..] else { panic!("{lifetimes:?}") };
    assert!(own.of.ends_with("/member.crt") && authority.of.ends_with("/ca.crt"), "{lifetimes:?}");
    assert_eq!(own.ends, 1_801_353_600);
}

#[test]
fn the_names_of_cert_manager_are_found() {
    let test = Test::new();
    for ending in ["crt", "key"] {
        let file = |name: &str| test.dir.path().join(format!("{name}.{ending}"));
        std::fs::rename(file("member"), file("tls")).unwrap();
    }
    assert!(test.check(PortKind::Peers).unwrap().lifetimes[0].of.ends_with("/tls.crt"));
    std::fs::remove_file(test.dir.path().join("tls.key")).unwrap();
    test.refused("tls.key does not exist");
}
