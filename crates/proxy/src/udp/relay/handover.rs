//! Exports and imports flows with their backend sockets, so that backends see no change.
//!
//! 1. The previous owner of the listener exports its flows in batches.
//! 2. The new owner imports them, and meanwhile buffers all client datagrams in the spool. A datagram
//!    that overtook its flow would otherwise start a second flow, perhaps to another backend.
//! 3. After the last batch, the new owner replays the spool in order.

use std::hash::BuildHasher as _;
use std::net::UdpSocket;
use std::task::{Context, Poll};
use std::time::Duration;

use tidegate_net::datagram::{AddressPair, ReceiveBatch};
use tokio::sync::mpsc;
use tokio::task::yield_now;

use super::{FLOWS_PER_TURN, Relay};
use crate::stats::udp::DropReason;
use crate::udp::exported::{ExportedFlow, FlowState, LinkState};
use crate::udp::flow::{ConnectState, Flow, FlowRecord, Link};
use crate::udp::retries::RETRY_WINDOW;
use crate::upstream::FlowBackend;

/// The extra load on the backends while the spool empties, relative to the arrival rate.
const CATCH_UP_PERCENT: u32 = 50;

impl Relay {
    /// Whether flows are still arriving, or datagrams from that time are still in the spool.
    pub(in crate::udp) fn is_importing(&self) -> bool {
        self.inherited.is_some() || !self.spool.is_empty()
    }

    /// Empties the spool at one batch per tick, because the listener is about to close.
    pub(in crate::udp) fn hurry_replay(&mut self) {
        self.spool.interval = Duration::ZERO;
    }

    /// Sends an empty batch and then all flows, in an order that preserves their expiry order.
    pub(in crate::udp) async fn export(
        &mut self,
        successor: &mpsc::UnboundedSender<Vec<ExportedFlow>>,
    ) {
        let mut batch = Vec::new();
        while successor.send(batch).is_ok() && self.flows.count() > 0 {
            yield_now().await;
            batch = std::iter::from_fn(|| self.export_flow()).take(FLOWS_PER_TURN).collect();
        }
    }

    /// Imports one batch of flows. Returns whether more may be ready.
    pub(super) fn import_batch(&mut self, cx: &mut Context<'_>) -> bool {
        match self.inherited.as_mut().map(|inherited| inherited.poll_recv(cx)) {
            Some(Poll::Ready(Some(flows))) => {
                flows.into_iter().for_each(|flow| self.import_flow(flow))
            }
            Some(Poll::Ready(None)) => {
                self.inherited = None;
                self.spool.start_replay(self.context.clock.instant);
            }
            Some(Poll::Pending) | None => return false,
        }
        true
    }

    /// Queues a batch behind the earlier datagrams. After the import, as many datagrams leave the
    /// spool as enter it, so that the timer empties it at any arrival rate.
    pub(super) fn spool_requests(&mut self, batch: &ReceiveBatch) {
        for (addresses, payload) in batch.addressed() {
            if !self.spool.push(addresses, payload) {
                self.context.count_drops(DropReason::BufferFull, 1);
            }
        }
        self.replay_spool(batch.count());
    }

    /// Relays some of the datagrams that were buffered while flows were imported. The pace follows
    /// their arrival rate, so that the backlog does not overload the backends.
    ///
    /// For example, an import of 200 ms at 1,000 datagrams per second leaves 200 in the spool. The
    /// backends then receive about 1,500 per second for 400 ms.
    pub(super) fn shrink_spool(&mut self) {
        if self.inherited.is_none() && !self.spool.is_empty() {
            // After the last read, the timer also stands in for the arrivals.
            let percent = CATCH_UP_PERCENT + if self.is_reading { 0 } else { 100 };
            let count = self.spool.take_due(self.context.clock.instant, percent);
            self.replay_spool(count);
        }
    }

    /// Relays up to `count` spooled datagrams, once all flows have arrived.
    fn replay_spool(&mut self, count: usize) {
        if self.inherited.is_some() {
            return;
        }
        for _ in 0..count {
            let Some((addresses, payload)) = self.spool.pop() else { return };
            self.relay_from(&addresses, &[&payload]);
        }
    }

    /// Removes one flow for the next owner of the listener, and returns its state with its open
    /// backend sockets. The flow is not logged, because it continues. Returns `None` if no flow is
    /// left.
    fn export_flow(&mut self) -> Option<ExportedFlow> {
        let Flow { record, links, .. } = self.flows.remove(self.flows.first()?)?;
        self.stage_counts[record.stage as usize] -= 1;
        self.context.stats().record_transfer();
        self.context.worker.connections.decrement();
        let clock = &self.context.clock;
        let link_state = |link: &Link| LinkState {
            backend: link.backend.as_ref().map(FlowBackend::address),
            has_lease: link.lease.is_some(),
            pending: link.pending,
            waiting: link.is_waiting.then(|| clock.since(link.sent_at)),
        };
        let state = FlowState {
            client: record.addresses.peer,
            destination: record.addresses.local,
            age: clock.since(record.started_at),
            idle: clock.since(record.active_at),
            up: record.up,
            down: record.down,
            attempts: record.attempts,
            stage: record.stage,
            is_shadow_rejected: record.is_shadow_rejected,
            links: links.iter().map(link_state).collect(),
        };
        links.iter().for_each(|link| self.sockets.forget(&link.socket));
        Some(ExportedFlow {
            state,
            sockets: links.into_iter().map(|link| link.socket.into()).collect(),
        })
    }

    /// Adds a flow that was admitted earlier. It counts toward the limits, but may exceed them.
    fn import_flow(&mut self, ExportedFlow { state, sockets }: ExportedFlow) {
        let addresses = AddressPair { peer: state.client, local: state.destination };
        let key = self.hasher.hash_one(addresses);
        if self.flows.find(key).is_some() {
            return;
        }
        let record = FlowRecord {
            active_at: self.context.clock.ago(state.idle),
            up: state.up,
            down: state.down,
            attempts: state.attempts,
            stage: state.stage,
            is_shadow_rejected: state.is_shadow_rejected,
            ..FlowRecord::new(addresses, self.context.clock.ago(state.age))
        };
        // The connect state is not exported. A young flow without a response counts as connecting.
        let is_new = state.down.datagrams == 0 && state.age < RETRY_WINDOW;
        self.context.stats().record_import();
        let id = self.insert(key, record);
        let (context, flow) = (&self.context, &mut self.flows[id]);
        for (link, socket) in state.links.iter().zip(sockets.into_iter().map(UdpSocket::from)) {
            // Without the link, the flow's next datagram selects a backend again.
            if self.sockets.adopt(&socket, id).is_err() {
                continue;
            }
            let backend = link.backend.and_then(|address| Some(context.backends.find(address)?.0));
            flow.record.last_backend.clone_from(&backend);
            let lease =
                if link.has_lease { backend.as_ref().map(FlowBackend::force_lease) } else { None };
            flow.links.push(Link {
                lease,
                pending: link.pending,
                is_waiting: link.waiting.is_some(),
                sent_at: context.clock.ago(link.waiting.unwrap_or_default()),
                connect: if is_new { ConnectState::Pending } else { ConnectState::Established },
                ..Link::new(socket, backend, context.clock.now)
            });
        }
        self.revalidate(id);
    }
}
