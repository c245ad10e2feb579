//! Small file systems in memory, to test full disks.
//!
//! Invariants:
//! - Dropping the value unmounts it, also when the test fails. Declare it before the cluster whose members use it.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

pub struct Tmpfs {
    dir: TempDir,
}

impl Tmpfs {
    /// Mounts a file system of this size. An error means that this is not allowed here.
    pub fn mount(mib: u32) -> Result<Self, String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        mount(&format!("size={mib}m"), dir.path())?;
        Ok(Self { dir })
    }

    /// Mounts `count` file systems. The test fails if that is not allowed here.
    pub fn mount_many(count: usize, mib: u32) -> Vec<Self> {
        (0..count).map(|_| Self::mount(mib).expect("this test mounts a small tmpfs, which takes root")).collect()
    }

    /// The path of a directory on it that does not exist yet.
    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Changes the size while the file system is in use.
    pub fn resize(&self, mib: u32) {
        mount(&format!("remount,size={mib}m"), self.dir.path()).expect("a mounted tmpfs can be resized");
    }

    /// Fills the free space with a file.
    pub fn fill(&self) {
        let mut file = File::create(self.foreign()).expect("make a file");
        let zeros = vec![0; 64 << 10];
        for bytes in [zeros.len(), 4 << 10] {
            while file.write_all(&zeros[..bytes]).is_ok() {}
        }
    }

    pub fn unfill(&self) {
        std::fs::remove_file(self.foreign()).expect("remove the file");
    }

    fn foreign(&self) -> PathBuf {
        self.dir.path().join("foreign")
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let path = self.dir.path();
        let done = run(Command::new("umount").arg(path)).or_else(|_| run(Command::new("umount").arg("-l").arg(path)));
        if let Err(error) = done {
            eprintln!("{} stays mounted: {error}", path.display());
        }
    }
}

fn mount(options: &str, path: &Path) -> Result<(), String> {
    run(Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(path))
        .map_err(|error| error.to_string())
}

fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    let failed = || io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    if output.status.success() { Ok(()) } else { Err(failed()) }
}
