//! Error handling for `accept`. An error that affects one connection is skipped. Resource
//! exhaustion is counted and pauses the listener.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};

use crate::descriptor_budget::{Purpose, check_room, record_opened};

/// The reason that a listener paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseCause {
    /// The process has used up its file descriptors (`EMFILE`), or its budget for clients.
    ProcessFiles,
    /// The system is out of file descriptors (`ENFILE`).
    SystemFiles,
    /// The kernel is out of socket buffers (`ENOBUFS`).
    Buffers,
    /// The kernel is out of memory (`ENOMEM`).
    Memory,
    /// The number of connections being set up has reached `max_handshakes`.
    Handshakes,
    /// An unexpected error. Pausing prevents a busy loop.
    Other,
}

const CAUSE_COUNT: usize = 6;

impl PauseCause {
    const ALL: [PauseCause; CAUSE_COUNT] = [
        PauseCause::ProcessFiles,
        PauseCause::SystemFiles,
        PauseCause::Buffers,
        PauseCause::Memory,
        PauseCause::Handshakes,
        PauseCause::Other,
    ];

    /// The length of a pause. New connections wait in the kernel's accept queue in the meantime.
    pub const WAIT: Duration = Duration::from_millis(50);

    /// Returns the metric label.
    pub fn label(self) -> &'static str {
        match self {
            PauseCause::ProcessFiles => "emfile",
            PauseCause::SystemFiles => "enfile",
            PauseCause::Buffers => "enobufs",
            PauseCause::Memory => "enomem",
            PauseCause::Handshakes => "max_handshakes",
            PauseCause::Other => "other",
        }
    }
}

/// Counts of pauses by cause.
#[derive(Debug, Default)]
pub struct Pauses([AtomicU64; CAUSE_COUNT]);

impl Pauses {
    /// Counts one pause.
    pub fn count(&self, cause: PauseCause) {
        self.0[cause as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Adds these counts to `total`, which has one entry for each label, in a fixed order.
    pub fn add_to(&self, total: &mut Vec<(&'static str, u64)>) {
        if total.is_empty() {
            total.extend(PauseCause::ALL.map(|cause| (cause.label(), 0)));
        }
        for ((_, sum), count) in total.iter_mut().zip(&self.0) {
            *sum += count.load(Ordering::Relaxed);
        }
    }
}

/// Accepts one connection if the descriptor budget has room for its `purpose`. Errors that affect only
/// a single pending connection are skipped.
///
/// # Errors
/// The caller should count the [`PauseCause`], wait for [`PauseCause::WAIT`] and try again.
pub fn poll_accept(
    listener: &TcpListener,
    cx: &mut Context<'_>,
    purpose: Purpose,
) -> Poll<Result<(TcpStream, SocketAddr), PauseCause>> {
    if check_room(purpose).is_err() {
        return Poll::Ready(Err(PauseCause::ProcessFiles));
    }
    loop {
        match listener.poll_accept(cx) {
            Poll::Ready(Ok(accepted)) => {
                record_opened(&accepted.0);
                return Poll::Ready(Ok(accepted));
            }
            Poll::Ready(Err(error)) => match pause(&error) {
                Some(cause) => return Poll::Ready(Err(cause)),
                None => continue,
            },
            Poll::Pending => return Poll::Pending,
        }
    }
}

/// Returns the reason to pause after a failed `accept`, or `None` if accept(2) attributes the error
/// to the pending connection.
pub fn pause(error: &io::Error) -> Option<PauseCause> {
    match error.raw_os_error() {
        Some(libc::EMFILE) => Some(PauseCause::ProcessFiles),
        Some(libc::ENFILE) => Some(PauseCause::SystemFiles),
        Some(libc::ENOBUFS) => Some(PauseCause::Buffers),
        Some(libc::ENOMEM) => Some(PauseCause::Memory),
        Some(
            libc::ECONNABORTED
            | libc::EINTR
            | libc::EPROTO
            | libc::EPERM
            | libc::ENETDOWN
            | libc::ENOPROTOOPT
            | libc::EHOSTDOWN
            | libc::ENONET
            | libc::EHOSTUNREACH
            | libc::EOPNOTSUPP
            | libc::ENETUNREACH
            | libc::ETIMEDOUT,
        ) => None,
        _ => Some(PauseCause::Other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_per_connection_errors_are_skipped() {
        let cause_for = |code| pause(&io::Error::from_raw_os_error(code));
        assert_eq!(cause_for(libc::EMFILE), Some(PauseCause::ProcessFiles));
        assert_eq!(cause_for(libc::ENOBUFS), Some(PauseCause::Buffers));
        assert_eq!(cause_for(libc::ECONNABORTED), None);
        assert_eq!(
            cause_for(libc::EBADF),
            Some(PauseCause::Other),
            "an unknown error must pause the listener"
        );
    }

    #[test]
    fn pauses_are_summed_by_cause() {
        let (first, second) = (Pauses::default(), Pauses::default());
        first.count(PauseCause::ProcessFiles);
        second.count(PauseCause::ProcessFiles);
        second.count(PauseCause::Memory);
        let mut total = Vec::new();
        first.add_to(&mut total);
        second.add_to(&mut total);
        assert_eq!(total[0], ("emfile", 2));
        assert_eq!(total[3], ("enomem", 1));
    }
}
