//! The archive that `snapshot verify` or `restore` reads: a file, stdin or an object, each perhaps encrypted.
//!
//! Invariants:
//! - Only this file decrypts an archive. No member calls it.
//! - A prefix stands for its newest backup only if all its backups are of one cluster. Otherwise the newest could be that
//!   of an empty cluster.
//! - A URL that names both an object and a prefix with backups is refused. Otherwise one old object would hide all of them.

use std::cell::OnceCell;
use std::fmt;
use std::fs::File;
use std::io::{self, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use age::{DecryptError, Decryptor};
use clap::Args;
use quorate_base::config::BucketUrl;
use quorate_base::sealed::Identities;
use quorate_consensus::archive::{self, ArchiveOrigin};
use quorate_member::{Bucket, newer_backup_beside};
use quorate_verbs::failure::Failure;
use quorate_verbs::output::note;
use quorate_verbs::output_file;
use quorate_verbs::sealing::read_identities;

/// The first bytes of a file of `age`.
const AGE: &[u8] = b"age-encryption.org/";
const OTHER_KEYS: &str = "For a passphrase, an SSH key or a plugin, decrypt the snapshot with `age --decrypt`";

#[derive(Debug, Args)]
pub struct AccessArgs {
    /// File with the keys, region and endpoint of the bucket; machine: ask the metadata service of the cloud for keys
    #[arg(long, env = "QUORATE_BACKUP_CREDENTIALS", value_name = "FILE", hide_env_values = true)]
    credentials: Option<String>,
}

#[derive(Debug, Args)]
pub struct SourceArgs {
    /// File or URL of a snapshot; - for stdin. The backup-url of a cluster stands for its newest backup
    pub file: PathBuf,
    /// Read the object at this URL, even if scheduled backups are below it. A URL that ends with / means these backups
    #[arg(long)]
    object: bool,
    /// File with the secret key of an encrypted snapshot, from age-keygen; - for stdin. May be repeated
    #[arg(long, value_name = "FILE")]
    identity: Vec<PathBuf>,
    #[command(flatten)]
    access: AccessArgs,
}

pub struct Archive<'a> {
    args: &'a SourceArgs,
    /// The bucket, the object and its size. `None`: the archive is a file.
    object: Option<(Bucket, BucketUrl, u64)>,
    /// They may come from stdin, which can be read only once.
    identities: OnceCell<Identities>,
}

pub enum Location {
    File(PathBuf),
    /// With its size in bytes.
    Object(BucketUrl, u64),
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(file) => file.display().fmt(formatter),
            Self::Object(url, _) => url.fmt(formatter),
        }
    }
}

/// `None`: the name is that of a file.
pub fn bucket_url(name: &Path) -> Result<Option<BucketUrl>, Failure> {
    name.to_str().filter(|name| BucketUrl::is_meant(name)).map(str::parse).transpose().map_err(Failure::Usage)
}

/// Whether the URL, as the user wrote it, cannot mean an object.
pub fn is_prefix(written: &Path, url: &BucketUrl) -> bool {
    url.path.is_empty() || written.to_string_lossy().ends_with('/')
}

impl AccessArgs {
    pub fn open(&self, url: &BucketUrl, goes_on: impl Fn() -> bool + Send + Sync + 'static) -> Result<Bucket, Failure> {
        let access = self.credentials.as_deref().unwrap_or_default().into();
        let bucket = Bucket::open(&url.bucket, &access, goes_on);
        bucket.map_err(|error| Failure::Usage(format!("{url}: {error}").replace("backup-credentials", "--credentials")))
    }
}

impl<'a> Archive<'a> {
    pub fn find(args: &'a SourceArgs) -> Result<Self, Failure> {
        if std::iter::once(&args.file).chain(&args.identity).filter(|name| name.as_os_str() == "-").count() > 1 {
            return Err(Failure::Usage("only one file can come from stdin".to_owned()));
        }
        let Some(mut url) = bucket_url(&args.file)? else { return Ok(Self::new(args, None)) };
        let bucket = args.access.open(&url, || true)?;
        let failure = |error| Failure::io(&format!("cannot read {}", args.file.display()), &error);
        let is_prefix = is_prefix(&args.file, &url);
        if is_prefix && args.object {
            return Err(Failure::Usage("--object needs the name of an object, without / at its end".to_owned()));
        }
        // Some servers answer for a prefix as for an empty object. The error of a list says more than that of a size.
        let size = if is_prefix { Ok(None) } else { bucket.size(&url.path) };
        if let Ok(Some(bytes @ 1..)) = size {
            let archive = Self::new(args, Some((bucket, url, bytes)));
            return archive.check_unambiguous().map(|()| archive);
        }
        if args.object {
            size.map_err(failure)?;
            return Err(Failure::NotFound(format!("{url} is no object")));
        }
        let backups = bucket.own_backups(&url.path).map_err(failure)?;
        let Some(newest) = backups.last() else {
            size.map_err(failure)?;
            let no_object = if is_prefix { "" } else { " is no object, and" };
            return Err(Failure::NotFound(format!("{url}{no_object} has no scheduled backups of its own")));
        };
        if backups.iter().any(|backup| backup.cluster_id != newest.cluster_id) {
            return Err(Failure::Usage(format!(
                "{url} has the backups of several clusters; add the id of one, or name an object. `quorate snapshot list` \
                 shows them"
            )));
        }
        url.path.clone_from(&newest.path);
        note(&format!("the newest scheduled backup is {url}"));
        Ok(Self::new(args, Some((bucket, url, newest.bytes))))
    }

