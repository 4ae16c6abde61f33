//! Three real cluster members in one process, over UDP on 127.0.0.1.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::{Duration, Instant};

use tidegate_base::balance::LoadTable;
use tidegate_base::common::{
    BackendKey, Endpoint, KeyHash, LimitId, Publisher, RuleName, publish_and_view,
};
use tidegate_base::health::{LocalVerdicts, Verdict};
use tidegate_cluster::machine::MachineDeps;
use tidegate_cluster::{Cluster, ClusterDeps, ClusterError, ClusterPlan, MemberState};
use tidegate_limits::cluster_api::TokenOutcome;
use tidegate_limits::{UsageReport, UsageSource};
use tidegate_net::Resolver;
use tidegate_net::tls::TicketKeys;
use tidegate_test_support::wait::{TEST_TIMEOUT, block_until};

use crate::ports::free_port;
use crate::support::{FakeLimiter, check_result};

pub(crate) struct Node {
    pub(crate) cluster: Cluster,
    pub(crate) fake_limiter: Arc<FakeLimiter>,
    pub(crate) verdicts: Arc<LocalVerdicts>,
    pub(crate) loads: Arc<LoadTable>,
    pub(crate) digest: Publisher<String>,
    pub(crate) tickets: Arc<TicketKeys>,
}

/// The cluster settings for a node `name` that gossips on `bind`, with `peers` as its seeds.
pub(crate) fn plan(name: &str, bind: &str, peers: &[Endpoint]) -> ClusterPlan {
    ClusterPlan {
        peers: peers.to_vec(),
        label: "test".to_owned(),
        ..ClusterPlan::new(bind.parse().unwrap(), name.into())
    }
}

/// A resolver whose name server is not running, so only addresses and `/etc/hosts` resolve.
pub(crate) fn no_dns() -> Resolver {
    Resolver::with_nameserver("127.0.0.1:1".parse().unwrap())
}

/// Starts a real cluster member with a mock limiter, and returns it with handles to its state.
pub(crate) fn start(plan: ClusterPlan, resolver: Resolver) -> Node {
    let (fake_limiter, verdicts) =
        (Arc::new(FakeLimiter::default()), Arc::new(LocalVerdicts::default()));
    let loads = Arc::new(LoadTable::default());
    let tickets = TicketKeys::new();
    let (digest, config_digest) = publish_and_view("d1".to_owned());
    let deps = ClusterDeps {
        machine: MachineDeps {
            usage: fake_limiter.clone(),
            levels: fake_limiter.clone(),
            verdicts: verdicts.clone(),
            loads: loads.clone(),
            tickets: tickets.clone(),
            ..MachineDeps::empty()
        },
        ..ClusterDeps::empty(config_digest, resolver)
    };
    let cluster = Cluster::start(plan, deps).unwrap();
    Node { cluster, fake_limiter, verdicts, loads, digest, tickets }
}

/// The name and state of each member that `node` lists, sorted by name.
pub(crate) fn member_states(node: &Node) -> Vec<(String, MemberState)> {
    let members = node.cluster.members();
    let mut states: Vec<_> =
        members.iter().map(|member| (member.name.to_string(), member.state)).collect();
    states.sort();
    states
}

/// The result that `member_states` returns if exactly the members `names` are alive.
fn all_alive(names: &[&str]) -> Vec<(String, MemberState)> {
    names.iter().map(|name| ((*name).to_owned(), MemberState::Alive)).collect()
}

/// Starts the nodes `n1` to `n3` on loopback, and waits until they all see each other.
fn start_three_nodes() -> Vec<Node> {
    let first = start(plan("n1", "127.0.0.1:0", &[]), no_dns());
    let seed = [Endpoint::from(first.cluster.address().0)];
    let mut nodes = vec![first];
    for name in ["n2", "n3"] {
        nodes.push(start(plan(name, "127.0.0.1:0", &seed), no_dns()));
    }
    let elapsed = block_until("three see each other", || {
        nodes.iter().all(|node| member_states(node) == all_alive(&["n1", "n2", "n3"]))
    });
    println!("three nodes saw each other after {elapsed:?}");
    nodes
}

