//! Upgrades of the nodes of a cluster.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use std::{fs, thread};

use serde_json::Value;
use tidegate_test_support::origin::ScriptedOrigin;
use tokio::runtime::Runtime;

use super::traffic::{SetOnDrop, run_client};
use super::{HttpConnection, TIMEOUT, UpgradableNode, get, wait_for_exit};
use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::server::free_loopback_addr;
use crate::harness::test_cluster::{Gossip, NODE_NAMES, TestCluster};
use crate::harness::{Requirement, acquire_permit, binary, repo_root, wait_until};

const QUOTA: usize = 30;
const CONNECTIONS: usize = 6;

fn start_cluster() -> (TestCluster<UpgradableNode>, [SocketAddr; 3]) {
    start_with_tcp_limit(&format!("connection_limit: {{ total: {CONNECTIONS}, scope: cluster }}"))
}

/// Starts three nodes with keys and state directories. `/quota` has an exact daily limit, and all
/// other paths have a high limit that rejects every request on an isolated node. Also returns each
/// node's address of a TCP rule with `tcp_limit`.
fn start_with_tcp_limit(tcp_limit: &str) -> (TestCluster<UpgradableNode>, [SocketAddr; 3]) {
    let backends = [Backend::http("b"), Backend::echo("e")];
    let [backend, echo] = backends.each_ref().map(Backend::address);
    let mut cluster =
        TestCluster::without_nodes(&[Ipv4Addr::LOCALHOST; 3], Gossip::Encrypted, backends.into());
    let tcp = NODE_NAMES.map(|_| free_loopback_addr());
    for (index, name) in NODE_NAMES.iter().enumerate() {
        let config = format!(
            "workers: 1
rules:
  - name: web
    listen: '{}'
    protocol: http
    routes:
      - {{ match: {{ path: /quota }}, backends: ['{backend}'], rate_limit: {{ limit: {QUOTA}, window: 1d, consistency: strict }} }}
      - {{ backends: ['{backend}'], rate_limit: {{ requests_per_second: 100000, on_isolated: deny }} }}
  - {{ name: tcp, listen: '{}', backends: ['{echo}'], {tcp_limit} }}
{}  state_dir: state",
            cluster.web[index],
            tcp[index],
            cluster.cluster_section(index, &cluster.gossip[..1])
        );
        cluster.nodes.push(UpgradableNode::start(name, &config));
    }
    wait_for_same_members(&cluster);
    (cluster, tcp)
}

/// Waits until all nodes see the same three processes alive, and returns their node IDs.
#[track_caller]
fn wait_for_same_members(cluster: &TestCluster<UpgradableNode>) -> Vec<Value> {
    let processes = |node: &UpgradableNode| {
        let mut members = node.api_view("members")["members"].as_array()?.clone();
        members.sort_by_key(|member| member["name"].to_string());
        let ids =
            members.iter().map(|member| (member["node_id"].clone(), member["boot_id"].clone()));
        (members.len() == 3 && node.sees_alive(&NODE_NAMES)).then(|| ids.collect::<Vec<_>>())
    };
    let (processes, _) = wait_until("all nodes see the same members", TIMEOUT, || {
        let [first, second, third] = [0, 1, 2].map(|index| processes(&cluster.nodes[index]));
        (first == second && second == third).then_some(first?)
    });
    assert!(processes.iter().all(|(node, boot)| node.is_string() && boot.is_string()));
    processes.into_iter().map(|(node, _)| node).collect()
}

/// Sends requests to the nodes in turn until one is rejected, and returns the number admitted.
fn remaining_quota(cluster: &TestCluster<UpgradableNode>) -> usize {
    let requests = cluster.web.iter().cycle().take(QUOTA + 1);
    requests.take_while(|web| get(**web, "/quota") == 200).count()
}

