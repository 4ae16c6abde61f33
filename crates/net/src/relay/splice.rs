//! Zero-copy transfer between sockets, using `splice(2)` through a pipe.
//!
//! Pipes are scarce. Each uses two file descriptors, and an unprivileged user has a page quota for
//! all pipes (`pipe-user-pages-soft`), beyond which new pipes are limited to two pages. Each thread
//! therefore pools a few pipes, lends them out only while they contain data, and opens at most
//! `max_open_pipes`. A relay that gets no pipe copies instead.

use std::cell::RefCell;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsRawFd, RawFd};
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tokio::net::TcpStream;

use crate::descriptor_budget::{Purpose, check_room};
use crate::descriptors::descriptor_limit;

/// Requested pipe size in bytes. 64 pages match one socket read during a bulk transfer.
pub(super) const PIPE_SIZE: usize = 256 * 1024;
/// A smaller pipe is slower than copying.
const MIN_PIPE_SIZE: usize = 64 * 1024;
/// Maximum number of pipes per thread.
const MAX_OPEN_PIPES: u64 = 128;
/// A thread may open one pipe for this many descriptors of the process's limit.
const DESCRIPTORS_PER_PIPE: u64 = 256;
/// Maximum number of empty pipes kept for reuse.
const MAX_SPARE_PIPES: usize = 8;

/// A pipe and the number of bytes in it.
pub(super) struct Pipe {
    read: PipeReader,
    write: PipeWriter,
    buffered: usize,
    /// The [`Pool::open`] counter of the thread that owns this pipe.
    open_count: Arc<AtomicUsize>,
}

struct Pool {
    spare: Vec<Pipe>,
    /// The number of spare and lent pipes. Pipes share this counter, because a relay can move to
    /// another thread while it holds one.
    open: Arc<AtomicUsize>,
    /// Whether the kernel or a sandbox has rejected `splice`.
    unsupported: bool,
    max_open: usize,
}

impl Default for Pool {
    fn default() -> Self {
        let max_open = max_open_pipes(descriptor_limit().map_or(0, |limit| limit.rlim_cur));
        Pool { spare: Vec::new(), open: Arc::default(), unsupported: false, max_open }
    }
}

impl Pool {
    fn is_full(&self) -> bool {
        self.open.load(Relaxed) >= self.max_open
    }
}

thread_local! {
    static POOL: RefCell<Pool> = RefCell::default();
}

/// Takes an empty pipe from this thread's pool. Returns `None` if none is available.
pub(super) fn acquire() -> Option<Pipe> {
    POOL.with_borrow_mut(|pool| {
        if let Some(pipe) = pool.spare.pop() {
            return Some(pipe);
        }
        if pool.unsupported || pool.is_full() {
            return None;
        }
        Pipe::open(&pool.open)
    })
}

/// Returns an empty pipe to this thread's pool. It may come from another thread.
pub(super) fn release(mut pipe: Pipe) {
    debug_assert_eq!(pipe.buffered, 0, "bytes of one connection must never reach another");
    POOL.with_borrow_mut(|pool| {
        if pool.spare.len() < MAX_SPARE_PIPES && !pool.unsupported && pipe.transfer_to(pool) {
            pool.spare.push(pipe);
        }
    });
}

/// Whether the read that failed with `error` must copy instead. If `splice` is unavailable, this
/// thread stops using it.
pub(super) fn requires_copy(error: &io::Error) -> bool {
    let unsupported = matches!(
        error.raw_os_error(),
        Some(libc::EINVAL | libc::ENOSYS | libc::EPERM | libc::EOPNOTSUPP)
    );
    if unsupported {
        POOL.with_borrow_mut(|pool| pool.unsupported = true);
    }
    unsupported || error.kind() == io::ErrorKind::Unsupported
}