#[test]
fn three_nodes_join_and_share_counters_verdicts_and_digests() {
    let nodes = start_three_nodes();
    block_until("every node has synced with a peer", || {
        nodes.iter().all(|node| node.cluster.has_peer_responded() && !node.cluster.is_impaired())
    });
    block_until("push/pull went over TCP", || {
        let push_pulls = nodes.iter().map(|node| node.cluster.metrics().push_pulls);
        push_pulls.clone().map(|push_pulls| push_pulls.outgoing_completed).sum::<u64>() >= 2
            && push_pulls.map(|push_pulls| push_pulls.incoming_completed).sum::<u64>() >= 2
    });
    block_until("every node knows the cluster size", || {
        nodes.iter().all(|node| node.fake_limiter.alive_nodes() == 3)
    });

    nodes[0].fake_limiter.spend(1, 1000);
    nodes[1].fake_limiter.spend(1, 500);
    block_until("counters are shared", || {
        // A node learns the total when it reports, so the first reporter must report again.
        nodes[..2].iter().for_each(|node| node.fake_limiter.spend(1, 0));
        nodes[..2].iter().all(|node| node.fake_limiter.cluster_usage(1) == 1500)
    });

    let backend =
        BackendKey { rule: RuleName::from("web"), address: "10.0.0.9:80".parse().unwrap() };
    let now = Instant::now();
    nodes[0].verdicts.record(&backend, now, check_result(Verdict::Down, now));
    nodes[2].verdicts.record(&backend, now, check_result(Verdict::Up, now));
    block_until("verdicts are shared", || {
        let votes = nodes[1].cluster.vote_source().votes(&backend);
        let mut votes: Vec<_> =
            votes.iter().map(|vote| (vote.observer.to_string(), vote.report.verdict)).collect();
        votes.sort_by(|a, b| a.0.cmp(&b.0));
        votes == [("n1".to_owned(), Verdict::Down), ("n3".to_owned(), Verdict::Up)]
    });

    let gauges: Vec<_> = nodes.iter().map(|node| node.loads.add(&backend)).collect();
    for (gauge, connections) in gauges.iter().zip([5, 2, 0]) {
        gauge.own.store(connections, Ordering::Relaxed);
    }
    block_until("connections are shared", || gauges.iter().map(|gauge| gauge.load()).eq([7, 7, 7]));

    nodes[1].digest.publish("d2".to_owned());
    block_until("a new digest is seen", || {
        let members = nodes[0].cluster.members();
        members.iter().any(|member| member.config_digest == "d2" && &*member.name.0 == "n2")
    });
    block_until("drift is counted", || {
        nodes.iter().map(|node| node.cluster.metrics().drifted_members).eq([1, 2, 1])
    });
    let metrics = nodes[0].cluster.metrics();
    for expected_kind in ["swim", "join", "meta", "counters", "health", "view"] {
        let sent = metrics.sent.iter().find(|(kind, ..)| *kind == expected_kind);
        assert!(
            sent.is_some_and(|(_, datagrams, bytes)| *datagrams > 0 && *bytes > 0),
            "{metrics:?}"
        );
    }
    assert!(metrics.agent_idle_ms < 1000 && !metrics.authenticated);
}

#[test]
fn distinguishes_graceful_leave_from_failure() {
    let mut nodes = start_three_nodes();
    let leaving_node = nodes.pop().unwrap();
    leaving_node.cluster.announce_leaving();
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap()
        .block_on(leaving_node.cluster.leave());
    let state = |node: &Node, name: &str| {
        member_states(node)
            .into_iter()
            .find(|(member_name, _)| member_name == name)
            .map(|(_, state)| state)
    };
    block_until("n3 has left", || {
        nodes.iter().all(|node| state(node, "n3") == Some(MemberState::Left))
    });
    drop(leaving_node);
    drop(nodes.pop());
    let elapsed =
        block_until("n2 has failed", || state(&nodes[0], "n2") == Some(MemberState::Failed));
    println!("a vanished node was found failed after {elapsed:?}");
    block_until("one node shares", || nodes[0].fake_limiter.alive_nodes() == 1);
}

