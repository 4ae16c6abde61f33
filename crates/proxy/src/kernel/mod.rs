//! Kernel rules. One thread decides on the first packet of each flow, and the kernel's NAT carries
//! the rest.
//!
//! ```text
//! KernelPlane ─ commands ─▶ driver ─▶ Engine ◀─ first packets, events ─ netfilter
//!                                       ├─ opening: admission and dial of a TCP flow
//!                                       └─ flow table ─▶ limits, pools, metrics, access log
//! ```
//!
//! `handshake`, `keepalive`, `suspicion` and `traffic` are pure. `docs/internals/kernel-forwarding.md` has the
//! state machine.

mod batching;
mod compact;
mod driver;
mod edge;
mod engine;
mod flow;
mod handshake;
mod keepalive;
mod opening;
mod routes;
mod suspicion;
mod traffic;
mod witnesses;

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{io, thread};

use tidegate_base::common::time;
use tokio::sync::{mpsc, oneshot};

use self::driver::{Command, Driver};
use crate::copies::{FlowCarrier, FlowChange, FlowCopy, FlowKey, SourceAddresses};
use crate::worker::kernel_link::KernelLink;
use crate::workers::Workers;

/// How long [`KernelPlane::problem`] reports a failed request.
const PROBLEM_PERIOD: Duration = Duration::from_secs(60);
const SURVEY_QUEUE_SIZE: usize = 16;

/// The node's handle to the thread of kernel flows. Dropping it leaves the flows in the kernel.
#[derive(Debug)]
pub struct KernelPlane {
    link: Arc<KernelLink>,
    /// Unbounded, because each caller waits for its reply. `None` during drop.
    commands: Option<mpsc::UnboundedSender<Command>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl KernelPlane {
    /// Opens the netlink sockets and starts the thread. No traffic is affected until
    /// [`KernelPlane::hold`] or [`KernelPlane::follow`]. Call it at most once for `workers`.
    ///
    /// # Errors
    /// The process lacks a capability, the kernel lacks a feature, or the thread cannot start.
    pub fn start(workers: &Workers) -> io::Result<Arc<KernelPlane>> {
        let worker = workers.contexts().next().cloned().ok_or_else(stopped)?;
        let (surveys, survey_requests) = mpsc::channel(SURVEY_QUEUE_SIZE);
        let link = Arc::new(KernelLink::new(surveys));
        let (commands, receiver) = mpsc::unbounded_channel();
        let thread = driver::spawn(worker, Arc::clone(&link), receiver, survey_requests)?;
        for worker in workers.contexts() {
            worker.kernel.get_or_init(|| Arc::clone(&link));
        }
        Ok(Arc::new(KernelPlane { link, commands: Some(commands), thread: Some(thread) }))
    }

    /// Queues the first packets of the current kernel rules, but decides about them only after
    /// [`KernelPlane::follow`].
    ///
    /// # Errors
    /// The firewall cannot be changed.
    pub async fn hold(&self) -> io::Result<()> {
        self.call(Driver::hold).await?
    }

    /// Admits the flows of the current kernel rules, after adopting the existing flows of their new
    /// listeners. Call it after every published snapshot.
    ///
    /// # Errors
    /// The firewall cannot be changed, or the kernel does not list its flows.
    pub async fn follow(&self) -> io::Result<()> {
        self.call(Driver::follow).await?
    }

    /// Leaves new clients to the ordinary listeners. Open flows are still followed.
    pub async fn stop_admitting(&self) {
        // A thread that has stopped admits nothing.
        let _ = self.call(Driver::stop_admitting).await;
    }

    /// Stops admitting, and forgets all flows without logging them. They continue in the kernel.
    pub async fn detach(&self) {
        let _ = self.call(Driver::detach).await;
    }

    /// Restores the firewall after a flush, and returns whether anything was missing. It removes the
    /// tables once no kernel rule and no flow is left.
    ///
    /// # Errors
    /// The firewall cannot be changed.
    pub async fn restore(&self) -> io::Result<bool> {
        self.call(Driver::restore).await?
    }

    /// The number of flows that this process follows.
    pub fn flow_count(&self) -> u64 {
        self.link.flows.load(Relaxed)
    }

    /// Describes a recent failure, if there was one.
    pub fn problem(&self) -> Option<String> {
        if self.commands.as_ref().is_none_or(mpsc::UnboundedSender::is_closed) {
            return Some(stopped().to_string());
        }
        let (failed_at, problem) = self.link.last_error.lock().clone()?;
        (time::now() < failed_at + PROBLEM_PERIOD).then_some(problem)
    }

    async fn call<T: Send + 'static>(&self, action: fn(&mut Driver) -> T) -> io::Result<T> {
        let (sender, reply) = oneshot::channel();
        self.send(Box::new(move |driver| drop(sender.send(action(driver)))));
        reply.await.map_err(|_| stopped())
    }

    /// Runs `action` on the thread, and blocks until it has finished. Returns the default value if
    /// the thread has stopped.
    fn call_blocking<T: Default + Send + 'static>(
        &self,
        action: impl FnOnce(&mut Driver) -> T + Send + 'static,
    ) -> T {
        let (sender, reply) = std::sync::mpsc::sync_channel(1);
        self.send(Box::new(move |driver| drop(sender.send(action(driver)))));
        reply.recv().unwrap_or_default()
    }

    fn send(&self, command: Command) {
        if let Some(commands) = &self.commands {
            // If the thread has stopped, dropping the command closes its reply channel.
            let _ = commands.send(command);
        }
    }
}

impl FlowCarrier for KernelPlane {
    fn set_sources(&self, sources: SourceAddresses) {
        self.call_blocking(move |driver| driver.engine.set_sources(sources));
    }

    fn watch(&self, address: IpAddr) {
        self.call_blocking(move |driver| driver.engine.watch(address));
    }

    fn unwatch(&self, address: IpAddr) {
        self.call_blocking(move |driver| driver.engine.unwatch(address));
    }

    fn take_changes(&self, address: IpAddr) -> Vec<FlowChange> {
        self.call_blocking(move |driver| {
            driver.turn();
            driver.engine.take_changes(address)
        })
    }

    fn set_admitting(&self, address: IpAddr, is_admitting: bool) {
        self.call_blocking(move |driver| driver.engine.set_admitting(address, is_admitting));
    }

    fn has_handshakes(&self, address: IpAddr) -> bool {
        self.call_blocking(move |driver| {
            driver.turn();
            driver.engine.has_handshakes(address)
        })
    }

    fn import(&self, flows: Vec<FlowCopy>) -> usize {
        self.call_blocking(move |driver| driver.import(&flows))
    }

    fn release(&self, address: IpAddr, unconfirmed: Vec<FlowKey>) {
        /// The engine gets a turn after each command, so admission continues during a large release.
        const CHALLENGES_PER_COMMAND: usize = 256;
        for chunk in unconfirmed.chunks(CHALLENGES_PER_COMMAND) {
            let keys = chunk.to_vec();
            self.call_blocking(move |driver| driver.engine.challenge_unconfirmed(&keys));
        }
        self.call_blocking(move |driver| driver.engine.release(address));
    }
}

impl Drop for KernelPlane {
    fn drop(&mut self) {
        // The thread exits when its command channel closes.
        self.commands = None;
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the message is already on stderr.
            let _ = thread.join();
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the thread of kernel flows has stopped; restart the node")
}
