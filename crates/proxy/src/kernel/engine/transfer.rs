//! Moves flows between processes and between nodes, without ending them.

use std::collections::HashSet;
use std::hash::BuildHasher as _;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tidegate_base::common::BackendSocket;
use tidegate_net::socket_registry::Transport;
use tidegate_netfilter::{FlowKey, FlowState, Protocol};

use super::closing::Closings;
use super::upkeep::{ESTABLISHED_TIMEOUT, EXTENDED_TIMEOUT, start_tag};
use super::{Engine, OPENING};
use crate::copies::{self, FlowChange, FlowCopy, SourceAddresses};
use crate::kernel::edge::Operation;
use crate::kernel::flow::{Flow, Opening};
use crate::kernel::handshake::Phase;
use crate::kernel::routes::{adopting_rule, rule_for};
use crate::outcome::{Outcome, Reason, Side};
use crate::udp::table::FlowId;
use crate::upstream::{CutReason, Standing};

impl Engine {
    /// Starts to follow the kernel's flows to the listeners of the current rules. Unless the engine
    /// `was_following`, the pending events predate the listing, and are discarded.
    pub(in crate::kernel) fn adopt(&mut self, was_following: bool, now: Instant) -> io::Result<()> {
        self.set_time(now);
        let mut batch = self.receive();
        for event in batch.events.drain(..).filter(|_| was_following) {
            self.handle_event(event);
        }
        self.flush();
        let (mut entries, snapshot) = (Vec::new(), &self.snapshot);
        let listed = self.edge.kernel.dump(&mut |entry| {
            if entry.state != FlowState::Closed && adopting_rule(snapshot, &entry.key).is_some() {
                entries.push(entry);
            }
        });
        let (mut cuts, unix_seconds) = (Vec::new(), start_tag(Duration::ZERO));
        for entry in entries {
            let age = if entry.tag == 0 { 0 } else { unix_seconds.saturating_sub(entry.tag) };
            let Some(mut flow) =
                self.existing_flow(entry.key, entry.backend, Duration::from_secs(age.into()))
            else {
                continue;
            };
            // The previous process has counted this traffic in its metrics.
            flow.up.update(entry.from_client, flow.headers);
            flow.down.update(entry.from_backend, flow.headers);
            let is_verified = if flow.is_udp() {
                entry.from_backend.packets > 0 && entry.from_client.packets > 1
            } else {
                matches!(entry.state, FlowState::Established | FlowState::HalfClosed)
            };
            if !is_verified && !flow.is_udp() {
                flow.opening = Some(Opening::new(Phase::Answered { since: now }, None));
            }
            let id = self.count_existing(flow, entry.source, &mut cuts);
            self.set_unverified(id, !is_verified);
        }
        self.cut(&cuts);
        self.handle_packets(&mut batch);
        self.flush();
        listed
    }

    /// Creates the entries of `copies`, and follows their flows. Returns how many were created.
    pub(in crate::kernel) fn import(&mut self, copies: &[FlowCopy]) -> usize {
        self.routes.expect_address();
        let mut created = 0;
        for (protocol, timeout) in
            [(Protocol::Tcp, ESTABLISHED_TIMEOUT), (Protocol::Udp, EXTENDED_TIMEOUT)]
        {
            let is_served =
                |key: &FlowKey| key.protocol == protocol && rule_for(&self.snapshot, key).is_some();
            let served =
                Vec::from_iter(copies.iter().filter(|copy| is_served(&kernel_key(copy.key))));
            created += self.import_with_timeout(&served, timeout);
        }
        self.flush();
        created
    }

    /// Makes the ends of connections that the new holder may lack send a segment.
    pub(in crate::kernel) fn challenge_unconfirmed(&mut self, unconfirmed: &[copies::FlowKey]) {
        // The responses reach the holder, which forwards them or resets their senders.
        for key in unconfirmed {
            if let Some(id) = self.find(&kernel_key(*key))
                && let Some(connection) = self.flows[id].connection()
            {
                self.edge.challenge(&connection);
            }
        }
        self.flush();
    }

    /// Ends the flows of `address`, which another node now holds.
    pub(in crate::kernel) fn release(&mut self, address: IpAddr) {
        self.end_moved_flows(&Vec::from_iter(self.ids_of(address)));
        self.flush();
    }

