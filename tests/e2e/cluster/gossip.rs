//! The cost of gossip on real nodes, when idle and under a flood of forged datagrams.

use std::net::{SocketAddr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, BootId, NodeId};
use tidegate_cluster::membership::identity::Identity;
use tidegate_cluster::transport::keyring::{Key, KeyId};
use tidegate_cluster::wire::records::{Join, Leaving, Meta, Record, ViewDigest};
use tidegate_cluster::wire::{AssociatedData, DatagramCipher, Kind, PlainCodec};

use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::test_cluster::TestCluster;
use crate::harness::{acquire_permit, report, wait_until};

/// Maximum gossip traffic of an idle node, in bytes per second.
const MAX_IDLE_BYTES_PER_SEC: f64 = 1000.0;
/// Forged datagrams per second.
const FLOOD_RATE: u32 = 2000;
const FLOOD_SECONDS: u32 = 10;
const BATCH_SIZE: u32 = 20;

#[test]
#[ignore = "release: measures for 40 s"]
fn idle_node_sends_less_than_1_kb_per_second() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let cluster = TestCluster::start(&["rate_limit: { requests_per_second: 1000 }"]);
    // Wait for the initial exchange of names, health verdicts and views.
    thread::sleep(Duration::from_secs(5));
    let sent = |node: &Node| {
        node.metric("tidegate_gossip_bytes_total", &["direction=\"sent\""]).unwrap_or_default()
    };
    let (start, before): (_, Vec<f64>) = (Instant::now(), cluster.nodes.iter().map(sent).collect());
    // Longer than the interval of any periodic task.
    thread::sleep(Duration::from_secs(35));
    let took = start.elapsed().as_secs_f64();
    let rates: Vec<f64> = cluster
        .nodes
        .iter()
        .zip(before)
        .map(|(node, before)| (sent(node) - before) / took)
        .collect();
    report(&format!("idle: {rates:.0?} bytes of gossip a second"));
    assert!(rates.iter().all(|rate| *rate > 50.0 && *rate < MAX_IDLE_BYTES_PER_SEC), "{rates:?}");
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn forged_datagram_flood_changes_no_state() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let rule = ["rate_limit: { requests_per_second: 1000 }"];
    assert_survives_flood(&TestCluster::start(&rule), "encrypted");
    assert_survives_flood(&TestCluster::start_plaintext(&rule), "plaintext");
}

/// Floods one node with forged gossip. Asserts that the node drops it, and that its members and rate
/// limit table do not change. The CPU cost depends on the host, so it is only printed, with `mode` as
/// its label.
fn assert_survives_flood(cluster: &TestCluster, mode: &str) {
    let node = &cluster.nodes[0];
    let (target, _) = member_identity(node, "n1");
    let (_, member) = member_identity(node, "n2");
    // The gossip thread's count of the datagrams dropped so far.
    let dropped = || node.metric("tidegate_gossip_dropped_total", &[]).unwrap_or_default();
    let state = || {
        let owner_table_rows = node.metric("tidegate_limit_books_rows", &[]);
        // A busy host can make a live member a suspect for a moment.
        let describe = |(name, state)| format!("{name} {state}").replace("suspect", "alive");
        let alive: Vec<String> = node.members().into_iter().map(describe).collect();
        (owner_table_rows, alive)
    };
    let before = (state(), dropped());

    thread::sleep(Duration::from_secs(2));
    let idle = cpu_share(node, || thread::sleep(Duration::from_secs(5)));
    let mut sent = 0;
    let flooded = cpu_share(node, || sent = send_flood(target, member));
    report(&format!(
        "flood of {FLOOD_RATE}/s, {mode}: {:.2} % of a core, idle {:.2} %",
        flooded * 100.0,
        idle * 100.0
    ));
    // The kernel may drop some datagrams on a busy host.
    wait_until(&format!("90% of {sent} datagrams are counted"), DEFAULT_TIMEOUT, || {
        (dropped() - before.1 > 0.9 * f64::from(sent)).then_some(())
    });
    assert_eq!(state(), before.0, "members or the owner table changed");
    cluster.wait_converged(DEFAULT_TIMEOUT);
}

