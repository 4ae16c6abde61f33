//! Events that operators need to know about. Modules emit them where they occur, and the node
//! stores them and merges them across the cluster.

use std::fmt;
use std::sync::Arc;

/// Defines the event kinds. The names are stable, because API clients filter by them.
macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal),+ $(,)?) => {
        /// The type of an event.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum EventKind {
            $($(#[$doc])* $kind),+
        }

        impl EventKind {
            /// All event kinds.
            pub const ALL: &'static [EventKind] = &[$(EventKind::$kind),+];

            /// Returns the name used in the API.
            pub fn name(self) -> &'static str {
                match self {
                    $(EventKind::$kind => $name),+
                }
            }
        }
    };
}

kinds! {
    /// A node started serving traffic.
    NodeStarted = "node_started",
    /// A node started a graceful shutdown.
    NodeStopping = "node_stopping",
    /// A node joined or rejoined the cluster.
    NodeJoined = "node_joined",
    /// A member stopped responding.
    NodeFailed = "node_failed",
    /// A member left the cluster gracefully.
    NodeLeft = "node_left",
    /// A backend became healthy.
    BackendUp = "backend_up",
    /// A backend failed its health checks.
    BackendDown = "backend_down",
    /// A backend was temporarily ejected after connection or request failures.
    BackendEjected = "backend_ejected",
    /// An ejected backend returned to service.
    BackendReadmitted = "backend_readmitted",
    /// A backend's circuit breaker opened after too many failed requests.
    CircuitOpened = "circuit_opened",
    /// A backend's circuit breaker closed after a successful probe.
    CircuitClosed = "circuit_closed",
    /// An operator drained a backend.
    BackendDrained = "backend_drained",
    /// An operator returned a drained backend to service.
    BackendUndrained = "backend_undrained",
    /// An operator added or removed a backend, or changed its weight.
    BackendChanged = "backend_changed",
    /// An operator banned a client.
    ClientBanned = "client_banned",
    /// An operator lifted a ban.
    ClientUnbanned = "client_unbanned",
    /// A node applied a new configuration.
    ConfigReloaded = "config_reloaded",
    /// A node rejected a new configuration.
    ConfigRefused = "config_refused",
    /// A revision of the shared configuration was committed.
    ConfigApplied = "config_applied",
    /// A node discarded an uncommitted revision that it had activated.
    ConfigRolledBack = "config_rolled_back",
    /// A committed revision lost a race against another one.
    ConfigConflict = "config_conflict",
    /// A certificate or CRL expires soon or has expired.
    CertificateExpiring = "certificate_expiring",
    /// A node loaded new certificates.
    CertificatesRenewed = "certificates_renewed",
    /// An ACME order or account registration failed.
    CertificateOrderFailed = "certificate_order_failed",
    /// A node took a further step to stay within its memory limit.
    MemoryPressure = "memory_pressure",
    /// A node's memory usage returned to normal.
    MemoryRecovered = "memory_recovered",
    /// A node replaced its binary without a restart.
    NodeUpgraded = "node_upgraded",
    /// A node could not replace its binary, and kept running.
    UpgradeFailed = "upgrade_failed",
    /// A node became the holder of a floating IP.
    FloatingIpAcquired = "floating_ip_acquired",
    /// A node removed a floating IP from its interface.
    FloatingIpReleased = "floating_ip_released",
    /// A node cannot hold a floating IP, or its hook failed.
    FloatingIpFailed = "floating_ip_failed",
    /// An operator added, changed or revoked API keys in the credential store.
    ApiKeyChanged = "api_key_changed",
    /// An operator created or revoked an admin token.
    TokenChanged = "token_changed",
    /// An operator purged responses from the cache.
    CachePurged = "cache_purged",
    /// An operator restored the quota of a rate limit key.
    LimitReset = "limit_reset",
    /// An operator closed connections.
    ConnectionsClosed = "connections_closed",
    /// An operator started a backup.
    BackupStarted = "backup_started",
    /// An operator made a request that has no kind of its own.
    AdminRequest = "admin_request",
}

/// An event as emitted by a module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The type of the event.
    pub kind: EventKind,
    /// The affected node name, `rule/backend` or client. Events about the same subject from several
    /// nodes within a few seconds are merged.
    pub subject: String,
    /// A human-readable description.
    pub text: String,
    /// The cause that the node observed itself, such as `status 503`. Events with different causes
    /// are not merged.
    pub cause: Option<String>,
    /// Whether the event belongs in the history of changes, even if no admin client has caused it.
    pub is_change: bool,
}

/// A destination for events. Clones share it, and the default sink discards events.
#[derive(Clone, Default)]
pub struct EventSink(Option<Arc<dyn Fn(Event) + Send + Sync>>);

impl EventSink {
    /// Creates a sink that calls `handler` on the emitting thread. The handler must return quickly.
    pub fn new(handler: impl Fn(Event) + Send + Sync + 'static) -> EventSink {
        EventSink(Some(Arc::new(handler)))
    }

    /// Emits an event.
    pub fn tell(&self, kind: EventKind, subject: impl ToString, text: impl ToString) {
        self.tell_with_cause(kind, subject, text, None);
    }

    /// Emits an event with its [`Event::cause`].
    pub fn tell_with_cause(
        &self,
        kind: EventKind,
        subject: impl ToString,
        text: impl ToString,
        cause: Option<&str>,
    ) {
        self.emit(kind, subject, text, cause, false);
    }

    /// Emits an event with [`Event::is_change`] set. Clients' traffic must never cause such an event.
    pub fn tell_change(
        &self,
        kind: EventKind,
        subject: impl ToString,
        text: impl ToString,
        cause: Option<&str>,
    ) {
        self.emit(kind, subject, text, cause, true);
    }

    fn emit(
        &self,
        kind: EventKind,
        subject: impl ToString,
        text: impl ToString,
        cause: Option<&str>,
        is_change: bool,
    ) {
        if let Some(handler) = &self.0 {
            let (subject, text) = (subject.to_string(), text.to_string());
            handler(Event { kind, subject, text, cause: cause.map(str::to_owned), is_change });
        }
    }
}

impl fmt::Debug for EventSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EventSink").field(&self.0.is_some()).finish()
    }
}
