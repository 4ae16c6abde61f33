//! Divides the process's file descriptors between clients, backends and the node's own work.
//!
//! The kernel always assigns the lowest free number. A socket with a high number therefore shows that
//! the process is near its limit, and the highest numbers stay free if traffic never takes them. No
//! descriptor has to be counted while usage is low.
//!
//! The budget applies to the process. It is enforced only while a node's monitor has set a limit.

use std::os::fd::{AsRawFd, FromRawFd as _, OwnedFd, RawFd};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU32};
use std::{fs, io};

use tokio::sync::Notify;

use crate::descriptors::descriptor_limit;

/// Stands in for "no limit", because no descriptor has this number.
const UNLIMITED: u32 = u32::MAX;
/// The usual number of descriptors for files, peers, health checks and the admin API.
const RESERVE: u32 = 64;
/// The number of descriptors that one `poll` call inspects.
const SCAN_BATCH_SIZE: u32 = 1024;

static LIMIT: AtomicU32 = AtomicU32::new(UNLIMITED);
/// The [`Thresholds::near_limit`] of [`LIMIT`].
static NEAR_LIMIT: AtomicU32 = AtomicU32::new(UNLIMITED);
static PRESSURE: AtomicU8 = AtomicU8::new(DescriptorPressure::Normal as u8);
static PRESSURE_STARTED: Notify = Notify::const_new();

/// The steps that keep the process within its limit. Each step includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DescriptorPressure {
    /// Nothing.
    #[default]
    Normal,
    /// Descriptors are counted, and traffic checks for room before it opens one.
    NearLimit,
    /// Idle connections are closed.
    CloseIdle,
    /// New clients have to wait.
    PauseAccepting,
}

/// The traffic that needs a descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A new client connection or UDP flow, or an optimization such as a pipe.
    Client,
    /// A connection to a backend or a cache peer, for a client that is already connected.
    Backend,
}

/// The numbers of open descriptors at which the steps start, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// The start of [`DescriptorPressure::NearLimit`].
    pub near_limit: u32,
    /// The start of [`DescriptorPressure::CloseIdle`].
    pub close_idle: u32,
    /// The start of [`DescriptorPressure::PauseAccepting`].
    pub clients: u32,
    /// The start of the reserve, which no traffic may use.
    pub backends: u32,
}

impl Thresholds {
    /// The thresholds for a soft limit of `limit` descriptors.
    pub fn of(limit: u32) -> Thresholds {
        let reserve = (limit / 256).max(RESERVE).min(limit / 8);
        let margin = (limit / 16).max(reserve);
        let clients = limit - 2 * reserve;
        Thresholds {
            near_limit: clients - 2 * margin,
            close_idle: clients - margin,
            clients,
            backends: limit - reserve,
        }
    }
}

/// Returns the number of proxied connections that fit into `descriptors`. Each needs two: one for
/// the client and one for the backend.
pub fn connections_for(descriptors: u64) -> u64 {
    u64::from(Thresholds::of(u32::try_from(descriptors).unwrap_or(u32::MAX)).clients) / 2
}

/// Whether [`check_room`] can fail.
#[inline]
pub fn is_near_limit() -> bool {
    PRESSURE.load(Relaxed) != DescriptorPressure::Normal as u8
}

/// Checks that the budget has a descriptor for `purpose`. Open it without waiting in between.
///
/// # Errors
/// `EMFILE` if it has none.
#[inline]
pub fn check_room(purpose: Purpose) -> io::Result<()> {
    if !is_near_limit() || has_room_near_limit(purpose) {
        return Ok(());
    }
    Err(io::Error::from_raw_os_error(libc::EMFILE))
}

/// Reports a socket that traffic has just opened.
#[inline]
pub fn record_opened(socket: &impl AsRawFd) {
    if socket.as_raw_fd() as u32 >= NEAR_LIMIT.load(Relaxed) {
        start_pressure();
    }
}

/// Enforces the current soft limit, which `prlimit` can change at any time, and returns it.
pub fn enforce_limit() -> u32 {
    let limit = descriptor_limit().map_or(u64::MAX, |limit| limit.rlim_cur);
    let limit = u32::try_from(limit).unwrap_or(UNLIMITED);
    if LIMIT.swap(limit, Relaxed) != limit {
        let near_limit = Thresholds::of(limit).near_limit;
        NEAR_LIMIT.store(near_limit, Relaxed);
        if !has_free_number_below(near_limit) {
            start_pressure();
        }
    }
    limit
}

