//! Assigns the HTTP/2 connections of one backend to clients.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_http::transport::h2::{ClientKey, ClientStream, SharedConnection};
use tokio::sync::oneshot;

use super::StreamGrant;
use crate::upstream::connections::idle_quota::{IdlePermit, IdleQuota};
use crate::upstream::error::DialError;

/// The idle timeout. It can be longer than for HTTP/1.1, because GOAWAY identifies the requests
/// that the backend has not processed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The idle timeout while there are more than [`MAX_LONG_IDLE`] idle connections, so that those of
/// a burst of clients close as soon as HTTP/1.1 connections would.
const SURPLUS_IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_LONG_IDLE: usize = 32;
/// Maximum idle connections per backend and worker.
const MAX_IDLE: usize = 1024;
/// A connection with this many cancelled streams (or half its stream limit) never passes to another
/// client. The backend may still be running those requests, and may delay new ones because of them.
const MAX_CANCELLATIONS: usize = 16;

/// Up to this many connection attempts continue although their requests were cancelled, so that
/// calls with a deadline shorter than the handshake get a connection eventually.
const MAX_UNWANTED_CONNECTS: usize = 8;

/// A request that waits for a stream.
pub(super) type Waiter = oneshot::Sender<Result<StreamGrant, Arc<DialError>>>;

/// The connections and the waiting requests of all clients.
#[derive(Debug, Default)]
pub(super) struct Clients {
    active: BTreeMap<ClientKey, Client>,
    /// Oldest first.
    idle: VecDeque<UnassignedConnection>,
    /// Limits the connections and connection attempts that no request uses.
    idle_quota: Option<Arc<IdleQuota>>,
    /// The stream limit of the latest connection.
    stream_limit: Option<usize>,
    /// The connection attempts of all clients.
    pending_connects: usize,
}

/// An idle connection that any client may take.
#[derive(Debug)]
struct UnassignedConnection {
    connection: SharedConnection,
    idle_since: Instant,
    _permit: Option<IdlePermit>,
}

/// A client that has streams, waiting requests or connection attempts.
#[derive(Debug, Default)]
struct Client {
    connections: Vec<SharedConnection>,
    /// Oldest first.
    waiters: VecDeque<Waiter>,
    pending_connects: usize,
    /// Consecutive new connections that provided no stream.
    unused_connections: u32,
}

