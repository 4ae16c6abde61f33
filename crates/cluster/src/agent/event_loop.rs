//! The agent's event loop, which feeds inputs to the machine and carries out its outputs.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_limits::{OwnerReply, OwnerRequest};
use tokio::net::UdpSocket;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::oneshot;

use super::priority::PriorityControl;
use super::publishing::Publishing;
use super::timer::DeadlineTimer;
use super::usage_saver::UsageSaver;
use super::{Agent, AgentCommand, HANDOVER_TIMEOUT, LOG, SuspendedState};
use crate::agent::seeds::{RESOLVE_TIMEOUT, SLOW_RESOLVE_TIMEOUT, Seeds, resolve_seeds};
use crate::calls::PeerResponse;
use crate::limits::owner_client::QueuedRequest;
use crate::limits::replies::Replies;
use crate::limits::requests::RequestId;
use crate::machine::{CallId, GossipMachine, Input, Output, StreamEvent};
use crate::transport::keyring::Keyring;
use crate::transport::push_pull::StreamId;
use crate::transport::streams::{SocketEvent, Streams};
use crate::wire::MAX_DATAGRAM;

/// A leaving node abandons its handover after this long without progress.
const HANDOVER_STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for which a suspension waits for replies to workers and for unsent usage reports.
const SUSPEND_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of datagrams read before other events are handled.
const MAX_BATCH_SIZE: usize = 64;
/// The same for the requests of workers.
const MAX_REQUESTS_PER_RUN: usize = 256;
/// The runtime polls the sockets and timers at least once in this many wakeups by workers.
const MAX_WAKEUPS_WITHOUT_IO: u32 = 4;
/// Maximum tolerated difference between the machine's clock and the system clock, in milliseconds.
const MAX_CLOCK_DRIFT_MS: u64 = 1000;

/// The state of one run of the agent, which is discarded when the agent restarts.
pub(super) struct AgentLoop<'a> {
    agent: &'a Agent,
    socket: UdpSocket,
    machine: GossipMachine,
    streams: Streams,
    seeds_sender: Sender<Seeds>,
    seeds: Receiver<Seeds>,
    /// Carries this node's responses to queries from peers.
    response_sender: Sender<LocalQueryResponse>,
    responses: Receiver<LocalQueryResponse>,
    pending_calls: HashMap<CallId, oneshot::Sender<Vec<PeerResponse>>>,
    last_call_id: u64,
    resolving: bool,
    config_digest: Arc<String>,
    keyring: Option<Arc<Keyring>>,
    pending_requests: HashMap<RequestId, QueuedRequest>,
    usage_saver: Option<UsageSaver<'a>>,
    last_request_id: u64,
    /// While this node is leaving: when it started, and where to report completion.
    leaving: Option<(Instant, oneshot::Sender<()>)>,
    /// While a suspension is pending: its deadline, and where to send the state.
    suspending: Option<(Instant, oneshot::Sender<SuspendedState>)>,
    publishing: Publishing,
    priority: PriorityControl,
    timer: DeadlineTimer,
}

/// Why the event loop ended.
pub(super) enum LoopExit {
    Stopped,
    Suspended,
}

/// The response, if any, to the query on a stream.
type LocalQueryResponse = (StreamId, Option<Vec<u8>>);

/// An event that woke the loop.
enum LoopEvent {
    Tick,
    Urgent,
    QueuedWork,
    Readable,
    Command(Option<AgentCommand>),
    Seeds(Seeds),
    QueryResponse(StreamId, Option<Vec<u8>>),
    Stream(StreamId, SocketEvent),
}

