//! The registry of a worker's open sessions. It can close all of them or those of certain clients,
//! and query each for its state.
//!
//! Each session stores only its client address, socket, waker and alarm here. An idle session costs
//! 40 bytes, and every poll two atomic loads.

use std::future::poll_fn;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::RawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use idle::IdleConnections;
use local_addresses::LocalAddresses;
use memory::MemorySlots;
use parking_lot::Mutex;
use round::Round;
use tidegate_base::common::time;

use crate::outcome::{Outcome, Reason, Side};
use crate::survey::Survey;
use crate::survey::live_connection::LiveConnection;

mod alarms;
mod idle;
mod local_addresses;
mod memory;
mod parking;
mod round;

pub(crate) use alarms::Tick;
pub use idle::{IdleMemory, IdleSockets};
pub(crate) use idle::{IdleState, Resource};

/// The generation in which every session is cut.
const SHUTDOWN_GENERATION: u32 = u32::MAX;
/// Maximum number of slots scanned while the lock is held.
const MAX_SCAN_SLOTS: usize = 4096;
/// A flag bit in [`ConnectionHandle::slot`]. No worker has enough sessions to need it for the
/// index.
const HAS_WAKER: u32 = 1 << 31;
/// A client address that no client can have, which marks the session as cut.
const CUT_MARKER: [u8; 16] = [0xff; 16];
/// The client address that marks a free slot.
const VACANT_MARKER: [u8; 16] = [0; 16];

/// Why a session was cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// The node is shutting down.
    Shutdown,
    /// Its client was banned.
    Ban,
    /// An operator killed it.
    Kill,
    /// The node is short of memory, and the session is among the largest.
    Memory,
    /// The node gives up the floating IP that the client connected to.
    AddressReleased,
}

impl From<CloseReason> for Outcome {
    fn from(reason: CloseReason) -> Self {
        let reason = match reason {
            CloseReason::Shutdown => Reason::ShutdownCut,
            CloseReason::Ban => Reason::BanCut,
            CloseReason::Kill => Reason::KillCut,
            CloseReason::Memory => Reason::MemoryCut,
            CloseReason::AddressReleased => Reason::ClientReset,
        };
        Outcome::new(reason, Side::Proxy)
    }
}

/// The open sessions of one worker.
#[derive(Debug)]
// The alignment keeps the state of different workers on separate cache lines.
#[repr(align(64))]
pub(crate) struct ConnectionRegistry {
    /// Incremented when sessions must check their slots, and set to [`SHUTDOWN_GENERATION`] at shutdown.
    generation: AtomicU32,
    /// How many times all sessions have been woken.
    wake_count: AtomicU32,
    /// Whether a session has carried a request of a client behind a proxy.
    has_forwarded_clients: AtomicBool,
    /// One bit for each [`Resource`] that is short. It changes only while `slots` is locked.
    short_resources: AtomicU8,
    /// The current [`Tick`], which counts from `created_at`.
    tick: AtomicU32,
    created_at: Instant,
    slots: Mutex<Slots>,
    /// Whether the session being polled must report its state.
    report_requested: AtomicBool,
    /// The state that the session being polled has reported.
    pending_report: Mutex<Option<LiveConnection>>,
    /// Why the session that is now ending was cut, for its requests to log.
    cut_reason: Mutex<Option<CloseReason>>,
    /// Serializes surveys.
    survey_lock: tokio::sync::Mutex<()>,
    /// Salts connection IDs.
    pub(crate) salt: u64,
}

impl Default for ConnectionRegistry {
    fn default() -> Self {
        ConnectionRegistry {
            generation: AtomicU32::new(0),
            wake_count: AtomicU32::new(0),
            has_forwarded_clients: AtomicBool::new(false),
            short_resources: AtomicU8::new(0),
            tick: AtomicU32::new(0),
            created_at: time::now(),
            slots: Mutex::default(),
            report_requested: AtomicBool::new(false),
            pending_report: Mutex::default(),
            cut_reason: Mutex::default(),
            survey_lock: tokio::sync::Mutex::default(),
            salt: rand::random(),
        }
    }
}

#[derive(Debug, Default)]
struct Slots {
    sessions: Vec<Session>,
    /// When to wake each session. Kept apart from `sessions`, so that a scan reads little memory.
    alarms: Vec<Tick>,
    free: Vec<u32>,
    memory: MemorySlots,
    /// Set while memory or descriptors are short.
    idle: Option<IdleConnections>,
    local_addresses: LocalAddresses,
    /// The survey round in progress.
    round: Option<Round>,
}

#[derive(Debug)]
struct Session {
    client: [u8; 16],
    waker: Option<Waker>,
}

