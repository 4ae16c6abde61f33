//! Opening a file to read it, without ever blocking: a FIFO without a writer would hold up a start,
//! a check and a reload for ever.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;

use super::text::decode;

/// Opens the regular file at `path`.
///
/// # Errors
/// It cannot be opened, or is something else: a directory, a FIFO, a socket, a device.
pub fn open(path: &Path) -> io::Result<File> {
    // Checked before it is opened, for opening alone has an effect on some devices.
    must_be_regular(&fs::metadata(path)?)?;
    // The file may have been replaced since: so the open must not block, and this second check is
    // the one that counts.
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    must_be_regular(&file.metadata()?)?;
    Ok(file)
}

/// Opens what was typed: a regular file, or a pipe that the shell hands over, as `/dev/stdin` or
/// `<(…)`.
///
/// # Errors
/// As [`open`].
pub fn open_typed(path: &Path) -> io::Result<File> {
    let handed_over = path == Path::new("/dev/stdin")
        || ["/dev/fd", "/proc/self/fd"].iter().any(|descriptors| path.starts_with(descriptors));
    if handed_over { File::open(path) } else { open(path) }
}

/// Reads a text of at most `most` bytes, however it was saved.
///
/// # Errors
/// It cannot be read, is longer, or no text.
pub fn read_text(file: File, most: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.take(most + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > most {
        return Err(io::Error::other(format!("it is larger than {most} bytes")));
    }
    Ok(decode(bytes)?)
}

/// Whether a file may be written in the place of `path`: where there is a device or the like, programs
/// rely on it.
///
/// # Errors
/// There is something that is no regular file.
pub fn may_be_replaced(path: &Path) -> io::Result<()> {
    fs::metadata(path).map_or(Ok(()), |there| must_be_regular(&there))
}

fn must_be_regular(metadata: &Metadata) -> io::Result<()> {
    let kind = metadata.file_type();
    let what = if kind.is_file() {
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
    Err(io::Error::other(format!("it is {what}, not a regular file")))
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

    /// The error of opening `path`; a call that blocks fails the test.
    fn refusal(path: &Path) -> String {
        let (sender, refusal) = mpsc::channel();
        let path = path.to_owned();
        std::thread::spawn(move || sender.send([open(&path), open_typed(&path)]));
        let [strict, typed] = refusal.recv_timeout(Duration::from_secs(20)).expect("it waits");
        let refusal = strict.unwrap_err().to_string();
        assert_eq!(typed.unwrap_err().to_string(), refusal);
        refusal
    }

    #[test]
    fn what_is_no_regular_file_is_refused_by_its_kind_and_not_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let fifo = dir.path().join("fifo");
        assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        assert_eq!(refusal(&fifo), "it is a FIFO, not a regular file");
        assert_eq!(refusal(dir.path()), "it is a directory, not a regular file");
        assert_eq!(refusal(Path::new("/dev/null")), "it is a device, not a regular file");
        let socket = dir.path().join("socket");
        let _listener = UnixListener::bind(&socket).unwrap();
        assert_eq!(refusal(&socket), "it is a socket, not a regular file");
        assert!(refusal(&dir.path().join("none")).contains("No such file"));
    }

    #[test]
    fn a_file_is_read_through_links_and_a_pipe_when_it_was_typed() {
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
        let handed = format!("/dev/fd/{}", reader.as_raw_fd());
        assert!(open(Path::new(&handed)).unwrap_err().to_string().contains("a FIFO"));
        open_typed(Path::new(&handed)).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "texttext of a pipe");
    }
}
