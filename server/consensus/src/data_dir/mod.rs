//! The data directory of a member: its lock, its layout, and the identity of the member.
//!
//! ```text
//! FORMAT      version of this layout
//! state-version  the state version, and the first release that knows it
//! identity    member id, cluster id, name
//! session-key signs the sessions of users; if it is deleted, a new one is made at the next start
//! founding    this member's answers to members that want to form a cluster; removed after the first start
//! restored    marks data that comes from a snapshot, and has never been served
//! forced      marks that `--force-new-cluster` has had its turn
//! copied      marks that it has made a copy
//! forcing     marks that it was interrupted
//! replaced    marks data of a cluster that a recovered one has replaced
//! outdated    marks an older copy of the data, which must not vote
//! log/        Raft log and vote
//! state/      the state machine
//! snapshots/  snapshots made, received, and being received
//! ```
//!
//! Invariants:
//! - One process uses the directory at a time. It takes the lock before it reads or writes anything else.
//! - A member id is fsynced before any other member learns it, and an empty directory always gets a new one. Once set,
//!   the ids of member and cluster change only through [`DataDir::begin_cluster_as`].
//! - `identity` and `FORMAT` are replaced as a whole: written to another file, fsynced, renamed, and the directory
//!   fsynced.
//! - Content that this version does not understand is refused and left untouched.
//! - Only the owner may read the subdirectories of a new member. They have all values, and hashes of passwords.
//! - No message advises deleting a directory, because a member cannot know that it is not the last copy.

mod ages;
mod data_age;
mod error;
mod marks;
mod survey;
mod version_note;

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use quorate_base::files::{create_dir_durably, read_if_exists, remove_if_exists, write_atomically};
use quorate_base::runtime::chance;
use quorate_proto::{ClusterId, MemberId};
use xxhash_rust::xxh3::xxh3_64;

use crate::log::disk::MemberLog;
pub use error::DataDirError;
pub use marks::{Mark, SnapshotSource};
pub use survey::Survey;
pub use version_note::{NeedsRelease, VersionNote};

/// The highest version of the layout that this program knows. `version_note.rs` says when a directory gets it.
pub const FORMAT: u32 = 2;
const FIRST_FORMAT: u32 = 1;

const LOCK: &str = "LOCK";
pub const FORMAT_FILE: &str = "FORMAT";
const IDENTITY: &str = "identity";
const FORMAT_LINE: &str = "quorate data directory, format ";
const IDENTITY_LINE: &str = "quorate identity 1";
const FOUNDING: &str = "founding";
const FOUNDING_LINE: &str = "quorate founding 1\n";
const DIRECTORIES: [&str; 3] = ["log", "state", "snapshots"];
const DIRECTORY_MODE: u32 = 0o700;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredIdentity {
    pub member: MemberId,
    /// `None` until this member belongs to a cluster.
    pub cluster: Option<ClusterId>,
    /// The name that the operator gave.
    pub name: String,
    /// The member knows that it was removed from its cluster.
    pub removed: bool,
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Mutex<StoredIdentity>,
    state_version: Mutex<u32>,
    /// The kernel releases the lock when the file is closed, also when the process is killed.
    _lock: File,
}

impl DataDir {
    /// Locks the directory for the member called `name`. An empty or missing directory is set up with a new id.
    pub fn open(path: &Path, name: &str) -> Result<Self, DataDirError> {
        Self::lock(path, name, false)
    }

    /// The same for a member that was removed. It may run again only after [`Self::begin_cluster_as`].
    pub fn open_removed(path: &Path, name: &str) -> Result<Self, DataDirError> {
        Self::lock(path, name, true)
    }

    fn lock(path: &Path, name: &str, may_be_removed: bool) -> Result<Self, DataDirError> {
        if name.is_empty() || name.chars().count() > 64 || name.contains(['\n', '\r']) {
            return Err(DataDirError::Name { name: name.to_owned() });
        }
        refuse_nested(path)?;
        create_dir_durably(path).map_err(io_error(path))?;
        refuse_foreign(path)?;
        let lock = take_lock(path)?;
        // This comes first, because its refusal names the release.
        version_note::read(path)?;
        check_format(path)?;
        marks::finish_setting_aside(path)?;
        let state_version = Mutex::new(version_note::read(path)?);
        let identity = match read_identity(path)? {
            Some(identity) => identity,
            None => mint(path, name)?,
        };
        check_name(path, &identity, name)?;
        if identity.removed && !may_be_removed {
            return Err(DataDirError::Removed { path: path.to_owned(), id: identity.member });
        }
        check_parts(path, &identity)?;
        Ok(Self { path: path.to_owned(), identity: Mutex::new(identity), state_version, _lock: lock })
    }

