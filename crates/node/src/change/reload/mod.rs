//! Reads the configuration, or only the files that it references, again.

mod config_file;
mod referenced_files;
mod rereads;
mod saved_lists;

pub(crate) use self::config_file::Reloader;
pub(crate) use self::referenced_files::FileRefresher;
pub(crate) use self::rereads::{FileSet, Rereads};
pub(crate) use self::saved_lists::SavedLists;

const LOG_TARGET: &str = "tidegate::node::reload";

/// The message for a reload of a configuration that came from a pipe.
pub(crate) const PIPE_RELOAD_ERROR: &str =
    "cannot reload a configuration that was read from standard input or a pipe";

/// The cause of a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// A command, which loads the files as they are.
    Requested,
    /// The node itself, a signal or `systemctl reload`, none of which may load a file that is being
    /// written or has been emptied. Log rotation and certificate renewals run at any time.
    Automatic,
}

/// The result of a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReloadOutcome {
    /// The new configuration is active.
    Applied,
    /// The file is equivalent to the running configuration.
    Unchanged,
    /// The file was rejected, and the previous configuration stays active.
    Rejected,
}

/// Logs each line of `errors` as a separate record.
fn log_error_lines(prefix: &str, errors: &str) {
    errors.lines().for_each(|error| tracing::error!(target: LOG_TARGET, "{prefix}: {error}"));
}