/// Sends 2,000 datagrams per second from one socket, and returns the number sent. They include
/// noise, another cluster's messages, well-formed messages from non-members (join, leave, counters,
/// view comparison), and messages from a non-member or member encrypted with a wrong key that has
/// the right name.
fn send_flood(target: SocketAddr, member: Actor) -> u32 {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let start = Instant::now();
    let (mut sent, mut send_at) = (0, start);
    while start.elapsed().as_secs() < u64::from(FLOOD_SECONDS) {
        thread::sleep(send_at.saturating_duration_since(Instant::now()));
        // Catching up after a stall would overflow the node's receive buffer.
        send_at = (send_at + Duration::from_secs(1) * BATCH_SIZE / FLOOD_RATE).max(Instant::now());
        for _ in 0..BATCH_SIZE {
            socket.send_to(&forged_datagram(sent, member), target).unwrap();
            sent += 1;
        }
    }
    sent
}

/// Builds one of eight kinds of datagram that a node must drop, selected by `number`. `member`
/// identifies a real cluster member's process, which the last kind impersonates.
fn forged_datagram(number: u32, member: Actor) -> Vec<u8> {
    let actor = Actor { node: NodeId(u64::from(number) + 1), boot: BootId::new(7) };
    let address = SocketAddr::from(([127, 0, 0, 9], 1024 + (number % 60_000) as u16));
    let identity = Identity { actor, address, generation: 1_700_000_000_000 };
    let text = || "forged".to_owned();
    let (name, digest, version) = (text(), text(), text());
    let meta = Meta { actor, seq: 1, name, digest, version, keys: Vec::new(), sync: None };
    let leaving = |actor| Record::Leaving(Leaving { actor }).to_bytes();
    let mut codec = PlainCodec::new("default", actor);
    match number % 8 {
        0 => (0..200u32).map(|byte| (byte.wrapping_mul(number) >> 3) as u8).collect(),
        1 => PlainCodec::new("other", actor).encode(Kind::Meta, None, &Record::PullMeta.to_bytes()),
        2 => codec.encode(
            Kind::Join,
            None,
            &Record::Join(Join { identity, nonce: 5, meta }).to_bytes(),
        ),
        3 => codec.encode(Kind::Meta, None, &leaving(actor)),
        4 => codec.encode(Kind::Counters, None, &[6, 0, 2, 1, 0]),
        5 => {
            let view_digest = ViewDigest { count: 9, hash: number.into(), is_reply: false };
            codec.encode(Kind::View, None, &Record::ViewDigest(view_digest).to_bytes())
        }
        6 => encrypt_with_wrong_key(actor, number, &leaving(actor)),
        _ => encrypt_with_wrong_key(member, number, &leaving(member)),
    }
}

/// Encrypts a gossip datagram from `sender` with the cluster's key ID but a different secret.
fn encrypt_with_wrong_key(sender: Actor, number: u32, payload: &[u8]) -> Vec<u8> {
    let key = Key::new(KeyId::new(1).unwrap(), [9; 32]);
    let encryptor = DatagramCipher::new(&key, &key.root(), "default", sender);
    // A counter far ahead looks like a new message rather than a replay.
    let counter = u64::from(number) + (1 << 40);
    let associated_data =
        AssociatedData { kind: Kind::Meta, to: Some(NodeId(1)), counter, echo_nonce: None };
    encryptor.encrypt(associated_data, payload).unwrap()
}

/// A member's gossip address and the identity of its current process.
fn member_identity(node: &Node, name: &str) -> (SocketAddr, Actor) {
    let (found, _) = wait_until("a node knows its members", DEFAULT_TIMEOUT, || {
        let members = node.api_view("members");
        let member = members["members"].as_array()?.iter().find(|member| member["name"] == name)?;
        let hex = |key: &str| u64::from_str_radix(member[key].as_str()?, 16).ok();
        let actor = Actor { node: NodeId(hex("node_id")?), boot: BootId::new(hex("boot_id")?) };
        Some((member["address"].as_str()?.parse().ok()?, actor))
    });
    found
}

/// The fraction of one core that a node uses while `task` runs.
fn cpu_share(node: &Node, task: impl FnOnce()) -> f64 {
    let (start, before) = (Instant::now(), node.cpu_time());
    task();
    (node.cpu_time() - before).as_secs_f64() / start.elapsed().as_secs_f64()
}
