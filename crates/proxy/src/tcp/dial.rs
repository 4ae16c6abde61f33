//! Connects an authenticated client to a backend. If a reload replaces the rule while the client is
//! queued, the new rule applies.

use std::pin::pin;
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::{BackendSocket, Endpoint};
use tidegate_net::{ByteCounter as _, HeaderVersion, MaybeTlsStream, write_local};

use super::Connected;
use crate::access_log::BackendNames;
use crate::listener::admission;
use crate::listener::client::{Admitted, Authenticated};
use crate::listener::pending_close::PendingClose;
use crate::outcome::Outcome;
use crate::session_record::SessionRecord;
use crate::survey::live_connection::Activity;
use crate::upstream::{
    BackendFilter, DialError, Dialed, Lease, Opening, Pool, Preamble, QueueEntry, Sample,
    WaitContext, WaitingDialError,
};

impl Authenticated {
    /// Connects the client to a backend, and records the backend, attempts and timings in `record`.
    /// `Err` is the rejected client connection, which the caller must close.
    pub(crate) async fn dial(
        mut self,
        record: &mut SessionRecord,
    ) -> Result<Connected, PendingClose> {
        let age_before_dial = record.age();
        // A split may have changed the weights during the handshake.
        if !record.rule.groups.is_empty()
            && let Some(rule) = record.reloaded_rule(&record.rule)
            && rule.can_continue(&record.rule)
        {
            record.rule = rule;
        }
        let pool = self.pool(record);
        pool.retry_budget().count_request_batched(record.listener.worker.index, record.dialed_at());
        // A queued client must not occupy a handshake slot. The queue has its own bound.
        if pool.plan().queue.size > 0 {
            drop(self.admitted.client.peer.0.handshake.take());
        }
        // Boxed, so that the long-lived relay does not keep the dial's memory.
        let dialed = Box::pin(self.dial_across_restarts(record, age_before_dial)).await;
        match dialed {
            Ok(dialed) => {
                record.set_phase_times(age_before_dial, dialed.queued, dialed.connect);
                record.attempts = u8::try_from(dialed.attempts).unwrap_or(u8::MAX);
                record.backend = Some(dialed.lease.address());
                record.record_backend_names(|_| BackendNames::from_lease(&dialed.lease));
                let sample = self.sample(record, &dialed.lease);
                let lacks_nodelay = self.is_plain_tcp(record)
                    && dialed.session.is_none()
                    && matches!(record.backend, Some(BackendSocket::Tcp(_)))
                    && record.rule.pool.plan().tcp.nodelay;
                let upstream = MaybeTlsStream::with_optional_tls(dialed.stream, dialed.session);
                let Admitted { client, permit, pacer } = self.admitted;
                let stream = client.peer.0.stream;
                let client = MaybeTlsStream::with_optional_tls(
                    stream,
                    self.client_tls.and_then(|client_tls| client_tls.session),
                );
                Ok(Connected {
                    client,
                    upstream,
                    lacks_nodelay,
                    lease: dialed.lease,
                    sample,
                    pacer,
                    _permit: permit,
                })
            }
            Err(WaitingDialError::ClientGone | WaitingDialError::PoolReplaced(_)) => {
                Err(self.reject(admission::CLIENT_DISCONNECTED))
            }
            Err(WaitingDialError::Failed(error) | WaitingDialError::Unreachable(error, _)) => {
                record.attempts = u8::try_from(error.attempts()).unwrap_or(u8::MAX);
                let dial_time = record.age().saturating_sub(age_before_dial);
                if let DialError::Connect { error, .. } = &error {
                    record.tls.get_or_insert_default().error = Some(error.to_string().into());
                }
                let connect_time = match &error {
                    DialError::Connect { address, took_us, .. }
                    | DialError::Timeout { address, took_us, .. } => {
                        record.backend = Some(address.clone());
                        Duration::from_micros((*took_us).into())
                    }
                    _ => Duration::ZERO,
                };
                record.set_phase_times(
                    age_before_dial,
                    dial_time.saturating_sub(connect_time),
                    connect_time,
                );
                record.record_backend_names(|record| {
                    BackendNames::find(record.rule.pools(), record.backend.as_ref())
                });
                if matches!(error, DialError::NotAllowed) {
                    return Err(self.reject_without_backend(record));
                }
                Err(self.reject(Outcome::from(&error)))
            }
        }
    }

    /// Makes the session a sample for the comparison of the backends, if one is due. Its latency is
    /// the time until the backend first sends data.
    fn sample(&self, record: &SessionRecord, lease: &Lease) -> Option<Box<Sample>> {
        if record.is_health_check || record.uses_other_port() {
            return None;
        }
        // Each TLS route can lead to another service, whose backends are not comparable.
        let route = || self.route(record).map_or(0, |route| ptr::from_ref(route).addr() as u32);
        let mut sample = lease.sample(record.connected_at(), || (route(), None))?;
        sample.request_sent();
        Some(sample)
    }

    /// Connects to a backend, and waits if all of them may be restarting.
    async fn dial_across_restarts(
        &mut self,
        record: &mut SessionRecord,
        age_before_dial: Duration,
    ) -> Result<Dialed, WaitingDialError> {
        let first = match self.dial_across_reloads(record).await {
            Err(WaitingDialError::Unreachable(error, round)) => (error, round),
            dialed => return dialed,
        };
        // Boxed, so that rare waiting does not enlarge every dial future.
        Box::pin(self.wait_for_restart(record, first, age_before_dial)).await
    }

