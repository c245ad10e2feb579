//! The certificates that the command makes are those that a member accepts.

use clap::Parser;
use quorate_base::config::PortTls;
use quorate_base::tls::Tls;
use quorate_base::tls::folder::PortKind;

use super::*;
use crate::args::{Cli, Command};

/// Runs `quorate cert` with these arguments and the folder of the test.
fn cert(dir: &Path, arguments: &[&str]) -> Result<(), Failure> {
    let dir = dir.to_str().unwrap();
    let cli = Cli::try_parse_from([&["quorate", "cert"], arguments, &["--dir", dir]].concat());
    let cli = cli.map_err(|error| Failure::Usage(error.to_string()))?;
    let Command::Cert(command) = cli.command else { panic!("not cert") };
    run(command, Output::new(cli.global.output))
}

fn facts(path: PathBuf) -> Facts {
    Facts::of(&PemFile::read(path).certificates().unwrap()[0]).unwrap()
}

#[test]
fn a_member_accepts_its_certificate_and_clients_have_no_hosts() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("certs");
    cert(&path, &["ca"]).unwrap();
    cert(&path, &["member", "n1", "--host", "10.0.0.7", "--host", "n1.example"]).unwrap();
    cert(&path, &["client", "alice"]).unwrap();
    for port in [PortKind::Clients, PortKind::Peers] {
        let settings = PortTls { dir: path.join("n1"), optional: false, must_authenticate: true };
        Tls::open(port, Some(&settings)).map(|_| ()).unwrap();
    }
    let member = facts(path.join("n1/member.crt"));
    assert_eq!(member.hosts, ["10.0.0.7", "127.0.0.1", "::1", "localhost", "n1", "n1.example"]);
    let client = facts(path.join("alice/client.crt"));
    assert_eq!((client.subject.as_str(), client.issuer.as_str()), ("CN=alice", "CN=Quorate CA"));
    assert!(client.hosts.is_empty());
    for (file, mode) in [("ca.key", 0o600), ("n1/member.key", 0o600), ("alice/client.key", 0o600), ("ca.crt", 0o644)] {
        // The mask of the test's user may take more away.
        let found = std::fs::metadata(path.join(file)).unwrap().permissions().mode() & 0o777;
        assert!(found & !mode == 0 && found & 0o600 == 0o600, "{file}: {found:o}");
    }
}

#[test]
fn files_are_replaced_only_if_that_is_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    let missing = cert(dir.path(), &["member", "n1"]).unwrap_err();
    assert!(missing.exit_code() == 3 && missing.to_string().contains("quorate cert ca"), "{missing}");
    cert(dir.path(), &["ca"]).unwrap();
    assert!(cert(dir.path(), &["ca"]).unwrap_err().to_string().contains("--overwrite"));
    cert(dir.path(), &["member", "n1", "--host", "10.0.0.7"]).unwrap();
    let before = std::fs::read(dir.path().join("n1/member.crt")).unwrap();
    assert!(cert(dir.path(), &["member", "n1"]).unwrap_err().to_string().contains("member.crt exists"));
    assert_eq!(std::fs::read(dir.path().join("n1/member.crt")).unwrap(), before);
    // The certificate of the CA is the same.
    cert(dir.path(), &["client", "n1"]).unwrap();
    cert(dir.path(), &["member", "n1", "--overwrite"]).unwrap();
    assert_ne!(std::fs::read(dir.path().join("n1/member.crt")).unwrap(), before);
    assert!(
        facts(dir.path().join("n1/member.crt")).hosts.contains(&"10.0.0.7".to_owned()),
        "a renewal keeps the hosts"
    );
}

#[test]
fn a_certificate_ends_with_its_authority() {
    let dir = tempfile::tempdir().unwrap();
    cert(dir.path(), &["ca", "--expires", "10d"]).unwrap();
    cert(dir.path(), &["client", "alice"]).unwrap();
    cert(dir.path(), &["client", "bob", "--expires", "1d"]).unwrap();
    let ends = |file: &str| facts(dir.path().join(file)).ends;
    assert_eq!(ends("alice/client.crt"), ends("ca.crt"));
    assert!(ends("bob/client.crt") < ends("ca.crt"));
    let other = tempfile::tempdir().unwrap();
    cert(other.path(), &["ca"]).unwrap();
    std::fs::copy(other.path().join("ca.key"), dir.path().join("ca.key")).unwrap();
    assert!(cert(dir.path(), &["client", "carol"]).unwrap_err().to_string().contains("ca.key does not fit"));
}

