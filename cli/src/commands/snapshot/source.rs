//! The archive that `snapshot verify` or `restore` reads: a file, stdin or an object, each perhaps encrypted.
//!
//! Invariants:
//! - Only this file decrypts. No member calls it.
//! - A prefix stands for its newest backup only if all its backups are of one cluster. Otherwise the newest could be that
//!   of an empty cluster.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use age::{DecryptError, Decryptor, Identity, IdentityFile};
use clap::Args;
use quorate_base::config::BucketUrl;
use quorate_base::text;
use quorate_member::Bucket;

use crate::commands::export::formats::folder::read_at_most;
use crate::failure::Failure;
use crate::output::note;
use crate::output_file;

/// The first bytes of a file of `age`.
const AGE: &[u8] = b"age-encryption.org/";
/// Room for thousands of keys.
const IDENTITY_BYTES_MAX: usize = 1 << 20;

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
}

/// `None`: the name is that of a file.
pub fn bucket_url(name: &Path) -> Result<Option<BucketUrl>, Failure> {
    name.to_str().filter(|name| BucketUrl::is_meant(name)).map(str::parse).transpose().map_err(Failure::Usage)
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
        let Some(mut url) = bucket_url(&args.file)? else { return Ok(Self { args, object: None }) };
        let bucket = args.access.open(&url, || true)?;
        let failure = |error| Failure::io(&format!("cannot read {}", args.file.display()), &error);
        // Some servers answer for a prefix as for an empty object. The error of a list says more than that of a size.
        let size = if url.path.is_empty() { Ok(None) } else { bucket.size(&url.path) };
        if let Ok(Some(bytes @ 1..)) = size {
            return Ok(Self { args, object: Some((bucket, url, bytes)) });
        }
        let mut backups = bucket.backups(&url.path).map_err(failure)?;
        // Deeper ones belong to another backup-url.
        backups.retain(|backup| {
            backup.path.strip_prefix(&url.path).unwrap_or_default().trim_start_matches('/').matches('/').count() < 2
        });
        let Some(newest) = backups.last() else {
            size.map_err(failure)?;
            return Err(Failure::NotFound(format!("{url} is no object, and has no scheduled backups of its own")));
        };
        if backups.iter().any(|backup| backup.cluster_id != newest.cluster_id) {
            return Err(Failure::Usage(format!(
                "{url} has the backups of several clusters; add the id of one, or name an object. `quorate snapshot list` \
                 shows them"
            )));
        }
        url.path.clone_from(&newest.path);
        note(&format!("the newest backup is {url}"));
        Ok(Self { args, object: Some((bucket, url, newest.bytes)) })
    }

    pub fn name(&self) -> String {
        self.object.as_ref().map_or_else(|| self.args.file.display().to_string(), |(_, url, _)| url.to_string())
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
        let failure = |error| Failure::io(&format!("cannot read {}", self.name()), &error);
        let mut input: Box<dyn Read> = match &self.object {
            Some((bucket, url, bytes)) => Box::new(bucket.download(&url.path, *bytes).map_err(failure)?),
            None => output_file::read(&self.args.file).map_err(failure)?,
        };
        let first = first_bytes(&mut input).map_err(failure)?;
        let (is_encrypted, input) = (first == AGE, Cursor::new(first).chain(input));
        if !is_encrypted {
            return Ok(Box::new(input));
        }
        let (name, identities) = (self.name(), identities(&self.args.identity)?);
        if identities.is_empty() {
            return Err(Failure::Usage(format!(
                "{name} is encrypted; name the file with its secret key in --identity"
            )));
        }
        let decryptor = Decryptor::new_buffered(BufReader::new(input));
        match decryptor.and_then(|decryptor| decryptor.decrypt(identities.iter().map(|key| key.as_ref() as _))) {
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

fn identities(files: &[PathBuf]) -> Result<Vec<Box<dyn Identity + Send + Sync>>, Failure> {
    let mut identities = Vec::new();
    for file in files {
        if file.to_string_lossy().to_ascii_uppercase().starts_with("AGE-SECRET-KEY") {
            return Err(Failure::Usage("--identity takes the name of a file, and not the key itself".to_owned()));
        }
        let bytes = read_at_most(file, IDENTITY_BYTES_MAX);
        let bytes = bytes.map_err(|error| Failure::io(&format!("cannot read {}", file.display()), &error))?;
        let text = bytes.and_then(|bytes| text::decode(&bytes).ok()).map(text::with_line_feeds).unwrap_or_default();
        let lines = text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
        let keys = IdentityFile::from_buffer(lines.as_bytes()).ok().and_then(|keys| keys.into_identities().ok());
        identities.extend(keys.filter(|keys| !keys.is_empty()).ok_or_else(|| {
            Failure::Usage(format!(
                "{} is no file with secret keys (AGE-SECRET-KEY-…). For a passphrase, an SSH key or a plugin, decrypt \
                 the snapshot with `age --decrypt`",
                file.display()
            ))
        })?);
    }
    Ok(identities)
}