    /// Connects to a backend of the connection's rule. If a reload replaces the pool while the client
    /// is queued, it continues with the new rule.
    pub(super) async fn dial_across_reloads(
        &self,
        record: &mut SessionRecord,
    ) -> Result<Dialed, WaitingDialError> {
        let dialed = if self.is_plain_tcp(record) {
            let client = self.admitted.client.address;
            let waiting = WaitContext { client: Some(self.client_watch()), entry: None };
            let has_alarm_within = |delay| record.has_alarm_within(delay);
            let opening = Opening::ForRelay(&has_alarm_within);
            let dialing = record.rule.pool.dial_opening(client, None, opening, waiting);
            record.with_activity(Activity::Waiting, pin!(dialing)).await
        } else if record.is_health_check {
            // A health check may disconnect right after its PROXY header.
            let dialing =
                self.client_watch().run_until_disconnect(self.dial_allowed_backends(record, None));
            let dialed = record.with_activity(Activity::Waiting, Box::pin(dialing)).await;
            dialed.unwrap_or(Err(WaitingDialError::ClientGone))
        } else {
            record
                .with_activity(
                    Activity::Waiting,
                    Box::pin(self.dial_allowed_backends(record, None)),
                )
                .await
        };
        match dialed {
            Err(WaitingDialError::PoolReplaced(entry)) => {
                Box::pin(self.dial_with_reloaded_rule(record, entry)).await
            }
            dialed => dialed,
        }
    }

    /// Whether the session may use any backend, and has nothing to send before the relay starts.
    fn is_plain_tcp(&self, record: &SessionRecord) -> bool {
        self.client_tls.is_none()
            && self.admitted.client.peeked.is_empty()
            && record.rule.plan.pool.send_proxy.is_none()
            && !record.rule.plan.keep_port
            && record.rule.groups.is_empty()
            && !record.is_health_check
    }

    /// Continues to connect after a reload replaced the pool in which the client was queued. The new
    /// rule's backends and authorization apply, and `entry` preserves the position in the queue.
    async fn dial_with_reloaded_rule(
        &self,
        record: &mut SessionRecord,
        mut entry: Box<QueueEntry>,
    ) -> Result<Dialed, WaitingDialError> {
        loop {
            // There is no next rule if a further reload has removed it.
            record.rule = record.reloaded_rule(&record.rule).ok_or(DialError::NoBackend)?;
            let dialing = pin!(self.dial_allowed_backends(record, Some(entry)));
            match record.with_activity(Activity::Waiting, dialing).await {
                Err(WaitingDialError::PoolReplaced(next_entry)) => entry = next_entry,
                dialed => return dialed,
            }
        }
    }

    /// Dials among the backends that the client's route and identity allow. If the client's group
    /// accepts no connection, the other groups with a weight are tried.
    async fn dial_allowed_backends(
        &self,
        record: &SessionRecord,
        mut entry: Option<Box<QueueEntry>>,
    ) -> Result<Dialed, WaitingDialError> {
        let (mut pool, mut tried, mut first_error) = (self.pool(record), Vec::new(), None);
        loop {
            let error = match self.dial_pool(pool, record, entry.take()).await {
                Err(error @ (WaitingDialError::Failed(_) | WaitingDialError::Unreachable(..))) => {
                    first_error.unwrap_or(error)
                }
                dialed => return dialed,
            };
            let Some(groups) = record.rule.groups_of(self.route(record)) else { return Err(error) };
            tried.push(Arc::clone(pool));
            match groups.pick_for_client(self.admitted.client.address, &tried) {
                Some(next) => (pool, first_error) = (next, Some(error)),
                None => return Err(error),
            }
        }
    }

    /// Dials among the allowed backends of `pool`. The backend first receives the PROXY header, then
    /// the bytes that were read ahead.
    async fn dial_pool(
        &self,
        pool: &Arc<Pool>,
        record: &SessionRecord,
        entry: Option<Box<QueueEntry>>,
    ) -> Result<Dialed, WaitingDialError> {
        let (rule, client) = (&record.rule, &self.admitted.client);
        let waiting = WaitContext { client: Some(self.client_watch()), entry };
        let header = match rule.plan.pool.send_proxy {
            None => Vec::new(),
            // Version 1 has no form of LOCAL that all backends accept.
            Some(HeaderVersion::V2) if record.is_health_check => write_local(HeaderVersion::V2),
            Some(version) => self.proxy_header(version, None),
        };
        let preamble = Preamble { header: &header, first: &client.peeked };
        let has_routes = rule.tls.as_ref().is_some_and(|tls| !tls.routes.is_empty());
        let route = self.route(record);
        let is_allowed = |name: &Endpoint, address: &BackendSocket| {
            self.may_use_backend(record, route, name, address)
        };
        let filter: Option<BackendFilter<'_>> =
            if has_routes || rule.authorization.is_some() { Some(&is_allowed) } else { None };
        let dialed: Result<_, WaitingDialError> = if rule.plan.keep_port {
            let local = client.peer.0.stream.local_addr().unwrap_or(record.listener.address.0);
            // Boxed, so that it does not enlarge the dial future of other rules.
            Box::pin(pool.dial_keeping_port(local, client.address, filter, preamble, waiting)).await
        } else {
            pool.dial_waiting(client.address, filter, preamble, waiting).await
        };
        let dialed = dialed?;
        // The bytes that were read ahead have now reached the backend.
        record.moved(client.peeked.len() as u64, 0);
        Ok(dialed)
    }
}
