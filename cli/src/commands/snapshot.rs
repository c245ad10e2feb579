//! `quorate snapshot`: saves the state of a running cluster, checks such a file, and restores it into a new one.
//!
//! Invariants:
//! - A regular file or an object gets its final name only when the archive is complete.

mod restore;
mod source;

use std::io::{ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use futures::StreamExt;
use quorate::{Client, Snapshot};
use quorate_base::config::{BucketUrl, Recipients};
use quorate_member::Bucket;
use quorate_verbs::block_on;
use quorate_verbs::ended_by;
use quorate_verbs::failure::Failure;
use quorate_verbs::output::{Output, byte_count, note};
use quorate_verbs::output_file::{self, OutputFile};
use quorate_verbs::progress::Progress;
use quorate_verbs::signals::Signals;
use rustix::process::Signal;
use serde_json::json;
use tokio::sync::SetOnce;

pub use restore::{RestoreArgs, clock_warning, provenance, recovery_failure, restore};
use source::{AccessArgs, Archive, SourceArgs, bucket_url, is_prefix};

const RECIPIENTS: &str = "QUORATE_BACKUP_RECIPIENTS";

pub const EXAMPLES: &str = "\
A URL such as s3://BUCKET/NAME can stand for a file. The server, the region and the keys come from AWS_ENDPOINT_URL, \
AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or from --credentials.

Examples:
  quorate snapshot save backup.qsnap
  quorate snapshot save - | gzip > backup.qsnap.gz
  quorate snapshot verify backup.qsnap
  quorate snapshot restore backup.qsnap --data-dir d1
  quorate snapshot list s3://backups/quorate
  quorate snapshot restore s3://backups/quorate/ --identity identity.txt --data-dir d1    the newest scheduled backup";

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the state of a running cluster to a file, including all writes acknowledged before
    #[command(after_help = "Examples:\n  quorate snapshot save backup.qsnap")]
    Save(SaveArgs),
    /// List the scheduled backups in a bucket; needs no running cluster
    #[command(after_help = "Examples:\n  quorate snapshot list s3://backups/quorate")]
    List(ListArgs),
    /// Check that a snapshot file is complete and undamaged; needs no running cluster
    #[command(
        after_help = "Examples:\n  quorate snapshot verify backup.qsnap\n  zcat backup.gz | quorate snapshot verify -"
    )]
    Verify(SourceArgs),
    /// Create a data directory from a snapshot file; needs no running cluster
    #[command(after_help = restore::EXAMPLES)]
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
pub struct SaveArgs {
    /// File to write, or the URL of an object in S3; - for stdout
    pub file: PathBuf,
    /// Encrypt the snapshot for these public keys of age
    #[arg(long, env = RECIPIENTS, value_name = "KEY,...", hide_env_values = true)]
    pub recipients: Option<String>,
    #[command(flatten)]
    pub access: AccessArgs,
    /// Replace the file if it exists
    #[arg(long)]
    pub overwrite: bool,
    /// Save the state that the member has, without a quorum. Acknowledged writes may be missing
    #[arg(long)]
    pub serializable: bool,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// The backup-url of the members
    #[arg(env = "QUORATE_BACKUP_URL", hide_env_values = true)]
    pub url: String,
    #[command(flatten)]
    pub access: AccessArgs,
}

pub async fn save(args: SaveArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let is_stdout = output_file::is_stdout(&args.file);
    let output = if is_stdout { output.to_stderr() } else { output };
    if is_stdout && std::io::stdout().is_terminal() {
        return Err(Failure::Usage(
            "a terminal cannot show a snapshot; name a file, or pipe it into a program".to_owned(),
        ));
    }
    let recipients = args.recipients.as_deref().unwrap_or_default().parse::<Recipients>();
    let recipients = recipients.map_err(|reason| Failure::Usage(format!("--recipients: {reason}")))?;
    // A missing secret leaves an empty value.
    if recipients.is_empty() && args.recipients.is_some() {
        let origin = if args.recipients == std::env::var(RECIPIENTS).ok() { RECIPIENTS } else { "--recipients" };
        return Err(Failure::Usage(format!(
            "{origin} is empty; name a public key, or remove it for a snapshot without encryption"
        )));
    }
    let (revision, bytes) = if let Some(url) = bucket_url(&args.file)? {
        // The calls of a bucket block this thread, so another one waits for the signals.
        let signal = Arc::new(SetOnce::new());
        let (arrived, watched) = (Arc::clone(&signal), Arc::clone(&signal));
        std::thread::spawn(move || {
            block_on(async { Ok(arrived.set(Signals::listen(&[Signal::INT, Signal::TERM])?.next().await)) })
        });
        let bucket = args.access.open(&url, move || !watched.initialized())?;
        tokio::select! {
            biased;
            signal = signal.wait() => Err(ended_by(*signal)),
            saved = upload(&args, (&url, bucket), &recipients, client) => {
                saved.map_err(|failure| signal.get().copied().map_or(failure, ended_by))
            }
        }?
    } else {
        let mut file = OutputFile::open(&args.file, args.overwrite)?;
        let received = receive(begin(&args, client).await?, &mut file, &recipients, &args.file).await?;
        file.finish().map(|()| received)?
    };
    let (file, encrypted) = (args.file.display().to_string(), !recipients.is_empty());
    output.either(
        || {
            format!(
                "{file}: {} at revision {revision}{}",
                byte_count(bytes),
                if encrypted { ", encrypted" } else { "" }
            )
        },
        || json!({"file": file, "bytes": bytes, "revision": revision, "encrypted": encrypted}),
    )
}

