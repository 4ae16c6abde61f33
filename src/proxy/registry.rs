//! The registry of a worker's open sessions. It can close all of them or those of certain clients,
//! and query each for its state.
//!
//! Each session stores only its client address and its waker here. An idle session costs 32 bytes,
//! and every poll two atomic loads.

use std::future::poll_fn;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use super::live_connection::LiveConnection;
use super::outcome::{Outcome, Reason, Side};
use super::survey::Survey;
use round::Round;

mod round;

/// The generation in which every session is cut.
const ALL: u32 = u32::MAX;
/// Maximum number of slots scanned while the lock is held.
const AT_ONCE: usize = 4096;
/// A flag bit in [`ConnectionHandle::slot`]. No worker has enough sessions to need it for the
/// index.
const HAS_WAKER: u32 = 1 << 31;
/// A client address that no client can have, which marks the session as cut.
const CUT: [u8; 16] = [0xff; 16];
/// The client address that marks a free slot.
const VACANT: [u8; 16] = [0; 16];

/// Why a session was cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// The node is shutting down.
    Shutdown,
    /// Its client was banned.
    Ban,
    /// An operator killed it.
    Kill,
}

impl From<CloseReason> for Outcome {
    fn from(reason: CloseReason) -> Self {
        let reason = match reason {
            CloseReason::Shutdown => Reason::ShutdownCut,
            CloseReason::Ban => Reason::BanCut,
            CloseReason::Kill => Reason::KillCut,
        };
        Outcome::new(reason, Side::Proxy)
    }
}

/// The open sessions of one worker.
#[derive(Debug)]
pub(super) struct ConnectionRegistry {
    /// Incremented when sessions must check their slots, and set to [`ALL`] at shutdown.
    generation: AtomicU32,
    /// How many times all sessions have been woken.
    calls: AtomicU32,
    slots: Mutex<Slots>,
    /// The session being polled must report its state.
    asking: AtomicBool,
    /// The state that it has reported.
    told: Mutex<Option<LiveConnection>>,
    /// Why the session that is now ending was cut, for its requests to log.
    cutting: Mutex<Option<CloseReason>>,
    /// Serializes surveys.
    turn: tokio::sync::Mutex<()>,
    /// Salts connection IDs.
    pub(super) salt: u64,
}

impl Default for ConnectionRegistry {
    fn default() -> Self {
        ConnectionRegistry {
            generation: AtomicU32::new(0),
            calls: AtomicU32::new(0),
            slots: Mutex::default(),
            asking: AtomicBool::new(false),
            told: Mutex::default(),
            cutting: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            salt: rand::random(),
        }
    }
}

#[derive(Debug, Default)]
struct Slots {
    sessions: Vec<Session>,
    free: Vec<u32>,
    /// The survey round in progress.
    round: Option<Round>,
}

#[derive(Debug)]
struct Session {
    client: [u8; 16],
    waker: Option<Waker>,
}

/// The registration of a session; removed on drop.
pub(super) struct ConnectionHandle {
    registry: Arc<ConnectionRegistry>,
    /// The index, plus [`HAS_WAKER`] once the waker is stored. A separate flag would add 8 bytes to
    /// every connection.
    slot: u32,
    /// The last generation that this session has checked.
    generation: u32,
}

impl ConnectionRegistry {
    /// Registers a session of `client`. Call this before checking bans, so that a concurrent ban
    /// either is seen by that check or finds the session here.
    pub(super) fn enter(self: &Arc<Self>, client: IpAddr) -> ConnectionHandle {
        // Read before the session becomes visible, so that a cut in between is not missed.
        let generation = self.generation.load(Ordering::SeqCst);
        let generation = if generation == ALL { 0 } else { generation };
        let session = Session { client: bits(client), waker: None };
        let mut slots = self.slots.lock();
        let index = match slots.free.pop() {
            Some(index) => {
                slots.sessions[index as usize] = session;
                index
            }
            None => {
                slots.sessions.push(session);
                (slots.sessions.len() - 1) as u32
            }
        };
        ConnectionHandle { registry: Arc::clone(self), slot: index, generation }
    }

    /// Sets the client of the session at `index` from its PROXY header. As with
    /// [`ConnectionRegistry::enter`], call this before checking bans.
    pub(super) fn set_client(&self, index: u32, client: IpAddr) {
        let mut slots = self.slots.lock();
        if let Some(session) = slots.sessions.get_mut(index as usize)
            && session.client != CUT
        {
            session.client = bits(client);
        }
    }

