//! Decides whether a changed file is complete.

use std::fmt;
use std::time::Duration;

use super::events::Step;

/// How long a file must stay unchanged if nothing shows whether its writer has finished.
pub(super) const QUIET_PERIOD: Duration = Duration::from_secs(10);

/// The facts about a file whose content differs from the last accepted version.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    pub(super) change: Change,
    pub(super) is_empty: bool,
    pub(super) unchanged_for: Duration,
    /// The kernel's exact response, if this process may query it.
    pub(super) has_writer: Option<bool>,
    /// Whether the file system is local, so that every writer causes a close event.
    pub(super) is_local: bool,
    pub(super) last_step: Option<Step>,
    /// Whether a reader or writer seems to have the file open.
    pub(super) is_open: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// No version of the file has been accepted yet.
    New,
    InPlace,
    /// The path leads to another inode.
    Replaced,
}

/// Why a file is not loaded yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delay {
    OpenWriter,
    UnknownWriter,
}

impl Evidence {
    /// Returns `None` if the file may be loaded.
    pub(super) fn delay(&self) -> Option<Delay> {
        let is_doubtful = match (self.last_step, self.has_writer) {
            // A rename publishes the content, even if the writer keeps its descriptor.
            (Some(Step::Renamed), _) | (_, Some(false)) => false,
            (_, Some(true)) => return Some(Delay::OpenWriter),
            // A file that has content without a write is a link, for which no close follows.
            (Some(Step::Created), None) if !self.is_empty => false,
            (Some(Step::Created | Step::Modified), None) => {
                if self.is_local || self.is_open {
                    return Some(Delay::OpenWriter);
                }
                // Docker Desktop forwards the host's writes to a shared folder, but not its closes.
                true
            }
            // The next command of a script may have opened the file to append to it.
            (Some(Step::Closed), None) => self.is_open,
            (None, None) => match self.change {
                // The file may be in a directory that was not watched when its writer opened it.
                Change::New | Change::Replaced => self.is_empty,
                Change::InPlace => true,
            },
        };
        (is_doubtful && self.unchanged_for < QUIET_PERIOD).then_some(Delay::UnknownWriter)
    }
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Delay::OpenWriter => f.write_str("is open for writing"),
            Delay::UnknownWriter => {
                write!(f, "was written less than {} s ago", QUIET_PERIOD.as_secs())
            }
        }
    }
}
