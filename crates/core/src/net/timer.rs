//! A timer with microsecond precision. Tokio's timers, like epoll, have millisecond resolution.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::ptr;
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A timerfd, registered with the runtime on which it was created.
#[derive(Debug)]
pub struct PreciseTimer(AsyncFd<File>);

impl PreciseTimer {
    /// Creates a disarmed timer.
    ///
    /// # Errors
    /// No file descriptor is available.
    pub fn new() -> io::Result<PreciseTimer> {
        // SAFETY: the call takes no pointers.
        let fd = unsafe {
            libc::timerfd_create(libc::CLOCK_MONOTONIC, libc::TFD_NONBLOCK | libc::TFD_CLOEXEC)
        };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new and has no other owner.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        // SAFETY: the file owns the descriptor and is never replaced, so the descriptor stays open
        // and unchanged while it is registered.
        let timer = unsafe { AsyncFd::register_with_interest(File::from(fd), Interest::READABLE) };
        Ok(PreciseTimer(timer?))
    }

    /// Sleeps for `duration`. This is cancel safe, because the next call rearms the timer.
    ///
    /// # Errors
    /// A system call failed.
    pub async fn sleep(&mut self, duration: Duration) -> io::Result<()> {
        // A zero value would disarm the timer.
        let duration = duration.max(Duration::from_nanos(1));
        let one_shot = libc::itimerspec {
            it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: libc::timespec {
                tv_sec: duration.as_secs().try_into().unwrap_or(libc::time_t::MAX),
                tv_nsec: duration.subsec_nanos().into(),
            },
        };
        let fd = self.0.get_ref().as_raw_fd();
        // SAFETY: `self` owns the timer descriptor, `one_shot` is only read, and the old value
        // pointer may be null.
        if unsafe { libc::timerfd_settime(fd, 0, &raw const one_shot, ptr::null_mut()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // The read returns the expiration count, which is always 1.
        let mut count = [0; 8];
        self.0.async_io(Interest::READABLE, |mut file| file.read_exact(&mut count)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time;

    #[tokio::test]
    async fn sleeps_for_the_full_duration_and_is_cancel_safe() {
        let mut timer = PreciseTimer::new().unwrap();
        let long_sleep = timer.sleep(Duration::from_secs(3600));
        assert!(tokio::time::timeout(Duration::from_millis(1), long_sleep).await.is_err());
        for duration in [Duration::ZERO, Duration::from_micros(300), Duration::from_millis(2)] {
            let started = time::now();
            timer.sleep(duration).await.unwrap();
            assert!(time::now() - started >= duration, "{duration:?}");
        }
    }
}
