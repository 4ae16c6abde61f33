//! HTTP routes with exact limits on simulated nodes, checked against an exact reference counter.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use tidegate_base::common::{KeyHash, LimitId};
use tidegate_cluster::limits::owners::Owners;
use tidegate_cluster::limits::requests::RequestId;
use tidegate_cluster::limits::sync::Snapshot;
use tidegate_cluster::limits::usage_file::{UsageFile, restore_locally};
use tidegate_cluster::machine::Input;
use tidegate_limits::cluster_api::NoCluster;
use tidegate_limits::request_limits::charge::ChargePlan;
use tidegate_limits::request_limits::{
    AdmissionStep, KeyOverride, KeySyntax, OverridePlan, OverrideQuota, OverrideSyntax, OwnerQuery,
    PendingAdmission, Plans, RequestKeys, RequestLimit, RequestLimitPlan, RequestLimits,
    Reservation, load_limits,
};
use tidegate_limits::{
    Algorithm, ClockOrigin, LevelWait, LimitPlan, LimitScope, LimiterRegistry, UsageSource as _,
};

use super::plans::OnPlan;
use crate::fabric::{EPOCH_MS, Fabric, Links};

pub(super) const STEP: Duration = Duration::from_millis(1);

/// A route's index and a client.
pub(super) type Client = (usize, u32);

pub(super) struct Harness {
    pub(super) fabric: Fabric,
    pub(super) routes: Vec<Vec<LimitPlan>>,
    nodes: Vec<Node>,
    /// The key of a request is an ID just above those of its queries.
    waiting: BTreeMap<RequestId, PendingRequest>,
    last_id: u64,
    /// For each client and limit of its route: the tokens used, and when.
    reference: BTreeMap<Client, Vec<(f64, Instant)>>,
    pub(super) totals: Totals,
    /// The time until the decision about each request that has had to wait.
    pub(super) waits: Vec<Duration>,
    /// If set, a reload makes every limit advertise its quota.
    pub(super) advertises_quota: bool,
    /// The remaining quota in the response to the last admitted request.
    pub(super) advertised: Option<u64>,
    responses: Vec<PendingResponse>,
    /// The time from each admission to its response, if that has had to wait for a level.
    pub(super) response_waits: Vec<Duration>,
    /// The costs that requests have in turn.
    pub(super) costs: &'static [u32],
    /// The number of requests so far.
    requests: usize,
    /// The overrides that a reload gives to every limit.
    overrides: Option<Arc<OverridePlan>>,
    /// The plans that a reload gives to every limit.
    pub(super) plans: Option<Arc<Plans>>,
    /// The plans that requests have in turn.
    pub(super) request_plans: &'static [&'static str],
    /// If set, a reload makes every limit metered.
    pub(super) charge: Option<Arc<ChargePlan>>,
    /// The time from the admission of a metered request to its settlement.
    pub(super) request_duration: Duration,
    /// While this is set, admitted requests reach no backend and are refunded.
    pub(super) has_outage: bool,
    unsettled: Vec<Unsettled>,
    /// The sum of each client's settled costs.
    pub(super) charged: BTreeMap<Client, u64>,
}

struct Unsettled {
    node: usize,
    client: Client,
    cost: u32,
    ends_at: Instant,
    reservation: Reservation,
}

/// The response to an admitted request.
struct PendingResponse {
    limits: &'static RequestLimits,
    keys: RequestKeys,
    admitted_at: Instant,
    levels: Vec<LevelWait>,
}

struct Admission {
    pending: PendingAdmission<'static>,
    limits: &'static RequestLimits,
    keys: RequestKeys,
}

#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) admitted: u64,
    pub(super) rejected: u64,
    /// Rejections of clients that had a token left in every limit.
    pub(super) falsely_rejected: u64,
    /// Admissions beyond a quota.
    pub(super) over_admitted: u64,
    /// Rejections with more than 5% of every quota left, and admissions more than 3% beyond a
    /// quota.
    pub(super) violations: Vec<String>,
    pub(super) longest_wait: Duration,
    /// The longest wait of any request, without the time for which its own node was paused.
    pub(super) longest_unpaused_wait: Duration,
}