    fn new(args: &'a SourceArgs, object: Option<(Bucket, BucketUrl, u64)>) -> Self {
        Self { args, object, identities: OnceCell::new() }
    }

    /// Refuses the URL of an object that is also the prefix of scheduled backups.
    fn check_unambiguous(&self) -> Result<(), Failure> {
        let Some((bucket, url, _)) = self.object.as_ref().filter(|_| !self.args.object) else { return Ok(()) };
        let (mut prefix, mut backups) = (url.clone(), bucket.own_backups(&url.path));
        // MinIO lists nothing directly below an object. It still lists the folder of the object's cluster.
        if backups.as_ref().is_ok_and(Vec::is_empty)
            && let Some(origin) = archive::origin(self.read()?)
        {
            prefix.path = format!("{}/{:016x}", url.path, origin.cluster_id);
            backups = bucket.own_backups(&prefix.path);
        }
        let choice = format!("write {prefix}/ for the newest backup, or add --object for the object");
        match backups {
            Ok(backups) if backups.is_empty() => Ok(()),
            Ok(_) => {
                Err(Failure::Usage(format!("{url} is both an object and the prefix of scheduled backups; {choice}")))
            }
            // The right to read one object is enough for a restore.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                note(&format!(
                    "taking the object {url}; these keys may not list the bucket, which can have newer backups"
                ));
                Ok(())
            }
            Err(error) => Err(Failure::Failed(format!(
                "cannot tell whether scheduled backups are below {url} ({error}); {choice}"
            ))),
        }
    }

    fn location(&self) -> Location {
        match &self.object {
            Some((_, url, bytes)) => Location::Object(url.clone(), *bytes),
            None => Location::File(self.args.file.clone()),
        }
    }

    pub fn name(&self) -> String {
        self.location().to_string()
    }

    /// If the archive is a scheduled backup: the newest one beside it, of the same cluster and with a higher revision. `None`
    /// also if the place cannot be listed.
    pub fn newer(&self) -> Option<Location> {
        let Some((bucket, own, _)) = &self.object else {
            return newer_backup_beside(&self.args.file).map(Location::File);
        };
        let url = bucket_url(&self.args.file).ok()??;
        if url.path == own.path {
            let newer = bucket.newer_backup_beside(&url.path)?;
            return Some(Location::Object(BucketUrl { path: newer.path, ..url }, newer.bytes));
        }
        // A prefix has given its newest scheduled backup. But `snapshot save` may have put a newer object there.
        let origin_of = |location: &Location| archive::origin(self.read_at(location).ok()?);
        let later = bucket.saved_since(&url.path, &own.path).ok().filter(|later| !later.is_empty())?;
        let own = origin_of(&self.location())?;
        let is_newer = |it: ArchiveOrigin| it.cluster_id == own.cluster_id && it.revision > own.revision;
        let mut later =
            later.into_iter().map(|(path, bytes)| Location::Object(BucketUrl { path, ..url.clone() }, bytes));
        later.find(|location| origin_of(location).is_some_and(is_newer))
    }

    /// Whether the archive is a regular file without encryption.
    pub fn is_plain_file(&self) -> io::Result<bool> {
        let file = &self.args.file;
        if self.object.is_some() || file.as_os_str() == "-" || !file.metadata()?.is_file() {
            return Ok(false);
        }
        Ok(first_bytes(&mut File::open(file)?)? != AGE)
    }

    /// The decrypted bytes.
    pub fn read(&self) -> Result<Box<dyn Read + '_>, Failure> {
        self.read_at(&self.location())
    }

    /// The same for another archive in the same directory or bucket.
    pub fn read_at(&self, location: &Location) -> Result<Box<dyn Read + '_>, Failure> {
        let failure = |error| Failure::io(&format!("cannot read {location}"), &error);
        let mut input: Box<dyn Read> = match (location, &self.object) {
            (Location::File(file), _) => output_file::read(file).map_err(failure)?,
            (Location::Object(url, bytes), Some((bucket, ..))) => {
                Box::new(bucket.download(&url.path, *bytes).map_err(failure)?)
            }
            (Location::Object(..), None) => return Err(failure(io::ErrorKind::NotFound.into())),
        };
        let first = first_bytes(&mut input).map_err(failure)?;
        let (is_encrypted, input) = (first == AGE, Cursor::new(first).chain(input));
        if !is_encrypted {
            return Ok(Box::new(input));
        }
        let files = if self.identities.get().is_none() { &self.args.identity[..] } else { &[] };
        let unread = read_identities(files, OTHER_KEYS)?;
        let (name, identities) = (location, self.identities.get_or_init(|| unread));
        if identities.is_empty() {
            return Err(Failure::Usage(format!(
                "{name} is encrypted; name the file with its secret key in --identity"
            )));
        }
        let decryptor = Decryptor::new_buffered(BufReader::new(input));
        match decryptor.and_then(|decryptor| decryptor.decrypt(identities.keys())) {
            Ok(plain) => Ok(Box::new(Decrypted(plain))),
            Err(DecryptError::NoMatchingKeys) => Err(Failure::Failed(format!(
                "{name} is encrypted for other keys; name an identity that was in backup-recipients when it was saved"
            ))),
            Err(error) => Err(Failure::Failed(format!("{name} cannot be decrypted ({error}); use another copy"))),
        }
    }
}

/// The key has fitted. So an error of the decryption means damage.
struct Decrypted<R>(R);

impl<R: Read> Read for Decrypted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                io::Error::other("the encrypted file is damaged or incomplete; use another backup")
            }
            _ => error,
        })
    }
}

fn first_bytes(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut first = Vec::new();
    input.take(AGE.len() as u64).read_to_end(&mut first)?;
    Ok(first)
}