    /// Cuts all current and future sessions.
    pub(super) fn close_all(&self) {
        self.generation.store(ALL, Ordering::SeqCst);
        self.wake_all();
    }

    /// How many times all sessions have been woken. A session compares this to decide whether to
    /// wake its own subtasks.
    pub(super) fn calls(&self) -> u32 {
        self.calls.load(Ordering::SeqCst)
    }

    /// Wakes every session.
    pub(super) fn wake_all(&self) {
        self.calls.fetch_add(1, Ordering::SeqCst);
        let wakers: Vec<Waker> = {
            let slots = self.slots.lock();
            slots.sessions.iter().filter_map(|session| session.waker.clone()).collect()
        };
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Cuts the sessions whose client is `banned`, and returns their number.
    pub(super) fn close_clients(&self, banned: impl Fn(IpAddr) -> bool) -> usize {
        let (mut cut, mut from) = (Vec::new(), 0);
        loop {
            let mut slots = self.slots.lock();
            let until = slots.sessions.len().min(from + AT_ONCE);
            for session in slots.sessions.get_mut(from..until).into_iter().flatten() {
                let client = session.client;
                if client != CUT && client != VACANT && banned(Ipv6Addr::from(client).into()) {
                    session.client = CUT;
                    cut.push(session.waker.clone());
                }
            }
            if until == slots.sessions.len() {
                break;
            }
            from = until;
        }
        if !cut.is_empty() {
            self.next_generation();
        }
        let number = cut.len();
        cut.into_iter().flatten().for_each(Waker::wake);
        number
    }

    /// Makes every session check its slot on its next poll.
    fn next_generation(&self) {
        let next = |generation| (generation != ALL).then(|| (generation + 1) % ALL);
        let _ = self.generation.fetch_update(Ordering::SeqCst, Ordering::SeqCst, next);
    }

    /// Whether the session being polled must report its state.
    pub(super) fn is_asking(&self) -> bool {
        self.asking.load(Ordering::Relaxed)
    }

    /// Why the session that is now ending was cut, if it was.
    pub(super) fn cutting(&self) -> Option<CloseReason> {
        *self.cutting.lock()
    }

    /// Lets `tell` modify the report of the session being polled.
    pub(super) fn tell(&self, tell: impl FnOnce(&mut Option<LiveConnection>)) {
        tell(&mut self.told.lock());
    }
}

/// Clears the query flag after a poll, even if the session panics.
struct Asking<'a>(&'a ConnectionRegistry);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        self.0.asking.store(false, Ordering::Relaxed);
    }
}

/// What a session finds in its slot.
enum Found {
    Nothing,
    Cut(CloseReason),
    Asked(Arc<Survey>),
}

impl ConnectionHandle {
    /// The session's index, for [`ConnectionRegistry::set_client`].
    pub(super) fn index(&self) -> u32 {
        self.slot & !HAS_WAKER
    }

    /// Runs `session` until it completes or is cut. The future must stay within one task.
    pub(super) async fn unless_closed<F: Future>(
        &mut self,
        mut session: Pin<&mut F>,
    ) -> Result<F::Output, CloseReason> {
        poll_fn(|cx| {
            self.store_waker(cx);
            // The waker is stored first, so either this check sees the new generation or the cut
            // wakes the task.
            let polled = match self.look() {
                Found::Nothing => return session.as_mut().poll(cx).map(Ok),
                Found::Cut(reason) => Poll::Ready(Err(reason)),
                Found::Asked(survey) => self.poll_asked(cx, session.as_mut(), &survey),
            };
            if let Poll::Ready(Err(reason)) = &polled {
                *self.registry.cutting.lock() = Some(*reason);
            }
            polled
        })
        .await
    }

    /// Polls a session and collects its report. If the survey kills it, it ends here unless it has
    /// just completed.
    #[cold]
    fn poll_asked<F: Future>(
        &self,
        cx: &mut Context<'_>,
        session: Pin<&mut F>,
        survey: &Arc<Survey>,
    ) -> Poll<Result<F::Output, CloseReason>> {
        let registry = &self.registry;
        registry.tell(|told| *told = None);
        registry.asking.store(true, Ordering::Relaxed);
        let asking = Asking(registry);
        let polled = session.poll(cx);
        drop(asking);
        let told = registry.told.lock().take();
        let ends = match told {
            _ if polled.is_ready() => false,
            Some(told) => survey.take(told),
            None => {
                survey.take_silence();
                false
            }
        };
        // Mark it last, so that the round ends only after all reports are counted.
        registry.slots.lock().answered(self.index(), Some(survey));
        if ends { Poll::Ready(Err(CloseReason::Kill)) } else { polled.map(Ok) }
    }

