//! The fingerprints of the keys that `tidegate keys rotate` has retired. They are part of the keyring,
//! so exports, backups and joining nodes receive them too.

use serde::{Deserialize, Serialize};
use tidegate_base::common::id::stable_hash;

/// Maximum number of remembered keys. It keeps a key file within its size limit.
const MAX_RECORDS: usize = 1000;

/// One record per key, oldest first. The names are a wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retirements(Vec<Record>);

/// Identifies a key by a hash of its cookie secret, which is all that 0.5.0 keeps of a retired key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint(u64);

/// How often a key has been retired or reinstated. The higher version wins, so an old file cannot
/// undo either change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Version(u16);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    key: Fingerprint,
    version: Version,
}

impl Fingerprint {
    pub(super) fn of(cookie_secret: &[u8]) -> Self {
        Fingerprint(stable_hash(0, cookie_secret))
    }
}

impl Version {
    pub(super) fn is_retired(self) -> bool {
        self.0 % 2 == 1
    }
}

impl Retirements {
    /// Whether no key has ever been retired.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn version(&self, key: Fingerprint) -> Version {
        let record = self.0.iter().find(|record| record.key == key);
        record.map(|record| record.version).unwrap_or_default()
    }

    /// Retires or reinstates `key`. A full list loses its oldest record.
    pub(super) fn set_retired(&mut self, key: Fingerprint, is_retired: bool) {
        let version = self.version(key);
        if version.is_retired() != is_retired {
            self.append(Record { key, version: Version(version.0.saturating_add(1)) });
        }
    }

    /// Retires `key`, unless it has a record already.
    pub(super) fn retire_if_unknown(&mut self, key: Fingerprint) {
        self.merge_record(Record { key, version: Version(1) });
    }

    /// Takes the higher version of each key. Unknown keys count as the oldest.
    pub(super) fn merge(&mut self, other: &Retirements) {
        for record in other.0.iter().rev() {
            self.merge_record(*record);
        }
    }

    /// Adds the fields of a `# history` line. A line with other text is an ordinary comment.
    pub(super) fn parse_record(&mut self, key: &str, version: &str) {
        if let (Ok(key), Ok(version)) = (u64::from_str_radix(key, 16), version.parse()) {
            self.append(Record { key: Fingerprint(key), version: Version(version) });
        }
    }

    pub(super) fn to_text(&self) -> String {
        let mut text = String::new();
        for Record { key, version } in &self.0 {
            text += &format!("# history {:016x} {}\n", key.0, version.0);
        }
        text
    }

    fn append(&mut self, record: Record) {
        self.0.retain(|known| known.key != record.key);
        if self.0.len() >= MAX_RECORDS {
            self.0.remove(0);
        }
        self.0.push(record);
    }

    fn merge_record(&mut self, record: Record) {
        if let Some(known) = self.0.iter_mut().find(|known| known.key == record.key) {
            known.version = known.version.max(record.version);
        } else if self.0.len() < MAX_RECORDS {
            self.0.insert(0, record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_list_keeps_the_newest_keys_and_fits_into_a_key_file() {
        let mut list = Retirements::default();
        list.set_retired(Fingerprint(0), true);
        let early = list.clone();
        for key in 1..=MAX_RECORDS as u64 {
            list.set_retired(Fingerprint(key), true);
        }
        list.merge(&early);
        let retired = [0, 1, 1000].map(|key| list.version(Fingerprint(key)).is_retired());
        assert_eq!(retired, [false, true, true]);
        assert!(list.to_text().len() < 32 << 10);
    }
}
