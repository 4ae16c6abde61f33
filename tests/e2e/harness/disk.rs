//! A small file system that a test can fill or stall.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::node::DEFAULT_TIMEOUT;
use super::{Requirement, run};

const FILLER: &str = "filler";

/// A file system in memory, which is unmounted on drop. Mounting it requires root.
pub(crate) struct Disk {
    dir: PathBuf,
    /// The number of file systems that are mounted on top of each other at `dir`.
    mounts: usize,
}

impl Disk {
    /// The requirements of [`Disk::mount_stallable`].
    pub(crate) const STALLABLE: [Requirement; 4] = [
        Requirement::Root,
        Requirement::Tool("ip", "iproute2"),
        Requirement::Tool("mkfs.ext4", "e2fsprogs"),
        Requirement::Tool("fsfreeze", "util-linux"),
    ];

    /// Creates `dir`, and mounts an empty tmpfs of 16 MiB on it.
    pub(crate) fn mount(dir: impl Into<PathBuf>) -> Disk {
        let dir = dir.into();
        fs::create_dir_all(&dir).unwrap();
        let options = ["-t", "tmpfs", "-o", "size=16m,mode=700", "tmpfs"];
        run(Command::new("mount").args(options).arg(&dir), DEFAULT_TIMEOUT);
        Disk { dir, mounts: 1 }
    }

    /// Like [`Disk::mount`], but with ext4 on a loop device, which supports [`Disk::stall`].
    pub(crate) fn mount_stallable(dir: impl Into<PathBuf>) -> Disk {
        let mut disk = Disk::mount(dir);
        // The new file system hides the tmpfs that contains its image.
        let script = r#"truncate -s 15M "$0/image"
             mkfs.ext4 -q -b 4096 -m 0 "$0/image"
             mount -o loop "$0/image" "$0"
             rmdir "$0/lost+found"
             chmod 700 "$0""#;
        disk.mounts += 1;
        run(Command::new("sh").args(["-ec", script]).arg(&disk.dir), DEFAULT_TIMEOUT);
        disk
    }

    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    /// Uses up all free space. A second call uses up the space that has become free since.
    pub(crate) fn fill(&self) {
        let path = self.dir.join(FILLER);
        let mut filler = File::options().create(true).append(true).open(path).unwrap();
        // ext4 returns unused reservations when it writes data out, so one pass is not enough.
        loop {
            let length = filler.metadata().unwrap().len();
            let error = io::copy(&mut io::repeat(0), &mut filler).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
            filler.sync_all().unwrap();
            if filler.metadata().unwrap().len() == length {
                return;
            }
        }
    }

    /// Releases the space that [`Disk::fill`] has used.
    pub(crate) fn free(&self) {
        fs::remove_file(self.dir.join(FILLER)).unwrap();
    }

    /// Blocks every write until the result is dropped. Reads still work.
    ///
    /// Even SIGKILL does not end a blocked process, so drop the result before the node.
    pub(crate) fn stall(&self) -> Stall {
        assert_eq!(self.mounts, 2, "only a disk from `mount_stallable` can stall");
        let mut thaw = Command::new("sh");
        thaw.args(["-c", r#"read line; fsfreeze --unfreeze "$0""#]).arg(&self.dir);
        // In a group of its own, the process survives a signal that interrupts the test.
        let stall = Stall(thaw.stdin(Stdio::piped()).process_group(0).spawn().unwrap());
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.dir), DEFAULT_TIMEOUT);
        stall
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        for _ in 0..self.mounts {
            let _ = Command::new("umount").arg("--lazy").arg(&self.dir).output();
        }
    }
}

/// A process that ends the stall when its input closes, which also happens if the test is killed.
#[must_use = "the stall ends when this value is dropped"]
pub(crate) struct Stall(Child);

impl Drop for Stall {
    fn drop(&mut self) {
        // `wait` closes the input first.
        let _ = self.0.wait();
    }
}
