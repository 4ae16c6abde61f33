//! The node's handle to its worker threads.

use std::net::{TcpListener, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;
use std::{io, thread};

use futures_util::future::join_all;
use tidegate_base::common::{DrainWatch, ListenAddr, View, stable_hash, time};
use tidegate_http::cache::Caches;
use tidegate_limits::Bans;
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};

use crate::access_log::tap::Tap;
use crate::memory::control::MemoryControl;
use crate::offenses::OffenseQueue;
use crate::quic::{QuicListener, QuicRouter, QuicSockets};
use crate::rule::Snapshot;
use crate::survey::{ConnectionFilter, Survey, SurveyAim, Surveyed};
use crate::udp::ExportedFlow;
use crate::worker::context::WorkerContext;
use crate::worker::descriptors::{DescriptorControl, close_backends_on_request};
use crate::worker::kernel_link::KernelLink;
use crate::worker::registry::Tick;
use crate::worker::udp_tasks::UdpSocketId;
use crate::worker::{Command, run};

/// How long a survey waits for all connections to report.
const SURVEY_TIMEOUT: Duration = Duration::from_millis(1500);
/// Batches of inherited flows that may wait for a worker, per socket.
const IMPORT_QUEUE_SIZE: usize = 16;

/// The worker threads. Dropping them closes their connections.
#[derive(Debug)]
pub struct Workers(Vec<WorkerHandle>);