impl<'a> AgentLoop<'a> {
    /// Registers the agent's sockets with the runtime. Must be called inside a Tokio runtime.
    pub(super) fn open(agent: &'a Agent, machine: GossipMachine) -> io::Result<Self> {
        let (seeds_sender, seeds) = channel(1);
        let (response_sender, responses) = channel(1);
        Ok(AgentLoop {
            agent,
            socket: UdpSocket::from_std(agent.socket.try_clone()?)?,
            machine,
            streams: Streams::open(agent.listener.try_clone()?, agent.deps.tls_streams.clone())?,
            seeds_sender,
            seeds,
            response_sender,
            responses,
            pending_calls: HashMap::new(),
            last_call_id: 0,
            resolving: false,
            config_digest: agent.deps.config_digest.load_full(),
            keyring: agent.status.keyring.lock().clone(),
            pending_requests: HashMap::new(),
            usage_saver: agent
                .usage_store
                .as_ref()
                .map(|store| UsageSaver::new(store, &*agent.deps.machine.usage, time::now())),
            last_request_id: 0,
            leaving: None,
            suspending: None,
            publishing: Publishing::new(time::now()),
            priority: PriorityControl::new(time::now()),
            timer: DeadlineTimer::new()?,
        })
    }

    /// Publishes the first status, which lists at least this node.
    pub(super) fn publish_initial_status(&mut self) {
        self.machine.handle(time::now(), Input::Tick);
        self.apply_outputs();
        self.publish_status();
    }

    /// See [`UsageSaver::mark_unsaved`].
    pub(super) fn mark_usage_unsaved(&mut self) {
        self.usage_saver.iter_mut().for_each(UsageSaver::mark_unsaved);
    }

    /// Runs until the agent is stopped or suspended.
    pub(super) async fn run(
        &mut self,
        commands: &mut Receiver<AgentCommand>,
        requests: &mut Receiver<QueuedRequest>,
    ) -> LoopExit {
        let mut wakeups = 0;
        loop {
            self.start_requests(requests);
            self.apply_outputs();
            self.publish_status();
            let admissions = self.machine.limit_sync().totals().claimed;
            self.priority.update(time::now(), admissions, self.machine.pace());
            self.poll_leave();
            if self.poll_suspend() {
                return LoopExit::Suspended;
            }
            let mut deadline = self.machine.poll_timeout();
            if let Some(saver) = &mut self.usage_saver {
                saver.poll(time::now(), &self.machine);
                deadline = deadline.min(saver.next_deadline());
            }
            let event = tokio::select! {
                command = commands.recv() => LoopEvent::Command(command),
                _ = self.socket.readable() => LoopEvent::Readable,
                Some(seeds) = self.seeds.recv() => LoopEvent::Seeds(seeds),
                Some((stream, response)) = self.responses.recv() => LoopEvent::QueryResponse(stream, response),
                () = self.agent.queued_work.notified() => LoopEvent::QueuedWork,
                (stream, event) = self.streams.next() => LoopEvent::Stream(stream, event),
                () = self.agent.urgent.notified() => LoopEvent::Urgent,
                () = self.timer.sleep_until(deadline) => LoopEvent::Tick,
            };
            // Workers can keep their signals ready, and the runtime polls only while this task waits.
            wakeups += u32::from(matches!(event, LoopEvent::QueuedWork | LoopEvent::Urgent));
            if wakeups == MAX_WAKEUPS_WITHOUT_IO {
                wakeups = 0;
                tokio::task::yield_now().await;
            }
            match event {
                // Every iteration takes that work.
                LoopEvent::QueuedWork => {}
                LoopEvent::Tick => self.machine.handle(time::now(), Input::Tick),
                LoopEvent::Urgent => self.machine.handle(time::now(), Input::Urgent),
                LoopEvent::Readable => self.receive_datagrams(),
                LoopEvent::Seeds(seeds) => self.handle_seeds(seeds),
                LoopEvent::QueryResponse(stream, response) => {
                    let response = response.as_deref();
                    self.machine.handle(time::now(), Input::QueryResponse { stream, response });
                }
                LoopEvent::Stream(stream, event) => self.handle_stream_event(stream, event),
                LoopEvent::Command(None | Some(AgentCommand::Exit)) => return LoopExit::Stopped,
                LoopEvent::Command(Some(AgentCommand::Suspend(sender))) => {
                    self.machine.suspend_leases(time::now());
                    self.suspending = Some((time::now() + SUSPEND_TIMEOUT, sender));
                }
                LoopEvent::Command(Some(AgentCommand::Resume(_, resumed))) => {
                    // The agent is still running, so resuming only cancels a pending suspension.
                    self.suspending = None;
                    let _ = resumed.send(());
                }
                LoopEvent::Command(Some(AgentCommand::Leaving)) => {
                    self.machine.handle(time::now(), Input::Leaving);
                }
                LoopEvent::Command(Some(AgentCommand::Call { to, query, responses })) => {
                    self.last_call_id += 1;
                    let call = CallId(self.last_call_id);
                    self.pending_calls.insert(call, responses);
                    let input = Input::Call { call, to: to.as_ref(), query: &query };
                    self.machine.handle(time::now(), input);
                }
                LoopEvent::Command(Some(AgentCommand::KeyUsage { keys, reset, used })) => {
                    let _ = used.send(self.machine.key_usage(time::now(), &keys, reset));
                }
                LoopEvent::Command(Some(AgentCommand::ResetKeys { id, keys, saved })) => {
                    self.machine.reset_keys(time::now(), id, &keys);
                    if let Some(saver) = &mut self.usage_saver {
                        saver.save_soon(time::now(), saved);
                    }
                }
                LoopEvent::Command(Some(AgentCommand::ExtendSnapshot(mut snapshot, done))) => {
                    let is_complete = self.machine.extend_snapshot(time::now(), &mut snapshot);
                    let _ = done.send((snapshot, is_complete));
                }
                LoopEvent::Command(Some(AgentCommand::Ping(to))) => {
                    self.machine.handle(time::now(), Input::Ping(to));
                    self.publishing.expect_replies(time::now());
                }
                LoopEvent::Command(Some(AgentCommand::Forget(node, done))) => {
                    self.machine.handle(time::now(), Input::Forget(node));
                    self.publishing.flush(time::now());
                    self.apply_outputs();
                    let _ = done.send(());
                }
                LoopEvent::Command(Some(AgentCommand::ForgetContacts(addresses))) => {
                    self.machine.forget_contacts(addresses);
                }
                LoopEvent::Command(Some(AgentCommand::Leave(sender))) => {
                    let now = time::now();
                    self.machine.handle(now, Input::Leaving);
                    self.leaving = Some((now, sender));
                }
            }
        }
    }

