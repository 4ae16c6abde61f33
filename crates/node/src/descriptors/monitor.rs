//! The task that counts the open descriptors near the limit, and applies the policy.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::time;
use tidegate_net::descriptor_budget::DescriptorPressure::{CloseIdle, Normal};
use tidegate_net::descriptor_budget::{
    count_open, enforce_limit, is_near_limit, pressure_started, set_pressure, stop_enforcing,
};
use tidegate_proxy::DescriptorControl;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::policy::{Budget, MIN_IDLE_TIME, MIN_URGENT_IDLE_TIME, PressureState};
use crate::services::{Hook, Service, Startup, done};
use crate::state::{Tasks, Ticks};

const LOG_TARGET: &str = "tidegate::node::descriptors";

/// How often the limit is read while usage is normal.
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);
/// How often descriptors are counted near the limit.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// A count is followed by a pause of this many times its duration, which bounds the CPU use on kernels
/// that count slowly.
const COUNT_PAUSE_FACTOR: u32 = 5;
const MAX_COUNT_PAUSE: Duration = Duration::from_millis(250);

/// Enforces the descriptor budget, and reports a shortage.
pub(crate) struct DescriptorMonitor {
    control: DescriptorControl,
    ticks: Ticks,
    state: Mutex<PressureState>,
}

/// Lifts the budget when the monitor stops, because a pause would otherwise never end.
struct Enforcement;

impl Drop for Enforcement {
    fn drop(&mut self) {
        stop_enforcing();
    }
}

impl DescriptorMonitor {
    pub(crate) fn new(control: DescriptorControl, ticks: Ticks) -> Arc<Self> {
        Arc::new(DescriptorMonitor { control, ticks, state: Mutex::default() })
    }

    /// Acts on a sample.
    fn apply(&self, budget: Budget, now: Instant) {
        let previous = *self.state.lock();
        let mut state = previous;
        state.update(budget, now);
        *self.state.lock() = state;
        set_pressure(state.pressure);
        if (state.pressure > Normal) != (previous.pressure > Normal) {
            self.control.track_idle(state.pressure > Normal);
        }
        if state.pressure >= CloseIdle {
            self.close_idle(budget, now);
        }
        let Budget { used, limit } = budget;
        match (previous.shortage, state.shortage) {
            (None, Some(_)) => {
                tracing::warn!(target: LOG_TARGET, used, limit, "file descriptors are running out; closing idle connections");
            }
            (Some(_), None) => {
                tracing::info!(target: LOG_TARGET, used, limit, "file descriptor usage is normal again");
            }
            _ => {}
        }
    }

    fn close_idle(&self, budget: Budget, now: Instant) {
        self.control.close_idle_backends(now - budget.backend_idle_time());
        let idle = self.control.idle_sockets();
        let budget = budget.without(idle.closing);
        let selected = self.control.close_idle_clients(budget.excess(), now - MIN_IDLE_TIME);
        let urgent = budget.without(selected).urgent_excess(idle.open.saturating_sub(selected));
        self.control.close_idle_clients(urgent, now - MIN_URGENT_IDLE_TIME);
    }
}

impl Service for Arc<DescriptorMonitor> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Created {
            tasks.spawn("descriptors", run(Arc::downgrade(self), self.ticks));
        }
        done()
    }

    fn metrics(&self, out: &mut dyn Sink) {
        let help = "1 while the node closes idle connections to stay within its descriptor limit.";
        out.flag("tidegate_descriptor_shortage", help, &[], self.state.lock().shortage.is_some());
    }

    fn problems(&self) -> Vec<Problem> {
        let shortage = self.state.lock().shortage.map(|Budget { limit, .. }| {
            format!(
                "the node is near its limit of {limit}, so it closes idle connections, and new \
                 clients may have to wait; raise `LimitNOFILE` or `ulimit -Hn`"
            )
        });
        Vec::from_iter(ProblemCode::DescriptorShortage.report(shortage))
    }
}

async fn run(monitor: Weak<DescriptorMonitor>, ticks: Ticks) {
    let _enforcement = Enforcement;
    let mut is_tracking = false;
    loop {
        let limit = enforce_limit();
        if !is_tracking && !is_near_limit() {
            tokio::select! {
                () = pressure_started() => {}
                () = ticks.sleep(LIMIT_INTERVAL) => {}
            }
            continue;
        }
        let count = move || {
            let started = time::now();
            (count_open(limit), time::now() - started)
        };
        // The task fails only when the runtime shuts down.
        let Ok((used, duration)) = spawn_blocking(count).await else { return };
        let Some(monitor) = monitor.upgrade() else { return };
        monitor.apply(Budget { used, limit }, time::now());
        is_tracking = monitor.state.lock().pressure > Normal;
        drop(monitor);
        sleep((duration * COUNT_PAUSE_FACTOR).clamp(SAMPLE_INTERVAL, MAX_COUNT_PAUSE)).await;
    }
}
