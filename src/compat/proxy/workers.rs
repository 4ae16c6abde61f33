//! The worker threads, and the conversion of the snapshots that they serve.

use std::collections::HashMap;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::common::{DrainWatch, ListenAddr, Publisher, View, publish_and_view};
use tidegate_limits::Bans;
use tidegate_proxy as internal;
use tidegate_proxy::{SnapshotSource, SnapshotView, SurveyAim};

use super::rule::{Rule, Snapshot};
use super::survey::{ConnectionFilter, Surveyed};

/// The worker threads. Dropping them closes their connections.
#[derive(Debug)]
pub struct Workers(internal::Workers);

impl Workers {
    /// Starts `n` threads (at least one) that serve the rules in `snapshot`. Open connections are
    /// cut when `drain` ends.
    ///
    /// # Errors
    /// A thread or its runtime cannot be created.
    pub fn start(
        n: usize,
        snapshot: View<Snapshot>,
        drain: DrainWatch,
    ) -> Result<Workers, io::Error> {
        let (output, view) = publish_and_view(internal::Snapshot::empty());
        let (converted, converted_view) = publish_and_view(Snapshot::empty());
        let state = Mutex::new(ConverterState { output, converted, rules: HashMap::new() });
        let converter = Arc::new(Converter { input: snapshot, converted: converted_view, state });
        converter.refresh();
        let snapshot = SnapshotView { view, source: Some(converter) };
        internal::Workers::with_view(n, snapshot, drain).map(Workers)
    }

    /// Gives tests access to features that the library does not offer.
    #[doc(hidden)]
    pub fn internal(&self) -> &internal::Workers {
        &self.0
    }

    /// The number of workers.
    pub fn count(&self) -> usize {
        self.0.count()
    }

    /// Gives each worker one of `sockets`, all bound to `address`, and starts accepting
    /// immediately. Each connection looks up its rule by `address`, so publish the snapshot first.
    pub fn listen(&self, address: ListenAddr, sockets: Vec<TcpListener>) {
        self.0.listen(address, sockets);
    }

    /// Wakes the connections that are delayed by a limit, after a new snapshot was published.
    pub fn reloaded(&self) {
        self.0.reloaded();
    }

    /// Makes idle HTTP connections check whether their rule still exists.
    pub fn recheck_clients(&self) {
        self.0.recheck_clients();
    }

    /// Drains the backlog of `address` and closes its listeners. Open connections continue.
    pub fn unlisten(&self, address: ListenAddr) {
        self.0.unlisten(address);
    }

    /// [`Workers::unlisten`] for every address; returns when all are closed.
    pub async fn unlisten_all(&self) {
        self.0.unlisten_all().await;
    }

    /// Waits until all commands sent so far have completed.
    pub async fn settled(&self) {
        self.0.settled().await;
    }

    /// Pings every worker and waits for the replies. Returns `false` if a worker thread has exited.
    pub async fn answer(&self) -> bool {
        self.0.answer().await
    }

    /// The number of open connections, including rejected ones that are still closing.
    pub fn live(&self) -> u64 {
        self.0.live()
    }

    /// Waits until no connection is open.
    pub async fn idle(&self) {
        self.0.idle().await;
    }

    /// Closes all current and future connections with the outcome `shutdown_cut`.
    pub fn cut(&self) {
        self.0.cut();
    }

    /// Closes the connections of clients banned with `--cut`, with the outcome `ban_cut`, and
    /// returns their number. Publish the bans first.
    pub fn cut_banned(&self, bans: &Bans) -> usize {
        self.0.cut_banned(bans)
    }

    /// Makes every open connection check whether its backend's sessions were cut.
    pub fn check_cuts(&self) {
        self.0.check_cuts();
    }

    /// How often accepting was paused, by cause.
    pub fn accept_pauses(&self) -> Vec<(&'static str, u64)> {
        self.0.accept_pauses()
    }

    /// Lists or kills the open connections that match `filter`. Workers are surveyed in parallel,
    /// in batches that do not stall other connections. Concurrent surveys are serialized. Connections
    /// that have not reported within 1.5 s are counted in [`Surveyed::unasked`].
    pub async fn survey(&self, filter: ConnectionFilter, aim: SurveyAim) -> Surveyed {
        Surveyed::from_internal(self.0.survey(filter.to_internal(), aim).await)
    }
}

/// Converts each published snapshot once, when a worker first reads it.
#[derive(Debug)]
struct Converter {
    input: View<Snapshot>,
    /// The input from which the current output was converted.
    converted: View<Snapshot>,
    state: Mutex<ConverterState>,
}

#[derive(Debug)]
struct ConverterState {
    output: Publisher<internal::Snapshot>,
    converted: Publisher<Snapshot>,
    /// The converted rules by the address of their original, which `converted` keeps allocated.
    /// Connections recognize an unchanged rule by its identity.
    rules: HashMap<usize, Arc<internal::Rule>>,
}

impl SnapshotSource for Converter {
    fn refresh(&self) {
        let is_outdated = || !Arc::ptr_eq(&self.input.load(), &self.converted.load());
        if is_outdated() {
            let mut state = self.state.lock();
            if is_outdated() {
                state.publish(self.input.load_full());
            }
        }
    }
}

impl ConverterState {
    fn publish(&mut self, input: Arc<Snapshot>) {
        let mut previous = std::mem::take(&mut self.rules);
        let mut convert = |rule: &Arc<Rule>| {
            let key = Arc::as_ptr(rule).addr();
            let reuse = || previous.remove(&key).unwrap_or_else(|| Arc::new(rule.to_internal()));
            Arc::clone(self.rules.entry(key).or_insert_with(reuse))
        };
        let listeners = input.by_listener.iter();
        self.output.publish(internal::Snapshot {
            route_logs: Default::default(),
            rules: input.rules.iter().map(&mut convert).collect(),
            by_listener: listeners.map(|(address, rule)| (*address, convert(rule))).collect(),
            by_udp_listener: HashMap::new(),
            tcp: input.tcp,
            access_log: input.access_log.clone(),
            log_options: input
                .access_log
                .as_ref()
                .map(|log| Arc::clone(log.options()))
                .unwrap_or_default(),
            bans: input.bans.clone(),
            tracer: None,
            idle_pools_cache: Default::default(),
        });
        self.converted.publish_shared(input);
    }
}