    /// Completes a pending suspension once no worker request is in flight and the peers have this
    /// node's rate limit usage, or once its deadline has passed. Returns whether the agent is now
    /// suspended.
    fn poll_suspend(&mut self) -> bool {
        let is_ready = |(deadline, _): &mut (Instant, _)| {
            self.pending_requests.is_empty() && self.machine.limits_synced()
                || time::now() >= *deadline
        };
        let Some((_, sender)) = self.suspending.take_if(is_ready) else { return false };
        let _ = sender.send(self.agent.suspend(&mut self.machine));
        true
    }

    /// Completes a pending leave once copying this node's rate limit usage to its peers has
    /// finished, stalled or timed out. The caller of `leave` is notified after the usage file, if
    /// any, is saved.
    fn poll_leave(&mut self) {
        let now = time::now();
        let is_ready = |(since, _): &mut (Instant, _)| {
            let progress = self.machine.limit_sync().last_handover_progress();
            let stalled = now >= progress.unwrap_or(*since).max(*since) + HANDOVER_STALL_TIMEOUT;
            self.machine.limits_synced() || stalled || now >= *since + HANDOVER_TIMEOUT
        };
        if let Some((_, sender)) = self.leaving.take_if(is_ready) {
            self.machine.handle(now, Input::Leave);
            self.apply_outputs();
            match self.usage_saver.take() {
                Some(saver) => saver.finish(now, &self.machine, sender),
                None => _ = sender.send(()),
            }
        }
    }