#[track_caller]
fn assert_no_departures(cluster: &TestCluster<UpgradableNode>) {
    for node in &cluster.nodes {
        let log = node.log();
        for message in ["member failed", "member left", "share a node ID", "this node's ID"] {
            assert!(!log.contains(message), "{} logged `{message}`", node.name);
        }
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn rolling_upgrade_keeps_identity_and_exact_quota_without_any_departure() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let (cluster, _) = start_cluster();
    let node_ids = wait_for_same_members(&cluster);
    let (stop, requests) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let _stop = SetOnDrop(&stop);
        for &web in &cluster.web {
            let shared = (&stop, &requests);
            scope.spawn(move || run_client((web, "/"), true, shared));
        }
        for (node, &web) in cluster.nodes.iter().zip(&cluster.web).cycle().take(6) {
            let mut held = HttpConnection::open(web).unwrap();
            assert_eq!(held.get("/quota").unwrap().status, 200);
            node.upgrade();
            assert_eq!([held.get("/quota").unwrap().status, get(web, "/quota")], [200; 2]);
            assert_eq!(wait_for_same_members(&cluster), node_ids);
        }
    });
    assert_eq!(remaining_quota(&cluster), QUOTA - 18);
    assert_no_departures(&cluster);

    // The new process owns the state directory, and keeps it locked.
    let node = &cluster.nodes[0];
    node.wait_for_old_processes(&[]);
    assert!(fs::File::open(node.path("state/lock")).unwrap().try_lock().is_err());
    cluster.nodes[1].command("ban 192.0.2.7").unwrap();
    wait_until("the ban is saved", TIMEOUT, || {
        fs::read_to_string(node.path("state/state.json")).ok()?.contains("192.0.2.7").then_some(())
    });
}

#[test]
#[ignore = "release: variant that runs alone; starts processes"]
fn crash_during_the_handover_resumes_gossip_in_the_running_process() {
    let requirements = [Requirement::Tool("python3", "python3"), Requirement::IdleHost];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (cluster, _) = start_cluster();
    let (node, node_ids) = (&cluster.nodes[1], wait_for_same_members(&cluster));
    let pid = node.pid();
    assert_eq!(get(cluster.web[1], "/quota"), 200);
    let script = repo_root().join("tests/e2e/upgrade/crashing_successor.py");
    node.install_script(&format!("exec python3 {script:?} {}", cluster.gossip[1]));
    let (stop, requests) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let _stop = SetOnDrop(&stop);
        scope.spawn(|| run_client((cluster.web[1], "/"), true, (&stop, &requests)));
        let error = node.command("upgrade").unwrap_err();
        assert!(error.contains("exited with status 7"), "{error}");
        assert_eq!((node.pid(), wait_for_same_members(&cluster)), (pid, node_ids));
    });
    assert_eq!(remaining_quota(&cluster), QUOTA - 1);
    assert_no_departures(&cluster);

    node.install(&binary());
    wait_for_exit(node.upgrade());
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn node_leaves_the_cluster_if_the_new_configuration_has_none() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (mut cluster, _) = start_cluster();
    let node = &mut cluster.nodes[2];
    let standalone = node.config_text().split_once("\ncluster:").unwrap().0.to_owned();
    node.replace_config(&standalone);
    node.upgrade();
    assert_eq!(get(cluster.web[2], "/"), 200);
    wait_until("n3 has left", TIMEOUT, || {
        (cluster.nodes[0].member_state("n3") == "left").then_some(())
    });
}

#[test]
#[ignore = "release: variant that runs alone; starts processes"]
fn rolling_upgrade_admits_no_connection_beyond_a_cluster_wide_limit() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let (cluster, tcp) = start_cluster();
    let open = |index: usize| EchoConnection::open(tcp[index]).ok();
    let wait_for_admission = |index| wait_until("a permit is free", TIMEOUT, || open(index)).0;
    // The third node stays below its equal share.
    let mut held: Vec<_> = (0..CONNECTIONS).map(|count| wait_for_admission(count % 2)).collect();
    let (stop, excess) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let _stop = SetOnDrop(&stop);
        for index in 0..3 {
            let (stop, excess, open) = (&stop, &excess, &open);
            scope.spawn(move || {
                while !stop.load(SeqCst) {
                    excess.fetch_add(open(index).is_some().into(), SeqCst);
                }
            });
        }
        for node in &cluster.nodes {
            node.upgrade();
            wait_for_same_members(&cluster);
        }
    });
    assert_eq!(excess.into_inner(), 0);
    held.pop();
    wait_for_admission(2);
}