/// The registration of a session; removed on drop.
pub(crate) struct ConnectionHandle {
    registry: Arc<ConnectionRegistry>,
    /// The index, plus [`HAS_WAKER`] once the waker is stored. A separate flag would add 8 bytes to
    /// every connection.
    slot: u32,
    /// The last generation that this session has checked.
    generation: u32,
}

impl ConnectionRegistry {
    /// Registers a session of `client` on `socket`. Call this before checking bans, so that a
    /// concurrent ban either is seen by that check or finds the session here.
    pub(crate) fn register_socket(
        self: &Arc<Self>,
        client: IpAddr,
        socket: RawFd,
    ) -> ConnectionHandle {
        // Read before the session becomes visible, so that a cut in between is not missed.
        let generation = self.generation.load(Ordering::SeqCst);
        // During a shutdown, a different value makes the session's first poll notice it.
        let generation = if generation == SHUTDOWN_GENERATION { 0 } else { generation };
        let session = Session { client: address_octets(client), waker: None };
        let mut slots = self.slots.lock();
        let index = match slots.free.pop() {
            Some(index) => {
                slots.sessions[index as usize] = session;
                index
            }
            None => {
                slots.sessions.push(session);
                slots.alarms.push(Tick::NEVER);
                (slots.sessions.len() - 1) as u32
            }
        };
        slots.memory.insert(index, socket);
        // In a shortage, an older generation makes the first poll check whether it must yield.
        let generation =
            if slots.idle.is_some() { generation.saturating_sub(1) } else { generation };
        ConnectionHandle { registry: Arc::clone(self), slot: index, generation }
    }

    /// Registers a session without a socket.
    #[cfg(test)]
    fn register(self: &Arc<Self>, client: IpAddr) -> ConnectionHandle {
        self.register_socket(client, -1)
    }

    /// Sets the client of the session at `index` from its PROXY header. As with
    /// [`ConnectionRegistry::register_socket`], call this before checking bans.
    pub(crate) fn set_client(&self, index: u32, client: IpAddr) {
        let mut slots = self.slots.lock();
        if let Some(session) = slots.sessions.get_mut(index as usize)
            && session.client != CUT_MARKER
        {
            session.client = address_octets(client);
        }
    }

    /// Cuts all current and future sessions.
    pub(crate) fn close_all(&self) {
        self.generation.store(SHUTDOWN_GENERATION, Ordering::SeqCst);
        self.wake_all();
    }

    /// How many times all sessions have been woken. A session compares this to decide whether to
    /// wake its own subtasks.
    pub(crate) fn wake_count(&self) -> u32 {
        self.wake_count.load(Ordering::SeqCst)
    }

    /// Wakes every session.
    pub(crate) fn wake_all(&self) {
        self.wake_count.fetch_add(1, Ordering::SeqCst);
        self.advance_generation();
        let wakers: Vec<Waker> = {
            let slots = self.slots.lock();
            slots.sessions.iter().filter_map(|session| session.waker.clone()).collect()
        };
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Makes [`ConnectionRegistry::close_clients`] wake all sessions from now on. Call this before
    /// checking bans.
    pub(crate) fn record_forwarded_client(&self) {
        if !self.has_forwarded_clients.load(Ordering::SeqCst) {
            self.has_forwarded_clients.store(true, Ordering::SeqCst);
        }
    }

    /// Closes the sessions for whose client `is_banned` returns true, by marking and waking them.
    /// Returns their number. Slots are scanned in batches, to keep the lock short.
    pub(crate) fn close_clients(&self, is_banned: impl Fn(IpAddr) -> bool) -> usize {
        let (mut wakers, mut start) = (Vec::new(), 0);
        loop {
            let mut slots = self.slots.lock();
            let end = slots.sessions.len().min(start + MAX_SCAN_SLOTS);
            for session in slots.sessions.get_mut(start..end).into_iter().flatten() {
                let client = session.client;
                if client != CUT_MARKER
                    && client != VACANT_MARKER
                    && is_banned(Ipv6Addr::from(client).into())
                {
                    session.client = CUT_MARKER;
                    wakers.push(session.waker.clone());
                }
            }
            if !wakers.is_empty() {
                self.advance_generation();
            }
            if end == slots.sessions.len() {
                break;
            }
            start = end;
        }
        let cut_count = wakers.len();
        wakers.into_iter().flatten().for_each(Waker::wake);
        // The registry does not know the clients behind a proxy, so each request checks its own.
        if self.has_forwarded_clients.load(Ordering::SeqCst) {
            self.wake_all();
        }
        cut_count
    }

    /// Increments the generation counter, so that every session checks on its next poll whether it
    /// must close or report its state. The shutdown value is never overwritten.
    ///
    /// To wake a session that can be parked, call this before releasing the lock under which its
    /// waker is cloned. See [`ConnectionHandle::poll_parked`].
    fn advance_generation(&self) {
        let increment = |generation| {
            (generation != SHUTDOWN_GENERATION).then(|| (generation + 1) % SHUTDOWN_GENERATION)
        };
        let _ = self.generation.fetch_update(Ordering::SeqCst, Ordering::SeqCst, increment);
    }

    /// Whether the session being polled must report its state.
    pub(crate) fn is_report_requested(&self) -> bool {
        self.report_requested.load(Ordering::Relaxed)
    }

    /// Why the session that is now ending was cut, if it was.
    pub(crate) fn cut_reason(&self) -> Option<CloseReason> {
        *self.cut_reason.lock()
    }

    /// Modifies the state that the session being polled reports to a connection listing.
    pub(crate) fn update_report(&self, update_report: impl FnOnce(&mut Option<LiveConnection>)) {
        update_report(&mut self.pending_report.lock());
    }
}

/// Clears `report_requested` after a poll, even if the session panics.
struct ReportRequestGuard<'a>(&'a ConnectionRegistry);