async fn upload(
    args: &SaveArgs,
    (url, bucket): (&BucketUrl, Bucket),
    recipients: &Recipients,
    client: &Client,
) -> Result<(i64, u64), Failure> {
    let failure = |error| output_file::write_failure(&args.file, &error);
    if is_prefix(&args.file, url) {
        return Err(Failure::Usage("name the object, as in s3://BUCKET/PREFIX/backup.qsnap".to_owned()));
    }
    match bucket.backups(&url.path) {
        Ok(backups) if !backups.is_empty() => {
            return Err(Failure::Usage(format!(
                "{url} is the prefix of scheduled backups, and an object of this name would hide them; name one below it, \
                 as in {url}/manual.qsnap"
            )));
        }
        // Keys that may only write are enough with --overwrite.
        Err(error) if error.kind() != ErrorKind::PermissionDenied => return Err(failure(error)),
        _ => {}
    }
    if !args.overwrite && bucket.size(&url.path).map_err(failure)?.is_some() {
        return Err(Failure::Failed(format!("{url} exists; --overwrite replaces it")));
    }
    let snapshot = begin(args, client).await?;
    let mut upload = bucket.upload(&url.path, snapshot.total_bytes()).map_err(failure)?;
    let received = receive(snapshot, &mut upload, recipients, &args.file).await?;
    upload.finish().map(|()| received).map_err(failure)
}

/// A snapshot may take long to begin. The call before it fails early, and needs no right to keys.
async fn begin(args: &SaveArgs, client: &Client) -> Result<Snapshot, Failure> {
    if args.serializable {
        client.members_serializable().await?;
        Ok(client.snapshot_serializable().await?)
    } else {
        client.members().await?;
        Ok(client.snapshot().await?)
    }
}

/// Writes the snapshot to the file. Returns its revision, and its size in bytes.
async fn receive(
    mut snapshot: Snapshot,
    file: impl Write,
    recipients: &Recipients,
    name: &Path,
) -> Result<(i64, u64), Failure> {
    let failure = |error| output_file::write_failure(name, &error);
    let (mut file, revision) = (recipients.seal(file).map_err(failure)?, snapshot.revision().get());
    let mut progress = Progress::new();
    let total_bytes = snapshot.total_bytes();
    let mut bytes = 0;
    while let Some(part) = snapshot.next().await {
        let part = part?;
        file.write_all(&part).map_err(failure)?;
        bytes += part.len() as u64;
        progress.show(|| {
            let percent =
                (bytes * 100).checked_div(total_bytes).map_or_else(String::new, |share| format!(" ({share} %)"));
            format!("{} of {}{percent}", byte_count(bytes), byte_count(total_bytes))
        });
    }
    file.finish().map_err(failure)?;
    Ok((revision, bytes))
}

pub fn list(args: &ListArgs, output: Output) -> Result<(), Failure> {
    let url: BucketUrl = args.url.trim().parse().map_err(Failure::Usage)?;
    let backups = args.access.open(&url, || true)?.backups(&url.path);
    let mut backups = backups.map_err(|error| Failure::io(&format!("cannot list {url}"), &error))?;
    backups.sort_by_key(|backup| backup.time);
    if backups.is_empty() && !output.is_json() {
        note(&format!("there are no scheduled backups below {url}"));
    }
    let described = backups.into_iter().map(|backup| {
        let (time, cluster) =
            (prost_types::Timestamp::from(backup.time).to_string(), format!("{:016x}", backup.cluster_id));
        (BucketUrl { path: backup.path.clone(), ..url.clone() }.to_string(), time, cluster, backup)
    });
    if output.is_json() {
        let backups = described.map(|(url, time, cluster, backup)| {
            json!({
                "url": url, "time": time, "cluster_id": cluster, "revision": backup.revision.get(), "bytes": backup.bytes,
                "state_version": backup.state_version, "encrypted": backup.is_encrypted,
            })
        });
        return output.json(&json!({"backups": backups.collect::<Vec<_>>()}));
    }
    let rows = described.map(|(url, time, cluster, backup)| {
        vec![time, cluster, backup.revision.to_string(), byte_count(backup.bytes), url]
    });
    output.table(&["TIME", "CLUSTER", "REVISION", "SIZE", "URL"], &rows.collect::<Vec<_>>())
}

pub fn verify(args: &SourceArgs, output: Output) -> Result<(), Failure> {
    let archive = Archive::find(args)?;
    let name = archive.name();
    let contents = quorate_consensus::archive::verify_with_store(archive.read()?)
        .map_err(|error| Failure::Failed(format!("{name}: {error}")))?;
    let bytes: u64 = contents.files.iter().map(|(_, bytes)| bytes).sum();
    let cluster_id = contents.noted("cluster");
    let revision = contents.noted("revision").and_then(|revision| revision.parse::<i64>().ok());
    let noted = quorate_consensus::data_dir::VersionNote::find(&contents.note);
    let origin = cluster_id.zip(revision).map(|(cluster, revision)| format!("cluster {cluster} revision {revision}"));
    let origin = origin.as_ref().unwrap_or(&contents.note);
    let needs = noted.as_ref().map(|it| format!(", state version {} (release {} or later)", it.version, it.release));
    let needs = needs.unwrap_or_default();
    output.either(
        || format!("{name} is intact: {origin}, {}{needs}", byte_count(bytes)),
        || {
            json!({
                "file": name, "bytes": bytes, "cluster_id": cluster_id, "revision": revision,
                "state_version": noted.as_ref().map(|noted| noted.version),
            })
        },
    )
}
