//! Watches many sockets through a nested epoll instance, because the runtime would allocate 256
//! bytes for each socket.
//!
//! The nested instance costs one more system call per wakeup. A few busy sockets can therefore be
//! promoted, which registers them directly with the runtime. The nested instance still reports their
//! errors, because the runtime does not wake a reader for an error.

use std::collections::VecDeque;
use std::net::UdpSocket;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::task::{Context, Poll, Waker};
use std::{io, mem};

use libc::{EPOLL_CTL_ADD, EPOLL_CTL_DEL, EPOLL_CTL_MOD, EPOLLERR, EPOLLIN, c_int};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::check;
use super::wake_set::WakeSet;

/// Maximum number of sockets that the nested instance reports per call.
const MAX_EVENTS: usize = 64;
const MAX_PROMOTED: usize = 32;
/// The nested instance's index in the wake set. Lower indexes belong to the promoted sockets.
const NESTED: usize = MAX_PROMOTED;

/// Reports the sockets that have datagrams or errors.
#[derive(Debug)]
pub struct Poller {
    nested: Source,
    promoted: Vec<PromotedSocket>,
    wake_set: WakeSet,
    ready: VecDeque<RawFd>,
}

#[derive(Debug)]
struct PromotedSocket {
    fd: RawFd,
    /// A duplicate of `fd`, because the runtime needs a descriptor that the caller cannot close.
    source: Source,
    /// The socket was ready since the last [`Poller::demote_idle`].
    is_active: bool,
}

/// A descriptor that is registered with the runtime.
#[derive(Debug)]
struct Source {
    fd: AsyncFd<OwnedFd>,
    /// Input is left from an earlier event, which the runtime does not repeat.
    has_unread: bool,
}