/// Stops enforcing the budget until the next call to [`enforce_limit`].
pub fn stop_enforcing() {
    LIMIT.store(UNLIMITED, Relaxed);
    NEAR_LIMIT.store(UNLIMITED, Relaxed);
    set_pressure(DescriptorPressure::Normal);
}

/// Publishes the step that the number of open descriptors calls for.
pub fn set_pressure(pressure: DescriptorPressure) {
    PRESSURE.store(pressure as u8, Relaxed);
}

/// Waits until a new socket has shown that the process is near its limit. Cancel safe.
pub async fn pressure_started() {
    PRESSURE_STARTED.notified().await;
}

/// Counts the open descriptors without opening one. Before Linux 6.2, this takes time in proportion
/// to `limit`.
pub fn count_open(limit: u32) -> u32 {
    // Since Linux 6.2, the size of this directory is the number of its entries.
    match fs::metadata("/proc/self/fd").map(|directory| directory.len()) {
        Ok(count @ 1..) => count as u32,
        _ => scan_open(limit),
    }
}

/// Counts the open descriptors below `limit`. Those that cannot be inspected count as open.
fn scan_open(limit: u32) -> u32 {
    let mut closed = 0;
    for start in (0..limit).step_by(SCAN_BATCH_SIZE as usize) {
        let numbers = start..limit.min(start.saturating_add(SCAN_BATCH_SIZE));
        let entry = |number: u32| libc::pollfd { fd: number as RawFd, events: 0, revents: 0 };
        let mut entries = Vec::from_iter(numbers.map(entry));
        // SAFETY: the pointer and the length describe `entries`. Polling does not affect a descriptor.
        unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as libc::nfds_t, 0) };
        closed += entries.iter().filter(|entry| entry.revents & libc::POLLNVAL != 0).count() as u32;
    }
    limit - closed
}

#[cold]
fn has_room_near_limit(purpose: Purpose) -> bool {
    let thresholds = Thresholds::of(LIMIT.load(Relaxed));
    match purpose {
        Purpose::Backend => has_free_number_below(thresholds.backends),
        // The count is a few milliseconds old, so only the number can stop a burst.
        Purpose::Client => {
            PRESSURE.load(Relaxed) < DescriptorPressure::PauseAccepting as u8
                && has_free_number_below(thresholds.clients)
        }
    }
}

#[cold]
fn start_pressure() {
    let (normal, near) = (DescriptorPressure::Normal as u8, DescriptorPressure::NearLimit as u8);
    if PRESSURE.compare_exchange(normal, near, Relaxed, Relaxed).is_ok() {
        PRESSURE_STARTED.notify_one();
    }
}

fn has_free_number_below(threshold: u32) -> bool {
    // Duplicating a descriptor would be cheaper, but closing it would release the file's POSIX locks.
    // SAFETY: the call takes only integers.
    let number = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    if number < 0 {
        return false;
    }
    // SAFETY: the descriptor is new, so nothing else owns it.
    drop(unsafe { OwnedFd::from_raw_fd(number) });
    (number as u32) < threshold
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_leave_a_reserve_at_any_limit() {
        for (limit, expected) in [
            (0, [0, 0, 0, 0]),
            (128, [64, 80, 96, 112]),
            (1024, [768, 832, 896, 960]),
            (1 << 20, [909_312, 974_848, 1_040_384, 1_044_480]),
        ] {
            let Thresholds { near_limit, close_idle, clients, backends } = Thresholds::of(limit);
            assert_eq!([near_limit, close_idle, clients, backends], expected);
        }
    }

    #[test]
    fn scan_distinguishes_open_from_closed_descriptors() {
        let limit = descriptor_limit().unwrap().rlim_cur.min(1 << 16) as u32;
        let files = [(); 20].map(|()| fs::File::open("/proc/self/status").unwrap());
        // Other tests open descriptors concurrently.
        assert!((files.len() as u32..limit).contains(&scan_open(limit)));
    }

    #[test]
    fn each_connection_needs_two_descriptors() {
        assert_eq!(connections_for(16_128), 8000);
        assert_eq!(connections_for(0), 0);
    }
}
