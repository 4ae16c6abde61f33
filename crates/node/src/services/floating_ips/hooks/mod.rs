//! Runs the `on_change` hooks one at a time, on a thread of normal priority.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use humantime::format_duration;
use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process_group};
use tidegate_base::common::events::{EventKind, EventSink};
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::floating_ips::{FloatingIpPlan, FloatingIps};
use tidegate_net::system::capabilities::drop_thread_capabilities;
use tidegate_net::system::crash_guard::CrashGuard;
use tidegate_net::system::hook::hook_command;

const LOG_TARGET: &str = "tidegate::node::floating_ips::hooks";

/// A hook that runs longer is killed, together with its child processes.
pub(super) const HOOK_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before a failed `acquire` hook runs again.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A new holder offers the address to other nodes after this many failed `acquire` calls that are
/// at least [`RETRY_DELAY`] apart.
const MAX_ROUTE_ATTEMPTS: u32 = 3;
/// Time for which other nodes are then preferred.
const DEMOTION_PERIOD: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Acquire,
    Release,
}

pub(super) struct Hooks {
    node: NodeName,
    events: EventSink,
    elections: Arc<FloatingIps>,
    timeout: Duration,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    /// At most one call per address, because only the latest state matters.
    waiting: VecDeque<Call>,
    running: Option<Call>,
    /// The running call is outdated, and must not be retried.
    is_superseded: bool,
    results: BTreeMap<IpAddr, HookResults>,
    has_thread: bool,
    is_paused: bool,
    is_stopped: bool,
}

impl Queue {
    /// Removes the first call that may run now.
    fn take_due(&mut self) -> Option<Call> {
        if self.is_paused {
            return None;
        }
        let index = self.waiting.iter().position(|call| call.not_before <= time::now())?;
        self.waiting.remove(index)
    }

    /// When the next call may run, unless the queue changes.
    fn next_due(&self) -> Option<Instant> {
        if self.is_paused {
            return None;
        }
        self.waiting.iter().map(|call| call.not_before).min()
    }
}

#[derive(Clone, Default)]
pub(super) struct HookResults {
    pub(super) failures: u64,
    /// Set if the last call failed.
    pub(super) error: Option<String>,
    /// The failed calls of a tenure in which none has succeeded. Later failures do not count,
    /// because the route probably still points here, and a move during an API outage would lose it.
    unrouted_attempts: Option<u32>,
    /// When the latest of the `unrouted_attempts` failed.
    counted_at: Option<Instant>,
    demoted_until: Option<Instant>,
}

impl HookResults {
    /// Whether this node has recently been unable to route the address to itself.
    pub(super) fn is_demoted(&self, now: Instant) -> bool {
        self.demoted_until.is_some_and(|until| now < until)
    }

    /// The time for which this node remains demoted.
    pub(super) fn demotion_left(&self, now: Instant) -> Duration {
        self.demoted_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now))
    }

    fn start_tenure(&mut self) {
        self.unrouted_attempts = Some(0);
        self.counted_at = None;
    }

    /// Records the result of an `acquire` call. The node is demoted after `MAX_ROUTE_ATTEMPTS`
    /// failures in a tenure in which no call has succeeded. Failures within `RETRY_DELAY` count
    /// once, because an ordinary move can cause several calls within milliseconds.
    fn record_acquire(&mut self, now: Instant, has_failed: bool) {
        if !has_failed {
            self.unrouted_attempts = None;
            self.demoted_until = None;
            return;
        }
        let Some(attempts) = &mut self.unrouted_attempts else { return };
        if self.counted_at.is_some_and(|at| now < at + RETRY_DELAY) {
            return;
        }
        *attempts = attempts.saturating_add(1);
        self.counted_at = Some(now);
        if *attempts >= MAX_ROUTE_ATTEMPTS {
            self.demoted_until = Some(now + DEMOTION_PERIOD);
        }
    }
}

#[derive(Clone)]
struct Call {
    program: PathBuf,
    action: Action,
    address: IpAddr,
    interface: String,
    not_before: Instant,
}

impl Action {
    fn name(self) -> &'static str {
        match self {
            Action::Acquire => "acquire",
            Action::Release => "release",
        }
    }
}

