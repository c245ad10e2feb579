//! `quorate cert`: makes a certificate authority (CA), and certificates of members and clients.
//!
//! Invariants:
//! - Only the owner may read a key.
//! - No file is replaced without `--overwrite`, and none is written if another one would be refused.
//! - A new certificate takes no CA and no revocation list out of the `ca.crt` beside it.
//! - A certificate never outlives its CA.
//! - A certificate is written only if a member accepts it.

mod issuer;

use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_base::runtime::wall_clock::since_1970;
use quorate_base::tls::certificates::{Facts, SUPPORTED, day, name_for};
use quorate_base::tls::folder::verify_new;
use quorate_base::tls::pem::{PemFile, Unusable, encode};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _, date_time_ymd,
};
use serde_json::json;

use crate::failure::Failure;
use crate::input;
use crate::output::{Output, note, note_if_unspecified};

pub const EXAMPLES: &str = "\
The CA signs the certificates of all members and clients. Keep certs/ca.key in a safe place: it can make \
certificates for anyone. Members load changed certificates without a restart.

Examples:
  quorate cert ca                                             in certs/
  quorate cert member n1 --host 10.0.0.7 --host n1.example    in certs/n1/, for serve --tls-dir
  quorate cert client alice                                   in certs/alice/";

/// The clocks of two machines may differ by this much.
const CLOCK_DIFFERENCE: Duration = Duration::from_hours(1);
/// 100 years. Some programs cannot read later dates.
const LIFETIME_MAX: Duration = Duration::from_hours(24 * 36_500);
/// Every machine has these names for itself.
const OWN_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

pub const KEY_MODE: u32 = 0o600;
pub const CERTIFICATE_MODE: u32 = 0o644;

#[derive(Debug, Subcommand)]
pub enum CertCommand {
    /// Make the CA that signs all other certificates
    #[command(after_help = "Examples:\n  quorate cert ca")]
    Ca(CaArgs),
    /// Make the certificate of a member, for `quorate serve --tls-dir`
    #[command(after_help = "Examples:\n  quorate cert member n1 --host 10.0.0.7 --host n1.example")]
    Member(MemberArgs),
    /// Make the certificate of a user or a program
    #[command(after_help = "Examples:\n  quorate cert client alice")]
    Client(ClientArgs),
}

#[derive(Debug, Args)]
pub struct CaArgs {
    /// The CA is valid for this long
    #[arg(long, value_name = "DURATION", default_value = "3650d", value_parser = parse_lifetime)]
    pub expires: Duration,
    #[command(flatten)]
    pub files: FileArgs,
}

#[derive(Debug, Args)]
pub struct MemberArgs {
    /// Name of the member, and of its folder
    #[arg(value_parser = parse_name)]
    pub name: String,
    /// Host name or address at which clients and other members connect; may be repeated. The name of the member and
    /// localhost are included. With --overwrite, the hosts of the old certificate are the default
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    pub host: Vec<String>,
    /// The certificate is valid for this long
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = parse_lifetime)]
    pub expires: Duration,
    #[command(flatten)]
    pub files: FileArgs,
}

#[derive(Debug, Args)]
pub struct ClientArgs {
    /// Name of the user, and of the folder
    #[arg(value_parser = parse_name)]
    pub name: String,
    /// The certificate is valid for this long
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = parse_lifetime)]
    pub expires: Duration,
    #[command(flatten)]
    pub files: FileArgs,
}

#[derive(Debug, Args)]
pub struct FileArgs {
    /// Folder of the CA. Each certificate gets a folder in it
    #[arg(long, value_name = "DIR", default_value = "certs")]
    pub dir: PathBuf,
    /// Replace files that exist
    #[arg(long)]
    pub overwrite: bool,
}

/// A certificate that has been written.
pub struct Made {
    dir: PathBuf,
    files: Vec<String>,
    hosts: Vec<String>,
    /// The last day of its validity.
    pub expires: String,
}