#[test]
#[ignore = "release: expensive variant; starts processes"]
fn connection_queued_in_the_old_process_is_served_while_another_node_is_busy() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (cluster, tcp) = start_with_tcp_limit(
        "backend_connection_limit: { limit: 1, scope: cluster }, backend_queue: { size: 9, timeout: 5m }",
    );
    let busy_node = tcp[1];
    let held = EchoConnection::open(busy_node).unwrap();
    let mut queued = TcpStream::connect(tcp[0]).unwrap();
    queued.set_read_timeout(Some(TIMEOUT)).unwrap();
    queued.write_all(b"queued\n").unwrap();
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = SetOnDrop(&stop);
        for _ in 0..4 {
            scope.spawn(|| {
                while !stop.load(SeqCst) {
                    let _connection = EchoConnection::open(busy_node);
                    thread::sleep(Duration::from_millis(50));
                }
            });
        }
        cluster.nodes[0].upgrade();
        wait_for_same_members(&cluster);
        drop(held);
        queued.read_exact(&mut [0]).expect("the queued connection was not served");
        drop(queued);
    });
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn fair_queue_keeps_its_waiters_and_their_order_across_an_upgrade() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let runtime = Runtime::new().unwrap();
    let origin = runtime.block_on(ScriptedOrigin::start());
    let (mut cluster, _) = start_cluster();
    let listen = NODE_NAMES.map(|_| free_loopback_addr());
    for (node, listen) in cluster.nodes.iter_mut().zip(listen) {
        let rules = format!(
            "upstreams:
  - name: app
    backends: ['{}']
    backend_connection_limit: {{ limit: 1, scope: cluster }}
    backend_queue: {{ order: fair, timeout: 5m }}
rules:
  - name: fair
    listen: '{listen}'
    protocol: http
    upstream: app
    routes: [{{ match: {{ path: /low }}, upstream: app, queue_priority: low }}]",
            origin.address()
        );
        let config = node.config_text().replace("rules:", &rules);
        node.replace_config(&config);
        node.command("reload").unwrap();
    }
    thread::scope(|scope| {
        scope.spawn(move || assert_eq!(get(listen[1], "/first"), 200));
        let mut running = runtime.block_on(origin.next());
        for (path, count) in [("/low", 1.0), ("/normal", 2.0)] {
            scope.spawn(move || assert_eq!(get(listen[0], path), 200));
            cluster.nodes[0].wait_for_metric("tidegate_queued_connections", &[], count);
        }
        cluster.nodes[0].upgrade();
        for expected in ["get /normal ", "get /low "] {
            runtime.block_on(running.respond(200, "", "ok"));
            running = runtime.block_on(origin.next());
            assert!(running.head.starts_with(expected), "{}", running.head);
        }
        runtime.block_on(running.respond(200, "", "ok"));
    });
}

#[test]
#[ignore = "release: expensive variant; starts processes"]
fn pending_purges_persist_across_upgrades_restarts_and_crashes() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (mut cluster, _) = start_cluster();
    let [issuer, peer, other] = cluster.nodes.get_disjoint_mut([0, 1, 2]).unwrap();
    peer.kill_process_group();
    other.kill_process_group();
    issuer.command("purge /crash").unwrap_err();
    wait_until("the log is saved", TIMEOUT, || fs::metadata(issuer.path("state/purges.json")).ok());
    issuer.spawn(std::process::Command::new);
    wait_until("the node is ready", TIMEOUT, || (issuer.get("/readyz")?.0 == 200).then_some(()));

    // The exit status depends on whether the new process lists its former peers yet.
    let _ = issuer.command("purge /restart");
    issuer.signal(libc::SIGTERM);
    issuer.wait_exit(TIMEOUT);
    issuer.process_group = None;
    issuer.spawn(std::process::Command::new);
    wait_until("the node is ready", TIMEOUT, || (issuer.get("/readyz")?.0 == 200).then_some(()));

    let _ = issuer.command("purge /upgrade");
    issuer.upgrade();
    peer.spawn(std::process::Command::new);
    peer.wait_for_metric("tidegate_cache_purges_total", &["kind=\"url\"", "origin=\"peer\""], 3.0);
}
