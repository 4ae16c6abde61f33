//! The engine against a model of the kernel, with real limits and pools.

mod any_order;
mod forged;
mod liveness;
mod model;
mod tcp;
mod transfer;
mod udp;

use std::cell::{RefCell, RefMut};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use tidegate_base::common::events::EventSink;
use tidegate_base::common::{LimitId, Publisher, publish_and_view, time};
use tidegate_base::health::{CheckPlan, NoVotes, OutlierPlan};
use tidegate_limits::{
    Action, Algorithm, Bans, ConnectionCaps, LimitKey, LimitPlan, LimitScope, Limiter, Sharing,
};
use tidegate_net::{Resolver, TcpOptions};
use tidegate_netfilter::{Ending, FlowKey, Protocol};
use tokio::runtime::{self, Runtime};
use tokio::sync::{mpsc, oneshot};

use self::model::Model;
use super::engine::Engine;
use crate::access_log::tap::{Subscription, Tap, TapFilter};
use crate::outcome::Reason;
use crate::plan::{Forwarding, RuleSpec, UdpPlan};
use crate::rule::{Rule, Snapshot};
use crate::survey::{ConnectionFilter, Survey, SurveyAim, Surveyed};
use crate::upstream::{BackendPlan, Pool, PoolDeps, PoolPlan};
use crate::worker::context::WorkerContext;
use crate::worker::kernel_link::KernelLink;

const LISTENER: ([u8; 4], u16) = ([10, 0, 0, 100], 5432);
const CLIENT_CLOSE: Ending = Ending { by_backend: false, is_reset: false };
const CLIENT_RESET: Ending = Ending { by_backend: false, is_reset: true };
const SECOND: Duration = Duration::from_secs(1);

/// An engine with one rule. Its clock starts in the past, so the cuts that a pool records with the
/// real clock apply to all flows.
struct Bench {
    engine: Engine,
    model: Rc<RefCell<Model>>,
    rule: Arc<Rule>,
    link: Arc<KernelLink>,
    snapshots: Publisher<Snapshot>,
    bans: Publisher<Bans>,
    tail: Subscription,
    now: Instant,
    /// Pools and timers need a runtime, although it never runs.
    runtime: Runtime,
}

impl Bench {
    fn new(spec: RuleSpec) -> Self {
        Bench::with_model(spec, Rc::default())
    }

    /// Starts another process on the host of `model`.
    fn with_model(spec: RuleSpec, model: Rc<RefCell<Model>>) -> Self {
        let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let rule = runtime.block_on(async { build_rule(spec) });
        let (bans, view) = publish_and_view(Bans::default());
        let snapshot = Snapshot::new(vec![Arc::clone(&rule)], TcpOptions::default(), None);
        let (snapshots, view) = publish_and_view(Snapshot { bans: view, ..snapshot });
        let worker = Arc::new(WorkerContext::new(0, view));
        let tail = worker.tap.get_or_init(Arc::<Tap>::default).subscribe(TapFilter::default());
        let link = Arc::new(KernelLink::new(mpsc::channel(1).0));
        let now = time::now().checked_sub(Duration::from_secs(3600)).unwrap();
        let engine = Engine::new(worker, Arc::clone(&link), Box::new(Rc::clone(&model)), now);
        Bench { engine, model, rule, link, snapshots, bans, tail, now, runtime }
    }

    fn kernel(&self) -> RefMut<'_, Model> {
        self.model.borrow_mut()
    }

    /// Gives the engine two turns, so that the flows which the first has woken continue.
    fn turn(&mut self) {
        let _runtime = self.runtime.enter();
        for _ in 0..2 {
            let _ = self.engine.poll_wakeups(&Context::from_waker(Waker::noop()));
            self.engine.turn(self.now);
        }
    }

    fn wait(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += Duration::from_millis(100);
            self.turn();
        }
    }

    /// Sends a first packet, and returns its backend if the engine has forwarded it.
    fn send(&mut self, key: FlowKey) -> Option<SocketAddr> {
        self.kernel().send_first(key);
        self.turn();
        self.backend_of(key)
    }

    /// Completes the handshake of a forwarded SYN.
    fn complete(&mut self, key: FlowKey) {
        self.kernel().answer(key);
        self.kernel().acknowledge(key);
        self.turn();
    }

    fn connect(&mut self, key: FlowKey) -> Option<SocketAddr> {
        let backend = self.send(key)?;
        self.complete(key);
        Some(backend)
    }

    /// Sends a SYN whose source never acknowledges the backend's response.
    fn forge(&mut self, key: FlowKey) {
        self.send(key);
        self.kernel().answer(key);
    }

    fn close(&mut self, key: FlowKey, ending: Ending) {
        self.kernel().close(key, ending);
        self.turn();
    }

    /// Runs a survey until the engine has completed it.
    fn survey(&mut self, filter: ConnectionFilter, aim: SurveyAim) -> Surveyed {
        let (survey, (done, mut finished)) =
            (Arc::new(Survey::new(filter, aim)), oneshot::channel());
        self.engine.survey((Arc::clone(&survey), done));
        while finished.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
            self.wait(SECOND / 10);
        }
        survey.finish(0)
    }

    fn backend_of(&self, key: FlowKey) -> Option<SocketAddr> {
        Some(self.kernel().entries.get(&key)?.backend)
    }

    /// The rejection that the listener would carry out. It is `None` if the listener decides.
    fn verdict(&self, key: FlowKey) -> Option<Reason> {
        assert!(self.kernel().passed.contains(&key), "the SYN did not reach the listener");
        let verdict = self.link.verdicts.lock().take(key.client, key.listener.port(), self.now);
        verdict.map(|verdict| verdict.outcome.reason)
    }

    /// The log lines since the last call.
    fn lines(&self) -> Vec<serde_json::Value> {
        self.tail.take("").0.iter().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn reasons(&self) -> Vec<String> {
        self.lines().iter().map(|line| line["reason"].as_str().unwrap().to_owned()).collect()
    }

    /// The slots in use at each backend.
    fn slots(&self) -> Vec<u32> {
        self.rule.pool.snapshot().backends.iter().map(|backend| backend.active).collect()
    }

    fn connect_failures(&self) -> u64 {
        self.rule.pool.snapshot().backends.iter().map(|backend| backend.connect_failures).sum()
    }

    fn assert_nothing_is_held(&self) {
        assert!(self.engine.is_empty());
        assert_eq!(self.link.flows.load(Relaxed), 0);
        assert_eq!(self.rule.stats.kernel.flows.load(Relaxed), 0);
        assert_eq!(self.rule.stats.counts().active, 0);
        assert_eq!(self.slots().iter().sum::<u32>(), 0);
        assert_eq!(self.rule.caps.as_ref().map_or(0, |caps| caps.active()), 0);
    }
}