pub fn run(command: CertCommand, output: Output) -> Result<(), Failure> {
    let Made { dir, files, hosts, expires } = make(command, output)?;
    let dir = dir.display().to_string();
    let of_hosts = if hosts.is_empty() { String::new() } else { format!(", for {}", hosts.join(", ")) };
    output.either(
        || format!("{dir} has {}, valid until {expires}{of_hosts}", files.join(", ")),
        || json!({"dir": dir, "files": files, "expires": expires, "hosts": hosts}),
    )
}

/// Writes the files, and prints only warnings.
pub fn make(command: CertCommand, output: Output) -> Result<Made, Failure> {
    match command {
        CertCommand::Ca(args) => make_ca(&args),
        CertCommand::Member(MemberArgs { name, host, expires, files }) => {
            host.iter().map(String::as_str).for_each(note_if_unspecified);
            let old = files.dir.join(&name).join("member.crt");
            let mut hosts = if host.is_empty() && files.overwrite { hosts_of(old) } else { host };
            // In containers, the name of a member is often that of its host.
            hosts.extend(parse_host(&name).ok());
            hosts.extend(OWN_HOSTS.map(str::to_owned));
            hosts.sort();
            hosts.dedup();
            let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            sign("member", &name, &hosts, usages, expires, &files, output)
        }
        CertCommand::Client(ClientArgs { name, expires, files }) => {
            sign("client", &name, &[], vec![ExtendedKeyUsagePurpose::ClientAuth], expires, &files, output)
        }
    }
}

/// The hosts of a certificate that is to be replaced. A renewal without them would separate a running cluster.
fn hosts_of(certificate: PathBuf) -> Vec<String> {
    let certificates = PemFile::read(certificate).certificates().unwrap_or_default();
    let hosts = certificates.first().and_then(|own| Facts::of(own)).map(|facts| facts.hosts).unwrap_or_default();
    // Earlier versions wrote hosts that never worked.
    hosts.iter().filter_map(|host| parse_host(host).ok()).collect()
}

fn make_ca(args: &CaArgs) -> Result<Made, Failure> {
    let ends = since_1970().as_secs().saturating_add(args.expires.as_secs());
    let mut wanted = wanted(quorate_base::tls::OWN_CA_NAME, Vec::new(), ends)?;
    wanted.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    wanted.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = encode("CERTIFICATE", wanted.self_signed(&key).map_err(failed)?.der());
    let key = encode("PRIVATE KEY", key.serialized_der());
    let files = [("ca.crt", certificate, CERTIFICATE_MODE), ("ca.key", key, KEY_MODE)];
    write(&args.files.dir, &files, args.files.overwrite)?;
    Ok(made(&args.files.dir, &files, &[], ends))
}

/// Makes a certificate in a folder of its own, with its key and the certificate of the CA.
fn sign(
    kind: &str,
    name: &str,
    hosts: &[String],
    usages: Vec<ExtendedKeyUsagePurpose>,
    expires: Duration,
    args: &FileArgs,
    output: Output,
) -> Result<Made, Failure> {
    let authority = Authority::open(&args.dir)?;
    let ends = since_1970().as_secs().saturating_add(expires.as_secs()).min(authority.ends);
    let mut wanted = wanted(name, hosts.to_vec(), ends)?;
    wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    wanted.extended_key_usages = usages;
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = wanted.signed_by(&key, &authority.issuer).map_err(failed)?;
    let certificate = issuer::signed_again(certificate.der(), &authority.certificate, authority.issuer.key());
    let certificate = certificate.ok_or_else(|| failed(rcgen::Error::CouldNotParseCertificate))?;
    verify_new(&certificate, hosts, &authority.certificate)
        .map_err(|reason| Failure::Failed(format!("nothing was written, because the new certificate {reason}")))?;
    let (certificate_name, key_name) = (format!("{kind}.crt"), format!("{kind}.key"));
    let dir = args.dir.join(name);
    let trust_file = PemFile::read(dir.join("ca.crt"));
    let (trusted, only_here) = joined(&trust_file, &authority.blocks)?;
    let files = [
        ("ca.crt", trusted, CERTIFICATE_MODE),
        (certificate_name.as_str(), encode("CERTIFICATE", &certificate), CERTIFICATE_MODE),
        (key_name.as_str(), encode("PRIVATE KEY", key.serialized_der()), KEY_MODE),
    ];
    write(&dir, &files, args.overwrite)?;
    if only_here > 0 && !output.is_json() {
        note(&format!(
            "{} keeps CAs or revocation lists that {} lacks ({only_here}); to drop them, copy that file over it",
            trust_file.path().display(),
            args.dir.join("ca.crt").display()
        ));
    }
    Ok(made(&dir, &files, hosts, ends))
}

