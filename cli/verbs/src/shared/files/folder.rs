//! Writes and reads a subtree as a folder: each key is a file with exactly the bytes of its value.
//!
//! Invariants:
//! - The files appear only when all are written, and only their owner can read them.
//! - An existing folder is filled, not replaced: it may be a mount point, or the directory of the user's shell.
//! - Reading never leaves the folder, also not through a link.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_formats::{DEPTH_MAX, VALUES_MAX};

use super::{BYTES_MAX, Values, attributes_entry, names, split_entry};
use crate::failure::Failure;
use crate::output::{byte_count, note, printable};
use crate::progress::Progress;

/// Fails unless the folder is new or empty. Files of an earlier export would bring deleted keys back.
pub fn check_unused(folder: &Path) -> Result<(), Failure> {
    match fs::read_dir(folder).map(|mut entries| entries.next().is_none()) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure::Failed(format!("{} is not empty; remove it, or name a new folder", shown(folder)))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Failure::io(&format!("cannot write {}", shown(folder)), &error)),
    }
}

pub fn write(values: &Values, folder: &Path) -> Result<(), Failure> {
    let cannot = |error: io::Error| Failure::io(&format!("cannot write {}", shown(folder)), &error);
    let target = folder.canonicalize().or_else(|_| std::path::absolute(folder)).map_err(cannot)?;
    let mut builder = tempfile::Builder::new();
    builder.prefix(".quorate-").permissions(Permissions::from_mode(0o700));
    let exists = target.is_dir();
    let mut temporary = builder.tempdir_in(target.parent().filter(|_| !exists).unwrap_or(&target)).map_err(cannot)?;
    let mut progress = Progress::new();
    for (done, (entry, value)) in values.iter().enumerate() {
        let (key, is_attributes) = split_entry(entry);
        let mut file: PathBuf = key.split(|byte| *byte == b'/').skip(1).map(names::to_file).collect();
        let below = Bytes::from([key, &b"/"[..]].concat());
        let has_children = values.range(below.clone()..).next().is_some_and(|(next, _)| next.starts_with(&below));
        if is_attributes {
            file.push(names::ATTRIBUTES_FILE);
        } else if key.is_empty() || has_children || values.contains_key(&attributes_entry(key)[..]) {
            file.push(names::VALUE_FILE);
        }
        write_file(temporary.path(), &file, value).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidFilename | io::ErrorKind::AlreadyExists => Failure::Failed(format!(
                "{} cannot be a file here: {error}; --format json holds every key",
                shown(&file)
            )),
            _ => cannot(error),
        })?;
        progress.show(|| format!("{done} of {} files written", values.len()));
    }
    if exists {
        return move_entries(temporary.path(), &target).map_err(cannot);
    }
    fs::rename(temporary.path(), &target).map_err(cannot)?;
    temporary.disable_cleanup(true);
    Ok(())
}

fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    let entries: Vec<fs::DirEntry> = fs::read_dir(from)?.collect::<io::Result<_>>()?;
    entries.iter().try_for_each(|entry| fs::rename(entry.path(), to.join(entry.file_name())))
}

fn write_file(folder: &Path, file: &Path, value: &[u8]) -> io::Result<()> {
    if file.components().count() > DEPTH_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidFilename, format!("it is more than {DEPTH_MAX} levels deep")));
    }
    let path = folder.join(file);
    fs::create_dir_all(path.parent().unwrap_or(folder))?;
    // A file system that ignores case must not merge two keys.
    File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(value)
}

pub fn read(folder: &Path) -> Result<Values, Failure> {
    let root = folder.canonicalize().map_err(|error| cannot_read(folder, &error))?;
    let mut reader =
        Reader { root, values: Values::new(), entries: 0, bytes: 0, hidden: Vec::new(), progress: Progress::new() };
    reader.add_folder(folder, &[], 1)?;
    drop(reader.progress);
    if let Some(first) = reader.hidden.iter().min() {
        note(&format!("hidden files and folders are left out: {}, such as {}", reader.hidden.len(), shown(first)));
    }
    Ok(reader.values)
}

struct Reader {
    root: PathBuf,
    values: Values,
    entries: usize,
    bytes: usize,
    hidden: Vec<PathBuf>,
    progress: Progress,
}

impl Reader {
    fn add_folder(&mut self, folder: &Path, directory: &[u8], depth: usize) -> Result<(), Failure> {
        if depth > DEPTH_MAX {
            return Err(refused(folder, &format!("the folder is nested more than {DEPTH_MAX} levels deep")));
        }
        for entry in fs::read_dir(folder).map_err(|error| cannot_read(folder, &error))? {
            let entry = entry.map_err(|error| cannot_read(folder, &error))?;
            let (path, name) = (entry.path(), entry.file_name());
            self.entries += 1;
            if self.entries > VALUES_MAX {
                return Err(refused(&self.root, &format!("the folder has more than {VALUES_MAX} entries")));
            }
            let key = match name.as_bytes() {
                [b'.', ..] => {
                    self.hidden.push(path);
                    continue;
                }
                name if name == names::VALUE_FILE.as_bytes() => directory.to_vec(),
                name if name == names::ATTRIBUTES_FILE.as_bytes() => attributes_entry(directory),
                name => [directory, b"/", &names::from_file(name)].concat(),
            };
            let mut kind = entry.file_type().map_err(|error| cannot_read(&path, &error))?;
            if kind.is_symlink() {
                kind = self.follow(&path, folder)?;
            }
            if kind.is_dir() {
                self.add_folder(&path, &key, depth + 1)?;
            } else if kind.is_file() {
                self.add_file(&path, key)?;
            } else {
                return Err(refused(&path, "this is neither a file nor a folder; remove it"));
            }
        }
        Ok(())
    }

    /// The type of the target of a link in `folder`.
    fn follow(&self, link: &Path, folder: &Path) -> Result<fs::FileType, Failure> {
        let cannot = |error: io::Error| cannot_read(link, &error);
        let target = link.canonicalize().map_err(cannot)?;
        if !target.starts_with(&self.root) || folder.canonicalize().map_err(cannot)?.starts_with(&target) {
            return Err(refused(link, "this link leaves the folder, or leads in a circle; replace it by a copy"));
        }
        Ok(target.metadata().map_err(cannot)?.file_type())
    }

    fn add_file(&mut self, path: &Path, key: Vec<u8>) -> Result<(), Failure> {
        let room = BYTES_MAX.saturating_sub(self.bytes + key.len());
        let Some(value) = read_at_most(path, room).map_err(|error| cannot_read(path, &error))? else {
            return Err(refused(&self.root, &format!("the files have more than {}", byte_count(BYTES_MAX as u64))));
        };
        self.bytes += key.len() + value.len();
        if self.values.insert(key.into(), value.into()).is_some() {
            return Err(refused(path, "another file gives the same key; remove one"));
        }
        self.progress.show(|| format!("{} files read", self.values.len()));
        Ok(())
    }
}

/// Reads a file, or stdin for `-`. Returns `None` if it has more bytes.
pub fn read_at_most(path: &Path, bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
    if path != "-" && path.metadata()?.len() > bytes_max as u64 {
        return Ok(None);
    }
    quorate_base::files::read_at_most(crate::output_file::read(path)?, bytes_max)
}

fn cannot_read(path: &Path, error: &io::Error) -> Failure {
    Failure::io(&format!("cannot read {}", shown(path)), error)
}

fn refused(path: &Path, cause: &str) -> Failure {
    Failure::Usage(format!("{}: {cause}", shown(path)))
}

fn shown(path: &Path) -> String {
    printable(path.as_os_str().as_bytes())
}
