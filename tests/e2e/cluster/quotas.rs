//! Daily HTTP quotas on real processes, across a kill and a restart of the whole cluster.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use crate::harness::backend::Backend;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::test_cluster::{Gossip, NODE_NAMES, TestCluster};
use crate::harness::{acquire_permit, wait_until};

const API_KEY_COUNT: usize = 10;
const QUOTA: usize = 40;
/// Covers the interval between two saves.
const SAVE_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn quotas_stay_exact_across_a_kill_and_a_full_restart() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    avoid_midnight();
    let mut cluster = start_cluster(3);
    let mut used = 0;

    // A killed node loses the admissions that it has not yet reported. Waiting for its periodic
    // save, and then using only the other nodes, leaves none of those.
    used += use_quota(&cluster, &[2, 0, 1], 9, "on a healthy cluster");
    let saved = usage_file(&cluster.nodes[2]);
    wait_until("n3 saves its usage", SAVE_TIMEOUT, || saved.exists().then_some(()));
    used += use_quota(&cluster, &[0, 1], 4, "before the kill");

    cluster.nodes[2].kill();
    used += use_quota(&cluster, &[0, 1], 6, "immediately after the kill");
    let detected = || cluster.nodes[..2].iter().all(|node| node.member_state("n3") == "failed");
    wait_until("n1 and n2 see n3 failed", DEFAULT_TIMEOUT, || detected().then_some(()));
    used += use_quota(&cluster, &[0, 1], 4, "after the failure was detected");

    cluster.nodes[2].relaunch();
    cluster.wait_ready(DEFAULT_TIMEOUT);
    used += use_quota(&cluster, &[0, 1, 2], 6, "after n3 restarted");

    cluster.stop();
    cluster.relaunch();
    use_quota(&cluster, &[0, 1, 2], QUOTA - used, "after the full restart");
    for key in 0..API_KEY_COUNT {
        for (name, address) in NODE_NAMES.iter().zip(&cluster.web) {
            assert_eq!(request(*address, key), 429, "key {key} exceeded its quota on {name}");
        }
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn corrupt_usage_file_logs_warning_and_node_serves() {
    const WARNING: &str = "cannot restore rate limit usage";
    let Some(_permit) = acquire_permit(&[]) else { return };
    avoid_midnight();
    let mut cluster = start_cluster(1);
    use_quota(&cluster, &[0], QUOTA, "before the restart");
    cluster.stop();
    assert!(!cluster.nodes[0].log().contains(WARNING), "a missing file needs no warning");

    let path = usage_file(&cluster.nodes[0]);
    let mut bytes = fs::read(&path).expect("the node saves its usage when it stops");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xff;
    fs::write(&path, bytes).unwrap();

    cluster.relaunch();
    let node = &cluster.nodes[0];
    wait_until("the warning is logged", DEFAULT_TIMEOUT, || {
        node.log().contains(WARNING).then_some(())
    });
    use_quota(&cluster, &[0], 1, "without the saved usage");
}

/// Starts nodes that each have a state directory and the same HTTP rule.
fn start_cluster(size: usize) -> TestCluster {
    let ips = vec![Ipv4Addr::LOCALHOST; size];
    let backend = Backend::http("b1");
    let upstream = backend.address();
    let mut cluster = TestCluster::without_nodes(&ips, Gossip::Encrypted, vec![backend]);
    cluster.launch(|listen, cluster_section| {
        format!(
            r#"shutdown_timeout: 3s
rules:
  - name: api
    listen: "{listen}"
    protocol: http
    backends: ["{upstream}"]
    rate_limit:
      - {{ requests_per_second: 1000 }}
      - {{ key: "header:X-Api-Key", type: fixed_window, limit: {QUOTA}, window: 1d }}
{cluster_section}  state_dir: state
"#
        )
    });
    cluster
}

/// Sends `count` requests for each key, requires that all are admitted, and returns `count`.
/// Even keys stay on one of `nodes`, and odd keys rotate through them.
#[track_caller]
fn use_quota(cluster: &TestCluster, nodes: &[usize], count: usize, phase: &str) -> usize {
    for round in 0..count {
        for key in 0..API_KEY_COUNT {
            let node = nodes[(key / 2 + key % 2 * round) % nodes.len()];
            let (status, name) = (request(cluster.web[node], key), NODE_NAMES[node]);
            assert_eq!(status, 200, "{phase}: request {round} of key {key} on {name}");
        }
    }
    count
}

fn usage_file(node: &Node) -> PathBuf {
    node.config_path().with_file_name("state").join("usage.bin")
}

/// Sends one request with an API key, and returns the response status.
fn request(address: SocketAddr, key: usize) -> u16 {
    let mut stream =
        TcpStream::connect_timeout(&address, DEFAULT_TIMEOUT).expect("the node accepts");
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    let message = format!(
        "GET / HTTP/1.1\r\nHost: {address}\r\nX-Api-Key: key-{key}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(message.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the node responds");
    let status = response.split(' ').nth(1).and_then(|status| status.parse::<u16>().ok());
    status.unwrap_or_else(|| panic!("invalid response: {response:?}"))
}

/// Daily windows end at midnight UTC, so a test that would run across it waits for the next window.
fn avoid_midnight() {
    const DAY: u64 = 86_400;
    let seconds_left = DAY - SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() % DAY;
    if seconds_left < 120 {
        thread::sleep(Duration::from_secs(seconds_left + 1));
    }
}
