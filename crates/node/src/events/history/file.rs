//! The file of the history: a header, and then one [`Record`] per line, in any order.
//!
//! New records are appended. The file is replaced only if it was lost or damaged, or in order to
//! drop old records. All functions block on the disk.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read as _, Write};
use std::path::{Path, PathBuf};

use tidegate_base::common::file::open;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::state::{WatchedFile, set_aside};

use super::record::{MAX_LINE_BYTES, Record};
use super::set::{DAY_MS, MAX_RECORDS, expiry_cutoff};
use crate::storage::state_file::create_dir;

const LOG_TARGET: &str = "tidegate::node::history";

const HEADER: &str = "tidegate-changes 1\n";
/// The file is replaced once it has this many lines beyond the retained records.
const MAX_SURPLUS_LINES: usize = MAX_RECORDS / 4;

pub(super) struct HistoryFile {
    watched: WatchedFile,
    extent: Extent,
}

/// Describes the complete lines of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extent {
    /// 0 if there is no usable file.
    length: u64,
    records: usize,
    oldest_ms: u64,
}

impl Extent {
    const NONE: Extent = Extent { length: 0, records: 0, oldest_ms: u64::MAX };
    const HEADER: Extent = Extent { length: HEADER.len() as u64, ..Extent::NONE };

    fn add(&mut self, record: &Record) {
        self.length += record.line().len() as u64 + 1;
        self.records += 1;
        self.oldest_ms = self.oldest_ms.min(record.key.unix_ms);
    }
}

impl HistoryFile {
    /// Passes each intact record to `visit`. A damaged file is set aside.
    pub(super) fn load(path: PathBuf, visit: impl FnMut(Record)) -> io::Result<Self> {
        let extent = match open(&path) {
            Ok(file) => read(BufReader::new(file), visit)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Extent::NONE),
            Err(error) => return Err(error),
        };
        if extent.is_none() {
            let outcome = set_aside(&path);
            tracing::warn!(target: LOG_TARGET, file = %path.display(), outcome, "ignoring damaged lines in the history");
        }
        Ok(HistoryFile { watched: WatchedFile::new(path), extent: extent.unwrap_or(Extent::NONE) })
    }

    /// Whether the file has all records that were loaded or written.
    pub(super) fn is_intact(&self) -> bool {
        self.extent.length > 0 && !self.watched.is_lost()
    }

    /// Whether the file has expired records, or many more than the `retained` ones.
    pub(super) fn needs_compaction(&self, retained: usize, now_ms: u64) -> bool {
        self.extent.oldest_ms < expiry_cutoff(now_ms)
            || self.extent.records > retained + MAX_SURPLUS_LINES
    }

    /// Whether a record expired over two days ago, which takes a jump of the date or a long downtime.
    pub(super) fn has_overdue_records(&self, now_ms: u64) -> bool {
        self.extent.oldest_ms < expiry_cutoff(now_ms).saturating_sub(2 * DAY_MS)
    }

    /// Adds `records` to an intact file. After a failure, the same records can be added again.
    pub(super) fn append(&mut self, records: &[Record]) -> io::Result<()> {
        let write = || {
            let file = File::options().append(true).open(self.watched.path())?;
            // A crash or a full disk can leave an incomplete line behind.
            if file.metadata()?.len() > self.extent.length {
                file.set_len(self.extent.length)?;
            }
            write_lines(&file, "", records)?;
            file.sync_data()
        };
        let result = write();
        self.watched.record_write();
        result?;
        records.iter().for_each(|record| self.extent.add(record));
        Ok(())
    }

    /// Replaces the file with `records`, or removes it if there are none.
    pub(super) fn replace(&mut self, records: &[Record]) -> io::Result<()> {
        let path = self.watched.path();
        if records.is_empty() {
            if path.exists() {
                fs::remove_file(path)?;
            }
            self.extent = Extent::NONE;
            return Ok(());
        }
        create_dir(path.parent().unwrap_or(Path::new(".")))?;
        let temp_path = path.with_added_extension("new");
        whole_file::replace_with(&temp_path, path, Access::PRIVATE, |file| encode(file, records))?;
        self.watched.record_write();
        self.extent = Extent::HEADER;
        records.iter().for_each(|record| self.extent.add(record));
        Ok(())
    }
}

/// Writes a complete file.
pub(crate) fn encode(output: impl Write, records: &[Record]) -> io::Result<()> {
    write_lines(output, HEADER, records)
}

/// Reads `bytes` as a history file, and encodes its intact records again. This is for the fuzzer.
pub fn reencode_history(bytes: &[u8]) -> Vec<u8> {
    let (mut records, mut encoded) = (Vec::new(), Vec::new());
    // Reading and writing memory cannot fail.
    let _ = read(bytes, |record| records.push(record));
    let _ = encode(&mut encoded, &records);
    encoded
}

fn write_lines(output: impl Write, prefix: &str, records: &[Record]) -> io::Result<()> {
    let mut output = BufWriter::with_capacity(64 << 10, output);
    output.write_all(prefix.as_bytes())?;
    records.iter().try_for_each(|record| writeln!(output, "{}", record.line()))?;
    output.flush()
}

/// Passes each intact record to `visit`. Returns `None` if the file is damaged. An incomplete last
/// line is no damage, because an interrupted write leaves one.
fn read(mut input: impl BufRead, mut visit: impl FnMut(Record)) -> io::Result<Option<Extent>> {
    let (mut extent, mut is_damaged, mut line) = (Extent::NONE, false, Vec::new());
    let mut is_incomplete = false;
    loop {
        line.clear();
        if input.by_ref().take(MAX_LINE_BYTES as u64 + 1).read_until(b'\n', &mut line)? == 0 {
            return Ok((!is_damaged && extent.length > 0).then_some(extent));
        }
        let Some(text) = line.strip_suffix(b"\n") else {
            is_incomplete = true;
            continue;
        };
        // If an incomplete line is not the last one, it exceeds the maximum length.
        is_damaged |= is_incomplete;
        if extent.length == 0 && line == HEADER.as_bytes() {
            extent = Extent::HEADER;
            continue;
        }
        let record = str::from_utf8(text).ok().and_then(Record::parse);
        is_damaged |= record.is_none() || extent.length == 0;
        if let Some(record) = record {
            extent.add(&record);
            visit(record);
        }
    }
}
