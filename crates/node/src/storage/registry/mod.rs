//! Declares every item of `state_dir`. Repairs, damage reports, moves to another cluster and
//! backups all follow these declarations, so a new file needs an entry in [`ITEMS`].

mod items;

use std::path::{Path, PathBuf};

pub use self::items::*;

/// A file or directory at the top level of `state_dir`. Any item may contain secrets, so only the
/// owner may have access to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item {
    /// The name in `state_dir`.
    pub name: &'static str,
    /// Describes the contents in messages, as in "the revoked API keys".
    pub contents: &'static str,
    /// The policy for a host that moves to another cluster.
    pub scope: Scope,
    /// The policy for an item that is deleted while the node runs.
    pub repair: Repair,
    /// The policy for an item that is unreadable at startup.
    pub damage: Damage,
    /// How the item enters a backup.
    pub backup: Backup,
}

/// The owner of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The item stays in place when the host moves to another cluster.
    Host,
    /// The item is archived when the host moves, and restored if the host returns.
    Cluster,
    /// Like `Cluster`. In addition, the item is evidence that the host has been in a cluster.
    Membership,
}

/// The component that writes a lost item again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    /// The monitor of `state_dir` notices the loss, and the item's `StateFile` writes it.
    Monitor,
    /// The item's store has its own writer, which checks the files.
    Store,
    /// The running node does not restore the item.
    Never,
}

/// The treatment of an unreadable item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// The node can do without the contents or obtain them again, so it overwrites the item.
    Discard,
    /// The file is renamed to `NAME.damaged-TIME`, and is reported until the operator deletes it.
    SetAside,
    /// The item's store reports a problem until it has recovered the contents.
    ReportUntilRecovered,
}

/// The place of an item in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backup {
    /// The files are replaced atomically, so they can be copied while the node runs.
    Copy {
        /// The entries of a directory that must not be restored.
        except: &'static [&'static str],
    },
    /// The contents belong in a backup, but a plain copy would be inconsistent, incomplete or tied
    /// to this node.
    Export,
    /// The item is a cache, or describes hosts that a restored cluster does not have.
    Omit,
}

/// The meaning of a name in `state_dir`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// The item itself.
    Current(&'static Item),
    /// An unfinished write: `NAME.new` or `NAME.PID.new`.
    Temporary(&'static Item),
    /// A file that was set aside: `NAME.damaged` or `NAME.damaged-TIME`.
    Damaged(&'static Item),
}

impl Item {
    /// The location of the item in `state_dir`.
    pub fn path(&self, state_dir: &Path) -> PathBuf {
        state_dir.join(self.name)
    }
}

/// Identifies a name at the top level of `state_dir`. Returns `None` for an undeclared name.
pub fn classify(name: &str) -> Option<Entry> {
    ITEMS.iter().find_map(|item| {
        let suffix = name.strip_prefix(item.name)?;
        if suffix.is_empty() {
            return Some(Entry::Current(item));
        }
        let suffix = suffix.strip_prefix('.')?;
        if suffix == "new" || suffix.strip_suffix(".new").is_some_and(is_number) {
            return Some(Entry::Temporary(item));
        }
        if suffix == "damaged" || suffix.strip_prefix("damaged-").is_some_and(is_number) {
            return Some(Entry::Damaged(item));
        }
        None
    })
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_belongs_to_one_item() {
        for item in ITEMS {
            for (suffix, expected) in [
                ("", Some(Entry::Current(item))),
                (".new", Some(Entry::Temporary(item))),
                (".42.new", Some(Entry::Temporary(item))),
                (".damaged", Some(Entry::Damaged(item))),
                (".damaged-17", Some(Entry::Damaged(item))),
                (".damaged-17.checked", None),
                (".bak", None),
                ("2", None),
            ] {
                assert_eq!(classify(&format!("{}{suffix}", item.name)), expected, "{suffix}");
            }
        }
    }
}