impl Hooks {
    pub(super) fn new(
        node: NodeName,
        events: EventSink,
        elections: Arc<FloatingIps>,
        timeout: Duration,
    ) -> Arc<Hooks> {
        Arc::new(Hooks {
            node,
            events,
            elections,
            timeout,
            queue: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    /// Starts the thread, unless it is running.
    pub(super) fn start(self: &Arc<Self>) -> io::Result<()> {
        let mut queue = self.queue.lock();
        if !queue.has_thread {
            let hooks = Arc::clone(self);
            std::thread::Builder::new()
                .name("floating-hooks".to_owned())
                .spawn(move || hooks.serve())?;
            queue.has_thread = true;
        }
        Ok(())
    }

    /// Queues the hook of `plan`, if it has one, in place of a call that has not started.
    pub(super) fn run(&self, plan: &FloatingIpPlan, action: Action, interface: &str) {
        let (address, interface) = (plan.address, interface.to_owned());
        self.update(|queue| {
            queue.waiting.retain(|call| call.address != address);
            if queue.running.as_ref().is_some_and(|call| call.address == address) {
                queue.is_superseded = true;
            }
            if let Some(program) = plan.on_change.clone() {
                let not_before = time::now();
                queue.waiting.push_back(Call { program, action, address, interface, not_before });
            }
        });
    }

    /// Queues the first `acquire` call of a tenure.
    pub(super) fn start_tenure(&self, plan: &FloatingIpPlan, interface: &str) {
        self.queue.lock().results.entry(plan.address).or_default().start_tenure();
        self.run(plan, Action::Acquire, interface);
    }

    /// Continues a demotion from the previous process.
    pub(super) fn demote(&self, address: IpAddr, until: Instant) {
        self.queue.lock().results.entry(address).or_default().demoted_until = Some(until);
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        self.update(|queue| queue.is_paused = is_paused);
    }

    /// Ends the thread after the running hook.
    pub(super) fn stop(&self) {
        self.update(|queue| queue.is_stopped = true);
    }

    pub(super) fn is_pending(&self, address: IpAddr) -> bool {
        let queue = self.queue.lock();
        queue.waiting.iter().chain(&queue.running).any(|call| call.address == address)
    }

    pub(super) fn is_idle(&self) -> bool {
        let queue = self.queue.lock();
        queue.waiting.is_empty() && queue.running.is_none()
    }

    pub(super) fn results(&self, address: IpAddr) -> HookResults {
        self.queue.lock().results.get(&address).cloned().unwrap_or_default()
    }

    fn update(&self, change: impl FnOnce(&mut Queue)) {
        change(&mut self.queue.lock());
        self.changed.notify_one();
    }

    /// The hook thread's loop, which runs the due calls one at a time until it is stopped. The
    /// queue is unlocked while a hook runs.
    fn serve(&self) {
        let mut queue = self.queue.lock();
        while !queue.is_stopped {
            let Some(call) = queue.take_due() else {
                match queue.next_due() {
                    Some(at) => _ = self.changed.wait_until(&mut queue, at),
                    None => self.changed.wait(&mut queue),
                }
                continue;
            };
            queue.running = Some(call.clone());
            queue.is_superseded = false;
            let error = MutexGuard::unlocked(&mut queue, || self.execute(&call)).err();
            queue.running = None;
            self.record_result(&mut queue, call, error);
        }
    }

    /// Records the result of `call`, and queues the retry of a failed `acquire`.
    fn record_result(&self, queue: &mut Queue, call: Call, error: Option<String>) {
        let results = queue.results.entry(call.address).or_default();
        // A retry that fails in the same way is not a new event.
        if results.error != error
            && let Some(error) = &error
        {
            let (node, address) = (&self.node, call.address);
            let text = format!("{node} could not route {address}: {error}");
            self.events.tell(EventKind::FloatingIpFailed, format!("{node}/{address}"), text);
        }
        let has_failed = error.is_some();
        results.failures += u64::from(has_failed);
        results.error = error;
        if call.action != Action::Acquire {
            return;
        }
        results.record_acquire(time::now(), has_failed);
        if has_failed && !queue.is_superseded {
            queue.waiting.push_back(Call { not_before: time::now() + RETRY_DELAY, ..call });
        }
    }

    fn execute(&self, call: &Call) -> Result<(), String> {
        let (action, address) = (call.action.name(), call.address.to_string());
        let mut command = hook_command(&call.program);
        command.args([action, &address, &call.interface, &self.node.to_string()]);
        self.elections.set_hook_running(call.address, true);
        let result = self.wait_for(command);
        self.elections.set_hook_running(call.address, false);
        match &result {
            Ok(()) => {
                tracing::info!(target: LOG_TARGET, address, action, "floating IP hook succeeded")
            }
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, address, action, error, "floating IP hook failed")
            }
        }
        result.map_err(|error| format!("`{} {action}` {error}", call.program.display()))
    }

    /// Runs `command` without this thread's capabilities, and waits for it to succeed. At the
    /// timeout, its whole process group is killed.
    fn wait_for(&self, mut command: Command) -> Result<(), String> {
        let child = drop_thread_capabilities().and_then(|()| command.spawn());
        let mut child = child.map_err(|error| format!("cannot be started: {error}"))?;
        // Peers assume that the timeout also holds after an upgrade or a crash.
        let _guard = CrashGuard::spawn(&child, self.timeout);
        let deadline = time::now() + self.timeout;
        while time::now() < deadline {
            match child.try_wait().map_err(|error| format!("cannot be awaited: {error}"))? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => return Err(format!("failed with {status}")),
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        let _ = child.wait();
        Err(format!("was killed after {}", format_duration(self.timeout)))
    }
}

#[cfg(test)]
mod tests;