/// The node's handle to one worker.
#[derive(Debug)]
struct WorkerHandle {
    worker: Arc<WorkerContext>,
    /// Unbounded, because only the node sends, and only a few commands per reload. `None` during
    /// drop.
    commands: Option<mpsc::UnboundedSender<Command>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Workers {
    /// Starts `n` threads (at least one) that serve the rules in `snapshot`. Open connections are
    /// cut when `drain` ends.
    ///
    /// # Errors
    /// A thread or its runtime cannot be created.
    pub fn start(n: usize, snapshot: View<Snapshot>, drain: DrainWatch) -> io::Result<Workers> {
        (0..n.max(1))
            .map(|index| WorkerHandle::start(index, snapshot.clone(), drain.clone()))
            .collect::<io::Result<_>>()
            .map(Workers)
    }

    /// The number of workers.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Gives each worker one of `sockets`, all bound to `address`, and starts accepting
    /// immediately. Each connection looks up its rule by `address`, so publish the snapshot first.
    pub fn listen(&self, address: ListenAddr, sockets: Vec<TcpListener>) {
        let first = if sockets.len() < self.0.len() { self.first_worker(address) } else { 0 };
        for (socket, handle) in sockets.into_iter().zip(self.0.iter().cycle().skip(first)) {
            handle.send(Command::Listen(address, socket));
        }
    }

    /// Like [`Workers::listen`], for the sockets on which other nodes fetch from `caches`.
    pub fn listen_for_cache_peers(
        &self,
        address: ListenAddr,
        sockets: Vec<TcpListener>,
        caches: &Arc<Caches>,
    ) {
        for (socket, handle) in sockets.into_iter().zip(self.0.iter().cycle()) {
            handle.send(Command::ListenForCachePeers(address, socket, Arc::clone(caches)));
        }
    }

    /// Serves HTTP/3 on the sockets of `group`, with the rule of the TCP listener on `address`.
    ///
    /// # Errors
    /// The process has run out of file descriptors.
    pub fn listen_quic<G: QuicSockets>(
        &self,
        address: ListenAddr,
        group: &Arc<G>,
        router: &Arc<QuicRouter>,
    ) -> io::Result<QuicListener<G>> {
        let workers = self.0.iter().cycle().map(|handle| Arc::clone(&handle.worker));
        let (listener, receivers) = QuicListener::new(address, group, router, workers)?;
        for (receiver, handle) in receivers.into_iter().zip(self.0.iter().cycle()) {
            handle.send(Command::ListenQuic(receiver));
        }
        Ok(listener)
    }

    /// Closes all QUIC connections immediately, which releases the sockets of draining listeners.
    pub fn abort_quic(&self, router: &QuicRouter) {
        router.abort();
        self.0.iter().for_each(|handle| handle.worker.registry.wake_all());
    }

    /// Starts relaying the datagrams of `socket`. Publish the snapshot with its rule first.
    pub fn listen_udp(&self, id: UdpSocketId, socket: UdpSocket) {
        self.owner_of(id).send(Command::ListenUdp(id, socket, None));
    }

    /// Like [`Workers::listen_udp`], and returns a channel for the flows of the previous process. The
    /// worker buffers the datagrams of clients until the channel is dropped.
    pub fn import_flows(
        &self,
        id: UdpSocketId,
        socket: UdpSocket,
    ) -> mpsc::Sender<Vec<ExportedFlow>> {
        let (batches, inherited) = mpsc::channel(IMPORT_QUEUE_SIZE);
        self.owner_of(id).send(Command::ListenUdp(id, socket, Some(inherited)));
        batches
    }

    /// Stops serving a UDP socket, and returns its flows in batches. The first batch is empty, and
    /// arrives as soon as the worker has stopped reading.
    pub fn export_flows(&self, id: UdpSocketId) -> mpsc::UnboundedReceiver<Vec<ExportedFlow>> {
        let (sender, batches) = mpsc::unbounded_channel();
        self.owner_of(id).send(Command::ExportFlows(id, sender));
        batches
    }

    /// Ends the flows of the UDP listener on `address`, and closes its sockets.
    pub fn unlisten_udp(&self, address: ListenAddr) {
        self.0.iter().for_each(|handle| handle.send(Command::UnlistenUdp(address)));
    }

    /// Marks the rules that are published from now on as provisional, so that open UDP flows keep
    /// their rule. Clear the mark after the commit, or after publishing the rollback.
    pub fn set_probation(&self, is_active: bool) {
        self.0.iter().for_each(|handle| handle.worker.is_on_probation.store(is_active, SeqCst));
    }

    /// See [`Workers::set_probation`].
    pub fn is_on_probation(&self) -> bool {
        self.0.iter().any(|handle| handle.worker.is_on_probation.load(SeqCst))
    }

    fn owner_of(&self, socket: UdpSocketId) -> &WorkerHandle {
        &self.0[(self.first_worker(socket.listener) + socket.index) % self.0.len()]
    }

    /// The worker for the first socket of `address`, which spreads the ports of a range over the
    /// workers. The port is hashed because some protocols, such as RTP, use only even ports.
    fn first_worker(&self, address: ListenAddr) -> usize {
        (stable_hash(0, &address.0.port().to_be_bytes()) >> 32) as usize % self.0.len()
    }

    /// Wakes the connections that are delayed by a limit, after a new snapshot was published.
    pub fn reloaded(&self) {
        self.0.iter().for_each(|handle| handle.worker.reloaded.notify_waiters());
    }

    /// Makes idle HTTP connections check whether their rule still exists.
    pub fn recheck_clients(&self) {
        self.0.iter().for_each(|handle| handle.worker.registry.wake_all());
    }

    /// Drains the backlog of `address` and closes its listeners. Open connections continue.
    pub fn unlisten(&self, address: ListenAddr) {
        self.0.iter().for_each(|handle| handle.send(Command::Unlisten(address)));
    }

    /// [`Workers::unlisten`] for every address; returns when all are closed.
    pub async fn unlisten_all(&self) {
        self.0.iter().for_each(|handle| handle.send(Command::UnlistenAll));
        self.settled().await;
    }

    /// Stops accepting from all listeners, which another process has taken over. Each HTTP connection
    /// closes after its next response.
    pub async fn hand_over(&self) {
        self.0.iter().for_each(|handle| handle.send(Command::HandOver));
        self.settled().await;
    }

    /// Rejects all further HTTP requests with 421, which lets clients repeat them on a new connection.
    /// An old process does this if it cannot load the node's current rules.
    pub fn reject_requests(&self) {
        self.0.iter().for_each(|handle| handle.worker.has_outdated_rules.store(true, Relaxed));
    }

    /// Waits until all commands sent so far have completed.
    pub async fn settled(&self) {
        let replies: Vec<_> = self
            .0
            .iter()
            .map(|handle| {
                let (sender, reply) = oneshot::channel();
                handle.send(Command::Barrier(sender));
                reply
            })
            .collect();
        for reply in replies {
            // A worker that has exited has nothing left to do.
            let _ = reply.await;
        }
    }

    /// Pings every worker and waits for the replies. Returns `false` if a worker thread has exited.
    pub async fn answer(&self) -> bool {
        let ping = |handle: &WorkerHandle| {
            let (sender, reply) = oneshot::channel();
            handle.send(Command::Ping(sender));
            reply
        };
        let replies: Vec<_> = self.0.iter().map(ping).collect();
        for reply in replies {
            if reply.await.is_err() {
                return false;
            }
        }
        true
    }

    /// The number of open connections, including rejected ones that are still closing.
    pub fn live(&self) -> u64 {
        self.0.iter().map(|handle| handle.worker.connections.count()).sum()
    }

    /// The number of flows that the kernel carries. [`Workers::live`] excludes them, because they do
    /// not need this process.
    pub fn kernel_flows(&self) -> u64 {
        self.kernel_link().map_or(0, |link| link.flows.load(Relaxed))
    }

    pub(crate) fn kernel_link(&self) -> Option<&Arc<KernelLink>> {
        self.0.first()?.worker.kernel.get()
    }

    /// The shared state of each worker.
    #[cfg(feature = "node")]
    pub(crate) fn contexts(&self) -> impl Iterator<Item = &Arc<WorkerContext>> {
        self.0.iter().map(|handle| &handle.worker)
    }

    /// Waits until no connection is open.
    pub async fn idle(&self) {
        while self.live() > 0 {
            for handle in &self.0 {
                handle.worker.connections.wait_until_zero().await;
            }
        }
    }

    /// Closes all current and future connections with the outcome `shutdown_cut`.
    pub fn cut(&self) {
        self.0.iter().for_each(|handle| handle.worker.registry.close_all());
    }

    /// Closes the connections of clients banned with `--cut`, with the outcome `ban_cut`, and
    /// returns their number, which excludes kernel flows. Publish the bans first.
    pub fn cut_banned(&self, bans: &Bans) -> usize {
        self.check_kernel_cuts();
        self.0
            .iter()
            .map(|handle| handle.worker.registry.close_clients(|client| bans.cuts(client)))
            .sum()
    }

    /// Returns a function that cuts the UDP flows and QUIC connections of a local address, and
    /// returns how many have not ended yet. The function does not keep the workers running.
    pub fn datagram_session_closer(
        &self,
    ) -> impl Fn(std::net::IpAddr) -> usize + Send + Sync + use<> {
        let registries: Vec<_> =
            self.0.iter().map(|handle| Arc::clone(&handle.worker.registry)).collect();
        move |ip| registries.iter().map(|registry| registry.close_local_address(ip)).sum::<usize>()
    }

    /// Makes the workers offer their completed requests and connections to `tap`.
    pub fn set_tap(&self, tap: &Arc<Tap>) {
        for handle in &self.0 {
            handle.worker.tap.get_or_init(|| Arc::clone(tap));
        }
    }

    /// Makes the workers report the responses that count toward automatic bans to `queue`.
    pub fn report_offenses_to(&self, queue: &Arc<OffenseQueue>) {
        for handle in &self.0 {
            handle.worker.offenses.get_or_init(|| Arc::clone(queue));
        }
    }

    /// Makes every open connection check whether its backend's sessions were cut.
    pub fn check_cuts(&self) {
        for handle in &self.0 {
            handle.worker.registry.wake_all();
            handle.worker.cuts_changed.notify_waiters();
        }
        self.check_kernel_cuts();
    }

    fn check_kernel_cuts(&self) {
        if let Some(link) = self.kernel_link() {
            link.cuts_changed.notify_one();
        }
    }

    /// Lists or kills the open connections that match `filter`. Workers are surveyed in parallel,
    /// in batches that do not stall other connections. Concurrent surveys are serialized. Connections
    /// that have not reported within 1.5 s are counted in [`Surveyed::unasked`].
    pub async fn survey(&self, filter: ConnectionFilter, aim: SurveyAim) -> Surveyed {
        let survey = Arc::new(Survey::new(filter, aim));
        let deadline = tokio::time::Instant::from_std(time::now() + SURVEY_TIMEOUT);
        let registries = self.0.iter().map(|handle| &handle.worker.registry);
        let surveys: Vec<_> =
            registries.map(|registry| registry.run_survey(&survey, deadline)).collect();
        let kernel = self.kernel_link().map(|link| link.run_survey(&survey, deadline));
        let (sockets, flows) = tokio::join!(join_all(surveys), join_all(kernel));
        survey.finish(sockets.into_iter().chain(flows).sum())
    }

    /// The handle for the node's memory monitor.
    pub fn memory_control(&self) -> MemoryControl {
        MemoryControl(self.0.iter().map(|handle| Arc::clone(&handle.worker)).collect())
    }

    /// The handle for the node's descriptor monitor.
    pub fn descriptor_control(&self) -> DescriptorControl {
        DescriptorControl(self.0.iter().map(|handle| Arc::clone(&handle.worker)).collect())
    }

    /// How often accepting was paused, by cause.
    pub fn accept_pauses(&self) -> Vec<(&'static str, u64)> {
        let mut total = Vec::new();
        self.0.iter().for_each(|handle| handle.worker.pauses.add_to(&mut total));
        total
    }
}

/// Once per second, fires the alarms of client connections and closes expired backend connections.
/// New TCP sessions start their connect, idle and keepalive timers only after such an alarm.
///
/// The timer also saves system calls. An idle runtime sleeps until its earliest timer, and setting
/// an earlier one has to wake it. Without this tick, every connect timeout would do so unless
/// another connect were in progress.
async fn run_ticks(worker: Arc<WorkerContext>) {
    loop {
        tokio::time::sleep(Tick::INTERVAL).await;
        worker.registry.fire_alarms(time::now());
        worker.http.lock().prune(time::now());
    }
}

impl WorkerHandle {
    fn start(
        index: usize,
        snapshot: View<Snapshot>,
        drain: DrainWatch,
    ) -> io::Result<WorkerHandle> {
        let worker = Arc::new(WorkerContext::new(index, snapshot));
        let (commands, receiver) = mpsc::unbounded_channel();
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = thread::Builder::new().name(format!("worker-{index}")).spawn({
            let worker = Arc::clone(&worker);
            move || {
                runtime.spawn(run_ticks(Arc::clone(&worker)));
                runtime.spawn(close_backends_on_request(Arc::clone(&worker)));
                runtime.block_on(run(worker, receiver, drain));
            }
        })?;
        Ok(WorkerHandle { worker, commands: Some(commands), thread: Some(thread) })
    }

    fn send(&self, command: Command) {
        if let Some(commands) = &self.commands {
            // Sending fails if the worker has exited, in which case the command is moot.
            let _ = commands.send(command);
        }
    }
}

impl Drop for WorkerHandle {
    fn drop(&mut self) {
        // The worker exits when its command channel closes.
        self.commands = None;
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the message is already on stderr.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{drain_signal, publish_and_view};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ping_succeeds_unless_worker_is_stuck_or_exited() {
        let (_snapshot, view) = publish_and_view(Snapshot::empty());
        let (_drain, watch) = drain_signal();
        assert!(Workers::start(2, view.clone(), watch).unwrap().answer().await);

        let (commands, receiver) = mpsc::unbounded_channel();
        let worker = Arc::new(WorkerContext::new(0, view));
        let stuck = Workers(vec![WorkerHandle { worker, commands: Some(commands), thread: None }]);
        let result = tokio::time::timeout(Duration::from_secs(60), stuck.answer()).await;
        assert!(result.is_err(), "a stuck worker must not reply");
        drop(receiver);
        assert!(!stuck.answer().await, "the worker thread has exited");
    }
}
