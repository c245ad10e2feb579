//! Small file systems, to test disks that are full, hang, or have large sectors.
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

/// All writes to a file system hang until this is dropped. Declare it after the cluster: a process that hangs in a write
/// cannot be killed.
pub struct Frozen<'a>(&'a Path);

impl Tmpfs {
    /// Mounts ext4 from a file, because tmpfs cannot be frozen. The test fails if that is not allowed here.
    pub fn freezable(mib: u64) -> Self {
        let (dir, image) = (tempfile::tempdir().expect("a directory"), tempfile::NamedTempFile::new().expect("a file"));
        image.as_file().set_len(mib << 20).expect("a sparse file");
        run(Command::new("mkfs.ext4").arg("-q").arg(image.path())).expect("make a file system");
        let mounted = run(Command::new("mount").args(["-o", "loop"]).args([image.path(), dir.path()]));
        mounted.expect("this test mounts a loop device, which takes root");
        Self { dir }
    }

    /// Mounts ext4 from a loop device with sectors of this size.
    pub fn with_sectors(mib: u64, sector_bytes: u32) -> Self {
        let (dir, image) = (tempfile::tempdir().expect("a directory"), tempfile::NamedTempFile::new().expect("a file"));
        image.as_file().set_len(mib << 20).expect("a sparse file");
        let size = sector_bytes.to_string();
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-b", &size]).arg(image.path())).expect("make a file system");
        let made =
            Command::new("losetup").args(["--find", "--show", "--sector-size", &size]).arg(image.path()).output();
        let made = made.expect("run losetup");
        assert!(made.status.success(), "this test makes a loop device, which takes root: {made:?}");
        let device = String::from_utf8_lossy(&made.stdout).trim().to_owned();
        let mounted = run(Command::new("mount").arg(&device).arg(dir.path())).map(|()| Self { dir });
        // The kernel keeps a mounted device until it is unmounted.
        run(Command::new("losetup").args(["--detach", &device])).expect("detach the loop device");
        mounted.expect("mount the loop device; the ext4 of older kernels has no blocks above the size of a page")
    }

    pub fn freeze(&self) -> Frozen<'_> {
        run(Command::new("fsfreeze").arg("--freeze").arg(self.dir.path())).expect("freeze a file system");
        Frozen(self.dir.path())
    }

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

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        if let Err(error) = run(Command::new("fsfreeze").arg("--unfreeze").arg(self.0)) {
            eprintln!("{} stays frozen: {error}", self.0.display());
        }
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