impl Drop for ReportRequestGuard<'_> {
    fn drop(&mut self) {
        self.0.report_requested.store(false, Ordering::Relaxed);
    }
}

/// The result of a session's check of its slot.
enum SlotStatus {
    Normal,
    Cut(CloseReason),
    /// Other sessions must run first.
    Yield,
    ReportRequested(Arc<Survey>),
}

impl ConnectionHandle {
    /// The session's index, for [`ConnectionRegistry::set_client`].
    pub(crate) fn index(&self) -> u32 {
        self.slot & !HAS_WAKER
    }

    /// Runs `session` until it completes, or until it is cut, which gives `Err`. It also serves
    /// connection listings. The future must stay within one task.
    pub(crate) async fn run_until_closed<F: Future>(
        &mut self,
        mut session: Pin<&mut F>,
    ) -> Result<F::Output, CloseReason> {
        poll_fn(|cx| {
            self.store_waker(cx);
            // The waker is stored first, so either this check sees the new generation or the cut
            // wakes the task.
            let polled = match self.check_slot() {
                SlotStatus::Normal => return session.as_mut().poll(cx).map(Ok),
                SlotStatus::Cut(reason) => Poll::Ready(Err(reason)),
                SlotStatus::Yield => {
                    cx.waker().wake_by_ref();
                    Poll::Pending
                }
                SlotStatus::ReportRequested(survey) => {
                    self.poll_and_report(cx, session.as_mut(), &survey)
                }
            };
            if let Poll::Ready(Err(reason)) = &polled {
                *self.registry.cut_reason.lock() = Some(*reason);
            }
            polled
        })
        .await
    }

    /// Polls a session so that it reports its state to `survey`, an admin request to list or kill
    /// connections. A session that the survey kills ends here, unless it has just completed.
    #[cold]
    fn poll_and_report<F: Future>(
        &self,
        cx: &mut Context<'_>,
        session: Pin<&mut F>,
        survey: &Arc<Survey>,
    ) -> Poll<Result<F::Output, CloseReason>> {
        let registry = &self.registry;
        registry.update_report(|report| *report = None);
        registry.report_requested.store(true, Ordering::Relaxed);
        let guard = ReportRequestGuard(registry);
        let polled = session.poll(cx);
        drop(guard);
        let report = registry.pending_report.lock().take();
        let is_killed = match report {
            _ if polled.is_ready() => false,
            Some(report) => survey.record_report(report),
            None => {
                survey.record_missing_report();
                false
            }
        };
        // Mark the slot last, so that the round ends only after all reports are counted.
        registry.slots.lock().mark_reported(self.index(), Some(survey));
        if is_killed { Poll::Ready(Err(CloseReason::Kill)) } else { polled.map(Ok) }
    }

    /// Stores the task's waker in the registry on the first poll, so that the session can be woken to
    /// close or to report its state.
    fn store_waker(&mut self, cx: &Context<'_>) {
        if self.slot & HAS_WAKER == 0 {
            let waker = Some(cx.waker().clone());
            self.registry.slots.lock().sessions[self.slot as usize].waker = waker;
            self.slot |= HAS_WAKER;
        }
    }

