//! Opens files without blocking. Otherwise, a FIFO with no writer would hang startup, validation or
//! a reload forever.

mod expiry;
mod failures;
pub mod pem;
pub mod source_path;

pub use expiry::FileExpiry;
pub use failures::{ReadFailures, is_resource_exhaustion, is_transient, retry_transient};

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;

use super::text::decode;

/// Opens the regular file at `path`.
///
/// # Errors
/// The file cannot be opened, or is a directory, FIFO, socket or device.
pub fn open(path: &Path) -> io::Result<File> {
    failures::record_open(path);
    open_regular_file(path).inspect_err(failures::record_for_last_opened)
}

fn open_regular_file(path: &Path) -> io::Result<File> {
    // Check first, because merely opening some devices has side effects.
    ensure_regular_file(&fs::metadata(path)?)?;
    // The file may have been replaced since the first check, so open it without blocking and check
    // again.
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    ensure_regular_file(&file.metadata()?)?;
    Ok(file)
}

/// Opens a path from the command line. Unlike [`open`], this also accepts a pipe from the shell,
/// such as `/dev/stdin` or `<(…)`.
///
/// # Errors
/// The same as for [`open`].
pub fn open_typed(path: &Path) -> io::Result<File> {
    let is_inherited = path == Path::new("/dev/stdin")
        || ["/dev/fd", "/proc/self/fd"].iter().any(|descriptors| path.starts_with(descriptors));
    if is_inherited { File::open(path) } else { open(path) }
}

/// Reads a UTF-8 or UTF-16 text file of at most `max_bytes` bytes.
///
/// # Errors
/// The file is unreadable, too large, or not valid text.
pub fn read_text(file: File, max_bytes: u64) -> io::Result<String> {
    Ok(decode(&read_bytes(file, max_bytes)?)?)
}

/// Reads a file of at most `max_bytes` bytes.
///
/// # Errors
/// The file is unreadable or too large.
pub fn read_bytes(file: File, max_bytes: u64) -> io::Result<Vec<u8>> {
    let len = file.metadata().inspect_err(failures::record_for_last_opened)?.len();
    ensure_size(len, max_bytes)?;
    // A growing buffer would briefly need twice the size of the file.
    let mut bytes = Vec::with_capacity(len as usize + 1);
    // A pipe has no length, and a file can grow.
    file.take(max_bytes + 1)
        .read_to_end(&mut bytes)
        .inspect_err(failures::record_for_last_opened)?;
    ensure_size(bytes.len() as u64, max_bytes)?;
    Ok(bytes)
}

/// Checks the size of a file against its limit.
///
/// # Errors
/// `len` exceeds `max_bytes`. The error has the kind [`io::ErrorKind::FileTooLarge`].
pub fn ensure_size(len: u64, max_bytes: u64) -> io::Result<()> {
    if len <= max_bytes {
        return Ok(());
    }
    let limit = match max_bytes.trailing_zeros() {
        20.. => format!("{} MiB", max_bytes >> 20),
        10.. => format!("{} KiB", max_bytes >> 10),
        _ => format!("{max_bytes} bytes"),
    };
    Err(io::Error::new(
        io::ErrorKind::FileTooLarge,
        format!("it is larger than the limit of {limit}"),
    ))
}

/// Checks that `path` is safe to replace. Other programs depend on special files such as devices.
///
/// # Errors
/// `path` exists and is not a regular file.
pub fn may_be_replaced(path: &Path) -> io::Result<()> {
    fs::metadata(path).map_or(Ok(()), |metadata| ensure_regular_file(&metadata))
}

fn ensure_regular_file(metadata: &Metadata) -> io::Result<()> {
    let kind = metadata.file_type();
    let description = if kind.is_file() {
        return Ok(());
    } else if kind.is_dir() {
        "a directory"
    } else if kind.is_fifo() {
        "a FIFO"
    } else if kind.is_socket() {
        "a socket"
    } else {
        "a device"
    };
    Err(io::Error::other(format!("it is {description}, not a regular file")))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixListener;
    use std::process::Command;
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    /// Returns the error from opening `path`. The test fails if the call blocks.
    fn open_error(path: &Path) -> String {
        let (sender, receiver) = mpsc::channel();
        let path = path.to_owned();
        std::thread::spawn(move || sender.send([open(&path), open_typed(&path)]));
        let [strict, from_cli] =
            receiver.recv_timeout(Duration::from_secs(20)).expect("open blocked");
        let message = strict.unwrap_err().to_string();
        assert_eq!(from_cli.unwrap_err().to_string(), message);
        message
    }

    #[test]
    fn special_files_are_rejected_without_blocking() {
        let dir = tempfile::tempdir().unwrap();
        let fifo = dir.path().join("fifo");
        assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        assert_eq!(open_error(&fifo), "it is a FIFO, not a regular file");
        assert_eq!(open_error(dir.path()), "it is a directory, not a regular file");
        assert_eq!(open_error(Path::new("/dev/null")), "it is a device, not a regular file");
        let socket = dir.path().join("socket");
        let _listener = UnixListener::bind(&socket).unwrap();
        assert_eq!(open_error(&socket), "it is a socket, not a regular file");
        assert!(open_error(&dir.path().join("none")).contains("No such file"));
    }

    #[test]
    fn follows_symlinks_and_accepts_pipes_from_the_command_line() {
        let dir = tempfile::tempdir().unwrap();
        let [path, link] = ["file", "link"].map(|name| dir.path().join(name));
        fs::write(&path, "text").unwrap();
        std::os::unix::fs::symlink("file", &link).unwrap();
        let mut text = String::new();
        open(&link).unwrap().read_to_string(&mut text).unwrap();
        open_typed(&path).unwrap().read_to_string(&mut text).unwrap();
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(b" of a pipe").unwrap();
        drop(writer);
        let inherited = format!("/dev/fd/{}", reader.as_raw_fd());
        assert!(open(Path::new(&inherited)).unwrap_err().to_string().contains("a FIFO"));
        open_typed(Path::new(&inherited)).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "texttext of a pipe");
    }
}