/// The new text of a `ca.crt` that gets these blocks, and the number of blocks that only the old file has.
fn joined(file: &PemFile, added: &[String]) -> Result<(String, usize), Failure> {
    let kept = if file.is_missing() { Ok(Vec::new()) } else { blocks_of(file) };
    let kept = kept.map_err(|error| Failure::Failed(format!("nothing was written, because {error}")))?;
    let only_here = kept.iter().filter(|block| !added.contains(block)).count();
    let new = added.iter().filter(|block| !kept.contains(block));
    Ok((kept.iter().chain(new).map(String::as_str).collect(), only_here))
}

/// The CAs and revocation lists of a file, each in PEM format.
fn blocks_of(file: &PemFile) -> Result<Vec<String>, Unusable> {
    let (certificates, lists) = (file.certificates()?, file.revocation_lists()?);
    let blocks = certificates.iter().map(|certificate| encode("CERTIFICATE", certificate));
    Ok(blocks.chain(lists.iter().map(|list| encode("X509 CRL", list))).collect())
}

/// A CA that was made earlier, here or with another program.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// In DER format.
    certificate: Vec<u8>,
    /// All of `ca.crt`. It may have revocation lists, and several certificates while a cluster changes to another CA.
    blocks: Vec<String>,
    /// In seconds since 1970.
    ends: u64,
}

impl Authority {
    fn open(dir: &Path) -> Result<Self, Failure> {
        let (file, key_file) = (PemFile::read(dir.join("ca.crt")), PemFile::read(dir.join("ca.key")));
        if file.is_missing() {
            return Err(Failure::NotFound(format!(
                "there is no CA in {}; make one with `quorate cert ca`, or name its folder with --dir",
                dir.display()
            )));
        }
        let unusable = |error: Unusable| Failure::Failed(error.to_string());
        let key = KeyPair::try_from(&key_file.private_key().map_err(unusable)?);
        let key = key.map_err(|_| {
            let reason = format!(
                "cannot sign here; `openssl pkcs8 -topk8 -nocrypt -in FILE -out NEWFILE` converts a key in an older \
                 format. P-521 is not supported; {SUPPORTED}"
            );
            unusable(key_file.unusable(reason))
        })?;
        let (certificates, public_key) = (file.certificates().map_err(unusable)?, key.subject_public_key_info());
        let found = certificates.iter().filter_map(|certificate| {
            let facts = Facts::of(certificate).filter(|facts| facts.public_key == public_key)?;
            Some((certificate, facts.ends))
        });
        // A CA may have been renewed with the same key.
        let (certificate, ends) = found.max_by_key(|(_, ends)| *ends).ok_or_else(|| {
            let certificates = file.path().display();
            unusable(key_file.unusable(format!("does not fit {certificates}; copy both from the same place again")))
        })?;
        let ends = u64::try_from(ends).unwrap_or(0);
        if ends <= since_1970().as_secs() {
            let reason = format!("expired on {}; make a new CA with `quorate cert ca --overwrite`", shown(ends));
            return Err(unusable(file.unusable(reason)));
        }
        let issuer = Issuer::from_ca_cert_der(certificate, key).map_err(failed)?;
        let blocks = blocks_of(&file).map_err(unusable)?;
        Ok(Self { issuer, certificate: certificate.to_vec(), blocks, ends })
    }
}

