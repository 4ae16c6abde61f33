//! The HTTP connections of a worker that have no request in flight, ordered by how long they have
//! waited for one. Connections report their state only while memory or descriptors are short.
//!
//! A monitor selects connections and wakes them. Each connection then closes itself, unless a request
//! has arrived in the meantime.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;
use std::time::Instant;

use super::{ConnectionRegistry, Slots};

/// A resource that closing idle connections frees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Memory,
    Descriptors,
}

/// The state of a connection without a request in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdleState {
    /// When the connection became idle, or when its incomplete head started.
    pub(crate) since: Instant,
    pub(crate) has_incomplete_head: bool,
    /// Whether closing the connection frees a descriptor. QUIC connections share a socket.
    pub(crate) has_socket: bool,
    /// The estimated memory that closing the connection frees.
    pub(crate) bytes: usize,
}

/// The estimated memory of the HTTP connections without a request in flight, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdleMemory {
    /// The connections that have not been selected for closing.
    pub open: u64,
    /// The connections that have been selected and have not closed yet.
    pub closing: u64,
}

/// The number of HTTP connections that have a socket and no request in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdleSockets {
    /// The connections that have not been selected for closing.
    pub open: u32,
    /// The connections that have been selected and have not run yet.
    pub closing: u32,
}

/// Slots, oldest first.
type Queue = BTreeSet<(Instant, u32)>;

#[derive(Debug, Default)]
pub(super) struct IdleConnections {
    by_slot: Vec<Option<IdleState>>,
    /// The slots that have not been selected for closing.
    with_socket: Queue,
    without_socket: Queue,
    /// The slots that have been selected, and why.
    selected: HashMap<u32, Resource>,
    /// The selected slots that have been woken and have not run yet.
    woken: HashSet<u32>,
    memory: IdleMemory,
}

impl ConnectionRegistry {
    /// Records whether `resource` is short. Idle connections are tracked while any resource is. Wake
    /// all sessions when a shortage starts, so that they report their state.
    pub(crate) fn track_idle(&self, resource: Resource, is_short: bool) {
        let mut slots = self.slots.lock();
        let bit = 1 << resource as u8;
        let others = self.short_resources.load(Relaxed) & !bit;
        let short_resources = if is_short { others | bit } else { others };
        if short_resources == 0 {
            slots.idle = None;
        } else {
            slots.idle.get_or_insert_default();
        }
        self.short_resources.store(short_resources, Relaxed);
    }

    #[inline]
    pub(crate) fn is_tracking_idle(&self) -> bool {
        self.short_resources.load(Relaxed) != 0
    }

    /// Records that the session in `slot` is idle. If it must close, returns the reason.
    pub(crate) fn report_idle(&self, slot: u32, state: IdleState) -> Option<Resource> {
        self.slots.lock().idle.as_mut()?.report(slot, state)
    }

    /// Records that the session in `slot` is no longer idle.
    #[cold]
    pub(crate) fn report_busy(&self, slot: u32) {
        if let Some(idle) = &mut self.slots.lock().idle {
            idle.remove(slot);
        }
    }

    /// The resource for which the session in `slot` must close, if any.
    #[cold]
    pub(crate) fn selected_for(&self, slot: u32) -> Option<Resource> {
        self.slots.lock().idle.as_ref()?.selected.get(&slot).copied()
    }

    pub(crate) fn idle_memory(&self) -> IdleMemory {
        self.slots.lock().idle.as_ref().map(|idle| idle.memory).unwrap_or_default()
    }

    pub(crate) fn idle_sockets(&self) -> IdleSockets {
        let slots = self.slots.lock();
        let Some(idle) = &slots.idle else { return IdleSockets::default() };
        IdleSockets { open: idle.with_socket.len() as u32, closing: idle.woken.len() as u32 }
    }

    /// Selects connections that have been idle since `cutoff` or longer, oldest first, until they
    /// hold `bytes`. Returns the bytes that they hold.
    pub(crate) fn close_idle(&self, bytes: u64, cutoff: Instant) -> u64 {
        self.close_oldest(Resource::Memory, bytes, cutoff)
    }

    /// Like [`ConnectionRegistry::close_idle`], to free `count` descriptors.
    pub(crate) fn close_idle_sockets(&self, count: u32, cutoff: Instant) -> u32 {
        self.close_oldest(Resource::Descriptors, count.into(), cutoff) as u32
    }

    fn close_oldest(&self, resource: Resource, amount: u64, cutoff: Instant) -> u64 {
        let mut slots = self.slots.lock();
        let Slots { idle: Some(idle), sessions, .. } = &mut *slots else { return 0 };
        let (mut freed, mut wakers) = (0, Vec::new());
        while freed < amount
            && let Some((slot, bytes)) = idle.select_oldest(resource, cutoff)
        {
            freed += match resource {
                Resource::Memory => bytes,
                Resource::Descriptors => 1,
            };
            wakers.extend(sessions[slot as usize].waker.clone());
        }
        if freed > 0 {
            self.advance_generation();
        }
        drop(slots);
        wakers.into_iter().for_each(Waker::wake);
        freed
    }
}

impl IdleConnections {
    /// Whether the session in `slot` must let the selected connections run first. The runtime polls
    /// tasks that another thread has woken less often, so a burst of clients would outrun the closing.
    pub(super) fn must_yield(&mut self, slot: u32) -> bool {
        !self.woken.is_empty() && !self.woken.remove(&slot)
    }

