//! The state of one listening socket, and the turn that advances it.

use std::cell::RefCell;
use std::hash::RandomState;
use std::os::fd::RawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use tidegate_net::datagram::{self, Listener, Poller, ReceiveBatch, WakeSet};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep};

use super::context::{FlowRule, RuleContext};
use super::exported::ExportedFlow;
use super::flow::{Flow, Link};
use super::reporting::FlowLog;
use super::retries::Retries;
use super::sockets::BackendSockets;
use super::spool::Spool;
use super::table::{FlowId, FlowTable};
use super::wakeups::Wakeups;
use crate::outcome::{Outcome, Reason, Side};
use crate::udp::flow_budget::BudgetShare;

mod admission;
mod download;
mod eviction;
mod handover;
mod lifecycle;
mod link_errors;
mod links;
mod upload;

/// Maximum number of flows that one turn expires, checks or exports.
const FLOWS_PER_TURN: usize = 250;
/// The resolution of timeouts.
const TICK: Duration = Duration::from_millis(100);
/// The tick of an empty table, which only releases spare sockets and replaced rules.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// The tick that paces the replay of the spool.
const SPOOL_TICK: Duration = Duration::from_millis(1);
/// Maximum number of queued batches that a closing listener still admits.
const MAX_FINAL_BATCHES: usize = 256;
/// The event source for everything except datagrams: imports, woken flows, the timer and evictions.
const MAINTENANCE: usize = 0;

thread_local! {
    static BATCH: RefCell<Box<ReceiveBatch>> = RefCell::default();
}

pub(super) struct Relay {
    context: RuleContext,
    listener: Listener,
    flows: FlowTable<Flow>,
    /// The number of flows in each stage.
    stage_counts: [u32; 3],
    /// Derives the table's keys from addresses. It is keyed, because senders choose their addresses.
    hasher: RandomState,
    /// This table's part of `max_flows`.
    share: BudgetShare,
    sockets: BackendSockets,
    retries: Retries<RawFd, Box<[u8]>>,
    wakeups: Arc<Wakeups>,
    events: WakeSet,
    log: FlowLog,
    timer: Pin<Box<Sleep>>,
    inherited: Option<mpsc::Receiver<Vec<ExportedFlow>>>,
    spool: Spool,
    is_closing: bool,
    is_reading: bool,
}

impl Relay {
    pub(super) fn new(
        context: RuleContext,
        listener: Listener,
        poller: Poller,
        inherited: Option<mpsc::Receiver<Vec<ExportedFlow>>>,
    ) -> Self {
        Relay {
            share: BudgetShare::new(&context.rule.stats.udp().flows, context.plan.max_flows),
            spool: Spool::new(context.clock.instant),
            context,
            listener,
            flows: FlowTable::new(),
            stage_counts: [0; 3],
            hasher: RandomState::new(),
            sockets: BackendSockets::new(poller),
            retries: Retries::new(),
            wakeups: Arc::default(),
            events: WakeSet::new(1),
            log: FlowLog::default(),
            timer: Box::pin(sleep(TICK)),
            inherited,
            is_closing: false,
            is_reading: true,
        }
    }

    /// Does a bounded amount of each kind of work. Returns whether more is ready. Otherwise, the next
    /// event wakes the task.
    pub(super) fn turn(&mut self, cx: &mut Context<'_>) -> bool {
        self.refresh();
        let is_woken = self.events.take(cx).any(|source| source == MAINTENANCE);
        // The first flow and the first spooled datagram shorten the timer's tick.
        let has_more = if is_woken || self.flows.count() == 0 || self.is_importing() {
            self.relay_with_maintenance(cx)
        } else {
            self.relay_datagrams(cx)
        };
        self.share.advertise(self.evictable(None));
        self.sockets.share.advertise(self.evictable(None));
        self.share.settle(self.flows.count());
        self.sockets.settle();
        has_more
    }

    /// Leaves further client datagrams to the next reader of the socket.
    pub(super) fn stop_reading(&mut self) {
        self.is_reading = false;
    }