    /// Passes up to `MAX_BATCH_SIZE` datagrams from the socket to the gossip machine, without
    /// blocking.
    fn receive_datagrams(&mut self) {
        // The extra byte makes oversized datagrams detectable.
        let mut buffer = [0; MAX_DATAGRAM + 1];
        for _ in 0..MAX_BATCH_SIZE {
            match self.socket.try_recv_from(&mut buffer) {
                Ok((length, from)) => {
                    let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                    let bytes = &buffer[..length];
                    self.machine.handle(time::now(), Input::Datagram { from, bytes });
                }
                // Either the socket is drained, or it reports an error from an earlier send.
                Err(_) => return,
            }
        }
    }

    fn handle_stream_event(&mut self, stream: StreamId, event: SocketEvent) {
        let event = match &event {
            SocketEvent::Rejected => StreamEvent::Rejected,
            SocketEvent::Connected => StreamEvent::Connected,
            SocketEvent::Bytes(bytes) => StreamEvent::Bytes(bytes),
            SocketEvent::Eof => StreamEvent::Eof,
            SocketEvent::Closed(reason) => StreamEvent::Closed(reason),
            SocketEvent::Accepted(from) => StreamEvent::Accepted { from: *from },
        };
        self.machine.handle(time::now(), Input::Stream { stream, event });
    }

    /// Passes the workers' queued requests for tokens or permits to the gossip machine. Each
    /// request's reply channel is kept under a new ID.
    fn start_requests(&mut self, queue: &mut Receiver<QueuedRequest>) {
        self.agent.queued_work.clear();
        let mut requests = Vec::new();
        while let Ok(((request, terms), sender)) = queue.try_recv() {
            self.last_request_id += 1;
            let id = RequestId(self.last_request_id);
            self.pending_requests.insert(id, ((request, terms), sender));
            requests.push((id, request, terms));
            if requests.len() == MAX_REQUESTS_PER_RUN {
                self.agent.queued_work.notify_now();
                break;
            }
        }
        self.machine.handle(time::now(), Input::Requests(&requests));
    }

    /// Passes the resolved addresses of the configured peers (seeds) to the gossip machine. After
    /// a timeout, `resolving` stays set because a second lookup is still running.
    fn handle_seeds(&mut self, Seeds { addresses: seeds, errors, timed_out }: Seeds) {
        self.resolving = timed_out;
        self.machine.handle(time::now(), Input::UnresolvedSeeds(errors));
        self.machine.handle(time::now(), Input::Seeds(seeds));
        // The absent seeds must be published before the node appears to have joined.
        self.publishing.flush(time::now());
    }