    /// Whether the member in this directory has ever belonged to a cluster. A damaged directory counts as one that has.
    pub fn has_cluster(path: &Path) -> bool {
        read_identity(path).map_or(true, |identity| identity.is_some_and(|identity| identity.cluster.is_some()))
    }

    /// Whether a process has locked the directory. It changes nothing.
    pub fn is_in_use(path: &Path) -> bool {
        File::open(path.join(LOCK)).is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    /// The identity in a directory, which need not be locked. `None` if it is missing or damaged.
    pub fn identity_in(path: &Path) -> Option<StoredIdentity> {
        read_identity(path).ok().flatten()
    }

    /// Checks the directory of the member called `name`. It takes no lock, and changes nothing.
    pub fn inspect(path: &Path, name: &str) -> Result<Option<StoredIdentity>, DataDirError> {
        version_note::read(path)?;
        let Some(identity) = read_identity(path)? else { return Ok(None) };
        check_name(path, &identity, name)?;
        check_parts(path, &identity).map(|()| Some(identity))
    }

    pub fn identity(&self) -> StoredIdentity {
        self.identity.lock().clone()
    }

    /// Stores to which cluster this member belongs. The change is durable when this returns.
    pub(crate) fn set_cluster(&self, cluster: ClusterId) -> Result<(), DataDirError> {
        let mut identity = self.identity.lock();
        match identity.cluster {
            Some(found) if found == cluster => Ok(()),
            Some(found) => Err(DataDirError::OtherCluster { path: self.path.clone(), found, asked: cluster }),
            None => {
                let next = StoredIdentity { cluster: Some(cluster), ..identity.clone() };
                self.replace_identity(&mut identity, next)
            }
        }
    }

    /// Gives the member a new cluster id, whatever cluster it belonged to. Only for `restore` and
    /// `--force-new-cluster`. The change is durable when this returns.
    pub fn begin_cluster(&self) -> Result<ClusterId, DataDirError> {
        self.begin_cluster_as(self.identity().member)
    }

    /// The same, with another id for the member.
    pub fn begin_cluster_as(&self, member: MemberId) -> Result<ClusterId, DataDirError> {
        let cluster = chance::id(|number| ClusterId::new(number >> 1));
        let mut identity = self.identity.lock();
        let next = StoredIdentity { member, cluster: Some(cluster), removed: false, ..identity.clone() };
        self.replace_identity(&mut identity, next)?;
        Ok(cluster)
    }

    /// Stores that this member was removed, so that it does not start again from this directory.
    pub(crate) fn set_removed(&self) -> Result<(), DataDirError> {
        let mut identity = self.identity.lock();
        let next = StoredIdentity { removed: true, ..identity.clone() };
        self.replace_identity(&mut identity, next)
    }

    fn replace_identity(&self, identity: &mut StoredIdentity, next: StoredIdentity) -> Result<(), DataDirError> {
        write_identity(&self.path, &next)?;
        *identity = next;
        Ok(())
    }

    /// The member's answers to members that want to form a cluster, until its first start is over. `decode` reads what
    /// `set_founding` has stored.
    pub fn founding<T>(&self, decode: impl Fn(&str) -> Option<T>) -> Result<Option<T>, DataDirError> {
        let file = self.path.join(FOUNDING);
        let Some(bytes) = read_if_exists(&file).map_err(io_error(&file))? else { return Ok(None) };
        let text = String::from_utf8(bytes).ok();
        let note = text.as_deref().and_then(checked).and_then(|text| decode(text.strip_prefix(FOUNDING_LINE)?));
        note.map(Some).ok_or_else(|| damaged(file, "it does not say what this member has agreed to"))
    }

    /// Replaces the stored answers. The change is durable when this returns.
    pub(crate) fn set_founding(&self, note: &str) -> Result<(), DataDirError> {
        replace(&self.path, FOUNDING, with_check(format!("{FOUNDING_LINE}{note}")).as_bytes())
    }

    /// Deletes the stored answers: the first start is over.
    pub(crate) fn end_founding(&self) -> Result<(), DataDirError> {
        let file = self.path.join(FOUNDING);
        remove_if_exists(&file).map_err(io_error(&file))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    pub fn state(&self) -> PathBuf {
        self.path.join("state")
    }

    /// The snapshots. They must be on the file system of `state/`, because checkpoints consist of hard links.
    pub fn snapshots(&self) -> PathBuf {
        self.path.join("snapshots")
    }
}

/// Whether an id comes from [`DataDir::begin_cluster`]. The id of a founded cluster has its highest bit set.
pub fn is_recovered(cluster_id: u64) -> bool {
    cluster_id >> 63 == 0
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    |error| DataDirError::Io { path, error }
}

fn damaged(path: PathBuf, what: impl Into<String>) -> DataDirError {
    DataDirError::Damaged { path, what: what.into() }
}

/// Refuses a new member directly inside another one. The operator has then restored one level too high, and an empty
/// cluster would serve in place of the restored one.
fn refuse_nested(path: &Path) -> Result<(), DataDirError> {
    let path = std::path::absolute(path).map_err(io_error(path))?;
    let outer = path.parent().filter(|outer| DataDir::identity_in(outer).is_some()).map(Path::to_owned);
    match outer {
        Some(outer) if !path.join(FORMAT_FILE).exists() => Err(DataDirError::Nested { path, outer }),
        _ => Ok(()),
    }
}

/// Called before anything is created. A directory without `FORMAT` must be empty. Entries of the system do not count,
/// and neither do files of an interrupted first start.
fn refuse_foreign(path: &Path) -> Result<(), DataDirError> {
    if path.join(FORMAT_FILE).exists() {
        return Ok(());
    }
    for name in entries(path).map_err(io_error(path))? {
        if name == IDENTITY {
            return Err(damaged(path.join(FORMAT_FILE), "it is missing"));
        }
        if ![LOCK, "FORMAT.new"].contains(&name.as_str()) && !is_system_entry(&name) {
            return Err(DataDirError::Foreign { path: path.to_owned(), found: name });
        }
    }
    Ok(())
}

/// Whether a file system, a desktop or version control puts entries of this name into directories that their owner
/// calls empty. Such a name is hidden (`.snapshot`, `.nfs0001`, `.DS_Store`) or begins with a sign that storage systems
/// use (`$RECYCLE.BIN`, `@eaDir`, `#recycle`, `~snapshot`). The names in the list follow neither custom.
pub fn is_system_entry(name: &str) -> bool {
    let known = ["lost+found", "Thumbs.db", "desktop.ini", "System Volume Information", "aquota.user", "aquota.group"];
    name.starts_with(['.', '$', '@', '#', '~']) || known.iter().any(|known| known.eq_ignore_ascii_case(name))
}

fn check_name(path: &Path, identity: &StoredIdentity, name: &str) -> Result<(), DataDirError> {
    if identity.name == name {
        return Ok(());
    }
    let (found, id) = (identity.name.clone(), identity.member);
    Err(DataDirError::OtherMember { path: path.to_owned(), found, id, asked: name.to_owned() })
}

fn take_lock(path: &Path) -> Result<File, DataDirError> {
    let file = path.join(LOCK);
    let lock = File::options().create(true).truncate(false).write(true).open(&file).map_err(io_error(&file))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(DataDirError::InUse { path: path.to_owned() }),
        Err(TryLockError::Error(error)) => Err(DataDirError::Io { path: file, error }),
    }
}

fn check_format(path: &Path) -> Result<(), DataDirError> {
    let file = path.join(FORMAT_FILE);
    let Some(bytes) = read_if_exists(&file).map_err(io_error(&file))? else {
        return write_format(path, FIRST_FORMAT);
    };
    let found = std::str::from_utf8(&bytes)
        .ok()
        .and_then(|text| text.strip_prefix(FORMAT_LINE)?.strip_suffix('\n')?.parse::<u32>().ok())
        .ok_or_else(|| damaged(file, "it does not say which format the directory has"))?;
    if found > FORMAT { Err(DataDirError::Newer { path: path.to_owned(), found }) } else { Ok(()) }
}

fn write_format(path: &Path, format: u32) -> Result<(), DataDirError> {
    replace(path, FORMAT_FILE, format!("{FORMAT_LINE}{format}\n").as_bytes())
}

/// Sets up an empty directory. The subdirectories are created before the identity. If they are missing later, the
/// directory is damaged.
fn mint(path: &Path, name: &str) -> Result<StoredIdentity, DataDirError> {
    for part in ["log", "state"] {
        if !is_empty(&path.join(part))? {
            return Err(damaged(path.join(IDENTITY), format!("it is missing, but {part}/ has data")));
        }
    }
    for part in DIRECTORIES {
        // An interrupted first start may have created it.
        DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path.join(part)).map_err(io_error(path))?;
    }
    let member = chance::id(MemberId::new);
    let identity = StoredIdentity { member, cluster: None, name: name.to_owned(), removed: false };
    write_identity(path, &identity)?;
    Ok(identity)
}