fn backend(index: u8) -> SocketAddr {
    ([10, 0, 0, 11 + index], 7000).into()
}

fn tcp(client: u8, port: u16) -> FlowKey {
    FlowKey {
        protocol: Protocol::Tcp,
        client: ([192, 0, 2, client], port).into(),
        listener: LISTENER.into(),
    }
}

fn udp(client: u8, port: u16) -> FlowKey {
    FlowKey { protocol: Protocol::Udp, ..tcp(client, port) }
}

fn limit(max: u32) -> Option<NonZeroU32> {
    NonZeroU32::new(max)
}

/// A kernel rule with two backends, which are neither checked nor ejected.
fn tcp_rule() -> RuleSpec {
    let listener = SocketAddr::from(LISTENER);
    let mut pool = PoolPlan {
        backends: (0..2).map(|index| BackendPlan::new(backend(index))).collect(),
        check: CheckPlan { kind: None, ..CheckPlan::default() },
        outlier: OutlierPlan { failures: 0, ..OutlierPlan::default() },
        connect_timeout: SECOND,
        ..PoolPlan::new("db")
    };
    // A wait for a restart would need the runtime's timers.
    pool.failover.retry_for = Duration::ZERO;
    RuleSpec {
        name: "db".into(),
        listen: vec![listener],
        listen_ranges: vec![listener.into()],
        plaintext: None,
        keep_port: false,
        forwarding: Forwarding::Kernel { preserve_client_ip: false },
        pool,
        tls_pools: Vec::new(),
        groups: Default::default(),
        idle_timeout: 20 * SECOND,
        rate_limit: None,
        limit_clients: Default::default(),
        caps: Default::default(),
        bandwidth: Default::default(),
        access: Default::default(),
        proxy_from: None,
        tls: None,
        strict_sni: false,
        cipher_suites: Default::default(),
        acme_names: Vec::new(),
        has_self_signed_default: false,
        route_certificate_count: 0,
        acme_on_demand: false,
        authorization: None,
        http: None,
        udp: None,
        rates: Default::default(),
    }
}

fn udp_rule() -> RuleSpec {
    RuleSpec { udp: Some(UdpPlan::default()), ..tcp_rule() }
}

/// Allows each client `count` connections per hour.
fn with_rate_limit(spec: RuleSpec, count: u32) -> RuleSpec {
    let plan = LimitPlan {
        id: LimitId(1),
        algorithm: Algorithm::FixedWindow { limit: limit(count).unwrap(), window: 3600 * SECOND },
        scope: LimitScope::Node,
        key: LimitKey::Client,
        action: Action::Reject,
        ipv6_prefix: 64,
        exempt: Vec::new(),
        shadow: false,
        max_keys: 1024,
        sharing: Sharing::default(),
    };
    RuleSpec { rate_limit: Some(plan), ..spec }
}

fn build_rule(spec: RuleSpec) -> Arc<Rule> {
    let deps = PoolDeps {
        resolver: Resolver::with_nameserver("127.0.0.1:1".parse().unwrap()),
        discovery: None,
        verdicts: Arc::default(),
        peers: Arc::new(NoVotes),
        permits: Arc::default(),
        shared_pacers: Arc::default(),
        loads: Arc::default(),
        circuits: Arc::default(),
        events: EventSink::default(),
    };
    Arc::new(Rule {
        pool: Pool::start(spec.pool.clone(), deps, None, 1),
        tls_pools: Vec::new(),
        groups: Default::default(),
        access: spec.access.clone(),
        caps: Some(Arc::new(ConnectionCaps::new(spec.caps, 64).with_permits(&Arc::default(), 1))),
        limiter: spec
            .rate_limit
            .clone()
            .map(|plan| Arc::new(Limiter::new(plan, 1, 2, time::now()))),
        client_pacers: None,
        tls: None,
        authorization: None,
        http: None,
        stats: Arc::default(),
        plan: Arc::new(spec),
    })
}