#[derive(Default)]
struct Node {
    limits: Vec<Vec<Arc<RequestLimit>>>,
    routes: Vec<&'static RequestLimits>,
    /// The process accepts no requests before this time.
    paused_until: Option<Instant>,
    /// The start and the end of each pause.
    pauses: Vec<(Instant, Instant)>,
    serving: bool,
    usage_file: Option<Vec<u8>>,
}

struct PendingRequest {
    node: usize,
    client: Client,
    cost: u32,
    since: Instant,
    request: Admission,
    /// The queries without a reply.
    queries: BTreeMap<RequestId, OwnerQuery>,
    /// Set while a limit delays the request.
    ready_at: Option<Instant>,
}

impl Harness {
    pub(super) fn new(seed: u64, links: Links, nodes: usize, routes: Vec<Vec<LimitPlan>>) -> Self {
        let mut fabric = Fabric::new(seed, links);
        fabric.with_disks = true;
        let (waiting, reference, totals) = Default::default();
        let mut harness = Harness {
            fabric,
            routes,
            nodes: Vec::new(),
            waiting,
            last_id: 0,
            reference,
            totals,
            waits: Vec::new(),
            advertises_quota: false,
            advertised: None,
            responses: Vec::new(),
            response_waits: Vec::new(),
            costs: &[1],
            requests: 0,
            has_outage: false,
            overrides: None,
            plans: None,
            request_plans: &[""],
            charge: None,
            request_duration: STEP,
            unsettled: Vec::new(),
            charged: BTreeMap::new(),
        };
        (0..nodes).for_each(|_| _ = harness.add_node());
        harness.run_until("the cluster forms", |harness| harness.is_fully_serving());
        harness
    }

    pub(super) fn add_node(&mut self) -> usize {
        self.nodes.push(Node::default());
        let node = self.fabric.add_host();
        self.start(node);
        node
    }

    pub(super) fn add_node_in(&mut self, zone: &str) {
        self.nodes.push(Node::default());
        let node = self.fabric.add_host();
        self.fabric.hosts[node].zone = Some(zone.into());
        self.start(node);
    }

    /// Starts a process, which restores the usage file that its predecessor saved.
    pub(super) fn start(&mut self, node: usize) {
        self.start_without_limits(node);
        self.reload(node, false);
    }

    /// A real process joins the cluster before it has loaded its limits.
    pub(super) fn start_without_limits(&mut self, node: usize) {
        let seeds = self.fabric.hosts.iter().map(|host| host.source).collect();
        self.fabric.hosts[node].seeds = seeds;
        self.replace_registry(node);
        self.fabric.start(node);
        let usage_file = self.nodes[node].usage_file.take();
        if let Some((bytes, machine)) =
            usage_file.as_ref().zip(self.fabric.hosts[node].machine.as_mut())
        {
            machine.restore_usage(self.fabric.now, bytes).expect("a valid file");
        }
        self.nodes[node] = Node { usage_file, ..Node::default() };
    }

    /// Replaces the process without leaving the cluster. Unlike after a restart, the new process
    /// loads its limits before it receives the usage.
    pub(super) fn upgrade(&mut self, node: usize) {
        let (now, unix_ms) = (self.fabric.now, self.unix_ms(node));
        let old = self.fabric.hosts[node].registry.clone().expect("a started node");
        let mut buckets = UsageFile::default();
        buckets.push_identities(unix_ms, &*old);
        old.export_buckets(now, &mut |saved| buckets.push_local(unix_ms, &saved));
        self.fabric.hosts[node]
            .machine
            .as_mut()
            .expect("a running node")
            .keep_unreported_usage(now);
        let tables = self.snapshot(node).file.finish();
        self.kill(node);
        self.nodes[node] = Node::default();
        let new = self.replace_registry(node);
        self.reload(node, false);
        restore_locally((now, unix_ms), &buckets.finish(), &*new).expect("valid buckets");
        self.fabric.start_with(node, |machine| {
            machine.resume(now);
            machine.restore_usage(now, &tables).expect("valid tables");
        });
    }

    /// Prepares `node` for [`Harness::upgrade`], as its agent does before it is suspended.
    pub(super) fn suspend(&mut self, node: usize) {
        let machine = self.fabric.hosts[node].machine.as_mut().expect("a running node");
        machine.suspend_leases(self.fabric.now);
        let deadline = self.fabric.now + 100 * STEP;
        self.fabric.input(node, Input::Tick);
        while self.fabric.now < deadline && !self.fabric.machine(node).limits_synced() {
            self.step();
        }
    }