    /// Removes the connection in `slot`, if it is listed.
    pub(super) fn remove(&mut self, slot: u32) {
        let Some(state) = self.by_slot.get_mut(slot as usize).and_then(Option::take) else {
            return;
        };
        if self.queue(state.has_socket).remove(&(state.since, slot)) {
            self.memory.open -= state.bytes as u64;
        } else {
            self.selected.remove(&slot);
            self.woken.remove(&slot);
            self.memory.closing -= state.bytes as u64;
        }
    }

    /// Adds or updates a connection. If it must close, returns the reason; its memory then counts as
    /// closing until it is removed.
    fn report(&mut self, slot: u32, mut state: IdleState) -> Option<Resource> {
        // A client that starts a request gets time to finish its head, however long it was idle.
        if let Some(Some(previous)) = self.by_slot.get(slot as usize)
            && previous.has_incomplete_head == state.has_incomplete_head
        {
            if let Some(resource) = self.selected.get(&slot) {
                return Some(*resource);
            }
            state.since = previous.since;
        }
        self.remove(slot);
        if self.by_slot.len() <= slot as usize {
            self.by_slot.resize(slot as usize + 1, None);
        }
        self.by_slot[slot as usize] = Some(state);
        self.queue(state.has_socket).insert((state.since, slot));
        self.memory.open += state.bytes as u64;
        None
    }

    /// Selects the oldest connection that holds `resource` for closing, unless it became idle after
    /// `cutoff`. Returns its slot and its size.
    fn select_oldest(&mut self, resource: Resource, cutoff: Instant) -> Option<(u32, u64)> {
        let without_socket = match resource {
            Resource::Memory => self.without_socket.first(),
            Resource::Descriptors => None,
        };
        let (since, slot) = *self.with_socket.first().into_iter().chain(without_socket).min()?;
        if since > cutoff {
            return None;
        }
        let state = self.by_slot[slot as usize]?;
        let bytes = state.bytes as u64;
        self.queue(state.has_socket).pop_first();
        self.memory.open -= bytes;
        self.memory.closing += bytes;
        self.selected.insert(slot, resource);
        self.woken.insert(slot);
        Some((slot, bytes))
    }

    fn queue(&mut self, has_socket: bool) -> &mut Queue {
        if has_socket { &mut self.with_socket } else { &mut self.without_socket }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;
    use std::sync::Arc;
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn other_sessions_wait_until_the_selected_connection_has_run() {
        let registry = Arc::<ConnectionRegistry>::default();
        let register = || registry.register([10, 0, 0, 1].into());
        let (idle, busy, since) = (register(), register(), registry.created_at);
        registry.track_idle(Resource::Memory, true);
        let state = IdleState { since, has_incomplete_head: false, has_socket: true, bytes: 1 };
        registry.report_idle(idle.index(), state);
        registry.close_idle(1, since);
        let mut handles = [busy, register(), idle];
        for expected in [[false, false, true], [true; 3]] {
            for (handle, runs) in handles.iter_mut().zip(expected) {
                assert_eq!(handle.run_until_closed(pin!(ready(()))).now_or_never().is_some(), runs);
            }
        }
    }

    #[test]
    fn oldest_connections_close_unless_a_request_has_started() {
        let registry = Arc::<ConnectionRegistry>::default();
        let handles = [(); 5].map(|()| registry.register([10, 0, 0, 1].into()));
        let at = |seconds| registry.created_at + Duration::from_secs(seconds);
        let report = |slot, seconds, has_incomplete_head| {
            let (since, has_socket) = (at(seconds), slot % 2 == 0);
            let state = IdleState { since, has_incomplete_head, has_socket, bytes: 10 };
            registry.report_idle(slot, state).is_some()
        };
        registry.track_idle(Resource::Memory, true);
        for (slot, seconds) in [(0, 9), (1, 1), (2, 2), (3, 3), (4, 4)] {
            assert!(!report(slot, seconds, false));
        }
        assert_eq!(registry.close_idle(25, at(5)), 30);
        assert_eq!(registry.idle_memory(), IdleMemory { open: 20, closing: 30 });

        assert!(report(1, 1, false));
        assert!(!report(2, 9, true), "its request head has just started");
        registry.report_busy(3);
        assert!(!report(3, 9, false), "it has served a request");
        assert!(!report(4, 9, false), "it was not needed");
        assert_eq!(registry.close_idle(1000, at(5)), 10, "a repeated report keeps the age");

        drop(handles);
        assert_eq!(registry.idle_memory(), IdleMemory::default());
    }

    #[test]
    fn only_connections_with_a_socket_are_closed_for_descriptors() {
        let registry = Arc::<ConnectionRegistry>::default();
        let _handles = [(); 4].map(|()| registry.register([10, 0, 0, 1].into()));
        let at = |seconds: u32| registry.created_at + Duration::from_secs(seconds.into());
        let report = |slot: u32| {
            let (since, has_socket) = (at(slot), slot > 0);
            let state = IdleState { since, has_incomplete_head: false, has_socket, bytes: 1 };
            registry.report_idle(slot, state)
        };
        registry.track_idle(Resource::Memory, true);
        registry.track_idle(Resource::Descriptors, true);
        assert_eq!([0, 1, 2, 3].map(report), [None; 4]);
        // The other shortage continues, so the list must remain.
        registry.track_idle(Resource::Memory, false);
        assert_eq!(registry.close_idle_sockets(1, at(9)), 1);
        assert_eq!(registry.close_idle_sockets(9, at(2)), 1);
        assert_eq!(registry.idle_sockets(), IdleSockets { open: 1, closing: 2 });
        let selected = Some(Resource::Descriptors);
        assert_eq!([0, 1, 2, 3].map(report), [None, selected, selected, None]);
        registry.track_idle(Resource::Descriptors, false);
        assert!(!registry.is_tracking_idle());
    }
}
