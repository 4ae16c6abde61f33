//! Opens the access log at a path.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;

use tidegate_base::common::file::is_resource_exhaustion;
use tidegate_base::common::redact::redact_path;

/// The mode of a new log, which has client addresses, user names and URLs.
const MODE: u32 = 0o640;

/// Opens `path` for appending. Errors name the path, except for a lack of descriptors or memory.
pub(super) fn open(path: &Path) -> io::Result<File> {
    // Opening a named pipe for reading too avoids waiting for its reader, which would block startup,
    // reloads and shutdown.
    let is_pipe = fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo());
    let mut options = OpenOptions::new();
    options.append(true).create(true).read(is_pipe).mode(MODE);
    if is_pipe {
        // A pipe whose reader has stopped must not occupy a writer thread.
        options.custom_flags(libc::O_NONBLOCK);
    }
    let opened = options.open(path);
    opened.or_else(|error| dup_standard_stream(path).unwrap_or(Err(error))).map_err(|error| {
        // A reload recognizes a shortage by its error code, which a new message would hide.
        if is_resource_exhaustion(&error) {
            return error;
        }
        let hint = match error.kind() {
            ErrorKind::ReadOnlyFilesystem => {
                "; under systemd, use /var/log/tidegate or add the directory to `ReadWritePaths=`"
            }
            _ => "",
        };
        io::Error::new(error.kind(), format!("{}: {error}{hint}", redact_path(path)))
    })
}

/// Duplicates the standard stream that `path` refers to, if any. Such a path cannot be opened when the
/// stream is a socket, as under systemd, or a pipe that another user owns.
fn dup_standard_stream(path: &Path) -> Option<io::Result<File>> {
    let descriptor = match path.to_str()? {
        "/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1" => {
            io::stdout().as_fd().try_clone_to_owned()
        }
        "/dev/stderr" | "/dev/fd/2" | "/proc/self/fd/2" => {
            io::stderr().as_fd().try_clone_to_owned()
        }
        _ => return None,
    };
    Some(descriptor.map(File::from))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn other_users_cannot_read_a_new_log() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(&dir.path().join("access.log")).unwrap();
        assert_eq!(log.metadata().unwrap().permissions().mode() & !0o100_640, 0);
    }
}