/// Without its log, a member of a cluster could vote against entries that it has acknowledged.
fn check_parts(path: &Path, identity: &StoredIdentity) -> Result<(), DataDirError> {
    for part in DIRECTORIES {
        if !path.join(part).is_dir() {
            return Err(damaged(path.join(part), "it is missing"));
        }
    }
    if identity.cluster.is_some() && !MemberLog::exists(&path.join("log")) {
        return Err(damaged(path.join("log"), "its files are missing, but this member belongs to a cluster"));
    }
    Ok(())
}

/// The names of the entries of a directory.
pub fn entries(directory: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

fn is_empty(directory: &Path) -> Result<bool, DataDirError> {
    match entries(directory) {
        Ok(names) => Ok(names.iter().all(|name| is_system_entry(name))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(io_error(directory)(error)),
    }
}

/// Replaces a file as a whole. The change is durable when this returns.
fn replace(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
    let file = directory.join(name);
    write_atomically(&file, bytes).map_err(io_error(&file.with_extension("new")))
}

fn write_identity(path: &Path, identity: &StoredIdentity) -> Result<(), DataDirError> {
    replace(path, IDENTITY, encode_identity(identity).as_bytes())
}

/// Readable lines. The last one is a checksum of the others.
fn encode_identity(identity: &StoredIdentity) -> String {
    let cluster = identity.cluster.map_or_else(|| "none".to_owned(), |id| id.to_string());
    with_check(format!(
        "{IDENTITY_LINE}\nmember {}\ncluster {cluster}\nname {}\nremoved {}\n",
        identity.member, identity.name, identity.removed
    ))
}

fn with_check(lines: String) -> String {
    let check = xxh3_64(lines.as_bytes());
    lines + &format!("check {check:016x}\n")
}

/// The lines before the checksum, if the checksum is right.
fn checked(text: &str) -> Option<&str> {
    let (lines, check) = text.split_at(text.find("\ncheck ")? + 1);
    let check = check.strip_prefix("check ")?.strip_suffix('\n')?;
    (check.len() == 16 && u64::from_str_radix(check, 16).ok()? == xxh3_64(lines.as_bytes())).then_some(lines)
}

fn decode_identity(text: &str) -> Option<StoredIdentity> {
    let mut lines = checked(text)?.lines();
    if lines.next()? != IDENTITY_LINE {
        return None;
    }
    let member = MemberId::new(u64::from_str_radix(lines.next()?.strip_prefix("member ")?, 16).ok()?)?;
    let cluster = match lines.next()?.strip_prefix("cluster ")? {
        "none" => None,
        id => Some(ClusterId::new(u64::from_str_radix(id, 16).ok()?)?),
    };
    let name = lines.next()?.strip_prefix("name ")?.to_owned();
    let removed = lines.next()?.strip_prefix("removed ")?.parse().ok()?;
    lines.next().is_none().then_some(StoredIdentity { member, cluster, name, removed })
}

fn read_identity(path: &Path) -> Result<Option<StoredIdentity>, DataDirError> {
    let file = path.join(IDENTITY);
    let Some(bytes) = read_if_exists(&file).map_err(io_error(&file))? else { return Ok(None) };
    let identity = String::from_utf8(bytes).ok().as_deref().and_then(decode_identity);
    identity.map(Some).ok_or_else(|| damaged(file, "it does not say whose directory this is (its checksum is wrong)"))
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
