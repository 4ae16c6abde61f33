//! Backend connections that belong to one client connection.
//!
//! NTLM and Negotiate authenticate the backend connection, so any later request on it runs as that
//! user. Such a connection never enters a worker's shared pool. It is stored with the client
//! connection, serves that client's next requests, and closes with it.
//!
//! Connections are matched by address and transport settings rather than by pool. A login therefore
//! persists across reloads and applies to all routes that use the backend.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_http::transport::h2::SharedConnection;
use tidegate_http::transport::message_stream::{MessageStream, SharedStream};
use tidegate_net::MaybeTlsStream;
use tidegate_net::tls::OriginatePlan;

use super::idle::IdleStream;
use crate::upstream::backend::{BackendCounters, Lease};
use crate::upstream::pool::Pool;
use crate::upstream::selection::sticky_backend::StickyBackend;

/// Maximum number of private connections kept per client connection. Beyond it, the least recently
/// used one is closed.
const MAX_CONNECTIONS: usize = 32;
/// How long an unused private connection is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The idle timeout after a challenge to a request without credentials. No login has started, so
/// the client loses nothing when the connection closes.
const ANONYMOUS_IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Ordered from least to most recently used.
type Entries = Arc<Mutex<Vec<Entry>>>;

/// The private connections of one client connection. Allocates on first use.
#[derive(Debug, Default)]
pub(crate) struct PrivateConnections(OnceLock<Entries>);

/// Separates the logins within one client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionOwner {
    /// The client IP of the request. A trusted proxy may send several clients over one connection.
    pub(crate) client: IpAddr,
    /// The connection leads to a forward-auth service, which may share its address with a backend.
    pub(crate) is_auth_service: bool,
}

/// One request's access to the private connections of its owner.
#[derive(Clone, Debug)]
pub(crate) struct PrivateScope {
    entries: Entries,
    owner: ConnectionOwner,
    /// The request carries connection-bound credentials.
    has_credentials: bool,
    /// The backend to which the owner already has a connection.
    pub(crate) backend: Option<StickyBackend>,
}

#[derive(Debug)]
struct Entry {
    owner: ConnectionOwner,
    destination: Destination,
    connection: Connection,
    /// The last response was a challenge, so the connection expects credentials next.
    is_challenged: bool,
    /// The end of the idle timeout.
    expires_at: Instant,
}

/// Everything that determines how a connection was established.
#[derive(Debug, PartialEq)]
struct Destination {
    backend: StickyBackend,
    tls: Option<Arc<OriginatePlan>>,
    has_proxy_header: bool,
}

#[derive(Debug)]
enum Connection {
    /// Stored only while it is idle.
    Http1(IdleStream, Arc<BackendCounters>),
    /// Stays stored while it carries requests.
    Http2(SharedConnection),
}

impl PrivateConnections {
    /// Whether no request of the client has needed a private connection.
    pub(crate) fn is_unused(&self) -> bool {
        self.0.get().is_none()
    }

    /// Returns a handle to the backend connections that NTLM or Negotiate has bound to the client
    /// `owner`. Returns `None` if the request can use shared connections, because it has no such
    /// credentials and the client has no bound connection to a backend in `pools`.
    ///
    /// Also closes expired connections, including those of other owners and routes.
    pub(crate) fn scope_for<'p, I: Iterator<Item = &'p Arc<Pool>>>(
        &self,
        owner: ConnectionOwner,
        has_credentials: bool,
        pools: impl Fn() -> I,
    ) -> Option<Box<PrivateScope>> {
        let mut backend = None;
        if let Some(entries) = self.0.get() {
            let now = time::now();
            let mut entries = entries.lock();
            entries.retain(|entry| now < entry.expires_at);
            let index = best_match(&entries, has_credentials, |entry| {
                entry.owner == owner
                    && pools().any(|pool| pool.contains(&entry.destination.backend))
            });
            backend = index.map(|index| entries[index].destination.backend);
        }
        if !has_credentials && backend.is_none() {
            return None;
        }
        Some(Box::new(PrivateScope { has_credentials, backend, ..self.scope(owner) }))
    }

    /// Returns a handle for storing a backend connection that is reserved for the client `owner`,
    /// after the backend has sent an NTLM or Negotiate challenge on it.
    pub(crate) fn scope(&self, owner: ConnectionOwner) -> PrivateScope {
        let entries = Arc::clone(self.0.get_or_init(Arc::default));
        PrivateScope { entries, owner, has_credentials: false, backend: None }
    }
}

