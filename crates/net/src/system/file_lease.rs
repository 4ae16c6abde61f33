//! Queries the kernel whether any process has a file open for writing.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

/// The `fcntl` command that selects the signal for a broken lease.
const F_SETSIG: libc::c_int = 10;

/// The `statfs` types of ext4, XFS, Btrfs, F2FS, ZFS, tmpfs and OverlayFS. Network file systems deny
/// leases for other reasons, and do not know the writers on other hosts.
const LOCAL_FILE_SYSTEMS: [u32; 7] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x2fc1_2fc1, 0x0102_1994, 0x794c_7630];

/// Whether `file`, which must be open only for reading, has a writer. The kernel grants a read lease
/// only on a file without one.
///
/// Returns `None` if the file system is not local, or if this process neither owns the file nor has
/// `CAP_LEASE`.
pub fn has_writer(file: &File) -> Option<bool> {
    if !is_local(file) {
        return None;
    }
    // A writer that opens the file during the lease causes a signal. The default is SIGIO, which would
    // end the process, whereas SIGURG is ignored.
    fcntl(file, F_SETSIG, libc::SIGURG).ok()?;
    match fcntl(file, libc::F_SETLEASE, libc::F_RDLCK) {
        Ok(()) => {
            // Closing the file ends the lease too, unless a forked child shares the descriptor.
            let _ = fcntl(file, libc::F_SETLEASE, libc::F_UNLCK);
            Some(false)
        }
        Err(error) => (error.kind() == io::ErrorKind::WouldBlock).then_some(true),
    }
}

/// Whether `file` is on a file system whose writers all run on this kernel.
pub fn is_local(file: &File) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|info| LOCAL_FILE_SYSTEMS.contains(&(info.f_type as u32)))
}

fn fcntl(file: &File, command: libc::c_int, argument: libc::c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the commands of this module take an integer.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
