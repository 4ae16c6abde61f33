//! The agent's event loop, which feeds inputs to the machine and carries out its outputs.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::net::UdpSocket;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::oneshot;
use tokio::time::sleep_until;

use super::usage_saver::UsageSaver;
use super::{Agent, AgentCommand, LOG, MAX_HANDOVER};
use crate::base::time;
use crate::cluster::advertise::towards;
use crate::cluster::calls::PeerAnswer;
use crate::cluster::interfaces::source_towards;
use crate::cluster::limits::owner_client::QueuedRequest;
use crate::cluster::limits::requests::RequestId;
use crate::cluster::machine::{CallId, GossipMachine, Input, Output, StartupSync, StreamEvent};
use crate::cluster::seeds::{LONGEST_RESOLVE, RESOLVE_TIMEOUT, Seeds, resolve};
use crate::cluster::status::PublishedVotes;
use crate::cluster::transport::keyring::Keyring;
use crate::cluster::transport::push_pull::StreamId;
use crate::cluster::transport::streams::{SocketEvent, Streams};
use crate::cluster::wire::MAX_DATAGRAM;
use crate::traffic::{OwnerReply, OwnerRequest};

/// A leaving node abandons its handover after this long without progress.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of datagrams or requests read before other events are handled.
const BATCH: usize = 64;
/// Interval at which metrics are published.
const METRICS_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum tolerated difference between the machine's clock and the system clock, in milliseconds.
const MAX_CLOCK_DIFFERENCE: u64 = 1000;

/// The state of one run of the agent, which is discarded when the agent restarts.
pub(super) struct AgentLoop<'a> {
    agent: &'a Agent,
    socket: UdpSocket,
    machine: GossipMachine,
    streams: Streams,
    seeds_sender: Sender<Seeds>,
    seeds: Receiver<Seeds>,
    /// Carries this node's responses to queries from peers.
    answer_sender: Sender<NodeAnswer>,
    answers: Receiver<NodeAnswer>,
    open_calls: HashMap<CallId, oneshot::Sender<Vec<PeerAnswer>>>,
    last_call: u64,
    resolving: bool,
    guessed: bool,
    digest: Arc<String>,
    ring: Option<Arc<Keyring>>,
    open_requests: HashMap<RequestId, QueuedRequest>,
    usage_saver: Option<UsageSaver<'a>>,
    last_request: u64,
    /// While this node is leaving: when it started, and where to report completion.
    leaving: Option<(Instant, oneshot::Sender<()>)>,
    metrics_due: Instant,
}

/// The response, if any, to the query on a stream.
type NodeAnswer = (StreamId, Option<Vec<u8>>);

/// An event that woke the loop.
enum Action {
    Tick,
    Urgent,
    Readable,
    Command(Option<AgentCommand>),
    Request(QueuedRequest),
    Seeds(Seeds),
    Answer(StreamId, Option<Vec<u8>>),
    Stream(StreamId, SocketEvent),
}

impl<'a> AgentLoop<'a> {
    /// Registers the agent's sockets with the runtime. Must be called inside a Tokio runtime.
    pub(super) fn open(
        agent: &'a Agent,
        machine: GossipMachine,
        guessed: bool,
    ) -> io::Result<Self> {
        let (seeds_sender, seeds) = channel(1);
        let (answer_sender, answers) = channel(1);
        Ok(AgentLoop {
            agent,
            socket: UdpSocket::from_std(agent.socket.try_clone()?)?,
            machine,
            streams: Streams::open(agent.listener.try_clone()?)?,
            seeds_sender,
            seeds,
            answer_sender,
            answers,
            open_calls: HashMap::new(),
            last_call: 0,
            resolving: false,
            guessed,
            digest: agent.deps.config_digest.load_full(),
            ring: agent.status.ring.lock().clone(),
            open_requests: HashMap::new(),
            usage_saver: agent
                .usage_store
                .as_ref()
                .map(|store| UsageSaver::new(store, &*agent.deps.usage, time::now())),
            last_request: 0,
            leaving: None,
            metrics_due: time::now(),
        })
    }

    /// Publishes the first status, which lists at least this node.
    pub(super) fn begin(&mut self) {
        self.machine.handle(time::now(), Input::Tick);
        self.agent.members.publish(self.machine.members());
        self.apply_outputs();
        self.publish();
    }

