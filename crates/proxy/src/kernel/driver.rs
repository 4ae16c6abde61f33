//! The thread of kernel flows. It owns the firewall, and gives the engine a turn for each batch of
//! packets and on a timer.
//!
//! Conntrack events never wake the thread. They are read in every turn, before its packets, so a
//! limit always sees the flows that have ended.

use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use tidegate_base::common::time;
use tidegate_netfilter::{Datapath, EventFilter, Firewall, Listener, Protocol};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::{self, Runtime};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::batching::{Batching, PAUSE};
use super::engine::Engine;
use crate::copies::FlowCopy;
use crate::plan::ListenRange;
use crate::rule::Snapshot;
use crate::worker::context::WorkerContext;
use crate::worker::kernel_link::{KernelLink, SurveyRequest};

/// How long a process that stops following its flows waits for the resets of earlier cuts.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);
const RESET_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// An action that runs on the thread.
pub(super) type Command = Box<dyn FnOnce(&mut Driver) + Send>;

/// The state of the thread.
pub(super) struct Driver {
    pub(super) engine: Engine,
    worker: Arc<WorkerContext>,
    queue_number: u16,
    event_filter: EventFilter,
    firewall: Option<Firewall>,
    /// The listeners whose first packets are queued.
    installed: Vec<Listener>,
    /// The listeners whose existing flows the engine has adopted. `None` until it has listed the
    /// flows, which it must also do without a listener, for the connections of former kernel rules.
    adopted: Option<Vec<Listener>>,
    /// Whether packets and events are read.
    is_following: bool,
}

/// Starts the thread, which runs until `commands` closes.
pub(super) fn spawn(
    worker: Arc<WorkerContext>,
    link: Arc<KernelLink>,
    commands: mpsc::UnboundedReceiver<Command>,
    surveys: mpsc::Receiver<SurveyRequest>,
) -> io::Result<thread::JoinHandle<()>> {
    let datapath = Datapath::open()?;
    let queue_fd = datapath.packet_fd().try_clone_to_owned()?;
    let event_filter = datapath.event_filter()?;
    let (report_start, started) = std::sync::mpsc::sync_channel(1);
    let thread = thread::Builder::new().name("kernel-flows".to_owned()).spawn(move || {
        let (runtime, queue) = match prepare(queue_fd) {
            Ok(prepared) => prepared,
            Err(error) => return drop(report_start.send(error)),
        };
        drop(report_start);
        let driver = Driver {
            queue_number: datapath.queue_number(),
            event_filter,
            engine: Engine::new(
                Arc::clone(&worker),
                Arc::clone(&link),
                Box::new(datapath),
                time::now(),
            ),
            worker,
            firewall: None,
            installed: Vec::new(),
            adopted: None,
            is_following: false,
        };
        runtime.block_on(Box::pin(driver.run(queue, &link, commands, surveys)));
    })?;
    started.recv().map_or(Ok(thread), Err)
}

impl Driver {
    pub(super) fn hold(&mut self) -> io::Result<()> {
        self.is_following = false;
        self.install(listeners(&self.worker.snapshot.load()))
    }

    pub(super) fn follow(&mut self) -> io::Result<()> {
        let snapshot = self.worker.snapshot.load_full();
        // Proxy rules count too, because they adopt the connections of former kernel rules.
        let ranges = snapshot.rules.iter().flat_map(|rule| &rule.plan.listen_ranges);
        if let Err(error) = self.event_filter.add_ports(ranges.map(ports_of)) {
            self.engine.report_error("cannot filter conntrack events", &error);
        }
        self.install(listeners(&snapshot))?;
        let needs_adoption = self.adopted.as_ref().is_none_or(|adopted| {
            self.installed.iter().any(|listener| !adopted.contains(listener))
        });
        if needs_adoption {
            // Events and cuts depend on the firewall's rules.
            self.open_firewall()?;
        }
        // Admission must continue even if the kernel does not list its flows.
        let was_following = std::mem::replace(&mut self.is_following, true);
        if needs_adoption {
            self.engine.adopt(was_following, time::now())?;
        }
        self.adopted = Some(self.installed.clone());
        Ok(())
    }

    pub(super) fn stop_admitting(&mut self) {
        match self.install(Vec::new()) {
            // The queue is bounded, and no longer grows.
            Ok(()) => while self.turn() {},
            Err(error) => self.engine.report_error("cannot remove the queue rules", &error),
        }
    }

    pub(super) fn detach(&mut self) {
        self.stop_admitting();
        // The next process does not adopt a connection that was cut.
        let deadline = time::now() + RESET_TIMEOUT;
        while self.is_following && self.engine.has_pending_resets() && time::now() < deadline {
            if !self.turn() {
                thread::sleep(RESET_POLL_INTERVAL);
            }
        }
        self.engine.forget_all();
        self.adopted = None;
        self.is_following = false;
    }