    /// Checks whether the session was cut or must report. Locks only if the generation has changed.
    fn check_slot(&mut self) -> SlotStatus {
        let generation = self.registry.generation.load(Ordering::SeqCst);
        if generation == self.generation {
            return SlotStatus::Normal;
        }
        if generation == SHUTDOWN_GENERATION {
            return SlotStatus::Cut(CloseReason::Shutdown);
        }
        let mut slots = self.registry.slots.lock();
        if let Some(status) = slots.memory.status(self.index()) {
            return status;
        }
        if slots.idle.as_mut().is_some_and(|idle| idle.must_yield(self.index())) {
            return SlotStatus::Yield;
        }
        // A session that yields returns earlier, so that it checks again on its next poll.
        self.generation = generation;
        if slots.sessions[self.index() as usize].client == CUT_MARKER {
            return SlotStatus::Cut(CloseReason::Ban);
        }
        if slots.local_addresses.is_released(self.index()) {
            return SlotStatus::Cut(CloseReason::AddressReleased);
        }
        slots.pending_survey(self.index()).map_or(SlotStatus::Normal, SlotStatus::ReportRequested)
    }
}

impl Drop for ConnectionHandle {
    fn drop(&mut self) {
        // The session's requests have been dropped by now.
        *self.registry.cut_reason.lock() = None;
        let index = self.index();
        let mut slots = self.registry.slots.lock();
        let vacant = Session { client: VACANT_MARKER, waker: None };
        let session = std::mem::replace(&mut slots.sessions[index as usize], vacant);
        slots.alarms[index as usize] = Tick::NEVER;
        slots.free.push(index);
        slots.memory.remove(index);
        if let Some(idle) = &mut slots.idle {
            idle.remove(index);
        }
        slots.local_addresses.remove(index);
        slots.mark_reported(index, None);
        // Drop outside the lock, because a waker may own the task that is being dropped.
        drop(slots);
        drop(session);
    }
}

fn address_octets(client: IpAddr) -> [u8; 16] {
    match client {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::pin::pin;
    use std::sync::Arc;

    use super::*;

    fn ip(last_octet: u8) -> IpAddr {
        [10, 0, 0, last_octet].into()
    }

    async fn run_idle_session(
        registry: Arc<ConnectionRegistry>,
        client: IpAddr,
    ) -> Result<(), CloseReason> {
        registry.register(client).run_until_closed(pin!(pending::<()>())).await
    }

    #[tokio::test]
    async fn close_all_cuts_open_and_future_sessions() {
        let registry = Arc::new(Arc::new(ConnectionRegistry::default()));
        assert_eq!(registry.register(ip(1)).run_until_closed(pin!(ready(1))).await, Ok(1));
        let open_session = tokio::spawn(run_idle_session(Arc::clone(&registry), ip(1)));
        tokio::task::yield_now().await;
        registry.close_all();
        assert_eq!(open_session.await.unwrap(), Err(CloseReason::Shutdown));
        assert_eq!(
            registry.register(ip(1)).run_until_closed(pin!(ready(1))).await,
            Err(CloseReason::Shutdown)
        );
    }

    #[tokio::test]
    async fn close_clients_cuts_only_banned_clients() {
        let registry = Arc::new(Arc::new(ConnectionRegistry::default()));
        let spawn_session =
            |last_octet| tokio::spawn(run_idle_session(Arc::clone(&registry), ip(last_octet)));
        let sessions: Vec<_> = (0..40).map(|index| spawn_session(index % 4)).collect();
        tokio::task::yield_now().await;
        let is_banned = |client: IpAddr| client.to_canonical() == ip(1);
        assert_eq!(registry.close_clients(is_banned), 10);
        assert_eq!(registry.close_clients(is_banned), 0, "sessions are cut only once");
        for (index, session) in sessions.into_iter().enumerate() {
            if index % 4 == 1 {
                assert_eq!(session.await.unwrap(), Err(CloseReason::Ban));
            } else {
                assert!(!session.is_finished());
                session.abort();
            }
        }
        // Admission rejects a later session; the registry does not cut it.
        assert_eq!(registry.register(ip(1)).run_until_closed(pin!(ready(1))).await, Ok(1));
    }

    #[tokio::test]
    async fn session_cut_before_first_poll_ends() {
        let registry = Arc::new(ConnectionRegistry::default());
        let mut handle = registry.register(ip(1));
        assert_eq!(registry.close_clients(|_| true), 1);
        assert_eq!(handle.run_until_closed(pin!(ready(1))).await, Err(CloseReason::Ban));
        assert_eq!(registry.cut_reason(), Some(CloseReason::Ban));
        drop(handle);
        assert_eq!(registry.cut_reason(), None, "the reason must not apply to the next session");
    }

    #[tokio::test]
    async fn slots_are_reused() {
        let registry = Arc::new(ConnectionRegistry::default());
        for _ in 0..100 {
            let _ = registry.register(ip(1)).run_until_closed(pin!(ready(()))).await;
        }
        assert_eq!(registry.slots.lock().sessions.len(), 1);
        assert_eq!(registry.close_clients(|_| true), 0, "a session that has ended is not cut");
    }
}
