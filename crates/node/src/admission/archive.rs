//! Keeps the state of previous clusters in `other-clusters/`, and restores it if the node returns.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::state::StateDir;

use super::record::OwnerRecord;
use crate::storage::registry::{ITEMS, Item, LOCK, OTHER_CLUSTERS, REVISION_MARKER, Scope};

const LOG_TARGET: &str = "tidegate::node::state_owner::archive";

/// Whether a member of a cluster has used `dir`.
pub(super) fn has_state(dir: &Path) -> bool {
    ITEMS.iter().any(|item| item.scope == Scope::Membership && item.path(dir).exists())
        && !StateDir::has_never_joined(dir)
}

/// Whether `dir` has anything that [`set_aside`] would move.
pub(super) fn has_cluster_items(dir: &Path) -> bool {
    cluster_items().any(|item| item.path(dir).exists())
}

/// Estimates when a node first used `dir`, in Unix milliseconds. The lock file is never modified.
pub(super) fn first_use_ms(dir: &Path) -> Option<u64> {
    let files = cluster_items().chain([&LOCK]).filter_map(|item| item.path(dir).metadata().ok());
    let oldest = files.map(|file| file.mtime() * 1000 + file.mtime_nsec() / 1_000_000).min()?;
    u64::try_from(oldest).ok()
}

/// Where the state of `owner` is kept while the node is in another cluster.
pub(super) fn path(dir: &Path, owner: &OwnerRecord) -> PathBuf {
    OTHER_CLUSTERS.path(dir).join(owner.credentials_id())
}

/// Archives the state of `previous`, and records the `next` owner.
pub(super) fn set_aside(
    dir: &Path,
    previous: Option<&OwnerRecord>,
    next: &OwnerRecord,
    needs_revision: bool,
) -> io::Result<()> {
    let archive = match previous.filter(|previous| !previous.has_credentials_of(next)) {
        Some(previous) => path(dir, previous),
        // No settings identify that cluster, so its state is never restored automatically.
        None => OTHER_CLUSTERS.path(dir).join(format!("unknown-{}", next.since_ms)),
    };
    let had_revision = REVISION_MARKER.path(dir).exists();
    DirBuilder::new().recursive(true).mode(0o700).create(&archive)?;
    move_state(dir, &archive, OnConflict::Replace)?;
    // With no rules to replace its revision, the node must not report that it is ready.
    if had_revision && needs_revision && !REVISION_MARKER.path(&path(dir, next)).exists() {
        whole_file::create(&REVISION_MARKER.path(dir), &[], Access::PRIVATE)?;
    }
    tracing::warn!(
        target: LOG_TARGET, moved_to = %archive.display(),
        "the stored rules, overrides, usage and certificates belong to another cluster and are not \
         used"
    );
    next.write(dir)
}

/// Restores any archived state of `owner`. The next start completes an interrupted attempt.
pub(super) fn restore(dir: &Path, owner: &OwnerRecord) -> io::Result<()> {
    let archive = path(dir, owner);
    if archive.exists() {
        move_state(&archive, dir, OnConflict::Skip)?;
        // This fails if the archive still has files that newer ones have superseded.
        if fs::remove_dir(&archive).is_ok() {
            tracing::info!(target: LOG_TARGET, label = owner.label, "restored the earlier state of this cluster");
        }
    }
    Ok(())
}

/// Renames the archive of `owner`, so that it is never restored automatically.
pub(super) fn abandon(dir: &Path, owner: &OwnerRecord) -> io::Result<()> {
    let abandoned = OTHER_CLUSTERS.path(dir).join(format!("abandoned-{}", owner.since_ms));
    fs::rename(path(dir, owner), abandoned)?;
    File::open(OTHER_CLUSTERS.path(dir))?.sync_all()
}

/// How [`move_state`] treats a name that the destination already has.
#[derive(Clone, Copy, PartialEq)]
enum OnConflict {
    Replace,
    Skip,
}

/// Moves the cluster state durably.
fn move_state(from: &Path, to: &Path, on_conflict: OnConflict) -> io::Result<()> {
    for item in cluster_items() {
        let (source, target) = (item.path(from), item.path(to));
        if source.try_exists()? && (on_conflict == OnConflict::Replace || !target.try_exists()?) {
            if target.is_dir() {
                fs::remove_dir_all(&target)?;
            }
            fs::rename(source, target)?;
        }
    }
    [to, from].into_iter().try_for_each(|dir| File::open(dir)?.sync_all())
}

fn cluster_items() -> impl Iterator<Item = &'static Item> {
    ITEMS.iter().filter(|item| item.scope != Scope::Host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(label: &str) -> OwnerRecord {
        OwnerRecord { label: label.to_owned(), ..OwnerRecord::default() }
    }

    fn switch(dir: &Path, previous: &OwnerRecord, next: &OwnerRecord) -> io::Result<()> {
        set_aside(dir, Some(previous), next, false)?;
        restore(dir, next)
    }

    #[test]
    fn leftover_archive_never_replaces_current_state() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (dir, a) = (temp_dir.path(), owner("a"));
        for (parent, text) in [(path(dir, &a), "old"), (dir.to_owned(), "current")] {
            fs::create_dir_all(parent.join("acme")).unwrap();
            fs::write(parent.join("acme/record"), text).unwrap();
        }
        restore(dir, &a).unwrap();
        assert_eq!(fs::read_to_string(dir.join("acme/record")).unwrap(), "current");
    }

    #[test]
    fn each_cluster_gets_its_own_state_back() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (dir, a, b) = (temp_dir.path(), owner("a"), owner("b"));
        let read = |item: &Item| Some((item.name, fs::read_to_string(item.path(dir)).ok()?));
        let contents = || Vec::from_iter(cluster_items().filter_map(read));
        cluster_items().for_each(|item| fs::write(item.path(dir), "a").unwrap());
        let state_of_a = contents();
        switch(dir, &a, &b).unwrap();
        assert_eq!((contents(), OwnerRecord::read(dir)), (Default::default(), Some(b.clone())));
        fs::write(dir.join("usage.bin"), "b").unwrap();
        switch(dir, &b, &a).unwrap();
        assert_eq!(contents(), state_of_a);
        switch(dir, &a, &b).unwrap();
        assert_eq!(contents(), [("usage.bin", "b".to_owned())]);
    }
}
