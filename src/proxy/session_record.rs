//! The record of one session. It is updated while the session is open, and counted and logged
//! exactly once when it ends for any reason.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use crate::base::{BackendAddr, ClientAddr, time};
use crate::net::ByteCounter;

use super::access_log::{Record, TlsDetails};
use super::listener::context::ListenerContext;
use super::outcome::{Level, Outcome, Reason, Side};
use super::rule::Rule;
use super::stats::Phase;

mod live;

/// The log target, which `log.level` filters can name.
const LOG: &str = "tidegate::proxy::tale";

/// One session. If it is dropped unfinished, it is logged as ended by shutdown or by a panic.
pub(super) struct SessionRecord {
    pub(super) listener: Arc<ListenerContext>,
    pub(super) rule: Arc<Rule>,
    pub(super) client: ClientAddr,
    pub(super) backend: Option<BackendAddr>,
    /// TLS details and error text.
    pub(super) tls: Option<Box<TlsDetails>>,
    /// Its index in the worker's `ConnectionRegistry`.
    pub(super) registry_index: u32,
    /// The start time in microseconds since the listener opened, which is half the size of an
    /// `Instant`.
    began_us: u64,
    handshake_us: u32,
    wait_us: u32,
    connect_us: u32,
    pub(super) attempts: u8,
    /// Its PROXY header marks it as a health check from a proxy in front, not a client.
    pub(super) local: bool,
    /// Whether it reached the dial step.
    dialed: bool,
    finished: bool,
    /// Whether it has started to serve HTTP requests.
    pub(super) serves_requests: bool,
    /// Bytes delivered. Only one task writes them; they are atomic to allow a shared reference.
    up: AtomicU64,
    down: AtomicU64,
}

impl SessionRecord {
    pub(super) fn begin(
        listener: Arc<ListenerContext>,
        rule: Arc<Rule>,
        client: ClientAddr,
    ) -> Self {
        let began = time::now().saturating_duration_since(listener.opened);
        listener.worker.connections.enter();
        rule.stats.shard(listener.worker.index).begun();
        SessionRecord {
            listener,
            rule,
            client,
            backend: None,
            tls: None,
            registry_index: 0,
            began_us: began.as_micros() as u64,
            handshake_us: 0,
            wait_us: 0,
            connect_us: 0,
            attempts: 0,
            local: false,
            dialed: false,
            finished: false,
            serves_requests: false,
            up: AtomicU64::new(0),
            down: AtomicU64::new(0),
        }
    }

    /// The identity from the client certificate.
    pub(super) fn identity(&self) -> Option<&str> {
        self.tls.as_ref()?.identity.as_deref()
    }

    /// The rule that has replaced `rule` in a reload.
    pub(super) fn next_rule(&self, rule: &Arc<Rule>) -> Option<Arc<Rule>> {
        let snapshot = self.listener.worker.snapshot.load();
        let now = snapshot.rule(&rule.plan.name)?;
        // A rule with the same name but new counters is a different rule.
        let next = Arc::ptr_eq(&now.stats, &rule.stats) && !Arc::ptr_eq(now, rule);
        next.then(|| Arc::clone(now))
    }

    /// Time since the session started.
    pub(super) fn age(&self) -> Duration {
        let open = time::now().saturating_duration_since(self.listener.opened);
        open.saturating_sub(Duration::from_micros(self.began_us))
    }

    /// Adds to the handshake time, which covers the PROXY header and TLS. `began` is the session's
    /// age when the step started.
    pub(super) fn add_handshake(&mut self, began: Duration) {
        let took = micros(self.age().saturating_sub(began));
        self.handshake_us = self.handshake_us.saturating_add(took);
    }

    /// Records the session's age before the dial, its time in the backend queue and its connect
    /// time.
    pub(super) fn set_phases(&mut self, before: Duration, wait: Duration, connect: Duration) {
        self.dialed = true;
        let before = micros(before).saturating_sub(self.handshake_us);
        self.wait_us = before.saturating_add(micros(wait));
        self.connect_us = micros(connect);
    }