    /// Runs until the command channel closes.
    pub(super) async fn run(
        &mut self,
        commands: &mut Receiver<AgentCommand>,
        requests: &mut Receiver<QueuedRequest>,
    ) {
        loop {
            self.apply_outputs();
            self.publish();
            self.leave();
            let mut timeout = self.machine.poll_timeout();
            if let Some(saver) = &mut self.usage_saver {
                saver.poll(time::now(), &self.machine);
                timeout = timeout.min(saver.due());
            }
            let action = tokio::select! {
                command = commands.recv() => Action::Command(command),
                _ = self.socket.readable() => Action::Readable,
                Some(seeds) = self.seeds.recv() => Action::Seeds(seeds),
                Some((stream, answer)) = self.answers.recv() => Action::Answer(stream, answer),
                Some(first) = requests.recv() => Action::Request(first),
                (stream, event) = self.streams.next() => Action::Stream(stream, event),
                () = self.agent.urgent.notified() => Action::Urgent,
                () = sleep_until(timeout.into()) => Action::Tick,
            };
            match action {
                Action::Tick => self.machine.handle(time::now(), Input::Tick),
                Action::Urgent => self.machine.handle(time::now(), Input::Urgent),
                Action::Readable => self.receive(),
                Action::Seeds(seeds) => self.take_seeds(seeds),
                Action::Answer(stream, answer) => {
                    let answer = answer.as_deref();
                    self.machine.handle(time::now(), Input::Answer { stream, answer });
                }
                Action::Request(first) => self.take_requests(first, requests),
                Action::Stream(stream, event) => self.take_stream_event(stream, event),
                Action::Command(None) => return,
                Action::Command(Some(AgentCommand::Leaving)) => {
                    self.machine.handle(time::now(), Input::Leaving);
                }
                Action::Command(Some(AgentCommand::Call { to, question, answers })) => {
                    self.last_call += 1;
                    let call = CallId(self.last_call);
                    self.open_calls.insert(call, answers);
                    let input = Input::Call { call, to: to.as_ref(), question: &question };
                    self.machine.handle(time::now(), input);
                }
                Action::Command(Some(AgentCommand::Ping(to))) => {
                    self.machine.handle(time::now(), Input::Ping(to));
                }
                Action::Command(Some(AgentCommand::Forget(node, done))) => {
                    self.machine.handle(time::now(), Input::Forget(node));
                    self.apply_outputs();
                    let _ = done.send(());
                }
                Action::Command(Some(AgentCommand::Leave(sender))) => {
                    let now = time::now();
                    self.machine.handle(now, Input::Leaving);
                    self.leaving = Some((now, sender));
                }
            }
        }
    }

    /// Completes a pending leave once the rate limit handover has finished, stalled or timed out.
    fn leave(&mut self) {
        let now = time::now();
        let ready = |(since, _): &mut (Instant, _)| {
            let progress = self.machine.limit_sync().last_handover_progress();
            let stuck = now >= progress.unwrap_or(*since).max(*since) + LEAVE_TIMEOUT;
            self.machine.limits_synced() || stuck || now >= *since + MAX_HANDOVER
        };
        if let Some((_, sender)) = self.leaving.take_if(ready) {
            self.machine.handle(now, Input::Leave);
            self.apply_outputs();
            match self.usage_saver.take() {
                Some(saver) => saver.finish(now, &self.machine, sender),
                None => _ = sender.send(()),
            }
        }
    }

