//! Events that operators need to know about.

use std::fmt;

use tidegate_base::common::events as internal;

frozen_enum! {
    /// The type of an event.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    pub enum EventKind {
        /// A node started serving traffic.
        NodeStarted,
        /// A node started a graceful shutdown.
        NodeStopping,
        /// A node joined or rejoined the cluster.
        NodeJoined,
        /// A member stopped responding.
        NodeFailed,
        /// A member left the cluster gracefully.
        NodeLeft,
        /// A backend became healthy.
        BackendUp,
        /// A backend failed its health checks.
        BackendDown,
        /// A backend was temporarily ejected after connection or request failures.
        BackendEjected,
        /// An ejected backend returned to service.
        BackendReadmitted,
        /// A backend's circuit breaker opened after too many failed requests.
        CircuitOpened,
        /// A backend's circuit breaker closed after a successful probe.
        CircuitClosed,
        /// An operator drained a backend.
        BackendDrained,
        /// An operator returned a drained backend to service.
        BackendUndrained,
        /// An operator added or removed a backend, or changed its weight.
        BackendChanged,
        /// An operator banned a client.
        ClientBanned,
        /// An operator lifted a ban.
        ClientUnbanned,
        /// A node applied a new configuration.
        ConfigReloaded,
        /// A node rejected a new configuration.
        ConfigRefused,
        /// A revision of the shared configuration was committed.
        ConfigApplied,
        /// A node discarded an uncommitted revision that it had activated.
        ConfigRolledBack,
        /// A committed revision lost a race against another one.
        ConfigConflict,
        /// A certificate or CRL expires soon or has expired.
        CertificateExpiring,
        /// A node loaded new certificates.
        CertificatesRenewed,
        /// An ACME order or account registration failed.
        CertificateOrderFailed,
        /// A node took a further step to stay within its memory limit.
        MemoryPressure,
        /// A node's memory usage returned to normal.
        MemoryRecovered,
        /// A node replaced its binary without a restart.
        NodeUpgraded,
        /// A node could not replace its binary, and kept running.
        UpgradeFailed,
        /// A node became the holder of a floating IP.
        FloatingIpAcquired,
        /// A node removed a floating IP from its interface.
        FloatingIpReleased,
        /// A node cannot hold a floating IP, or its hook failed.
        FloatingIpFailed,
    }
    ApiKeyChanged => ConfigReloaded,
    TokenChanged => ConfigReloaded,
}

impl EventKind {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        self.to_internal().name()
    }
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
}

/// A destination for events. Clones share it, and the default sink discards events.
#[derive(Clone, Default)]
pub struct EventSink(pub(in crate::compat) internal::EventSink);

impl EventSink {
    /// Creates a sink that calls `handler` on the emitting thread. The handler must return quickly.
    pub fn new(handler: impl Fn(Event) + Send + Sync + 'static) -> EventSink {
        EventSink(internal::EventSink::new(move |internal::Event { kind, subject, text }| {
            handler(Event { kind: EventKind::from_internal(kind), subject, text });
        }))
    }

    /// Emits an event.
    pub fn tell(&self, kind: EventKind, subject: impl ToString, text: impl ToString) {
        self.0.tell(kind.to_internal(), subject, text);
    }
}

impl fmt::Debug for EventSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
