//! Classifies the errors of file readers, and collects them for the code that retries a read.
//!
//! A configuration names many kinds of files, whose readers turn errors into messages or ignore them.
//! The failures are therefore recorded here, for the thread that reads.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{io, thread};

const LOG_TARGET: &str = "tidegate::file";

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

thread_local! {
    static RECORDING: RefCell<Option<Recording>> = const { RefCell::new(None) };
}

/// Whether the process or the host has run out of file descriptors, buffers or memory.
pub fn is_resource_exhaustion(error: &io::Error) -> bool {
    let codes = [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Whether `error` is unrelated to the state of the file. Such an error must never make a file count
/// as missing, invalid or damaged.
pub fn is_transient(error: &io::Error) -> bool {
    // Opening a file without blocking fails with `WouldBlock` while a file server holds a lease on it.
    is_resource_exhaustion(error)
        || matches!(error.kind(), io::ErrorKind::OutOfMemory | io::ErrorKind::WouldBlock)
}

/// Blocks until `read` succeeds or fails with an error that is not transient. This is for state files
/// at startup, which the node would otherwise replace.
///
/// # Errors
/// The first error of `read` that is not transient.
pub fn retry_transient<T>(path: &Path, mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut is_logged = false;
    loop {
        let error = match read() {
            Err(error) if is_transient(&error) => error,
            result => return result,
        };
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!(target: LOG_TARGET, file = %path.display(), %error, "waiting until the file can be read");
        }
        thread::sleep(RETRY_INTERVAL);
    }
}

/// The files that exist but could not be read. Another attempt can succeed although they have not
/// changed.
#[derive(Debug, Default)]
pub struct ReadFailures {
    /// The text of each transient error.
    pub transient: BTreeMap<PathBuf, String>,
    /// Whether another error has occurred, such as `EIO` or `EACCES`.
    has_other: bool,
}

#[derive(Default)]
struct Recording {
    failures: ReadFailures,
    last_opened: PathBuf,
}

impl ReadFailures {
    /// Runs `read`, and also returns the failures of the reads that it made on this thread.
    pub fn during<T>(read: impl FnOnce() -> T) -> (T, ReadFailures) {
        let outer = RECORDING.replace(Some(Recording::default()));
        let result = read();
        (result, RECORDING.replace(outer).unwrap_or_default().failures)
    }

    /// Records that reading `path` has failed. Only a reader that bypasses the functions of
    /// [`super`] needs to call this.
    pub fn record(path: &Path, error: &io::Error) {
        with_recording(|recording| recording.failures.add(path, error));
    }

    /// Whether no read has failed.
    pub fn is_empty(&self) -> bool {
        self.transient.is_empty() && !self.has_other
    }

    fn add(&mut self, path: &Path, error: &io::Error) {
        if is_transient(error) {
            self.transient.insert(path.to_owned(), error.to_string());
        } else if let Some(code) = error.raw_os_error() {
            // A watcher notices when a missing file appears.
            self.has_other |= code != libc::ENOENT && code != libc::ENOTDIR;
        }
    }
}

/// Makes `path` the subject of [`record_for_last_opened`].
pub(super) fn record_open(path: &Path) {
    with_recording(|recording| path.clone_into(&mut recording.last_opened));
}

pub(super) fn record_for_last_opened(error: &io::Error) {
    with_recording(|Recording { failures, last_opened }| failures.add(last_opened, error));
}

fn with_recording(update: impl FnOnce(&mut Recording)) {
    RECORDING.with_borrow_mut(|recording| recording.as_mut().map(update));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified_by_what_they_imply_about_the_file() {
        for (code, is_transient, is_retried) in [
            (libc::EMFILE, true, true),
            (libc::ENFILE, true, true),
            (libc::ENOMEM, true, true),
            (libc::EIO, false, true),
            (libc::EACCES, false, true),
            (libc::ENOENT, false, false),
        ] {
            let error = io::Error::from_raw_os_error(code);
            let ((), failures) =
                ReadFailures::during(|| ReadFailures::record("a".as_ref(), &error));
            assert_eq!(failures.transient.contains_key(Path::new("a")), is_transient, "{error}");
            assert_eq!(!failures.is_empty(), is_retried, "{error}");
        }
    }

    #[test]
    fn only_transient_errors_are_retried() {
        let mut codes = [libc::ENFILE, libc::EIO].into_iter();
        let read = || Err::<(), _>(io::Error::from_raw_os_error(codes.next().unwrap()));
        let error = retry_transient("a".as_ref(), read).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EIO));
    }
}
