//! Reads the files of a running plan again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use tidegate_base::common::file::{FileExpiry, ReadFailures};
use tidegate_base::common::time;
use tidegate_net::tls::MaterialError;

use super::expiry::GRACE;
use super::kinds::{FileError, FileKind, kind_of};
use super::material::{Material, update_material};
use super::network_uses::update_networks;
use super::saved_copies::Originals;
use super::{FileCache, emptied, file_error, reload};
use crate::error::{Problem, TRANSIENT_HINT};
use crate::plan::Plan;
use crate::plan::digest::with_files;
use crate::watch::fingerprints::FileFingerprints;
use crate::watch::writes::WriteMonitor;

const ALL_KINDS: [FileKind; 4] =
    [FileKind::Credentials, FileKind::Overrides, FileKind::Networks, FileKind::GeoIp];

/// The result of [`Plan::refresh_files`].
pub struct Refresh {
    /// The plan with the current content of all valid files.
    pub plan: Plan,
    /// The groups in which some content has changed.
    pub changed: Vec<FileKind>,
    /// One error for each unusable file, ordered by group, and a last one for all transient errors.
    pub errors: Vec<FileError>,
    /// Whether a file could not be read, so that another refresh may succeed although no file changes.
    pub has_unread_files: bool,
}

/// The findings of a [`WriteMonitor`] about the files of an automatic refresh.
#[derive(Clone, Default)]
struct Writes {
    incomplete: BTreeSet<PathBuf>,
    in_place: BTreeSet<PathBuf>,
}

impl Plan {
    /// Reads the referenced files again. An unusable file keeps its previous content and does not
    /// hold back the others, which may contain revocations. The credentials in such a file expire after a
    /// grace period. A transient error, such as a lack of file descriptors, makes no file unusable.
    pub fn refresh_files(&self) -> Refresh {
        self.refresh_readable(&Writes::default())
    }

    /// Like [`Plan::refresh_files`], but a file that is being written keeps its previous content, and
    /// so do the other files of its certificate. A list that has been emptied in place keeps its entries.
    pub fn refresh_complete_files(&self, writes: &WriteMonitor) -> Refresh {
        let files = FileFingerprints::of(self.refreshed_files().into_keys());
        let mut seen =
            Writes { incomplete: writes.incomplete(time::now(), &files), ..Writes::default() };
        loop {
            seen.in_place = writes.written_in_place();
            let refresh = self.refresh_readable(&seen);
            // A writer may have started during the refresh.
            let incomplete = writes.incomplete(time::now(), &files);
            if incomplete.is_subset(&seen.incomplete) && writes.written_in_place() == seen.in_place
            {
                return refresh;
            }
            seen.incomplete.extend(incomplete);
        }
    }

    /// Refreshes all files but those with a transient error, which are skipped like incomplete ones.
    fn refresh_readable(&self, writes: &Writes) -> Refresh {
        let (mut writes, mut unread) = (writes.clone(), BTreeMap::new());
        loop {
            let (mut refresh, failures) =
                ReadFailures::during(|| self.refresh(&ALL_KINDS, GRACE, &writes));
            let is_final = failures.transient.keys().all(|file| unread.contains_key(file));
            if is_final {
                refresh.has_unread_files = !unread.is_empty() || !failures.is_empty();
                refresh.errors.extend(unread_error(&unread));
                return refresh;
            }
            // The readers have treated these files as unusable, so their result is discarded.
            writes.incomplete.extend(failures.transient.keys().cloned());
            unread.extend(failures.transient);
        }
    }

    fn refresh(&self, kinds: &[FileKind], grace: Duration, writes: &Writes) -> Refresh {
        let (expiry, originals) = (self.expiry_after(grace), Originals::of(self));
        let mut refresh = Refresh {
            plan: self.clone(),
            changed: Vec::new(),
            errors: Vec::new(),
            has_unread_files: false,
        };
        for &kind in kinds {
            let mut plan = refresh.plan.clone();
            let errors = reload_kind(&mut plan, kind, &originals, expiry, &writes.incomplete);
            let errors =
                errors.into_iter().map(|error| FileError { kind, error, is_emptied: false });
            refresh.errors.extend(errors);
            // The limits are unchanged, so their previous overrides fit.
            let (emptied, _) = emptied::keep(&mut plan, self, &writes.in_place, expiry);
            refresh.errors.extend(emptied);
            if plan != refresh.plan {
                refresh.changed.push(kind);
            }
            refresh.plan = plan;
        }
        refresh
    }

    /// Whether this plan uses the previous content of a GeoIP file, because the file was unusable.
    pub fn has_broken_geoip_file(&self) -> bool {
        self.geoip_files.iter().any(|file| file.problem.is_some())
    }

    /// Like [`Plan::refresh_files`], for a plan that is not running. The credentials of an unusable
    /// file expire immediately, because they may be long outdated. The GeoIP databases are skipped,
    /// because they are slow to index and are shared with the running plan.
    pub fn reload_material(&self) -> (Plan, Vec<MaterialError>) {
        let kinds = [FileKind::Credentials, FileKind::Overrides, FileKind::Networks];
        let Refresh { plan, errors, .. } = self.refresh(&kinds, Duration::ZERO, &Writes::default());
        (plan, errors.into_iter().map(|file| file.error).collect())
    }
}

/// One error for all `unread` files, because a shortage affects thousands of them alike.
fn unread_error(unread: &BTreeMap<PathBuf, String>) -> Option<FileError> {
    let (file, error) = unread.first_key_value()?;
    let others = match unread.len() - 1 {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    let message = format!("{}{others} cannot be read: {error}", file.display());
    let error = file_error(Problem::new(message, TRANSIENT_HINT));
    Some(FileError { kind: FileKind::Credentials, error, is_emptied: false })
}

/// Updates `plan` from the files of one group other than `skipped`, and returns their errors.
fn reload_kind(
    plan: &mut Plan,
    kind: FileKind,
    originals: &Originals<'_>,
    expiry: FileExpiry,
    skipped: &BTreeSet<PathBuf>,
) -> Vec<MaterialError> {
    let mut cache = FileCache::default();
    let mut errors = Vec::new();
    let visit = |material: Material<'_>| {
        if kind_of(&material) == kind
            && !material.files().iter().any(|file| skipped.contains(&originals.path(file)))
            && let Err(error) = reload(material, originals, &mut cache, expiry)
            && !errors.contains(&error)
        {
            errors.push(error);
        }
    };
    match kind {
        FileKind::Credentials => {
            update_material(plan, visit);
            errors.extend(plan.node.admin.reload_tokens(skipped).into_iter().map(file_error));
        }
        FileKind::Overrides => {
            update_material(plan, visit);
            plan.digest = with_files(plan);
        }
        FileKind::Networks => update_networks(plan, visit),
        FileKind::GeoIp => {
            for file in &mut plan.node.geoip_files {
                if !skipped.contains(&file.path) {
                    file.refresh();
                }
                errors.extend(file.problem.clone().map(file_error));
            }
            // Both attributes can come from one file.
            errors.dedup();
        }
    }
    errors
}