    fn replace_registry(&mut self, node: usize) -> Arc<LimiterRegistry> {
        let registry = Arc::new(LimiterRegistry::new());
        // This marks the node as a cluster member. The harness sends the queries itself.
        registry.set_owner_client(Arc::new(NoCluster));
        Arc::clone(self.fabric.hosts[node].registry.insert(registry))
    }

    pub(super) fn unix_ms(&self, node: usize) -> u64 {
        (EPOCH_MS + (self.fabric.now - self.fabric.started_at).as_millis() as u64)
            .saturating_add_signed(self.fabric.hosts[node].clock_offset_ms)
    }

    fn snapshot(&mut self, node: usize) -> Snapshot {
        let mut snapshot = Snapshot::default();
        while !self.fabric.machine(node).extend_snapshot(self.fabric.now, &mut snapshot) {}
        snapshot
    }

    /// Loads the limits of `node`, optionally with each list reversed.
    pub(super) fn reload(&mut self, node: usize, reversed: bool) {
        let origin = ClockOrigin { at: self.fabric.now, unix_ms: self.unix_ms(node) };
        let previous = std::mem::take(&mut self.nodes[node].limits);
        let previous = previous.iter().flatten().collect();
        let load = |(route, limits): (usize, &Vec<LimitPlan>)| {
            let mut limits = limits.clone();
            if reversed {
                limits.reverse();
            }
            let plan = |(position, limit): (usize, LimitPlan)| RequestLimitPlan {
                name: position.to_string().into(),
                limit: LimitPlan { id: LimitId((100 * route + position) as u64), ..limit },
                header: None,
                per_user: false,
                claim: None,
                clients: Default::default(),
                plans: self.plans.clone(),
                charge: self.charge.clone(),
                advertise_quota: self.advertises_quota,
                status: 429,
            };
            let plans: Vec<_> = limits.into_iter().enumerate().map(plan).collect();
            load_limits(LimitId(100 * route as u64), &plans, &previous, origin, |plan| {
                RequestLimit::new(plan, (7, node as u64), origin, |_| {})
            })
        };
        let with_overrides = |limits: Vec<Arc<RequestLimit>>| {
            limits
                .into_iter()
                .map(|limit| limit.with_overrides(self.overrides.as_ref(), origin))
                .collect()
        };
        let limits: Vec<Vec<Arc<RequestLimit>>> =
            self.routes.iter().enumerate().map(load).map(with_overrides).collect();
        let limiters =
            limits.iter().flatten().flat_map(|limit| limit.limiters()).cloned().collect();
        self.fabric.hosts[node].registry.as_ref().expect("a started node").replace(limiters);
        // Waiting requests borrow their route for longer than any scope here.
        let leak = |limits: &Vec<_>| &*Box::leak(Box::new(RequestLimits::new(limits.clone())));
        self.nodes[node].routes = limits.iter().map(leak).collect();
        self.nodes[node].limits = limits;
    }

    pub(super) fn reload_all(&mut self) {
        self.fabric.running_hosts().into_iter().for_each(|node| self.reload(node, false));
        (0..100).for_each(|_| self.step());
    }

    /// The highest usage of `client` in any owner table of its route's first limit.
    pub(super) fn usage(&mut self, client: Client) -> f64 {
        let key = self.first_key(client);
        let machines = self.fabric.hosts.iter_mut().filter_map(|host| host.machine.as_mut());
        machines
            .map(|machine| machine.key_usage(self.fabric.now, &[key], false)[0])
            .fold(0.0, f64::max)
    }

    /// The node that owns `client` in its route's first limit.
    pub(super) fn owner(&self, client: Client) -> usize {
        let ((limit, key), running) = (self.first_key(client), self.fabric.running_hosts());
        let owners = self.fabric.machine(running[0]).limit_sync().tables().owners();
        let owner = owners.for_key(limit, key).expect("there are members").primary;
        let is_owner = |node: &usize| self.fabric.machine(*node).identity().actor == owner;
        running.into_iter().find(is_owner).expect("the owner is running")
    }