    /// Passes configuration and key changes to the machine, then carries out all of its outputs.
    fn apply_outputs(&mut self) {
        let config_digest = self.agent.deps.config_digest.load();
        if !Arc::ptr_eq(&config_digest, &self.config_digest) {
            self.config_digest = Arc::clone(&config_digest);
            self.machine.handle(time::now(), Input::ConfigDigest(config_digest.to_string()));
            // Every reload publishes a digest, even an equal one, and it does so after the zone.
            let zone = Option::clone(&self.agent.deps.zone.load());
            self.machine.handle(time::now(), Input::Zone(zone));
        }
        let keyring = self.agent.status.keyring.lock().clone();
        if let Some(keyring) = keyring
            .filter(|keyring| self.keyring.as_ref().is_none_or(|old| !Arc::ptr_eq(keyring, old)))
        {
            self.keyring = Some(Arc::clone(&keyring));
            self.machine.handle(time::now(), Input::Keys(keyring));
        }
        let mut persist = false;
        let mut replies = Replies::default();
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Send { to, bytes } => self.send_datagram(to, &bytes),
                Output::Connect { stream, to } => self.streams.connect(stream, to),
                Output::Write { stream, bytes } => self.streams.write(stream, bytes),
                Output::Close { stream, graceful } => self.streams.close(stream, graceful),
                Output::ResolveSeeds => self.start_resolving_seeds(),
                Output::MembersChanged => self.publishing.members_changed = true,
                Output::VotesChanged => self.publishing.votes_changed = true,
                Output::Reply { id, reply } => {
                    let Some(((request, terms), sender)) = self.pending_requests.remove(&id) else {
                        continue;
                    };
                    // If the worker has stopped waiting, release the tokens that it was granted.
                    if sender.is_closed()
                        && let (OwnerReply::Granted { .. }, OwnerRequest::Token(report)) =
                            (reply, request)
                    {
                        self.machine.release_token(time::now(), report, terms.cost);
                    }
                    replies.push(sender, reply);
                }
                Output::Query { stream, query } => self.forward_query(stream, query),
                Output::CallResults { call, results } => {
                    if let Some(sender) = self.pending_calls.remove(&call) {
                        let _ = sender.send(results);
                    }
                }
                Output::Persist => persist = true,
            }
        }
        replies.deliver();
        if persist {
            self.persist();
        }
        self.publishing.publish_changes(time::now(), self.agent, &self.machine);
    }

    /// Passes a peer's query to the node without blocking gossip.
    fn forward_query(&self, stream: StreamId, query: Vec<u8>) {
        let response = self.agent.deps.queries.try_send(query);
        let sender = self.response_sender.clone();
        tokio::spawn(async move {
            let response = match response {
                Some(response) => response.await.ok(),
                None => None,
            };
            let _ = sender.send((stream, response)).await;
        });
    }

    /// Drops the datagram if it cannot be sent immediately, since gossip tolerates loss.
    fn send_datagram(&self, to: SocketAddr, bytes: &[u8]) {
        let to = match to {
            // An IPv6 socket reaches an IPv4 peer through its IPv4-mapped address.
            SocketAddr::V4(v4) if self.agent.bound_address.is_ipv6() => {
                SocketAddr::new(v4.ip().to_ipv6_mapped().into(), v4.port())
            }
            to => to,
        };
        if let Err(error) = self.socket.try_send_to(bytes, to) {
            tracing::debug!(target: LOG, %to, %error, "cannot send a gossip datagram");
            self.agent.deps.machine.floating_ips.report_send_failure(time::now());
        }
    }

    /// Passes the state to the writer thread, without waiting for the disk.
    fn persist(&self) {
        let state = self.machine.state(time::now());
        *self.agent.state.lock() = state.clone();
        if let Some(writer) = &self.agent.state_writer {
            writer.save(state);
        }
    }

    /// Resolves the seeds in the background, unless a lookup is running. If a name times out, a
    /// second lookup with a longer timeout follows.
    fn start_resolving_seeds(&mut self) {
        if std::mem::replace(&mut self.resolving, true) {
            return;
        }
        let resolver = self.agent.deps.resolver.clone();
        let peers = self.agent.plan.peers.clone();
        let sender = self.seeds_sender.clone();
        tokio::spawn(async move {
            let resolved = resolve_seeds(&resolver, &peers, RESOLVE_TIMEOUT).await;
            let timed_out = resolved.timed_out;
            let _ = sender.send(resolved).await;
            if timed_out {
                let resolved = resolve_seeds(&resolver, &peers, SLOW_RESOLVE_TIMEOUT).await;
                let _ = sender.send(Seeds { timed_out: false, ..resolved }).await;
            }
        });
    }

    /// Publishes the agent's status, and corrects the machine's wall clock at the same interval.
    fn publish_status(&mut self) {
        let now = time::now();
        if !self.publishing.publish_status(now, self.agent, &self.machine) {
            return;
        }
        let system_ms = time::unix_ms();
        if system_ms.abs_diff(self.machine.unix_ms(now)) > MAX_CLOCK_DRIFT_MS {
            self.machine.handle(now, Input::Clock(system_ms));
        }
    }
}