    fn store_waker(&mut self, cx: &Context<'_>) {
        if self.slot & HAS_WAKER == 0 {
            let waker = Some(cx.waker().clone());
            self.registry.slots.lock().sessions[self.slot as usize].waker = waker;
            self.slot |= HAS_WAKER;
        }
    }

    fn look(&mut self) -> Found {
        let generation = self.registry.generation.load(Ordering::SeqCst);
        if generation == self.generation {
            return Found::Nothing;
        }
        if generation == ALL {
            return Found::Cut(CloseReason::Shutdown);
        }
        self.generation = generation;
        let slots = self.registry.slots.lock();
        if slots.sessions[self.index() as usize].client == CUT {
            return Found::Cut(CloseReason::Ban);
        }
        slots.asked(self.index()).map_or(Found::Nothing, Found::Asked)
    }
}

impl Drop for ConnectionHandle {
    fn drop(&mut self) {
        // The session's requests have been dropped by now.
        *self.registry.cutting.lock() = None;
        let index = self.index();
        let mut slots = self.registry.slots.lock();
        let left = Session { client: VACANT, waker: None };
        let session = std::mem::replace(&mut slots.sessions[index as usize], left);
        slots.free.push(index);
        slots.answered(index, None);
        // Drop outside the lock, because a waker may own the task that is being dropped.
        drop(slots);
        drop(session);
    }
}

fn bits(client: IpAddr) -> [u8; 16] {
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

    fn ip(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    async fn lives(registry: Arc<ConnectionRegistry>, client: IpAddr) -> Result<(), CloseReason> {
        registry.enter(client).unless_closed(pin!(pending::<()>())).await
    }

    #[tokio::test]
    async fn a_cut_ends_what_lives_and_what_comes_later_but_not_what_is_done() {
        let registry = Arc::new(Arc::new(ConnectionRegistry::default()));
        assert_eq!(registry.enter(ip(1)).unless_closed(pin!(ready(1))).await, Ok(1));
        let living = tokio::spawn(lives(Arc::clone(&registry), ip(1)));
        tokio::task::yield_now().await;
        registry.close_all();
        assert_eq!(living.await.unwrap(), Err(CloseReason::Shutdown));
        assert_eq!(
            registry.enter(ip(1)).unless_closed(pin!(ready(1))).await,
            Err(CloseReason::Shutdown)
        );
    }

    #[tokio::test]
    async fn clients_are_cut_and_the_others_live_on() {
        let registry = Arc::new(Arc::new(ConnectionRegistry::default()));
        let session = |last| tokio::spawn(lives(Arc::clone(&registry), ip(last)));
        let sessions: Vec<_> = (0..40).map(|index| session(index % 4)).collect();
        tokio::task::yield_now().await;
        let banned = |client: IpAddr| client.to_canonical() == ip(1);
        assert_eq!(registry.close_clients(banned), 10);
        assert_eq!(registry.close_clients(banned), 0, "once is enough");
        for (index, session) in sessions.into_iter().enumerate() {
            if index % 4 == 1 {
                assert_eq!(session.await.unwrap(), Err(CloseReason::Ban));
            } else {
                assert!(!session.is_finished());
                session.abort();
            }
        }
        // Admission rejects a later session; the registry does not cut it.
        assert_eq!(registry.enter(ip(1)).unless_closed(pin!(ready(1))).await, Ok(1));
    }

    #[tokio::test]
    async fn a_session_that_is_cut_before_its_first_poll_ends_as_well() {
        let registry = Arc::new(ConnectionRegistry::default());
        let mut handle = registry.enter(ip(1));
        assert_eq!(registry.close_clients(|_| true), 1);
        assert_eq!(handle.unless_closed(pin!(ready(1))).await, Err(CloseReason::Ban));
        assert_eq!(registry.cutting(), Some(CloseReason::Ban));
        drop(handle);
        assert_eq!(registry.cutting(), None, "the next one may end by itself");
    }

    #[tokio::test]
    async fn slots_are_used_again() {
        let registry = Arc::new(ConnectionRegistry::default());
        for _ in 0..100 {
            let _ = registry.enter(ip(1)).unless_closed(pin!(ready(()))).await;
        }
        assert_eq!(registry.slots.lock().sessions.len(), 1);
        assert_eq!(registry.close_clients(|_| true), 0, "a session that has ended is not cut");
    }
}