    /// The usage of `client` in the table of its [owner](Harness::owner).
    pub(super) fn owner_usage(&mut self, client: Client) -> f64 {
        let (key, owner) = (self.first_key(client), self.owner(client));
        let machine = self.fabric.hosts[owner].machine.as_mut().expect("a running node");
        machine.key_usage(self.fabric.now, &[key], false)[0]
    }

    /// The owner of `client`, and the node that would become the owner after its failure.
    pub(super) fn first_ranks(&self, client: Client) -> [usize; 2] {
        let ((limit, key), running) = (self.first_key(client), self.fabric.running_hosts());
        let actor = |node: &usize| self.fabric.machine(*node).identity().actor;
        let pair = Owners::new(running.iter().map(actor)).for_key(limit, key).expect("members");
        [pair.primary, pair.backup.expect("several members")]
            .map(|member| *running.iter().find(|node| actor(node) == member).expect("a member"))
    }

    fn first_key(&self, client: Client) -> (LimitId, KeyHash) {
        let limiter = self.nodes[self.serving_nodes()[0]].limits[client.0][0].limiter();
        (limiter.plan().id, limiter.key(IpAddr::V4(client.1.into())).unwrap())
    }

    /// Makes later reloads give the first `clients` clients an override with `algorithm`.
    pub(super) fn set_overrides(&mut self, clients: u32, algorithm: Algorithm) {
        self.set_overrides_with(clients, |_| algorithm);
    }

    /// Like [`Harness::set_overrides`], with a separate quota for each client.
    pub(super) fn set_overrides_with(&mut self, clients: u32, quota: impl Fn(u32) -> Algorithm) {
        let inline = (0..clients).map(|client| KeyOverride {
            key: IpAddr::V4(client.into()).to_string().into(),
            quota: Some(Arc::new(OverrideQuota { algorithm: quota(client), text: String::new() })),
            is_blocked: false,
        });
        let syntax = OverrideSyntax {
            is_fixed_window: false,
            window: STEP,
            parts: vec![KeySyntax::Address],
            ipv4_prefix: None,
            ipv6_prefix: 64,
            reserve: 0,
        };
        let plan =
            OverridePlan { inline: inline.collect(), file: None, from_file: Vec::new(), syntax };
        self.overrides = Some(Arc::new(plan));
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.fabric.kill(node);
        self.nodes[node].serving = false;
        self.waiting.retain(|_, waiting| waiting.node != node);
        self.unsettled.retain(|request| request.node != node);
    }

    pub(super) fn freeze(&mut self, node: usize, duration: Duration) {
        self.fabric.stall(node, duration);
        self.nodes[node].paused_until = Some(self.fabric.now + duration);
        self.nodes[node].pauses.push((self.fabric.now, self.fabric.now + duration));
    }

    /// Closes the listeners of `node`. Returns `true` once it has handed over its usage and exited.
    pub(super) fn try_exit(&mut self, node: usize) -> bool {
        self.nodes[node].paused_until = None;
        self.nodes[node].routes.clear();
        if self.fabric.hosts[node].machine.is_none() {
            return true;
        }
        let is_idle = self.waiting.values().all(|waiting| waiting.node != node)
            && self.unsettled.iter().all(|request| request.node != node);
        if !is_idle || !self.fabric.machine(node).limits_synced() {
            return false;
        }
        self.fabric.input(node, Input::Leave);
        self.save(node);
        self.kill(node);
        true
    }

    pub(super) fn save(&mut self, node: usize) {
        let mut snapshot = self.snapshot(node);
        // Only limits with node scope save their local tables, so that no cache hides a loss by the owners.
        let (now, unix_ms) = (self.fabric.now, self.unix_ms(node));
        let registry = self.fabric.hosts[node].registry.as_ref().expect("a started node");
        registry.save_buckets(now, &mut |saved| {
            if registry
                .find(saved.limit)
                .is_some_and(|limiter| limiter.plan().scope == LimitScope::Node)
            {
                snapshot.file.push_local(unix_ms, &saved);
            }
        });
        self.nodes[node].usage_file = Some(snapshot.file.finish());
    }

    /// Resets the first `clients` clients of the first limit on the nodes that are serving.
    pub(super) fn reset(&mut self, clients: u32) {
        self.last_id += 1;
        for node in self.serving_nodes() {
            let limiter = self.nodes[node].limits[0][0].limiter();
            let keys =
                (0..clients).rev().filter_map(|client| limiter.key(IpAddr::V4(client.into())));
            let keys: Vec<_> = keys.map(|key| (limiter.plan().id, key)).collect();
            let machine = self.fabric.hosts[node].machine.as_mut().expect("a running node");
            machine.reset_keys(self.fabric.now, self.last_id, &keys);
        }
        self.reference.retain(|(route, client), _| *route != 0 || *client >= clients);
    }