impl Pipe {
    fn open(open_count: &Arc<AtomicUsize>) -> Option<Pipe> {
        check_room(Purpose::Client).ok()?;
        let (read, write) = io::pipe().ok()?;
        let fd = write.as_raw_fd();
        // Ignore EPERM from the user's soft limit, and check the resulting size instead.
        // SAFETY: these commands take no pointers, and `fd` is open during the calls.
        let size = unsafe {
            libc::fcntl(fd, libc::F_SETPIPE_SZ, PIPE_SIZE as libc::c_int);
            libc::fcntl(fd, libc::F_GETPIPE_SZ)
        };
        let is_large_enough = usize::try_from(size).is_ok_and(|size| size >= MIN_PIPE_SIZE);
        is_large_enough.then(|| {
            open_count.fetch_add(1, Relaxed);
            Pipe { read, write, buffered: 0, open_count: Arc::clone(open_count) }
        })
    }

    /// Moves this pipe from its previous thread's count of open pipes to the count of `pool`.
    /// Returns `false` if `pool` is already at its limit.
    fn transfer_to(&mut self, pool: &Pool) -> bool {
        let open_count = &pool.open;
        if Arc::ptr_eq(&self.open_count, open_count) {
            return true;
        }
        if pool.is_full() {
            return false;
        }
        open_count.fetch_add(1, Relaxed);
        std::mem::replace(&mut self.open_count, Arc::clone(open_count)).fetch_sub(1, Relaxed);
        true
    }

    /// Returns the number of bytes in the pipe.
    pub(super) fn buffered(&self) -> usize {
        self.buffered
    }

    /// Moves up to `max_len` bytes from the socket into the pipe, and returns 0 at EOF. The pipe must
    /// be empty, so that `WouldBlock` can only refer to the socket.
    pub(super) fn fill_from(&mut self, from: &TcpStream, max_len: usize) -> io::Result<usize> {
        let result = splice(from.as_raw_fd(), self.write.as_raw_fd(), max_len);
        // `splice` cannot pass a TCP urgent byte. It reports EOF or `WouldBlock` although data follows.
        let is_empty = matches!(
            result.as_ref().map_err(io::Error::kind),
            Ok(0) | Err(io::ErrorKind::WouldBlock)
        );
        if is_empty && sockatmark(from.as_raw_fd()) == 1 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let transferred = result?;
        self.buffered += transferred;
        Ok(transferred)
    }

    /// Moves as much of the pipe's content as possible into the socket.
    pub(super) fn drain_to(&mut self, to: &TcpStream) -> io::Result<usize> {
        let transferred = splice(self.read.as_raw_fd(), to.as_raw_fd(), self.buffered)?;
        if transferred == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.buffered -= transferred;
        Ok(transferred)
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.open_count.fetch_sub(1, Relaxed);
    }
}

/// Returns the number of pipes that one thread may open. Connection limits do not count pipes, so
/// the pipes of slow clients must take only a small share of the `descriptors`.
fn max_open_pipes(descriptors: u64) -> usize {
    (descriptors / DESCRIPTORS_PER_PIPE).clamp(1, MAX_OPEN_PIPES) as usize
}

// SAFETY: this is the POSIX signature, and the function accepts any descriptor.
unsafe extern "C" {
    safe fn sockatmark(socket: RawFd) -> libc::c_int;
}

fn splice(from: RawFd, to: RawFd, max_len: usize) -> io::Result<usize> {
    // SAFETY: both descriptors are open during the call, and the offsets are null, as pipes and
    // sockets require. No process memory is accessed.
    let transferred = unsafe {
        libc::splice(
            from,
            ptr::null_mut(),
            to,
            ptr::null_mut(),
            max_len,
            libc::SPLICE_F_MOVE | libc::SPLICE_F_NONBLOCK,
        )
    };
    usize::try_from(transferred).map_err(|_| io::Error::last_os_error())
}

/// Returns the number of open pipes and of spare pipes on this thread.
#[cfg(any(test, feature = "testing"))]
pub fn open_and_spare_counts() -> (usize, usize) {
    POOL.with_borrow(|pool| (pool.open.load(Relaxed), pool.spare.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipes_take_a_small_share_of_the_descriptor_limit() {
        assert_eq!([100, 1024, 20_000, u64::MAX].map(max_open_pipes), [1, 4, 78, 128]);
        POOL.with_borrow_mut(|pool| pool.max_open = 2);
        let mut pipes: Vec<_> = std::iter::from_fn(acquire).collect();
        assert_eq!(pipes.len(), 2);
        pipes.pop();
        assert!(acquire().is_some(), "a closed pipe must not count");
    }
}
