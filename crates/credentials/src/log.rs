//! All entries that a process knows. Entries wait in memory until they are saved, so a node with a
//! full or hanging disk still applies revocations and passes them on.

use crate::entry::{Entry, Heads};

/// The size at which a batch of entries ends. Small in unit tests, so that they need several batches.
pub(crate) const BATCH_BYTES: usize = if cfg!(test) { 1 << 10 } else { 512 << 10 };

#[derive(Default)]
pub(crate) struct Log {
    /// Includes the unsaved entries.
    heads: Heads,
    saved: Heads,
    unsaved: Vec<Entry>,
}

impl Log {
    pub(crate) fn heads(&self) -> &Heads {
        &self.heads
    }

    pub(crate) fn saved(&self) -> &Heads {
        &self.saved
    }

    pub(crate) fn unsaved(&self) -> &[Entry] {
        &self.unsaved
    }

    /// Adds `entry` and returns it, unless it is known or would leave a gap.
    pub(crate) fn add(&mut self, entry: Entry) -> Option<&Entry> {
        if !self.heads.advance(&entry) {
            return None;
        }
        self.unsaved.push(entry);
        self.unsaved.last()
    }

    /// Records that the file has `entries`, whichever process has written them.
    pub(crate) fn mark_saved(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.saved.advance(entry);
            self.heads.advance(entry);
        }
        self.unsaved.retain(|entry| entry.number > self.saved.get(entry.origin));
        self.unsaved.shrink_to_fit();
    }

    /// Records that the file, which had `entries`, is gone.
    pub(crate) fn mark_lost(&mut self, entries: Vec<Entry>) {
        self.unsaved.splice(..0, entries);
        self.saved = Heads::default();
    }

    /// Returns the next batch for a peer that has the entries up to `after`, or `None` if that
    /// batch is in the file.
    pub(crate) fn batch_after(&self, after: &Heads) -> Option<Vec<Entry>> {
        if !after.covers(&self.saved) {
            return None;
        }
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in self.unsaved.iter().filter(|entry| entry.number > after.get(entry.origin)) {
            entries.push(entry.clone());
            bytes += entry.size();
            if bytes > BATCH_BYTES {
                break;
            }
        }
        Some(entries)
    }
}
