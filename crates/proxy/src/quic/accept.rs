//! Decides whether a client's first packet starts a handshake.
//!
//! The packet's source address may be forged, so nothing is charged to that address here. Forged
//! packets can occupy only half of the handshake slots, because the other half requires a Retry.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quinn_proto::{AcceptError, ConnectionId, Incoming, ServerConfig, Transmit};
use tidegate_base::common::{ClientAddr, time};
use tidegate_net::PauseCause;

use super::congestion::CongestionControl;
use super::driver::Driver;
use super::endpoint::Endpoint;
use super::tls::TlsConfig;
use super::{handshake, session, settings};
use crate::listener::client_checks::{AddressRole, check_address};
use crate::outcome::{Outcome, Reason, Side};
use crate::rule::Rule;
use crate::session_record::SessionRecord;

pub(super) struct Acceptor {
    endpoint: Arc<Endpoint>,
    /// The attempt that was rejected last. A ClientHello can span several packets, but is logged once.
    last_rejected: Option<ConnectionId>,
}

enum Decision {
    Accept(Arc<Rule>),
    /// Make the client prove that it can receive at its address.
    Retry,
    /// Let the client retransmit, as it does when a TCP backlog is full.
    Ignore,
    /// The listener has closed.
    Refuse,
    Reject(Arc<Rule>, Outcome),
}

impl Acceptor {
    pub(super) fn new(endpoint: Arc<Endpoint>) -> Self {
        Acceptor { endpoint, last_rejected: None }
    }

    /// Handles a connection attempt on `local`. Returns the response in `buffer`, if there is one.
    pub(super) fn handle(
        &mut self,
        incoming: Incoming,
        local: SocketAddr,
        buffer: &mut Vec<u8>,
    ) -> Option<Transmit> {
        let quic = &self.endpoint.quic;
        self.endpoint.issue_ids_for(local.ip());
        match self.decide(&incoming) {
            Decision::Accept(rule) => self.accept(incoming, rule, local, buffer),
            // This fails only after an earlier Retry, which has validated the address.
            Decision::Retry => quic.lock().retry(incoming, buffer).ok(),
            Decision::Ignore => {
                quic.lock().ignore(incoming);
                None
            }
            Decision::Refuse => Some(quic.lock().refuse(incoming, buffer)),
            Decision::Reject(rule, outcome) => {
                let attempt = *incoming.orig_dst_cid();
                if self.last_rejected.replace(attempt) != Some(attempt) {
                    self.start_record(rule, incoming.remote_address(), local).finish(outcome);
                }
                Some(quic.lock().refuse(incoming, buffer))
            }
        }
    }

    /// Decides how to handle a new QUIC connection, from the access lists, the free handshake slots
    /// and the memory pressure. Under load, the client must first prove its address with a Retry.
    fn decide(&self, incoming: &Incoming) -> Decision {
        let (context, is_validated) = (&self.endpoint.context, incoming.remote_address_validated());
        let (worker, snapshot) = (&context.worker, context.worker.snapshot.load());
        // A handshake that was in flight during a handover must not fail.
        if !self.endpoint.is_accepting() && !self.endpoint.is_handed_over.load(Relaxed) {
            return Decision::Refuse;
        }
        let Some(rule) = snapshot.by_listener.get(&context.address).cloned() else {
            return Decision::Ignore;
        };
        let max_handshakes = snapshot.tcp.max_handshakes;
        let peer = incoming.remote_address().ip();
        let access = check_address(&snapshot, &rule, peer, AddressRole::of_peer(&rule, peer));
        let is_busy =
            !context.has_free_slot(max_handshakes / 2) || worker.memory.is_under_pressure();
        match access {
            // Rejections are logged with the client's address, so they require a Retry too.
            _ if !is_validated && (is_busy || access.is_err()) => Decision::Retry,
            Err(outcome) => Decision::Reject(rule, outcome),
            Ok(()) if !context.has_free_slot(max_handshakes) => {
                worker.pauses.count(PauseCause::Handshakes);
                context.evict_silent(time::now());
                Decision::Ignore
            }
            Ok(()) if worker.memory.admit() => Decision::Accept(rule),
            Ok(()) => Decision::Reject(rule, Outcome::new(Reason::MemoryLimit, Side::Proxy)),
        }
    }

    /// Starts the QUIC handshake under `rule`, and spawns the connection's task. On failure, it
    /// returns the response to send from `buffer`, if there is one.
    fn accept(
        &self,
        incoming: Incoming,
        rule: Arc<Rule>,
        local: SocketAddr,
        buffer: &mut Vec<u8>,
    ) -> Option<Transmit> {
        let (endpoint, peer) = (&self.endpoint, incoming.remote_address());
        let terminator = rule.tls.as_ref().and_then(|tls| tls.terminator.as_ref());
        let initial = Arc::clone(&endpoint.base_config.crypto);
        let crypto = terminator.map(|tls| TlsConfig::new(tls.quic_config(local.ip()), initial));
        let (Some(crypto), Some(http)) = (crypto, rule.http.clone()) else {
            // A reload has replaced the rule, and is about to close this listener.
            return Some(endpoint.quic.lock().refuse(incoming, buffer));
        };
        let congestion = Arc::new(CongestionControl::default());
        let mut config = ServerConfig::clone(&endpoint.base_config);
        let crypto = Arc::new(crypto);
        config.crypto = Arc::<TlsConfig>::clone(&crypto);
        config.transport = Arc::new(settings::transport(&http.options, Arc::clone(&congestion)));
        let accepted =
            endpoint.quic.lock().accept(incoming, time::now(), buffer, Some(Arc::new(config)));
        match accepted {
            Ok(accepted) => {
                let max_streams = http.options.max_streams;
                let driver =
                    Driver::new(Arc::clone(endpoint), accepted, local, congestion, max_streams);
                let record = self.start_record(rule, peer, local);
                tokio::spawn(session::serve(driver, record, endpoint.context.take_slot(), http));
                None
            }
            // The packet could not be decrypted.
            Err(AcceptError { response: None, .. }) => None,
            Err(AcceptError { cause, response }) => {
                let mut record = self.start_record(rule, peer, local);
                let outcome = handshake::record_failure(&mut record, &cause);
                record.tls.get_or_insert_default().server_name =
                    crypto.rejected_name.get().cloned().flatten();
                record.finish(outcome);
                response
            }
        }
    }

    fn start_record(&self, rule: Arc<Rule>, peer: SocketAddr, local: SocketAddr) -> SessionRecord {
        let mut record =
            SessionRecord::start(Arc::clone(&self.endpoint.context), rule, ClientAddr(peer));
        record.set_local_address(local);
        record.tls.get_or_insert_default().is_quic = true;
        record
    }
}
