//! Backups of a cluster. A running node writes an archive into `state_dir`, from where
//! `tidegate backup` takes it. The admin API only starts the work, so reading the secrets in an
//! archive requires the same access to the host as reading the files that they come from.

mod archive;
mod collector;
mod contents;
mod jobs;
mod last_backup;
mod local_files;
mod manifest;
mod usage;

pub use archive::{has_backup_header, read_manifest};
pub(crate) use collector::Collector;
pub use contents::Contents;
pub(crate) use jobs::BackupJobs;
pub(crate) use last_backup::LastBackup;
pub use manifest::{Manifest, Secret};

pub use crate::storage::git_ignore::exclude_state;
pub(crate) use usage::page_for_peer;