impl Clients {
    pub(super) fn new(idle_quota: Option<Arc<IdleQuota>>) -> Self {
        Clients { idle_quota, ..Clients::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty() && self.idle.is_empty()
    }

    /// Opens a stream for `key`, unless earlier requests of that client are waiting. The `bool` is
    /// whether the connection has served a request before.
    pub(super) fn take_stream(&mut self, key: ClientKey) -> Option<(Box<ClientStream>, bool)> {
        match self.active.entry(key) {
            Entry::Occupied(client) if !client.get().waiters.is_empty() => None,
            Entry::Occupied(client) => client.into_mut().take_stream(&mut self.idle),
            Entry::Vacant(entry) => {
                let mut client = Client::default();
                let stream = client.take_stream(&mut self.idle)?;
                entry.insert(client);
                Some(stream)
            }
        }
    }

    pub(super) fn add_waiter(&mut self, key: ClientKey, waiter: Waiter) {
        self.active.entry(key).or_default().waiters.push_back(waiter);
    }

    /// Opens streams for as many waiting requests of `key` as its connections allow.
    pub(super) fn match_waiters(
        &mut self,
        key: ClientKey,
    ) -> Vec<(Waiter, Box<ClientStream>, bool)> {
        let mut grants = Vec::new();
        let Some(client) = self.active.get_mut(&key) else { return grants };
        while let Some(waiter) = client.waiters.pop_front() {
            if waiter.is_closed() {
                continue;
            }
            let Some((stream, is_reused)) = client.take_stream(&mut self.idle) else {
                client.waiters.push_front(waiter);
                break;
            };
            grants.push((waiter, stream, is_reused));
        }
        grants
    }

    /// Returns how many more connections the waiting requests of `key` need, and counts them as
    /// pending.
    pub(super) fn start_connects(&mut self, key: ClientKey) -> usize {
        let Some(client) = self.active.get_mut(&key) else { return 0 };
        // Until the backend's stream limit is known, one connection is assumed to be enough.
        let needed = client.waiters.len().div_ceil(self.stream_limit.unwrap_or(usize::MAX));
        let missing = needed.saturating_sub(client.pending_connects);
        client.pending_connects += missing;
        self.pending_connects += missing;
        missing
    }

    /// Whether a connection attempt for `key` should stop, because no request waits for it and enough
    /// other attempts are in flight. Under a quota, such an attempt continues only with a `permit`.
    pub(super) fn is_connect_unwanted(
        &self,
        key: ClientKey,
        permit: &mut Option<IdlePermit>,
    ) -> bool {
        let client = self.active.get(&key);
        if client.is_some_and(|client| !client.waiters.iter().all(Waiter::is_closed)) {
            return false;
        }
        let quota = self.idle_quota.as_ref();
        *permit = permit.take().or_else(|| quota?.try_acquire());
        self.pending_connects > MAX_UNWANTED_CONNECTS || quota.is_some() && permit.is_none()
    }

    /// Counts the end of a connection attempt for `key`.
    pub(super) fn end_connect(&mut self, key: ClientKey) {
        if let Some(client) = self.active.get_mut(&key) {
            client.pending_connects -= 1;
            self.pending_connects -= 1;
        }
    }

    /// Gives a new `connection` to `key`. Returns how many connections in a row it has received
    /// without getting a stream from them.
    pub(super) fn add_connection(&mut self, key: ClientKey, connection: SharedConnection) -> u32 {
        self.stream_limit = Some(connection.max_concurrent_streams().max(1));
        let client = self.active.entry(key).or_default();
        client.unused_connections += u32::from(connection.is_closed());
        client.connections.push(connection);
        client.unused_connections
    }

    /// Takes the waiting requests of `key` that depend on one connection attempt, which has failed.
    /// Requests that the client's other attempts can serve keep waiting.
    pub(super) fn take_failed_waiters(&mut self, key: ClientKey) -> Vec<Waiter> {
        let Some(client) = self.active.get_mut(&key) else { return Vec::new() };
        client.unused_connections = 0;
        let other_connects = client.pending_connects.saturating_sub(1);
        let capacity = other_connects.saturating_mul(self.stream_limit.unwrap_or(usize::MAX));
        client.waiters.drain(..client.waiters.len().saturating_sub(capacity)).collect()
    }

    /// Takes all waiting requests of `key`.
    pub(super) fn take_waiters(&mut self, key: ClientKey) -> VecDeque<Waiter> {
        let client = self.active.get_mut(&key);
        client.map(|client| std::mem::take(&mut client.waiters)).unwrap_or_default()
    }

    /// Makes the connections on which `key` has no streams available to all clients.
    pub(super) fn release_unused(&mut self, key: ClientKey, now: impl Fn() -> Instant) {
        let Entry::Occupied(mut client) = self.active.entry(key) else { return };
        let quota = self.idle_quota.as_ref();
        // An idle connection that stayed with its client would not count against the quota.
        let is_released = |connection: &mut SharedConnection| {
            connection.is_idle()
                && (Self::has_few_cancellations(connection)
                    || connection.is_closed()
                    || quota.is_some())
        };
        for connection in client.get_mut().connections.extract_if(.., is_released) {
            let permit = match quota {
                Some(quota) if Self::has_few_cancellations(&connection) => quota.try_acquire(),
                _ => None,
            };
            if !connection.is_closed() && (quota.is_none() || permit.is_some()) {
                self.idle.push_back(UnassignedConnection {
                    connection,
                    idle_since: now(),
                    _permit: permit,
                });
            }
        }
        self.idle.drain(..self.idle.len().saturating_sub(MAX_IDLE));
        if client.get().is_unused() {
            client.remove();
        }
    }

    /// Whether so few streams of `connection` were cancelled that another client may use it.
    fn has_few_cancellations(connection: &SharedConnection) -> bool {
        if connection.cancellations() == 0 {
            return true;
        }
        let limit = MAX_CANCELLATIONS.min(connection.max_concurrent_streams().div_ceil(2));
        connection.cancellations() < limit
    }

    pub(super) fn close_idle(&mut self) {
        self.idle.clear();
    }

    pub(super) fn close_idle_since(&mut self, cutoff: Instant) {
        self.idle.retain(|connection| connection.idle_since > cutoff);
    }

    /// Drops the closed and the expired connections, or all of them unless `is_reusable`.
    pub(super) fn prune(&mut self, now: Instant, is_reusable: bool) {
        self.active.retain(|_, client| {
            client.connections.retain(|connection| is_reusable && !connection.is_idle());
            !client.is_unused()
        });
        // The oldest connections come first, so the newest `MAX_LONG_IDLE` get the long timeout.
        let mut count = self.idle.len();
        self.idle.retain(|UnassignedConnection { connection, idle_since, .. }| {
            let timeout = if count > MAX_LONG_IDLE { SURPLUS_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
            count -= 1;
            is_reusable && !connection.is_closed() && now < *idle_since + timeout
        });
    }
}

impl Client {
    /// Opens a stream on the client's first connection with capacity, so that later ones become
    /// idle. Otherwise, the client takes the most recently used of the `idle` connections.
    fn take_stream(
        &mut self,
        idle: &mut VecDeque<UnassignedConnection>,
    ) -> Option<(Box<ClientStream>, bool)> {
        let mut stream = self.connections.iter().find_map(Self::open_stream_on);
        while stream.is_none() {
            // An idle connection that provides no stream is closed.
            let connection = idle.pop_back()?.connection;
            stream = Self::open_stream_on(&connection);
            if stream.is_some() {
                self.connections.push(connection);
            }
        }
        self.unused_connections = 0;
        stream
    }

    /// Returns a new stream, and whether `connection` has received a response before.
    fn open_stream_on(connection: &SharedConnection) -> Option<(Box<ClientStream>, bool)> {
        // A request must not wait behind an upload that the backend does not read.
        if connection.is_congested() {
            return None;
        }
        let stream = connection.try_open_stream()?;
        Some((stream, connection.has_received_response()))
    }

    fn is_unused(&self) -> bool {
        self.connections.is_empty() && self.waiters.is_empty() && self.pending_connects == 0
    }
}