#[test]
fn names_and_hosts_are_checked() {
    for name in ["../n1", "", ".n1", "a/b"] {
        assert_eq!(cert(Path::new("."), &["client", name]).unwrap_err().exit_code(), 2, "{name:?}");
    }
    for host in ["10.0.0.7:2379", "http://n1", "", "*.members", "n*.members.example", "n1..example", "10.0.0.256"] {
        assert_eq!(cert(Path::new("."), &["member", "n1", "--host", host]).unwrap_err().exit_code(), 2, "{host:?}");
    }
    assert_eq!(parse_host("[fd00::1]"), Ok("fd00::1".to_owned()));
    assert_eq!(parse_host("n1.example."), Ok("n1.example".to_owned()));
}

/// Makes a CA with `openssl`.
fn openssl_ca(dir: &Path, arguments: &str) {
    let arguments =
        format!("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.crt {arguments}");
    let done = std::process::Command::new("openssl").args(arguments.split(' ')).current_dir(dir).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

#[test]
fn a_ca_whose_name_repeats_an_attribute_signs_certificates_that_work() {
    let dir = tempfile::tempdir().unwrap();
    openssl_ca(dir.path(), "-subj /DC=com/DC=example/CN=CA");
    cert(dir.path(), &["member", "1", "--host", "n1.example.", "--host", "*.members.example"]).unwrap();
    let member = facts(dir.path().join("1/member.crt"));
    assert_eq!(member.issuer, "DC=com, DC=example, CN=CA");
    assert_eq!(member.hosts, ["*.members.example", "127.0.0.1", "::1", "localhost", "n1.example"]);
    let mut openssl = std::process::Command::new("openssl");
    let verified = openssl.args(["verify", "-CAfile", "ca.crt", "1/member.crt"]).current_dir(dir.path()).output();
    assert_eq!(String::from_utf8(verified.unwrap().stdout).unwrap(), "1/member.crt: OK\n");
}

#[test]
fn a_certificate_that_members_would_refuse_is_not_written() {
    let dir = tempfile::tempdir().unwrap();
    openssl_ca(dir.path(), "-subj /CN=CA -addext nameConstraints=permitted;DNS:example.com");
    let refused = cert(dir.path(), &["member", "n1"]).unwrap_err().to_string();
    assert!(refused.contains("the new certificate has a name that its CA may not sign"), "{refused}");
    assert!(!dir.path().join("n1").exists());
}

#[test]
fn revocation_lists_are_copied_with_the_ca() {
    let dir = tempfile::tempdir().unwrap();
    cert(dir.path(), &["ca"]).unwrap();
    let text = std::fs::read_to_string(dir.path().join("ca.crt")).unwrap() + &encode("X509 CRL", b"a list");
    std::fs::write(dir.path().join("ca.crt"), &text).unwrap();
    cert(dir.path(), &["member", "n1"]).unwrap();
    assert_eq!(std::fs::read_to_string(dir.path().join("n1/ca.crt")).unwrap(), text);
}

#[test]
fn a_renewal_keeps_the_revocation_lists_and_authorities_of_its_folder() {
    for kind in ["member", "client"] {
        let dir = tempfile::tempdir().unwrap();
        let (central, own) = (dir.path().join("ca.crt"), dir.path().join("a/ca.crt"));
        let blocks = |path: &PathBuf| blocks_of(&PemFile::read(path.clone())).unwrap();
        cert(dir.path(), &["ca"]).unwrap();
        cert(dir.path(), &[kind, "a"]).unwrap();
        let (old, list) = (blocks(&central).concat(), encode("X509 CRL", b"a list"));
        std::fs::write(&own, format!("{old}{list}")).unwrap();
        cert(dir.path(), &["ca", "--overwrite"]).unwrap();
        let expected = [old, blocks(&central).concat(), list];
        for _ in 0..2 {
            cert(dir.path(), &[kind, "a", "--overwrite"]).unwrap();
            assert_eq!(blocks(&own), expected);
        }
        std::fs::write(&own, expected.concat() + "-----BEGIN X509 CRL-----\n").unwrap();
        let refused = cert(dir.path(), &[kind, "a", "--overwrite"]).unwrap_err().to_string();
        assert!(refused.contains("a/ca.crt is damaged"), "{refused}");
    }
}