    /// Deletes flows whose address has moved, and resets those that cannot follow it.
    pub(super) fn end_moved_flows(&mut self, ids: &[FlowId]) {
        let moved = ids.iter().map(|id| (*id, Outcome::new(Reason::Moved, Side::Proxy)));
        let (bound, movable): (Vec<_>, Vec<_>) =
            moved.partition(|(id, _)| self.flows[*id].is_bound_to_node());
        self.cut(&bound);
        self.end_flows(&movable, Operation::Remove);
    }

    /// Whether another node may carry the flow by now, so that this node must not end it.
    pub(super) fn is_handed_over(&self, flow: &Flow) -> bool {
        self.paused.contains(&flow.key.listener.ip()) && !flow.is_bound_to_node()
    }

    /// Stops following all flows, which stay in the kernel. A client that is still waiting
    /// retransmits its SYN.
    pub(in crate::kernel) fn forget_all(&mut self) {
        // The flows have not ended, so the standbys must keep their copies.
        let journals = std::mem::take(&mut self.journals);
        for id in Vec::from_iter(self.all_ids()) {
            self.forget(id);
        }
        self.journals = journals;
        self.closings = Closings::default();
        self.flush();
    }

    pub(in crate::kernel) fn set_sources(&mut self, sources: SourceAddresses) {
        self.routes.floating = sources;
    }

    pub(in crate::kernel) fn set_admitting(&mut self, address: IpAddr, is_admitting: bool) {
        self.paused.retain(|paused| *paused != address);
        if !is_admitting {
            self.paused.push(address);
        }
    }

    pub(in crate::kernel) fn has_handshakes(&self, address: IpAddr) -> bool {
        let mut flows = self.flows.ids(OPENING).map(|id| &self.flows[id]);
        flows.any(|flow| flow.has_entry && flow.key.listener.ip() == address)
    }

    /// Starts a new journal for `address`, with its present flows.
    pub(in crate::kernel) fn watch(&mut self, address: IpAddr) {
        let copies = self.ids_of(address).filter_map(|id| copy_of(&self.flows[id], self.now));
        let journal = copies.map(FlowChange::Opened).collect();
        self.journals.insert(address, journal);
    }

    pub(in crate::kernel) fn unwatch(&mut self, address: IpAddr) {
        self.journals.remove(&address);
    }

    pub(in crate::kernel) fn take_changes(&mut self, address: IpAddr) -> Vec<FlowChange> {
        self.journals.get_mut(&address).map(std::mem::take).unwrap_or_default()
    }

    /// Records the `source` that the backend sees, which completes what a standby needs.
    pub(super) fn offer_copy(&mut self, id: FlowId, source: SocketAddr) {
        let flow = &mut self.flows[id];
        if flow.source.replace(source.into()) != Some(source.into())
            && let Some(journal) = self.journals.get_mut(&flow.key.listener.ip())
        {
            journal.extend(copy_of(flow, self.now).map(FlowChange::Opened));
        }
    }

    /// Records that the flow's entry is gone.
    pub(super) fn withdraw_copy(&mut self, id: FlowId) {
        let flow = &mut self.flows[id];
        if flow.source.take().is_some()
            && let Some(journal) = self.journals.get_mut(&flow.key.listener.ip())
        {
            journal.push(FlowChange::Closed(copy_key(flow.key())));
        }
    }

    /// Takes a slot at the backend of a flow that this process has not admitted, even beyond the
    /// backend's limit. Returns the outcome if the flow has missed a cut.
    pub(super) fn attach_backend(&mut self, id: FlowId) -> Option<Outcome> {
        let rule = Arc::clone(adopting_rule(&self.snapshot, &self.flows[id].key())?);
        let backends = self.backends_of(&rule);
        let flow = &mut self.flows[id];
        let backend = backends.find(&rule, flow.backend()?).map(|(backend, _)| backend);
        let address = backend.as_ref().map_or(flow.backend()?, |backend| backend.address());
        flow.lease = backend.map(|backend| backend.force_lease());
        flow.selected_at = self.now.into();
        match rule.pool.standing(&BackendSocket::Tcp(address)) {
            Standing::Cut(reason) if !flow.is_udp() || reason == CutReason::Drained => {
                return Some(reason.into());
            }
            Standing::Drained => flow.selected_at = flow.started_at,
            Standing::Usable | Standing::Cut(_) => {}
        }
        self.cut_outcome(id)
    }