    pub(super) fn restore(&mut self) -> io::Result<bool> {
        let is_unused = self.is_following && self.installed.is_empty() && self.engine.is_empty();
        if let Some(firewall) = self.firewall.take_if(|_| is_unused && !self.engine.is_closing()) {
            firewall.remove()?;
        }
        Ok(self.firewall.as_mut().map_or(Ok(false), Firewall::restore)?)
    }

    pub(super) fn import(&mut self, flows: &[FlowCopy]) -> usize {
        if !self.is_following || self.firewall.is_none() {
            return 0;
        }
        // Events about earlier entries must not end the imported flows.
        self.turn();
        self.engine.import(flows)
    }

    /// Gives the engine a turn. Returns whether more work is ready.
    pub(super) fn turn(&mut self) -> bool {
        self.is_following && self.engine.turn(time::now())
    }

    async fn run(
        mut self,
        queue: AsyncFd<OwnedFd>,
        link: &KernelLink,
        mut commands: mpsc::UnboundedReceiver<Command>,
        mut surveys: mpsc::Receiver<SurveyRequest>,
    ) {
        let mut timer = pin!(sleep(Duration::ZERO));
        let (mut batching, mut has_more) = (Batching::new(time::now()), false);
        loop {
            tokio::select! {
                biased;
                command = commands.recv() => {
                    let Some(command) = command else { return self.detach() };
                    self.engine.set_time(time::now());
                    command(&mut self);
                }
                () = link.cuts_changed.notified() => self.engine.check_cuts(time::now()),
                Some(request) = surveys.recv() => {
                    self.turn();
                    self.engine.survey(request);
                }
                Ok(mut ready) = queue.readable(), if self.is_following => ready.clear_ready(),
                () = poll_fn(|cx| self.engine.poll_wakeups(cx)), if self.is_following => {}
                () = &mut timer => {}
                () = yield_now(), if has_more => {}
            }
            has_more = self.turn();
            if !has_more && batching.should_pause(self.engine.take_packet_count(), time::now()) {
                // In the runtime's own sleep, each packet would wake the thread.
                thread::sleep(PAUSE);
                has_more = true;
            }
            if has_more {
                // A flood must not keep the runtime from its timers.
                yield_now().await;
            }
            // Setting the timer can cost a system call, so it is never postponed.
            let deadline =
                tokio::time::Instant::from_std(time::now() + self.engine.turn_interval());
            if timer.is_elapsed() || deadline < timer.deadline() {
                timer.as_mut().reset(deadline);
            }
        }
    }

    fn install(&mut self, listeners: Vec<Listener>) -> io::Result<()> {
        if listeners == self.installed {
            return Ok(());
        }
        self.open_firewall()?.set_listeners(&listeners)?;
        self.installed = listeners;
        Ok(())
    }

    fn open_firewall(&mut self) -> io::Result<&mut Firewall> {
        Ok(match &mut self.firewall {
            Some(firewall) => firewall,
            absent => absent.insert(Firewall::open(self.queue_number)?),
        })
    }
}

/// Creates the thread's runtime, and registers the queue with it.
#[expect(deprecated, reason = "the replacement is unsafe, and an `OwnedFd` meets its conditions")]
fn prepare(queue_fd: OwnedFd) -> io::Result<(Runtime, AsyncFd<OwnedFd>)> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let queue = runtime.block_on(async { AsyncFd::with_interest(queue_fd, Interest::READABLE) })?;
    Ok((runtime, queue))
}

/// The listeners of all kernel rules. `[::]` also accepts IPv4.
fn listeners(snapshot: &Snapshot) -> Vec<Listener> {
    let mut listeners = Vec::new();
    for rule in snapshot.rules.iter().filter(|rule| rule.plan.forwarding.is_kernel()) {
        let protocol = if rule.plan.udp.is_some() { Protocol::Udp } else { Protocol::Tcp };
        for range in &rule.plan.listen_ranges {
            let (address, ports) = (range.first().ip().to_canonical(), ports_of(range));
            if address.is_ipv6() && address.is_unspecified() {
                let address = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
                listeners.push(Listener { protocol, address, ports: ports.clone() });
            }
            if !address.is_loopback() {
                listeners.push(Listener { protocol, address, ports });
            }
        }
    }
    listeners
}

fn ports_of(range: &ListenRange) -> RangeInclusive<u16> {
    let first = range.first().port();
    first..=first + (range.port_count() - 1) as u16
}
