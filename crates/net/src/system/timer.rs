//! A timer with microsecond precision. Tokio's timers, like epoll, have millisecond resolution.

use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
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
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let fd = timerfd_create(TimerfdClockId::Monotonic, flags)?;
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
        let it_value = duration.try_into().unwrap_or(Timespec { tv_sec: i64::MAX, tv_nsec: 0 });
        let one_shot = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &one_shot)?;
        // The read returns the expiration count, which is always 1.
        let mut count = [0; 8];
        self.0.async_io(Interest::READABLE, |mut file| file.read_exact(&mut count)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_base::common::time;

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