    fn import_with_timeout(&mut self, copies: &[&FlowCopy], timeout: Duration) -> usize {
        if copies.is_empty() {
            return 0;
        }
        let entries = Vec::from_iter(copies.iter().map(|copy| tidegate_netfilter::FlowCopy {
            key: kernel_key(copy.key),
            backend: copy.backend,
            source: copy.source,
            tag: start_tag(copy.age),
        }));
        let result = self.edge.kernel.restore(&entries, timeout);
        let Some(failures) = self.edge.check("cannot import flows", result) else { return 0 };
        if let Some((_, error)) = failures.first() {
            self.edge.report_error("cannot import a flow", error);
        }
        let failed: HashSet<_> = failures.into_iter().map(|(key, _)| key).collect();
        // The imported entries have replaced those of earlier flows with the same addresses.
        for entry in entries.iter().filter(|entry| !failed.contains(&entry.key)) {
            if let Some(id) = self.find(&entry.key) {
                self.forget(id);
            }
        }
        // The kernel has just removed any expired entries with these addresses. Their events must be
        // read now, or they would end the imported flows.
        let mut batch = self.receive();
        for event in batch.events.drain(..) {
            self.handle_event(event);
        }
        self.handle_segments(&batch.segments);
        let (mut cuts, mut created) = (Vec::new(), 0);
        for (entry, copy) in entries.iter().zip(copies) {
            if !failed.contains(&entry.key)
                && let Some(flow) = self.existing_flow(entry.key, entry.backend, copy.age)
            {
                self.count_existing(flow, entry.source, &mut cuts);
                created += 1;
            }
        }
        self.cut(&cuts);
        self.handle_packets(&mut batch);
        created
    }

    /// A flow for an entry that the kernel already has. Returns `None` if no rule adopts it,
    /// or if the table has it.
    fn existing_flow(&self, key: FlowKey, backend: SocketAddr, age: Duration) -> Option<Flow> {
        if self.flows.find(self.hasher.hash_one(key)).is_some() {
            return None;
        }
        Some(Flow {
            backend: Some(backend.into()),
            started_at: self.now.checked_sub(age).unwrap_or(self.now).into(),
            has_entry: true,
            is_counted: true,
            ..Flow::new(key, Arc::clone(adopting_rule(&self.snapshot, &key)?), self.now)
        })
    }

    /// Adds a flow that was admitted elsewhere. It counts toward the limits, but may exceed them. If
    /// it has missed a cut, it is added to `cuts`.
    fn count_existing(
        &mut self,
        mut flow: Flow,
        source: SocketAddr,
        cuts: &mut Vec<(FlowId, Outcome)>,
    ) -> FlowId {
        let (client, is_udp) = (flow.key.client.ip(), flow.is_udp());
        if let Some(caps) = &flow.rule.caps {
            // Each node counts UDP flows against its own share of a cluster-wide limit.
            let permit = if is_udp { caps.force_acquire(client) } else { caps.adopt(client) };
            flow.permit = permit.map(Box::new);
        }
        flow.rule.stats.shard(self.worker.index).record_import();
        flow.rule.stats.kernel.adopted.fetch_add(1, Relaxed);
        let is_copyable = flow.opening.is_none();
        let id = self.insert(flow);
        if is_copyable {
            self.offer_copy(id, source);
        }
        cuts.extend(self.attach_backend(id).map(|outcome| (id, outcome)));
        self.needs_revalidation |= is_udp;
        id
    }

    /// Stops counting a flow without ending it.
    fn forget(&mut self, id: FlowId) {
        let Some(flow) = self.take(id) else { return };
        if flow.is_counted {
            flow.rule.stats.shard(self.worker.index).record_transfer();
        }
        if !flow.has_entry {
            self.refund(&flow);
        }
    }

    fn ids_of(&self, address: IpAddr) -> impl Iterator<Item = FlowId> {
        self.all_ids().filter(move |id| self.flows[*id].key.listener.ip() == address)
    }
}

fn copy_of(flow: &Flow, now: Instant) -> Option<FlowCopy> {
    let age = now.saturating_duration_since(flow.started_at.get());
    Some(FlowCopy {
        key: copy_key(flow.key()),
        backend: flow.backend()?,
        source: flow.source?.get(),
        age,
    })
}

fn copy_key(key: FlowKey) -> copies::FlowKey {
    let protocol = if key.protocol == Protocol::Tcp { Transport::Tcp } else { Transport::Udp };
    copies::FlowKey { protocol, client: key.client, listen: key.listener }
}

fn kernel_key(key: copies::FlowKey) -> FlowKey {
    let protocol = if key.protocol == Transport::Tcp { Protocol::Tcp } else { Protocol::Udp };
    FlowKey { protocol, client: key.client, listener: key.listen }
}