    /// Relays the datagrams that are already queued, and rejects new flows from then on.
    pub(super) async fn stop_admitting(&mut self) {
        for _ in 0..MAX_FINAL_BATCHES {
            let has_more = BATCH.with_borrow_mut(|batch| {
                let has_more = self.listener.receive(batch);
                self.relay_requests(batch);
                has_more
            });
            if !has_more {
                break;
            }
            yield_now().await;
        }
        self.is_closing = true;
    }

    /// Whether a response may still arrive for a datagram of the last `period`.
    pub(super) fn awaits_responses(&self, period: Duration) -> bool {
        let is_unspecified = self.context.plan.responses.is_none();
        let awaits = |link: &Link| {
            (link.pending > 0 || is_unspecified && link.is_waiting)
                && self.context.clock.since(link.sent_at) < period
        };
        self.flows.iter().flat_map(|flow| &flow.links).any(awaits)
    }

    /// Relays the datagrams that are ready in both directions. Returns whether more may be ready.
    fn relay_datagrams(&mut self, cx: &mut Context<'_>) -> bool {
        BATCH.with_borrow_mut(|batch| {
            let mut has_more = self.sockets.poller.collect_ready(cx);
            has_more |= self.relay_responses(batch);
            if self.is_reading {
                has_more |= self.listener.receive_or_wait(cx, batch);
                if batch.count() > 0 {
                    self.relay_requests(batch);
                }
            }
            has_more
        })
    }

    /// Like [`Relay::relay_datagrams`], but also polls for all other events. Bans and kills apply
    /// before the queued datagrams, and timeouts after them.
    #[inline(never)]
    fn relay_with_maintenance(&mut self, cx: &mut Context<'_>) -> bool {
        let waker = self.events.waker(MAINTENANCE).clone();
        let maintenance = &mut Context::from_waker(&waker);
        let mut is_unfinished = self.import_batch(maintenance);
        is_unfinished |= self.check_woken_flows(maintenance);
        let has_datagrams = self.relay_datagrams(cx);
        is_unfinished |= self.run_timer(maintenance);
        self.evict_for_other_tables(maintenance);
        if is_unfinished {
            self.events.mark(MAINTENANCE);
        }
        has_datagrams || is_unfinished
    }

    fn rule_of(&self, id: FlowId) -> FlowRule<'_> {
        self.context.rule_of(&self.flows[id].record)
    }

    /// Updates the clock and the rule. After a reload, it applies the new flow and socket limits.
    fn refresh(&mut self) {
        let Some(previous) = self.context.refresh() else { return };
        let RuleContext { rule, plan, worker, .. } = &self.context;
        self.share.limit = plan.max_flows;
        self.sockets.share.limit = datagram::socket_limit();
        // A renamed rule has new counters.
        if !Arc::ptr_eq(&previous.stats, &rule.stats) {
            self.share = BudgetShare::new(&rule.stats.udp().flows, plan.max_flows);
            self.share.settle(self.flows.count());
            // The new share has no waker yet.
            self.events.mark(MAINTENANCE);
            for _ in 0..self.flows.count() {
                previous.stats.shard(worker.index).record_transfer();
                self.context.stats().record_open();
            }
        }
    }

    /// Does the periodic work if it is due. Returns whether more is due.
    fn run_timer(&mut self, cx: &mut Context<'_>) -> bool {
        let is_due = self.timer.is_elapsed();
        if is_due {
            self.shrink_spool();
            // An idle flow may have a datagram in the spool.
            if !self.is_importing() && self.expire_flows() {
                return true;
            }
            self.retry_silent_refusals();
            self.expire_retries();
            self.mark_stale_sources();
            self.sockets.close_unused_spares(&self.context.clock);
            self.sockets.review_promotions();
        }
        let tick = match self.flows.count() {
            _ if !self.spool.is_empty() => SPOOL_TICK,
            0 => IDLE_TICK,
            _ => TICK,
        };
        let deadline = tokio::time::Instant::from_std(self.context.clock.instant + tick);
        if is_due || deadline < self.timer.deadline() {
            self.timer.as_mut().reset(deadline);
        }
        self.timer.as_mut().poll(cx).is_ready()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let reason = if std::thread::panicking() { Reason::Panic } else { Reason::ShutdownCut };
        while let Some(id) = self.flows.first() {
            self.close(id, Outcome::new(reason, Side::Proxy));
        }
    }
}
