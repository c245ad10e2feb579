//! The file that `render` writes.
//!
//! Invariants:
//! - A hidden marker beside the file exists from before a replacement until its reload has succeeded. So the reload
//!   also happens if this process ends in between and is started again.
//! - Without `--mode`, only its owner can read a new file, because any value may be a password.
//! - Without `--mode`, an existing file is closed to other users before it gets the plain value of a sealed one.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use tempfile::TempPath;

use super::template::Rendered;
use crate::failure::Failure;
use crate::output_file::{self, OutputFile, write_failure};

const NEW_MODE: u32 = 0o600;

pub struct Destination {
    name: PathBuf,
    directory: PathBuf,
    file_name: OsString,
    mode: Option<u32>,
}

impl Destination {
    pub fn new(name: &Path, template: &Path, mode: Option<u32>) -> Result<Self, Failure> {
        let refuse = |cause: &str| Failure::Usage(format!("--to {} {cause}", name.display()));
        if output_file::is_stdout(name) || fs::metadata(name).is_ok_and(|file| !file.is_file()) {
            return Err(refuse("is not a regular file; without --to, the result is printed"));
        }
        let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        if identity(name).is_some_and(|file| Some(file) == identity(template)) {
            return Err(refuse("is the template itself"));
        }
        let absolute = std::path::absolute(name).map_err(|error| write_failure(name, &error))?;
        let (Some(directory), Some(file_name)) = (absolute.parent().filter(|path| path.is_dir()), name.file_name())
        else {
            return Err(refuse("is not in a directory that exists"));
        };
        Ok(Self { name: name.to_owned(), directory: directory.to_owned(), file_name: file_name.to_owned(), mode })
    }

    pub fn name(&self) -> &Path {
        &self.name
    }

    /// Whether the next replacement creates a file that other users cannot read, although nobody has chosen that.
    pub fn will_be_private(&self) -> bool {
        self.mode.is_none() && !self.name.exists()
    }

    pub fn has(&self, text: &str) -> bool {
        fs::metadata(&self.name).is_ok_and(|file| file.len() == text.len() as u64)
            && fs::read(&self.name).is_ok_and(|old| old == text.as_bytes())
    }

    /// Writes a temporary file for the check. It has the directory and the extension of the real one, because checks use both.
    pub fn candidate(&self, text: &str) -> Result<TempPath, Failure> {
        let mut suffix = OsString::from("-");
        suffix.push(&self.file_name);
        let write = || {
            let mut file = tempfile::Builder::new().prefix(".quorate-").suffix(&suffix).tempfile_in(&self.directory)?;
            file.write_all(text.as_bytes())?;
            Ok(file.into_temp_path())
        };
        write().map_err(|error| self.failure(&error))
    }

    pub fn replace(&self, result: &Rendered, needs_reload: bool) -> Result<(), Failure> {
        let (text, is_new) = (&result.text, !self.name.exists());
        // The new content gets the mode of the old file, which must not be wider than the wanted one.
        self.set_mode(result)?;
        let mut file = OutputFile::open(&self.name, true)?;
        file.write_all(text.as_bytes()).map_err(|error| self.failure(&error))?;
        let is_newly_marked = needs_reload && !self.needs_reload();
        if is_newly_marked {
            File::create_new(self.marker()).map_err(|error| self.failure(&error))?;
        }
        if let Err(failure) = file.finish() {
            if is_newly_marked && !self.has(text) {
                self.reloaded()?;
            }
            return Err(failure);
        }
        if is_new { self.change_mode(self.mode.unwrap_or(NEW_MODE)) } else { Ok(()) }
    }

    /// Gives an existing file the mode that it needs for this result.
    pub fn set_mode(&self, result: &Rendered) -> Result<(), Failure> {
        let Ok(present) = fs::metadata(&self.name).map(|file| file.mode() & 0o7777) else { return Ok(()) };
        let wanted = self.mode.unwrap_or(if result.is_secret { present & !0o077 } else { present });
        if wanted == present { Ok(()) } else { self.change_mode(wanted) }
    }

    pub fn needs_reload(&self) -> bool {
        self.marker().exists()
    }

    pub fn reloaded(&self) -> Result<(), Failure> {
        match fs::remove_file(self.marker()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(write_failure(&self.marker(), &error)),
            _ => Ok(()),
        }
    }

    fn change_mode(&self, mode: u32) -> Result<(), Failure> {
        fs::set_permissions(&self.name, Permissions::from_mode(mode)).map_err(|error| self.failure(&error))
    }

    fn marker(&self) -> PathBuf {
        let mut name = OsString::from(".");
        name.push(&self.file_name);
        name.push(".needs-reload");
        self.directory.join(name)
    }

    /// The text leaves out the random name of a temporary file, so that a repeated failure is recognised.
    fn failure(&self, error: &io::Error) -> Failure {
        write_failure(&self.name, &error.kind().into())
    }
}