/// The parameters that all certificates have.
fn wanted(name: &str, hosts: Vec<String>, ends: u64) -> Result<CertificateParams, Failure> {
    let time = |seconds| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    let mut wanted = CertificateParams::new(hosts).map_err(failed)?;
    wanted.distinguished_name = DistinguishedName::new();
    wanted.distinguished_name.push(DnType::CommonName, name);
    wanted.not_before = time(since_1970().as_secs().saturating_sub(CLOCK_DIFFERENCE.as_secs()));
    wanted.not_after = time(ends);
    wanted.use_authority_key_identifier_extension = true;
    Ok(wanted)
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn failed(error: rcgen::Error) -> Failure {
    Failure::Failed(format!("cannot make the certificate: {error}"))
}

fn shown(time: u64) -> String {
    day(i64::try_from(time).unwrap_or(i64::MAX))
}

/// Writes files with their modes. A file that already has this text stays as it is.
pub fn write(dir: &Path, files: &[(&str, String, u32)], overwrite: bool) -> Result<(), Failure> {
    let files = files.iter().map(|(name, text, mode)| (dir.join(name), text, mode));
    let is_changed = |path: &Path, text: &str| std::fs::read(path).ok().as_deref() != Some(text.as_bytes());
    let changed: Vec<_> = files.filter(|(path, text, _)| is_changed(path, text)).collect();
    if let Some((path, ..)) = changed.iter().find(|(path, ..)| !overwrite && path.symlink_metadata().is_ok()) {
        return Err(Failure::Failed(format!("{} exists; --overwrite replaces it", path.display())));
    }
    std::fs::create_dir_all(dir).map_err(|error| Failure::io(&format!("cannot create {}", dir.display()), &error))?;
    for (path, text, mode) in changed {
        let written = || {
            let mut file = tempfile::Builder::new()
                .prefix(".quorate-")
                .permissions(Permissions::from_mode(*mode))
                .tempfile_in(dir)?;
            file.write_all(text.as_bytes())?;
            file.as_file().sync_all()?;
            let persisted = if overwrite { file.persist(&path) } else { file.persist_noclobber(&path) };
            persisted.map(drop).map_err(|error| error.error)
        };
        written().map_err(|error| Failure::io(&format!("cannot write {}", path.display()), &error))?;
    }
    Ok(())
}

fn made(dir: &Path, files: &[(&str, String, u32)], hosts: &[String], ends: u64) -> Made {
    let files = files.iter().map(|(name, ..)| (*name).to_owned()).collect();
    Made { dir: dir.to_owned(), files, hosts: hosts.to_vec(), expires: shown(ends) }
}

/// Parses a name that can be that of a folder.
fn parse_name(text: &str) -> Result<String, String> {
    let is_plain = !text.contains('/') && !text.chars().any(char::is_control);
    // A common name has at most 64 characters.
    let is_name = is_plain && !text.starts_with('.') && (1..=64).contains(&text.chars().count());
    if is_name {
        Ok(text.to_owned())
    } else {
        Err("a name has 1 to 64 characters, no '/', and no '.' before it".to_owned())
    }
}

/// Parses a host name or an address, without a port.
pub fn parse_host(text: &str) -> Result<String, String> {
    // A name in a certificate has no dot at its end. It also fits clients that write one.
    let host = text.trim_matches(['[', ']']);
    let host = host.strip_suffix('.').unwrap_or(host);
    if name_for(host).is_some() && !host.ends_with('.') {
        Ok(host.to_owned())
    } else if host.contains('*') {
        Err("a wildcard is the whole first label, and needs two more, as in *.members.example".to_owned())
    } else {
        Err("write a host name or an address without a port, as in n1.example or 10.0.0.7".to_owned())
    }
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = input::duration(text)?;
    if lifetime <= LIFETIME_MAX { Ok(lifetime) } else { Err("a certificate is valid for at most 36500d".to_owned()) }
}

#[cfg(test)]
mod tests;