#[test]
fn restarted_node_replaces_its_old_entry() {
    let mut nodes = start_three_nodes();
    let seed = [Endpoint::from(nodes[0].cluster.address().0)];
    let address = format!("127.0.0.1:{}", free_port(Ipv4Addr::LOCALHOST.into()));
    drop(nodes.pop());
    nodes.push(start(plan("n3", &address, &seed), no_dns()));
    block_until("n3 is there", || {
        nodes.iter().all(|node| member_states(node) == all_alive(&["n1", "n2", "n3"]))
    });
    let stopped = nodes.pop().unwrap();
    let boot = stopped.cluster.members()[0].boot_id;
    drop(stopped);
    nodes.push(start(plan("n3", &address, &seed), no_dns()));
    let elapsed = block_until("n3 is back, once", || {
        nodes.iter().all(|node| {
            let members = node.cluster.members();
            member_states(node) == all_alive(&["n1", "n2", "n3"])
                && members.iter().all(|member| member.boot_id != boot)
        })
    });
    println!("a restarted node was back everywhere after {elapsed:?}");
}

#[test]
fn node_restarted_at_new_address_replaces_its_old_entry() {
    let mut nodes = start_three_nodes();
    drop(nodes.pop());
    let seed = [Endpoint::from(nodes[1].cluster.address().0)];
    nodes.push(start(plan("n3", "127.0.0.1:0", &seed), no_dns()));
    block_until("n3 is there", || {
        nodes.iter().all(|node| member_states(node) == all_alive(&["n1", "n2", "n3"]))
    });
    // The node keeps a single row while its old address is detected as dead.
    let deadline = Instant::now() + Duration::from_secs(5);
    while Instant::now() < deadline {
        for node in &nodes {
            let names: Vec<_> = member_states(node).into_iter().map(|(name, _)| name).collect();
            assert_eq!(names, ["n1", "n2", "n3"]);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn public_addresses_require_insecure_setting() {
    // A plan that passes validation fails to bind this port, so no node ever starts and sends to
    // a public address.
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let start_error = |configure: fn(&mut ClusterPlan)| {
        let mut plan = plan("n1", "127.0.0.1:0", &[]);
        plan.sync_bind = occupied.local_addr().unwrap();
        configure(&mut plan);
        let deps = ClusterDeps::empty(publish_and_view(String::new()).1, no_dns());
        Cluster::start(plan, deps).err()
    };
    let field = |error| match error {
        Some(ClusterError::PublicAddress { field, .. }) => field,
        _ => "",
    };
    assert_eq!(
        field(start_error(|plan| plan.bind = "203.0.113.1:9090".parse().unwrap())),
        "bind_addr"
    );
    assert_eq!(
        field(start_error(|plan| plan.advertise = Some("203.0.113.1:9090".parse().unwrap()))),
        "advertise_addr"
    );
    assert_eq!(
        field(start_error(|plan| plan.peers = vec!["203.0.113.1:9090".parse().unwrap()])),
        "peers"
    );
    let error = start_error(|plan| {
        plan.insecure = true;
        plan.peers = vec!["203.0.113.1:9090".parse().unwrap()];
    });
    assert!(matches!(error, Some(ClusterError::BindSync { .. })), "{error:?}");
}

#[test]
fn bind_error_names_sync_addr() {
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut plan = plan("n1", "127.0.0.1:0", &[]);
    plan.sync_bind = occupied.local_addr().unwrap();
    let deps = ClusterDeps::empty(publish_and_view(String::new()).1, no_dns());
    let error = Cluster::start(plan, deps).err().unwrap().to_string();
    assert!(error.contains("cluster.sync_addr") && error.contains("(TCP)"), "{error}");
}

#[test]
fn idle_and_garbage_connections_do_not_block_push_pull() {
    let mut first = plan("n1", "127.0.0.1:0", &[]);
    let sync_address = (Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST.into())).into();
    first.sync_bind = sync_address;
    let first = start(first, no_dns());
    let dropped = |reason: &str| {
        let dropped = first.cluster.metrics().dropped;
        dropped.iter().find(|(label, _)| *label == reason).map_or(0, |(_, count)| *count)
    };
    let mut garbage_sender = TcpStream::connect(sync_address).unwrap();
    let _ = garbage_sender.write_all(&[7; 1 << 20]);
    let mut byte = [0];
    garbage_sender.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    assert!(matches!(garbage_sender.read(&mut byte), Ok(0) | Err(_)), "the connection is closed");
    block_until("it is counted", || dropped("bad_version") >= 1);

    // Keep opening connections that send nothing and never close.
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut idle_connections = Vec::new();
            while !done.load(Ordering::Relaxed) && idle_connections.len() < 4000 {
                idle_connections
                    .extend(TcpStream::connect_timeout(&sync_address, Duration::from_secs(1)));
                std::thread::sleep(Duration::from_millis(4));
            }
        });
        block_until("idle connections are evicted", || dropped("rate_limited") > 50);
        let seed = [Endpoint::from(first.cluster.address().0)];
        let second = start(plan("n2", "127.0.0.1:0", &seed), no_dns());
        let elapsed = block_until("a peer still completes a push/pull", || {
            second.cluster.metrics().push_pulls.outgoing_completed >= 1
        });
        println!("heard after {elapsed:?}");
        done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn wildcard_bind_advertises_address_that_routes_to_first_peer() {
    let seed = start(plan("n1", "127.0.0.1:0", &[]), no_dns());
    let peers = [Endpoint::from(seed.cluster.address().0)];
    for bind in ["0.0.0.0:0", "[::]:0"] {
        let node = start(plan("n2", bind, &peers), no_dns());
        assert_eq!(node.cluster.address().ip(), seed.cluster.address().ip(), "{bind}");
        block_until("both see each other", || {
            [&seed, &node].into_iter().all(|node| member_states(node) == all_alive(&["n1", "n2"]))
        });
    }
}

/// A new node advertises the address of `n2`. It is not admitted, and its join error names `n2`.
#[test]
fn node_with_duplicate_address_reports_its_rejection() {
    let nodes = start_three_nodes();
    let mut duplicate =
        plan("rival", "127.0.0.1:0", &[Endpoint::from(nodes[0].cluster.address().0)]);
    duplicate.advertise = Some(nodes[1].cluster.address().0);
    let duplicate = start(duplicate, no_dns());
    block_until("the duplicate reports its error", || {
        duplicate.cluster.join_error().is_some_and(|error| error.contains("`n2`"))
    });
    assert_eq!(duplicate.cluster.members().len(), 1);
    assert!(nodes.iter().all(|node| member_states(node) == all_alive(&["n1", "n2", "n3"])));
}

/// Workers that signal further outcomes whenever the agent has taken the previous ones.
#[derive(Default)]
struct SaturatingWorkers(OnceLock<Waker>);

impl UsageSource for SaturatingWorkers {
    fn drain(&self, _: Instant, _: bool, _: usize, _: &mut Vec<UsageReport>) {}

    fn report(&self, _: Instant, _: LimitId, _: KeyHash) -> Option<UsageReport> {
        None
    }

    fn on_outcome(&self, waker: Waker) {
        self.0.set(waker).unwrap();
    }

    fn take_outcomes(&self, _: &mut Vec<TokenOutcome>) {
        let waker = self.0.get().unwrap().clone();
        std::thread::spawn(|| waker.wake()).join().unwrap();
    }
}

#[test]
fn agent_that_workers_saturate_still_gossips() {
    let (_digest, config_digest) = publish_and_view("d1".to_owned());
    let machine =
        MachineDeps { usage: Arc::new(SaturatingWorkers::default()), ..MachineDeps::empty() };
    let deps = ClusterDeps { machine, ..ClusterDeps::empty(config_digest, no_dns()) };
    let busy = Cluster::start(plan("n1", "127.0.0.1:0", &[]), deps).unwrap();
    let other = start(plan("n2", "127.0.0.1:0", &[busy.address().0.into()]), no_dns());
    block_until("the nodes meet", || member_states(&other) == all_alive(&["n1", "n2"]));
}