    pub(super) fn discard_usage_file(&mut self, node: usize) {
        self.replace_usage_file(node, None);
    }

    /// Returns the previous file.
    pub(super) fn replace_usage_file(
        &mut self,
        node: usize,
        file: Option<Vec<u8>>,
    ) -> Option<Vec<u8>> {
        std::mem::replace(&mut self.nodes[node].usage_file, file)
    }

    /// Whether all running nodes see each other and serve requests.
    pub(super) fn is_fully_serving(&self) -> bool {
        self.fabric.has_converged()
            && self.fabric.running_hosts().iter().all(|node| self.nodes[*node].serving)
    }

    /// Whether `node` currently uses the leases of slow limits.
    pub(super) fn has_open_leases(&self, node: usize) -> bool {
        let machine = self.fabric.hosts[node].machine.as_ref();
        machine.is_some_and(|machine| machine.limit_sync().has_open_leases())
    }

    pub(super) fn wait_for_leases(&mut self) {
        self.run_until("all nodes use leases", |harness| {
            harness.fabric.running_hosts().into_iter().all(|node| harness.has_open_leases(node))
        });
    }

    /// The indexes of the nodes that currently accept requests.
    pub(super) fn serving_nodes(&self) -> Vec<usize> {
        let accepts = |node: &Node| {
            node.serving && !node.routes.is_empty() && !node.is_paused(self.fabric.now)
        };
        (0..self.nodes.len()).filter(|node| accepts(&self.nodes[*node])).collect()
    }

    /// Evaluates the local limits for a request now. Returns a function that continues the request
    /// later, by querying the key's owner if that is required.
    pub(super) fn delayed_request(
        &mut self,
        node: usize,
        client: Client,
    ) -> impl FnOnce(&mut Self) + use<> {
        let (now, mut limits) = (self.fabric.now, self.nodes[node].routes[client.0]);
        let cost = self.costs[self.requests % self.costs.len()];
        self.requests += 1;
        if cost > 1 {
            limits = Box::leak(Box::new(limits.clone().with_cost(cost)));
        }
        let keys = limits.keys(IpAddr::V4(client.1.into()).into(), |_| None);
        let plan = OnPlan(self.request_plans[self.requests % self.request_plans.len()]);
        let keys = limits.keys_for_principal(&keys, &plan);
        let mut request =
            Admission { pending: PendingAdmission::new(limits, keys, now), limits, keys };
        let decision = request.pending.advance(now);
        move |harness| harness.handle_decision((node, client, cost, now), request, decision)
    }

    /// Sends one request from `client` to `node`.
    pub(super) fn request(&mut self, node: usize, client: Client) {
        self.delayed_request(node, client)(self);
    }

    /// Refunds a request of `client` that `node` has admitted `age` ago.
    pub(super) fn refund(&mut self, node: usize, client: Client, age: Duration) {
        let (now, limits) = (self.fabric.now, self.nodes[node].routes[client.0]);
        let keys = limits.keys(IpAddr::V4(client.1.into()).into(), |_| None);
        limits.refund(&keys, Default::default(), now - age, now);
        self.fabric.wake_if_urgent(node);
        let counters = self.reference.get_mut(&client).expect("an admitted request");
        counters.iter_mut().for_each(|(used, _)| *used -= 1.0);
    }

