//! The thread that connects the state machine of one floating IP to the kernel and to the peers.
//!
//! Each address has its own thread, because calls to the data plane block, and because a takeover
//! must wait neither for the control thread nor for the import of another address.

use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::replication::channel::Channel;
use tidegate_proxy::{FlowCarrier, FlowCopy};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep_until;

use super::follower::{Fetch, REQUEST_TIMEOUT};
use super::list::Limits;
use super::machine::{Action, Machine};
use super::wire::{CopyStatus, Request, Response};
use crate::services::floating_ips::{Copies, TakeoverGate};
use crate::state::NodeHandles;

const LOG_TARGET: &str = "tidegate::node::flow_copies";

/// Bounds the memory for the expanded flows of an import, and for their journal entries. They take
/// about 700 bytes per flow, which stay resident for a while after the import.
const IMPORT_BATCH: usize = 2048;
/// Each standby has at most one request pending.
const MAX_QUEUED_REQUESTS: usize = 128;

/// A standby's request, and the channel for its response.
pub(super) type Call = (Request, oneshot::Sender<(Response, Bytes)>);

/// The ID of a [`Fetch`], and its response unless it failed.
type Completion = (u64, Option<(Response, Bytes)>);

pub(super) struct DriverDeps {
    pub(super) address: IpAddr,
    pub(super) node: Arc<NodeHandles>,
    pub(super) channel: Arc<Channel>,
    pub(super) carrier: Arc<dyn FlowCarrier>,
    pub(super) gate: Arc<TakeoverGate>,
}

/// A running driver, which ends when this handle is dropped.
pub(super) struct DriverHandle {
    pub(super) calls: mpsc::Sender<Call>,
    /// Whether the driver has flows that another node may still need.
    pub(super) has_list: watch::Receiver<bool>,
    thread: JoinHandle<()>,
}

struct Driver {
    deps: DriverDeps,
    machine: Machine,
    fetch: BoxFuture<'static, Completion>,
}

impl DriverHandle {
    pub(super) fn spawn(deps: DriverDeps) -> io::Result<DriverHandle> {
        let (calls, incoming) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (list_sender, has_list) = watch::channel(false);
        let (started, has_started) = std::sync::mpsc::channel();
        let run = move || {
            // The runtime is built here, because it must not be dropped within another runtime.
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = started.send(Ok(()));
                    runtime.block_on(Box::pin(Driver::new(deps).run(incoming, list_sender)));
                }
                Err(error) => drop(started.send(Err(error))),
            }
        };
        let thread = std::thread::Builder::new().name("flow-copies".to_owned()).spawn(run)?;
        has_started.recv().map_err(io::Error::other)??;
        Ok(DriverHandle { calls, has_list, thread })
    }

    pub(super) fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    /// Blocks until the driver no longer uses the data plane.
    pub(super) fn stop(self) {
        drop(self.calls);
        // A panic has already been logged.
        let _ = self.thread.join();
    }
}

impl Driver {
    fn new(deps: DriverDeps) -> Driver {
        let name = deps.node.name.clone();
        let machine =
            Machine::new(time::now(), name, deps.address, Limits::DEFAULT, rand::random());
        Driver { deps, machine, fetch: Box::pin(pending()) }
    }

    async fn run(mut self, mut calls: mpsc::Receiver<Call>, has_list: watch::Sender<bool>) {
        let mut roles = self.deps.gate.watch_role();
        loop {
            let role = roles.borrow_and_update().clone();
            let actions = self.machine.poll(time::now(), role, || peers(&self.deps.node));
            for action in actions {
                self.perform(action);
            }
            has_list.send_replace(self.machine.has_list());
            let status = self.machine.status(time::now());
            *self.deps.gate.copies.lock() =
                status.map(|CopyStatus { flows, up_to_date }| Copies { flows, up_to_date });
            tokio::select! {
                () = sleep_until(self.machine.next_deadline().into()) => {}
                _ = roles.changed() => {}
                (id, result) = &mut self.fetch => {
                    self.fetch = Box::pin(pending());
                    let (response, payload) = result.unzip();
                    self.machine.receive(time::now(), id, response.zip(payload.as_deref()));
                }
                call = calls.recv() => {
                    let Some((request, reply)) = call else { break };
                    let (response, payload) = self.machine.respond(time::now(), request);
                    // The standby repeats its request if the connection has failed.
                    let _ = reply.send((response, payload.into()));
                }
            }
        }
        self.deps.carrier.unwatch(self.deps.address);
        self.deps.carrier.set_admitting(self.deps.address, true);
    }

    fn perform(&mut self, action: Action) {
        let (carrier, address) = (&self.deps.carrier, self.deps.address);
        match action {
            Action::Fetch(fetch) => {
                let (node, channel) = (Arc::clone(&self.deps.node), Arc::clone(&self.deps.channel));
                self.fetch =
                    Box::pin(async move { (fetch.id, send(&node, &channel, &fetch).await) });
            }
            Action::Watch => carrier.watch(address),
            Action::ReadJournal => self.read_journal(),
            Action::CheckHandshakes => {
                if !carrier.has_handshakes(address) {
                    self.machine.end_handshakes(time::now());
                }
            }
            Action::SetAdmitting(is_admitting) => carrier.set_admitting(address, is_admitting),
            Action::Import(flows) => self.import(flows),
            Action::Release(unconfirmed) => {
                carrier.unwatch(address);
                carrier.release(address, unconfirmed);
            }
            Action::OpenGate(tenure) => self.deps.gate.open(tenure),
        }
    }

    fn read_journal(&mut self) {
        let changes = self.deps.carrier.take_changes(self.deps.address);
        self.machine.record(time::now(), &changes);
    }

    fn import(&mut self, mut flows: impl Iterator<Item = FlowCopy>) {
        let (started, mut copies, mut imported) = (time::now(), 0, 0);
        loop {
            let batch: Vec<_> = flows.by_ref().take(IMPORT_BATCH).collect();
            if batch.is_empty() {
                break;
            }
            copies += batch.len();
            imported += self.deps.carrier.import(batch);
            self.read_journal();
        }
        let (address, duration_ms) =
            (self.deps.address, (time::now() - started).as_millis() as u64);
        if imported < copies {
            tracing::warn!(target: LOG_TARGET, %address, flows = imported, lost = copies - imported, duration_ms, "some kernel flows were not taken over");
        } else if copies > 0 {
            tracing::info!(target: LOG_TARGET, %address, flows = imported, duration_ms, "kernel flows taken over");
        }
    }
}

/// Returns the names of the other nodes that are running.
fn peers(node: &NodeHandles) -> Vec<NodeName> {
    let Some(cluster) = &node.cluster else { return Vec::new() };
    let members = cluster.members();
    let others = members.iter().filter(|it| it.state.is_active() && it.name != node.name);
    others.map(|member| member.name.clone()).collect()
}

async fn send(node: &NodeHandles, channel: &Channel, fetch: &Fetch) -> Option<(Response, Bytes)> {
    let members = node.cluster.as_ref()?.members();
    // A node that has been replaced can still be listed under the same name.
    let namesakes = members.iter().filter(|member| member.name == fetch.holder);
    let holder = namesakes.max_by_key(|member| (member.state.is_active(), member.since))?;
    let (id, to) = (Some(holder.node_id), holder.sync_address);
    match Box::pin(channel.request_node(id, to, &fetch.request, &[], REQUEST_TIMEOUT)).await {
        Ok(response) => Some(response),
        Err(error) => {
            tracing::debug!(target: LOG_TARGET, holder = %fetch.holder, %error, "cannot fetch the kernel flows");
            None
        }
    }
}
