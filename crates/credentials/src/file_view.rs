//! Lets redb read a file without writing to it. redb writes whenever it opens a file, and its own
//! read-only mode rejects a file that was not closed cleanly, which a full disk also prevents.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

/// Covers redb's header, which every commit changes.
const HEADER_BYTES: usize = 512;

/// The contents of a file as of one commit. Writes to the view stay in memory.
///
/// The view takes no locks. A writer reuses the pages of a commit only after it has published a
/// later one, so a read is valid if the header is still unchanged afterward. Otherwise it fails.
#[derive(Clone, Debug)]
pub(crate) struct FileView(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    file: File,
    header: Vec<u8>,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    length: u64,
    /// The part of the file that has not been truncated. Zeros follow it.
    file_length: u64,
    /// Each write with its offset, oldest first. Opening a database takes only a few.
    writes: Vec<(u64, Vec<u8>)>,
}

impl FileView {
    pub(crate) fn new(file: File) -> io::Result<FileView> {
        let header = read_header(&file)?;
        let length = file.metadata()?.len();
        let changes = Mutex::new(Changes { length, file_length: length, writes: Vec::new() });
        Ok(FileView(Arc::new(Shared { file, header, changes })))
    }

    /// Whether another process has written to the file since the view was created.
    pub(crate) fn is_outdated(&self) -> bool {
        read_header(&self.0.file).is_ok_and(|header| header != self.0.header)
    }
}

impl StorageBackend for FileView {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.changes.lock().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let (changes, end) = (self.0.changes.lock(), offset.saturating_add(out.len() as u64));
        if end > changes.length {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let in_file = changes.file_length.min(end).saturating_sub(offset);
        let (from_file, zeros) = out.split_at_mut(in_file as usize);
        zeros.fill(0);
        let result = self.0.file.read_exact_at(from_file, offset);
        // This comes first, because a file that a writer has shortened is not damaged.
        if self.is_outdated() {
            return Err(io::Error::other("another process has changed the file").into());
        }
        result?;
        for (at, data) in &changes.writes {
            let (first, last) = (offset.max(*at), end.min(at + data.len() as u64));
            if first < last {
                let part = &data[(first - at) as usize..(last - at) as usize];
                out[(first - offset) as usize..][..part.len()].copy_from_slice(part);
            }
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let mut changes = self.0.changes.lock();
        changes.length = length;
        changes.file_length = changes.file_length.min(length);
        for (at, data) in &mut changes.writes {
            data.truncate(length.saturating_sub(*at) as usize);
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut changes = self.0.changes.lock();
        changes.length = changes.length.max(offset + data.len() as u64);
        changes.writes.push((offset, data.to_vec()));
        Ok(())
    }
}

fn read_header(file: &File) -> io::Result<Vec<u8>> {
    let mut header = vec![0; HEADER_BYTES];
    let length = file.read_at(&mut header, 0)?;
    header.truncate(length);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn read(view: &FileView, offset: u64, length: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![b'?'; length];
        view.read(offset, &mut bytes).ok().map(|()| bytes)
    }

    #[test]
    fn view_has_its_own_writes_and_fails_once_the_file_changes() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"abcdefgh").unwrap();
        let view = FileView::new(file.try_clone().unwrap()).unwrap();
        view.write(1, b"123").unwrap();
        view.write(3, b"XYZ").unwrap();
        assert_eq!(read(&view, 2, 5).unwrap(), b"2XYZg");
        assert_eq!(read(&view, 2, 7), None);
        view.set_len(4).unwrap();
        view.set_len(7).unwrap();
        assert_eq!(read(&view, 0, 7).unwrap(), b"a12X\0\0\0");
        assert_eq!(read_header(&file).unwrap(), b"abcdefgh");

        file.write_all_at(b"!", 7).unwrap();
        assert!(view.is_outdated() && read(&view, 0, 1).is_none());
    }
}