    /// Advances the simulation by one step, and passes the owners' replies to their requests.
    pub(super) fn step(&mut self) {
        let now = self.fabric.now;
        let has_ended = |request: &mut Unsettled| {
            request.ends_at <= now && !self.nodes[request.node].is_paused(now)
        };
        for request in self.unsettled.extract_if(.., has_ended) {
            request.reservation.settle(request.cost.into(), now);
            *self.charged.entry(request.client).or_default() += u64::from(request.cost);
            self.fabric.wake_if_urgent(request.node);
        }
        self.fabric.run(STEP);
        self.send_responses();
        let now = self.fabric.now;
        for (node, id, reply) in std::mem::take(&mut self.fabric.owner_replies) {
            if self.nodes[node].is_paused(now) {
                self.fabric.owner_replies.push((node, id, reply));
            } else if let Some((&key, waiting)) = self.waiting.range_mut(id..).next()
                && let Some(query) = waiting.queries.remove(&id)
            {
                waiting.request.pending.record_reply(&query, reply, now);
                if waiting.queries.is_empty() {
                    self.advance(key);
                }
            }
        }
        let ready =
            self.waiting.iter().filter(|(_, waiting)| waiting.ready_at.is_some_and(|at| at <= now));
        for key in ready.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.advance(key);
        }
        for (node, host) in self.nodes.iter_mut().zip(&self.fabric.hosts) {
            let is_ready = |machine: &tidegate_cluster::machine::GossipMachine| {
                machine.alive_count() > 1 && machine.limit_sync().is_ready()
            };
            node.serving = node.serving || host.machine.as_ref().is_some_and(is_ready);
        }
    }

    pub(super) fn run_until(&mut self, description: &str, mut done: impl FnMut(&mut Self) -> bool) {
        let deadline = self.fabric.now + Duration::from_secs(60);
        while !done(self) {
            assert!(
                self.fabric.now < deadline,
                "timeout: {description}\n{}",
                self.fabric.describe_views()
            );
            (0..10).for_each(|_| self.step());
        }
    }

    /// The tokens that `client` has used in its first limit, according to the reference counter.
    pub(super) fn reference_usage(&self, client: Client) -> f64 {
        self.reference.get(&client).map_or(0.0, |counters| counters[0].0)
    }

    pub(super) fn finish_requests(&mut self) {
        self.run_until("all requests are decided", |harness| {
            harness.waiting.is_empty() && harness.responses.is_empty()
        });
    }

    /// Sends the responses whose levels have arrived or are late.
    fn send_responses(&mut self) {
        let (now, mut task) = (self.fabric.now, Context::from_waker(Waker::noop()));
        let is_ready = |response: &mut PendingResponse| {
            let mut levels = response.levels.iter_mut();
            levels
                .all(|level| now >= level.deadline() || Pin::new(level).poll(&mut task).is_ready())
        };
        for response in self.responses.extract_if(.., is_ready) {
            let mut quotas = response.limits.quotas(&response.keys, now);
            self.advertised = quotas.next().map(|quota| quota.remaining);
            if !response.levels.is_empty() {
                self.response_waits.push(now - response.admitted_at);
            }
        }
    }

    /// Disconnects the clients of all waiting requests.
    pub(super) fn cancel_requests(&mut self) {
        self.waiting.clear();
        (0..self.nodes.len()).for_each(|node| self.fabric.wake_if_urgent(node));
    }

    fn advance(&mut self, key: RequestId) {
        let PendingRequest { node, client, cost, since, mut request, .. } =
            self.waiting.remove(&key).expect("a waiting request");
        let decision = request.pending.advance(self.fabric.now);
        self.handle_decision((node, client, cost, since), request, decision);
    }

    /// Sends the queries or starts the delay that `decision` requires. Otherwise, records the wait
    /// and checks the final decision against the reference counter.
    fn handle_decision(
        &mut self,
        (node, client, cost, since): (usize, Client, u32, Instant),
        request: Admission,
        decision: AdmissionStep,
    ) {
        if matches!(decision, AdmissionStep::QueryOwners(_) | AdmissionStep::WaitUntil(_)) {
            let queries = BTreeMap::new();
            let waiting =
                PendingRequest { node, client, cost, since, request, queries, ready_at: None };
            return self.wait(waiting, decision);
        }
        let is_admitted = matches!(decision, AdmissionStep::Admit(_));
        if is_admitted && self.has_outage {
            request.limits.refund(&request.keys, Default::default(), since, self.fabric.now);
            return self.fabric.wake_if_urgent(node);
        }
        if is_admitted {
            let (limits, keys, admitted_at) = (request.limits, request.keys, self.fabric.now);
            let levels = limits.level_waits(&keys, admitted_at);
            self.responses.push(PendingResponse { limits, keys, admitted_at, levels });
            self.send_responses();
            let ends_at = self.fabric.now + self.request_duration;
            for reservation in request.limits.take_reservations(&request.keys) {
                self.unsettled.push(Unsettled { node, client, cost, ends_at, reservation });
            }
        }
        drop(request);
        self.fabric.wake_if_urgent(node);
        let unpaused_wait = self.nodes[node].unpaused_time(since, self.fabric.now);
        self.totals.longest_unpaused_wait = self.totals.longest_unpaused_wait.max(unpaused_wait);
        // A request that was frozen with its node was decided for an earlier time.
        let was_frozen = self.nodes[node].is_paused(since);
        if !was_frozen && self.fabric.now > since {
            self.waits.push(self.fabric.now - since);
            self.totals.longest_wait = self.totals.longest_wait.max(self.fabric.now - since);
        }
        self.check_against_reference(node, (client, cost), (is_admitted, was_frozen));
    }

    fn wait(&mut self, mut waiting: PendingRequest, step: AdmissionStep) {
        if let AdmissionStep::QueryOwners(queries) = step {
            for query in queries {
                self.last_id += 1;
                let id = RequestId(self.last_id);
                waiting.queries.insert(id, query);
                let OwnerQuery { request, terms, .. } = query;
                self.fabric.input(waiting.node, Input::Requests(&[(id, request, terms)]));
            }
        } else if let AdmissionStep::WaitUntil(ready_at) = step {
            waiting.ready_at = Some(ready_at);
        }
        self.last_id += 1;
        self.waiting.insert(RequestId(self.last_id), waiting);
    }

    /// Compares a decision with an exact reference counter, which also counts the admission.
    /// Records a violation if an admission exceeds a quota by more than 3%, or if a rejection
    /// leaves more than 5% of every quota unused.
    fn check_against_reference(
        &mut self,
        node: usize,
        (client, cost): (Client, u32),
        (admitted, was_frozen): (bool, bool),
    ) {
        let (now, limits) = (self.fabric.now, &self.routes[client.0]);
        let counters =
            self.reference.entry(client).or_insert_with(|| vec![(0.0, now); limits.len()]);
        let mut remaining = Vec::new();
        for (limit, (used, at)) in limits.iter().zip(counters) {
            let (rate, quota) = match limit.algorithm {
                Algorithm::TokenBucket(quota) => (quota.rate, quota.burst),
                Algorithm::FixedWindow { limit, .. } => (0.0, limit.get().into()),
            };
            *used = (*used - rate * (now - *at).as_secs_f64()).max(0.0)
                + f64::from(u32::from(admitted) * cost);
            *at = now;
            // The owner decides slightly before the request learns the result.
            let tolerance = rate * 0.2 + 0.01;
            // A rejection is correct if less than the whole cost is left.
            let margin = if admitted { tolerance } else { -tolerance - f64::from(cost) + 1.0 };
            remaining.push((quota - *used + margin, quota));
        }
        let (inexact, violation) = if admitted {
            self.totals.admitted += 1;
            let exceeds_by =
                |share: f64| remaining.iter().any(|(remaining, quota)| *remaining < -share * quota);
            self.totals.over_admitted += u64::from(exceeds_by(0.0));
            (exceeds_by(0.0), exceeds_by(0.03))
        } else {
            self.totals.rejected += 1;
            let has_remaining = |share: f64| {
                !was_frozen
                    && remaining
                        .iter()
                        .all(|(remaining, quota)| *remaining >= 0.98 && *remaining > share * quota)
            };
            self.totals.falsely_rejected += u64::from(has_remaining(0.0));
            (has_remaining(0.0), has_remaining(0.05))
        };
        // The reference counter knows no holds.
        if inexact && self.charge.is_none() {
            let text = format!(
                "{:?}: node {node}, client {client:?}, admitted {admitted}, left {remaining:.2?}",
                now - self.fabric.started_at
            );
            println!("{text}");
            self.totals.violations.extend(violation.then_some(text));
        }
    }
}

impl Node {
    /// The time from `start` to `end` in which the node was running.
    fn unpaused_time(&self, start: Instant, end: Instant) -> Duration {
        let overlap = |(from, until): &(Instant, Instant)| {
            end.min(*until).saturating_duration_since(start.max(*from))
        };
        (end - start).saturating_sub(self.pauses.iter().map(overlap).sum())
    }

    fn is_paused(&self, at: Instant) -> bool {
        self.paused_until.is_some_and(|until| at < until)
    }
}