impl PrivateScope {
    /// Takes the connection that is reserved for this client at the backend of `lease`, or opens a
    /// stream on it for HTTP/2. Only a connection with the version that `wants_http2` selects is
    /// used.
    pub(in crate::upstream) fn take(
        &self,
        lease: &Lease,
        now: Instant,
        wants_http2: bool,
    ) -> Option<MessageStream> {
        let destination = Destination::from_lease(lease);
        let is_usable = |entry: &Entry| {
            let version_matches = matches!(entry.connection, Connection::Http2(_)) == wants_http2;
            version_matches && entry.owner == self.owner && entry.destination == destination
        };
        let mut entries = self.entries.lock();
        entries.retain(|entry| now < entry.expires_at);
        while let Some(index) = best_match(&entries, self.has_credentials, is_usable) {
            let entry = entries.remove(index);
            match entry.connection {
                Connection::Http1(stream, counters) => {
                    // The connection may have been idle for long, so check it with a system call.
                    if let Some(mut stream) = stream.take(&counters)
                        && stream.is_reusable(true)
                    {
                        return Some(stream.into());
                    }
                }
                Connection::Http2(connection) => {
                    // Without a free stream the connection is dropped. Its requests still complete.
                    if let Some(stream) = connection.try_open_stream() {
                        let connection = Connection::Http2(connection);
                        entries.push(Entry { connection, expires_at: now + IDLE_TIMEOUT, ..entry });
                        let stream: Box<dyn SharedStream> = stream;
                        return Some(stream.into());
                    }
                }
            }
        }
        None
    }

    /// Reserves an idle HTTP/1.1 connection for this client's next request, and releases `lease`.
    /// The backend keeps it open for `keep_alive_secs`; `u8::MAX` means unknown. `is_challenged`
    /// means that the last response was an NTLM or Negotiate challenge.
    pub(crate) fn put(
        &self,
        lease: Lease,
        stream: MaybeTlsStream,
        (now, keep_alive_secs): (Instant, u8),
        is_challenged: bool,
    ) {
        let backend = lease.backend();
        let stream = IdleStream::new(stream, backend);
        self.insert(Entry {
            owner: self.owner,
            destination: Destination::from_lease(&lease),
            connection: Connection::Http1(stream, Arc::clone(&backend.counters)),
            is_challenged,
            expires_at: now + idle_timeout(keep_alive_secs, is_challenged && !self.has_credentials),
        });
    }

    /// Stores a new HTTP/2 connection.
    pub(in crate::upstream) fn put_http2(&self, lease: &Lease, connection: SharedConnection) {
        self.insert(Entry {
            owner: self.owner,
            destination: Destination::from_lease(lease),
            connection: Connection::Http2(connection),
            is_challenged: false,
            expires_at: time::now() + IDLE_TIMEOUT,
        });
    }

    fn insert(&self, entry: Entry) {
        let mut entries = self.entries.lock();
        if entries.len() >= MAX_CONNECTIONS {
            entries.remove(0);
        }
        entries.push(entry);
    }
}

impl Destination {
    fn from_lease(lease: &Lease) -> Self {
        let backend = lease.backend();
        Destination {
            backend: lease.sticky_backend(),
            tls: backend.tls_plan.clone(),
            has_proxy_header: backend.sends_proxy_header,
        }
    }
}

/// The idle timeout of an HTTP/1.1 connection that the backend keeps open for
/// `keep_alive_secs`. It is shorter if the client has not started its NTLM or Negotiate login
/// (`is_anonymous`).
fn idle_timeout(keep_alive_secs: u8, is_anonymous: bool) -> Duration {
    let max = if is_anonymous { ANONYMOUS_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
    max.min(Duration::from_secs(keep_alive_secs.into()))
}

/// Returns the index of the best connection that `matches`. A request with credentials prefers
/// a connection whose last response was an authentication challenge, and other requests prefer
/// one whose last response was not. The most recently used connection wins a tie.
fn best_match(
    entries: &[Entry],
    has_credentials: bool,
    matches: impl Fn(&Entry) -> bool,
) -> Option<usize> {
    let preferred = |entry: &Entry| entry.is_challenged == has_credentials && matches(entry);
    entries.iter().rposition(preferred).or_else(|| entries.iter().rposition(&matches))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_timeout_is_capped_and_respects_backend_keep_alive() {
        assert_eq!(idle_timeout(u8::MAX, false), IDLE_TIMEOUT);
        assert_eq!(idle_timeout(u8::MAX, true), ANONYMOUS_IDLE_TIMEOUT);
        assert_eq!(idle_timeout(30, false), Duration::from_secs(30));
        assert_eq!(idle_timeout(2, true), Duration::from_secs(2));
    }
}
