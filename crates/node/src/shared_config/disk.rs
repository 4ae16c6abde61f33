//! The disk access of shared configuration. Its callers hold the reload lock or respond to a
//! coordinator, so a stalled disk must fail like a full one instead of blocking them.

use std::io;

use tidegate_cluster::state::DiskActivity;

use crate::storage::disk_queue::{DiskQueue, stall_error};

/// Separate queues keep a large bundle from delaying a vote, and let a node read a disk that
/// accepts no writes.
#[derive(Default)]
pub(super) struct RevisionDisk {
    reads: DiskQueue,
    writes: DiskQueue,
    votes: DiskQueue,
}

impl RevisionDisk {
    pub(super) async fn read<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        self.reads.run(operation).await
    }

    /// Changes the stored revisions or their extracted files.
    pub(super) async fn write<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.check_responsive()?;
        self.writes.run(operation).await?
    }

    /// Changes the acceptor's file. A vote that is stored after its timeout is safe, because its
    /// proposer cannot distinguish it from a vote whose response was lost.
    pub(super) async fn write_votes<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.check_responsive()?;
        self.votes.run(operation).await?
    }

    /// Fails while a write is stalled. A cleanup must not run then, because it could delete the
    /// bundle of a vote that is about to be stored.
    pub(super) fn check_responsive(&self) -> io::Result<()> {
        if self.writes.is_stalled() || self.votes.is_stalled() {
            Err(stall_error())
        } else {
            Ok(())
        }
    }

    pub(super) fn activities(&self) -> Vec<DiskActivity> {
        vec![self.reads.activity(), self.writes.activity(), self.votes.activity()]
    }
}