    /// When it started to connect to a backend.
    pub(super) fn dialed_at(&self) -> Instant {
        let before = self.began_us + u64::from(self.handshake_us) + u64::from(self.wait_us);
        self.listener.opened + Duration::from_micros(before)
    }

    /// Time since it was connected to a backend.
    pub(super) fn relayed(&self) -> Duration {
        let began = self.dialed_at() + duration(self.connect_us);
        time::now().saturating_duration_since(began)
    }

    /// Bytes delivered to backends and to the client.
    pub(super) fn bytes(&self) -> (u64, u64) {
        (self.up.load(Relaxed), self.down.load(Relaxed))
    }

    /// Counts and logs the outcome. Only the first call has an effect.
    pub(super) fn finish(&mut self, outcome: Outcome) {
        if std::mem::replace(&mut self.finished, true) {
            return;
        }
        // A health check may disconnect as soon as it is accepted.
        let over = self.local && outcome.reason == Reason::ClientGone;
        let outcome = if over { Outcome::new(Reason::Ok, Side::Client) } else { outcome };
        let total = self.age();
        if !self.dialed {
            // All of its time outside the handshake counts as waiting.
            self.set_phases(total, Duration::ZERO, Duration::ZERO);
        }
        let [handshake, wait, connect] =
            [self.handshake_us, self.wait_us, self.connect_us].map(duration);
        let stats = self.rule.stats.shard(self.listener.worker.index);
        if self.rule.tls.is_some() || self.rule.plan.proxy_from.is_some() {
            stats.observe(Phase::Handshake, handshake);
        }
        stats.observe(Phase::Wait, wait);
        if self.attempts > 0 {
            stats.observe(Phase::Connect, connect);
        }
        stats.observe(Phase::Total, total);
        stats.ended(outcome.reason);
        if outcome.reason.level() == Level::Fault {
            self.warn(outcome);
        }
        // HTTP requests are logged individually. The connection gets a line only for HTTP/2 errors.
        let for_frames = matches!(outcome.reason, Reason::Http2Flood | Reason::Http2Broken);
        if self.serves_requests && !for_frames {
            return;
        }
        if let Some(log) = &self.listener.worker.snapshot.load().access_log {
            log.push(Record {
                ended_ms: time::unix_ms(),
                rule: self.rule.plan.name.clone(),
                client: self.client,
                listener: self.listener.address,
                backend: self.backend,
                handshake,
                wait,
                connect,
                total,
                up: self.up.load(Relaxed),
                down: self.down.load(Relaxed),
                attempts: u32::from(self.attempts),
                outcome,
                tls: self.tls.take(),
                request: None,
            });
        }
    }

    /// Logs at most one line per second and rule, so that a dead backend cannot fill the disk.
    fn warn(&self, outcome: Outcome) {
        if let Some(unsaid) = self.rule.stats.may_warn(time::unix_ms()) {
            tracing::warn!(
                target: LOG,
                rule = %self.rule.plan.name,
                reason = outcome.reason.label(),
                side = outcome.side.label(),
                backend = self.backend.map(tracing::field::display),
                client = %self.client,
                fault = self.tls.as_ref().and_then(|tls| tls.fault.as_deref()),
                unsaid,
                "session failed"
            );
        }
    }
}

impl ByteCounter for SessionRecord {
    fn moved(&self, up: u64, down: u64) {
        self.up.store(self.up.load(Relaxed) + up, Relaxed);
        self.down.store(self.down.load(Relaxed) + down, Relaxed);
        self.rule.stats.shard(self.listener.worker.index).moved(up, down);
    }
}

impl Drop for SessionRecord {
    fn drop(&mut self) {
        let reason = if thread::panicking() { Reason::Panic } else { Reason::ShutdownCut };
        self.finish(Outcome::new(reason, Side::Proxy));
        self.listener.worker.connections.leave();
    }
}

/// Saturates at 71 minutes, which is longer than any wait.
fn micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}

fn duration(micros: u32) -> Duration {
    Duration::from_micros(micros.into())
}