impl Poller {
    /// Creates a poller on the current runtime.
    ///
    /// # Errors
    /// No descriptor is free.
    pub fn new() -> io::Result<Self> {
        // SAFETY: the call takes no pointers.
        let fd = check(unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) })?;
        // SAFETY: the descriptor is new, so nothing else owns it.
        let fd = unsafe { OwnedFd::from_raw_fd(fd as RawFd) };
        Ok(Poller {
            nested: Source::new(fd)?,
            promoted: Vec::new(),
            wake_set: WakeSet::new(NESTED + 1),
            ready: VecDeque::new(),
        })
    }

    /// Starts watching `socket` for datagrams and errors.
    ///
    /// # Errors
    /// The kernel is out of memory or of epoll watches.
    pub fn add(&self, socket: &UdpSocket) -> io::Result<()> {
        self.control(EPOLL_CTL_ADD, socket.as_raw_fd(), EPOLLIN)
    }

    /// Stops watching `socket`. Closing it is not enough while a duplicate exists.
    pub fn remove(&mut self, socket: &UdpSocket) {
        self.demote(socket);
        // The call fails only for a socket that is not watched.
        let _ = self.control(EPOLL_CTL_DEL, socket.as_raw_fd(), 0);
    }

    /// Queues the sockets that have datagrams or errors for [`Poller::next_ready`]. Returns whether
    /// to call again after reading them. Otherwise, the next event wakes the task.
    #[inline]
    pub fn collect_ready(&mut self, cx: &Context<'_>) -> bool {
        for index in self.wake_set.take(cx) {
            let waker = self.wake_set.waker(index);
            if index == NESTED {
                if self.nested.take_readiness(waker) {
                    self.collect_nested();
                }
            } else if let Some(socket) = self.promoted.get_mut(index)
                && socket.source.take_readiness(waker)
            {
                socket.is_active = true;
                self.ready.push_back(socket.fd);
            }
        }
        self.nested.has_unread
    }

    /// Takes a collected socket. Read all of its datagrams, or call [`Poller::mark_unread`].
    #[inline]
    pub fn next_ready(&mut self) -> Option<RawFd> {
        self.ready.pop_front()
    }

    /// Makes the next [`Poller::collect_ready`] consider `fd` again. It does not wake the task.
    pub fn mark_unread(&mut self, fd: RawFd) {
        let Some(index) = self.promoted_index(fd) else { return self.mark_nested_unread() };
        self.promoted[index].source.has_unread = true;
        self.wake_set.mark(index);
    }

    /// Registers a watched socket directly with the runtime, if a slot and a descriptor are free.
    pub fn promote(&mut self, socket: &UdpSocket) {
        let (fd, index) = (socket.as_raw_fd(), self.promoted.len());
        if index < MAX_PROMOTED
            && self.promoted_index(fd).is_none()
            && let Ok(source) = socket.try_clone().map(OwnedFd::from).and_then(Source::new)
            && self.control(EPOLL_CTL_MOD, fd, EPOLLERR).is_ok()
        {
            self.promoted.push(PromotedSocket { fd, source, is_active: true });
            self.wake_set.waker(index).wake_by_ref();
        }
    }

    /// Returns `socket` to the nested instance, if it is promoted.
    pub fn demote(&mut self, socket: &UdpSocket) {
        if let Some(index) = self.promoted_index(socket.as_raw_fd()) {
            self.demote_at(index);
        }
    }

    /// Demotes the sockets that have received nothing since the last call.
    pub fn demote_idle(&mut self) {
        for index in (0..self.promoted.len()).rev() {
            if !mem::take(&mut self.promoted[index].is_active) {
                self.demote_at(index);
            }
        }
    }

    /// Demotes all sockets.
    pub fn demote_all(&mut self) {
        for index in (0..self.promoted.len()).rev() {
            self.demote_at(index);
        }
    }

    /// The number of promoted sockets, each of which uses a second descriptor.
    pub fn promoted_count(&self) -> usize {
        self.promoted.len()
    }

    fn promoted_index(&self, fd: RawFd) -> Option<usize> {
        self.promoted.iter().position(|socket| socket.fd == fd)
    }

    fn demote_at(&mut self, index: usize) {
        let socket = self.promoted.swap_remove(index);
        // The call allocates nothing, so it fails only for a socket that is not watched.
        let _ = self.control(EPOLL_CTL_MOD, socket.fd, EPOLLIN);
        // The socket that has moved to `index` must be polled with its new waker.
        self.wake_set.waker(index).wake_by_ref();
    }

    fn collect_nested(&mut self) {
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; MAX_EVENTS];
        let fd = self.nested.fd.as_raw_fd();
        // SAFETY: `events` has room for `MAX_EVENTS` entries.
        let count = check(unsafe { libc::epoll_wait(fd, events.as_mut_ptr(), MAX_EVENTS as _, 0) });
        let events = &events[..count.unwrap_or(0)];
        self.ready.extend(events.iter().map(|event| event.u64 as RawFd));
        // After a send has reported an error, reads succeed and do not reveal its queue entry.
        let has_error = events.iter().any(|event| event.events & EPOLLERR as u32 != 0);
        if has_error || events.len() == MAX_EVENTS {
            self.mark_nested_unread();
        }
    }

    fn mark_nested_unread(&mut self) {
        self.nested.has_unread = true;
        self.wake_set.mark(NESTED);
    }

    fn control(&self, operation: c_int, fd: RawFd, events: c_int) -> io::Result<()> {
        let mut event = libc::epoll_event { events: events as u32, u64: fd as u64 };
        // SAFETY: `event` is live for the length of the call.
        check(unsafe { libc::epoll_ctl(self.nested.fd.as_raw_fd(), operation, fd, &raw mut event) })
            .map(drop)
    }
}

impl Source {
    fn new(fd: OwnedFd) -> io::Result<Self> {
        // SAFETY: `fd` owns its descriptor, and is never replaced.
        let fd = unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?;
        Ok(Source { fd, has_unread: false })
    }

    /// Returns whether the descriptor must be read. Its next event wakes `waker`.
    fn take_readiness(&mut self, waker: &Waker) -> bool {
        let cx = &mut Context::from_waker(waker);
        let has_unread = mem::take(&mut self.has_unread);
        let Poll::Ready(Ok(mut readiness)) = self.fd.poll_read_ready(cx) else { return has_unread };
        readiness.clear_ready();
        // Only a pending poll registers the waker.
        if self.fd.poll_read_ready(cx).is_ready() {
            waker.wake_by_ref();
        }
        true
    }
}