    fn receive(&mut self) {
        // The extra byte makes oversized datagrams detectable.
        let mut buffer = [0; MAX_DATAGRAM + 1];
        for _ in 0..BATCH {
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

    fn take_stream_event(&mut self, stream: StreamId, event: SocketEvent) {
        let event = match &event {
            SocketEvent::Rejected => StreamEvent::Rejected,
            SocketEvent::Connected => StreamEvent::Connected,
            SocketEvent::Bytes(bytes) => StreamEvent::Bytes(bytes),
            SocketEvent::Closed(why) => StreamEvent::Closed(why),
            SocketEvent::Accepted(from) => StreamEvent::Accepted { from: *from },
        };
        self.machine.handle(time::now(), Input::Stream { stream, event });
    }

    fn take_requests(&mut self, first: QueuedRequest, requests: &mut Receiver<QueuedRequest>) {
        let more = std::iter::from_fn(|| requests.try_recv().ok());
        for (request, sender) in std::iter::once(first).chain(more).take(BATCH) {
            self.last_request += 1;
            let id = RequestId(self.last_request);
            self.open_requests.insert(id, (request, sender));
            self.machine.handle(time::now(), Input::Request { id, request });
        }
    }

    fn take_seeds(&mut self, Seeds { addresses: seeds, failed, late }: Seeds) {
        self.resolving = late;
        let port = self.agent.bound.port();
        if self.guessed
            && let Some(ip) = towards(seeds.iter().copied(), port, source_towards)
        {
            self.guessed = ip.is_loopback();
            let address = SocketAddr::new(ip, port);
            self.machine.handle(time::now(), Input::Address(address));
        }
        self.machine.handle(time::now(), Input::Unresolved(failed));
        self.machine.handle(time::now(), Input::Seeds(seeds));
    }

    fn apply_outputs(&mut self) {
        let digest = self.agent.deps.config_digest.load();
        if !Arc::ptr_eq(&digest, &self.digest) {
            self.digest = Arc::clone(&digest);
            self.machine.handle(time::now(), Input::Digest(digest.to_string()));
        }
        let ring = self.agent.status.ring.lock().clone();
        if let Some(ring) =
            ring.filter(|ring| self.ring.as_ref().is_none_or(|old| !Arc::ptr_eq(ring, old)))
        {
            self.ring = Some(Arc::clone(&ring));
            self.machine.handle(time::now(), Input::Keys(ring));
        }
        let (mut members, mut votes, mut persist) = (false, false, false);
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Send { to, bytes } => self.send(to, &bytes),
                Output::Connect { stream, to } => self.streams.connect(stream, to),
                Output::Write { stream, bytes } => self.streams.write(stream, bytes),
                Output::Close { stream, graceful } => self.streams.close(stream, graceful),
                Output::Resolve => self.resolve(),
                Output::Members => members = true,
                Output::Votes => votes = true,
                Output::Reply { id, reply } => {
                    let Some((request, sender)) = self.open_requests.remove(&id) else { continue };
                    if let (Err(OwnerReply::Granted { .. }), OwnerRequest::Token(report)) =
                        (sender.send(reply), request)
                    {
                        self.machine.release_token(time::now(), report);
                    }
                }
                Output::Question { stream, question } => self.ask_node(stream, question),
                Output::Answers { call, answers } => {
                    if let Some(sender) = self.open_calls.remove(&call) {
                        let _ = sender.send(answers);
                    }
                }
                Output::Persist => persist = true,
            }
        }
        if persist {
            self.persist();
        }
        if members {
            *self.agent.status.address.lock() = self.machine.identity().address;
            self.agent.members.publish(self.machine.members());
        }
        if members || votes {
            self.agent.votes.publish(PublishedVotes {
                checking: self.machine.checking_nodes().into(),
                votes: self.machine.votes(),
            });
        }
    }

    /// Passes a peer's query to the node without blocking gossip.
    fn ask_node(&self, stream: StreamId, question: Vec<u8>) {
        let answer = self.agent.deps.questions.ask(question);
        let answers = self.answer_sender.clone();
        tokio::spawn(async move {
            let answer = match answer {
                Some(answer) => answer.await.ok(),
                None => None,
            };
            let _ = answers.send((stream, answer)).await;
        });
    }

    /// Drops the datagram if it cannot be sent immediately, since gossip tolerates loss.
    fn send(&self, to: SocketAddr, bytes: &[u8]) {
        let to = match to {
            SocketAddr::V4(v4) if self.agent.bound.is_ipv6() => {
                SocketAddr::new(v4.ip().to_ipv6_mapped().into(), v4.port())
            }
            to => to,
        };
        if let Err(error) = self.socket.try_send_to(bytes, to) {
            tracing::debug!(target: LOG, %to, %error, "cannot send a gossip datagram");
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

    fn resolve(&mut self) {
        if std::mem::replace(&mut self.resolving, true) {
            return;
        }
        let resolver = self.agent.deps.resolver.clone();
        let peers = self.agent.plan.peers.clone();
        let seeds = self.seeds_sender.clone();
        tokio::spawn(async move {
            let resolved = resolve(&resolver, &peers, RESOLVE_TIMEOUT).await;
            let late = resolved.late;
            let _ = seeds.send(resolved).await;
            if late {
                let resolved = resolve(&resolver, &peers, LONGEST_RESOLVE).await;
                let _ = seeds.send(Seeds { late: false, ..resolved }).await;
            }
        });
    }

    fn publish(&mut self) {
        let status = &self.agent.status;
        let now = time::now();
        status.ran.store(status.age_ms(), Ordering::Relaxed);
        self.agent.clock.record_run(self.machine.request_timeout());
        *status.startup_sync.lock() = match self.machine.startup_sync() {
            StartupSync::Complete if !self.machine.limit_sync().is_ready() => StartupSync::Fetching,
            progress => progress,
        };
        if now < self.metrics_due {
            return;
        }
        self.metrics_due = now + METRICS_INTERVAL;
        let clock = time::unix_ms();
        if clock.abs_diff(self.machine.unix_ms(now)) > MAX_CLOCK_DIFFERENCE {
            self.machine.handle(now, Input::Clock(clock));
        }
        status.answered.store(self.machine.answered(), Ordering::Relaxed);
        status.impaired.store(self.machine.impaired(), Ordering::Relaxed);
        *status.fault.lock() = self.machine.fault().map(str::to_owned);
        *status.duplicate_id.lock() = self.machine.duplicate_id();
        *status.alone.lock() = self.machine.alone();
        *status.contacts.lock() = self.machine.contacts();
        *status.absent.lock() = self.machine.absent();
        *status.metrics.lock() = self.machine.metrics();
    }
}
