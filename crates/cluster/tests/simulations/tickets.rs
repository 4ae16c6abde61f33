//! Session ticket keys on the simulated fabric. All nodes encrypt with the same key, no key is used
//! before the other nodes have it, and no key is sent in plaintext.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tidegate_base::common::{Actor, BootId, Endpoint, NodeId};
use tidegate_cluster::Keys;
use tidegate_cluster::machine::{Input, StreamEvent};
use tidegate_cluster::wire::records::{Record, TicketRow, TicketsDigest};
use tidegate_cluster::wire::stream::{StreamHello, stream_halves};
use tidegate_cluster::wire::{AssociatedData, DatagramCipher, Kind, PlainCodec};
use tidegate_net::tls::{TICKET_LIFETIME, TicketSecret, TicketSet};
use tidegate_test_support::wait::block_until;

use crate::fabric::{EPOCH_MS, Fabric, LAN, LOSSY, Links};
use crate::loopback::{Node, no_dns, plan, start};
use crate::malformed;
use crate::size::cases;
use crate::support::test_keyring;

const SECOND: Duration = Duration::from_secs(1);
/// Shorter than in production, so that a test can cover whole epochs.
const EPOCH_LENGTH: Duration = Duration::from_secs(600);

/// The TLS session ticket keys that `node` currently has.
fn ticket_set(fabric: &Fabric, node: usize) -> std::sync::Arc<TicketSet> {
    fabric.hosts[node].tickets.current()
}

/// The ID of the key with which `node` encrypts new session tickets, if it has one.
fn active_key(fabric: &Fabric, node: usize) -> Option<[u8; 16]> {
    ticket_set(fabric, node).sealing
}

fn has_key(fabric: &Fabric, node: usize, id: [u8; 16]) -> bool {
    ticket_set(fabric, node).secrets.iter().any(|secret| secret.id == id)
}

fn all_use_same_key(fabric: &Fabric) -> bool {
    let running = fabric.running_hosts();
    let first = active_key(fabric, running[0]);
    first.is_some() && running.iter().all(|node| active_key(fabric, *node) == first)
}

fn all_have_same_keys(fabric: &Fabric) -> bool {
    let running = fabric.running_hosts();
    let first = ticket_set(fabric, running[0]);
    running.iter().all(|node| ticket_set(fabric, *node).secrets == first.secrets)
}

/// The total number of session ticket keys that all hosts have generated.
fn keys_generated(fabric: &Fabric) -> u64 {
    fabric.hosts.iter().map(|host| host.ticket_keys_generated.load(Ordering::Relaxed)).sum()
}

/// The number of gossip messages that `host` has dropped for `reason`.
fn dropped_count(fabric: &Fabric, host: usize, reason: &str) -> u64 {
    malformed::dropped(&fabric.machine(host).metrics(), reason)
}

fn ticket_bytes_sent(fabric: &Fabric) -> u64 {
    let sent_by = |node: &usize| fabric.machine(*node).traffic().sent_by_kind(Kind::Tickets).1;
    fabric.running_hosts().iter().map(sent_by).sum()
}

/// A cluster with short epochs. Gossip is always encrypted, regardless of the suite's setting.
fn cluster(seed: u64, links: Links, nodes: usize) -> Fabric {
    let mut fabric = Fabric::new(seed, links);
    fabric.keys = Some(test_keyring(&[1]));
    fabric.ticket_lifetime = EPOCH_LENGTH;
    fabric.with_nodes(nodes)
}

/// Runs for `duration`, and asserts that every key used for encryption has been known to all nodes for
/// `lead_time`.
fn assert_keys_distributed_before_use(
    fabric: &mut Fabric,
    duration: Duration,
    lead_time: Duration,
) {
    let deadline = fabric.now + duration;
    let mut known_since = std::collections::HashMap::new();
    for node in fabric.running_hosts() {
        for secret in &ticket_set(fabric, node).secrets {
            known_since.insert((node, secret.id), fabric.now - lead_time);
        }
    }
    while fabric.now < deadline {
        fabric.run(Duration::from_millis(500));
        let running = fabric.running_hosts();
        for &node in &running {
            for secret in &ticket_set(fabric, node).secrets {
                known_since.entry((node, secret.id)).or_insert(fabric.now);
            }
        }
        for &node in &running {
            let id = active_key(fabric, node).expect("an active key");
            for &other in &running {
                assert!(has_key(fabric, other, id), "{node} uses a key that {other} lacks");
                let since = known_since[&(other, id)];
                assert!(
                    fabric.now - since >= lead_time,
                    "{other} knows it for {:?}",
                    fabric.now - since
                );
            }
        }
    }
}

#[test]
fn cluster_converges_on_one_key() {
    for (links, name) in [(LAN, "no loss"), (LOSSY, "5 % loss")] {
        for nodes in cases([3, 1, 10, 30]) {
            let mut fabric = cluster(170, links, nodes);
            let elapsed =
                fabric.run_until("all nodes use the same key", 15 * SECOND, all_use_same_key);
            println!("{nodes} nodes, {name}: same key {elapsed:?} after joining");
            fabric.run(30 * SECOND);
            assert!(all_use_same_key(&fabric) && all_have_same_keys(&fabric));
            assert_eq!(keys_generated(&fabric), 1, "{nodes} nodes");
            assert!(ticket_set(&fabric, 0).shared);
        }
    }
}

#[test]
fn one_key_per_epoch_is_distributed_before_use() {
    for (links, nodes) in cases([(LAN, 3), (LOSSY, 3), (LOSSY, 5)]) {
        let mut fabric = cluster(171, links, nodes);
        fabric.run_until("all nodes use the same key", 15 * SECOND, all_use_same_key);
        fabric.run(20 * SECOND);
        let (first, before) = (active_key(&fabric, 0), keys_generated(&fabric));
        assert_eq!(before, 1);
        assert_keys_distributed_before_use(&mut fabric, 3 * EPOCH_LENGTH, 10 * SECOND);
        // Expect three new keys, plus one more if the next epoch's key already exists.
        let new_keys = keys_generated(&fabric) - before;
        assert!((3..=4).contains(&new_keys), "{new_keys}");
        assert!(active_key(&fabric, 0) != first && !has_key(&fabric, 1, first.unwrap()));
        assert!(ticket_set(&fabric, 0).secrets.len() <= 3);
    }
}

#[test]
pub(crate) fn key_survives_failure_of_its_generator() {
    let mut fabric = cluster(172, LOSSY, 3);
    fabric.run_until("all nodes use the same key", 15 * SECOND, all_use_same_key);
    let generator =
        (0..3).find(|node| fabric.hosts[*node].ticket_keys_generated.load(Ordering::Relaxed) > 0);
    let generator = generator.unwrap();
    let id = active_key(&fabric, generator).unwrap();
    fabric.kill(generator);
    fabric.run(60 * SECOND);
    for node in fabric.running_hosts() {
        assert_eq!(active_key(&fabric, node), Some(id));
    }
    // The node restarts without keys, and learns the current one.
    fabric.start(generator);
    fabric.run_until("the node uses the cluster's key", 4 * SECOND, all_use_same_key);
    assert_eq!((active_key(&fabric, generator), keys_generated(&fabric)), (Some(id), 1));
}

#[test]
#[ignore = "slow without optimization"]
fn next_key_is_regenerated_if_its_generator_dies() {
    let mut fabric = cluster(173, LAN, 3);
    fabric.run_until("all nodes use the same key", 15 * SECOND, all_use_same_key);
    // The node that generates the next key dies before any other node receives it.
    let before = keys_generated(&fabric);
    fabric.dropped_kinds = vec![Kind::Tickets, Kind::PushPull];
    fabric.run_until("the next key is generated", EPOCH_LENGTH, |fabric| {
        keys_generated(fabric) > before
    });
    let secrets = |node: &usize| ticket_set(&fabric, *node).secrets.len();
    let generator = fabric.running_hosts().into_iter().max_by_key(secrets).unwrap();
    fabric.kill(generator);
    fabric.dropped_kinds.clear();
    fabric.run_until("another key is generated", 60 * SECOND, |fabric| {
        keys_generated(fabric) > before + 1
    });
    assert_keys_distributed_before_use(&mut fabric, EPOCH_LENGTH, 10 * SECOND);
}

#[test]
#[ignore = "slow without optimization"]
fn new_node_learns_all_keys_without_generating_one() {
    for dropped_kinds in [vec![], vec![Kind::PushPull], vec![Kind::Tickets]] {
        let mut fabric = cluster(174, LAN, 3);
        fabric.run_until("all nodes use the same key", 15 * SECOND, all_use_same_key);
        fabric.run_until("three are known", 3 * EPOCH_LENGTH, |f| {
            ticket_set(f, 0).secrets.len() == 3
        });
        fabric.run(SECOND);
        assert!(all_have_same_keys(&fabric));
        let before = keys_generated(&fabric);
        fabric.dropped_kinds = dropped_kinds.clone();
        let newcomer = fabric.add_host();
        fabric.start(newcomer);
        let elapsed = fabric.run_until("the new node has all keys", 3 * SECOND, all_have_same_keys);
        println!("without {dropped_kinds:?}: it knows all after {elapsed:?}");
        fabric.run_until("the node uses the cluster's key", SECOND, all_use_same_key);
        fabric.run(30 * SECOND);
        assert_eq!(keys_generated(&fabric), before);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn partitions_rotate_independently_and_converge_after_heal() {
    for nodes in [3, 10] {
        let mut fabric = cluster(175, LOSSY, nodes);
        fabric.run_until("all nodes use the same key", 15 * SECOND, all_use_same_key);
        let hosts: Vec<usize> = (0..nodes).collect();
        let (side_a, side_b) = hosts.split_at(nodes / 3);
        fabric.partition(side_a, side_b);
        // Both sides advance to an epoch for which they have no common key.
        fabric.run(2 * EPOCH_LENGTH);
        let [key_a, key_b] = [side_a[0], side_b[0]].map(|node| active_key(&fabric, node).unwrap());
        assert_ne!(key_a, key_b);
        fabric.heal();
        fabric.run_until("they see each other", 30 * SECOND, Fabric::has_converged);
        let elapsed =
            fabric.run_until("all nodes have the same keys", 45 * SECOND, all_have_same_keys);
        println!("{nodes} nodes: all know the same {elapsed:?} after the heal was seen");
        assert!(
            hosts
                .iter()
                .all(|node| has_key(&fabric, *node, key_a) && has_key(&fabric, *node, key_b))
        );
        fabric.run_until("all nodes use the same key", 15 * SECOND, all_use_same_key);
        assert_keys_distributed_before_use(&mut fabric, EPOCH_LENGTH, 10 * SECOND);
    }
}

/// Three nodes whose clocks are 2 minutes apart pass the middle or the end of a key rotation
/// period (an epoch). They must generate only two keys, and agree on them.
#[test]
#[ignore = "slow without optimization"]
fn tolerates_2_minutes_of_clock_skew() {
    // The middle or the end of an epoch falls 400 s after the start, by the first node's clock.
    let epoch_ms = TICKET_LIFETIME.as_millis() as u64;
    for (target, expected) in [(epoch_ms / 2, 2), (epoch_ms, 2)] {
        let mut fabric = Fabric::new(176, LOSSY);
        fabric.keys = Some(test_keyring(&[1]));
        let time_to_target = (target + epoch_ms - EPOCH_MS % epoch_ms) % epoch_ms;
        for (node, offset_ms) in [0, 120_000, -120_000].into_iter().enumerate() {
            fabric.add_host();
            fabric.hosts[node].clock_offset_ms = time_to_target as i64 - 400_000 + offset_ms;
        }
        (0..3).for_each(|node| fabric.start(node));
        fabric.run_until("all nodes use the same key", 15 * SECOND, all_use_same_key);
        fabric.run(30 * SECOND);
        assert_keys_distributed_before_use(&mut fabric, 900 * SECOND, 10 * SECOND);
        assert!(all_use_same_key(&fabric) && all_have_same_keys(&fabric));
        assert_eq!(keys_generated(&fabric), expected, "{target}");
        let bytes = ticket_bytes_sent(&fabric);
        assert!(bytes < 3 * 900 * 10, "{bytes} bytes: the nodes disagree about the epoch");
    }
}

#[test]
#[ignore = "slow without optimization"]
fn keys_are_not_shared_over_plaintext_gossip() {
    let mut fabric = Fabric::new(177, LAN);
    fabric.keys = None;
    fabric.ticket_lifetime = EPOCH_LENGTH;
    let mut fabric = fabric.with_nodes(3);
    fabric.stream_writes = Some(Vec::new());
    fabric.captured = Some(Vec::new());
    fabric.run(2 * EPOCH_LENGTH);
    let ids: std::collections::HashSet<_> = (0..3).map(|node| active_key(&fabric, node)).collect();
    assert!(ids.len() == 3 && !ids.contains(&None), "each node uses its own key");
    assert_eq!(ticket_bytes_sent(&fabric), 0);
    let traffic: Vec<Vec<u8>> =
        fabric.captured.take().unwrap().into_iter().map(|r| r.bytes).collect();
    let written = fabric.stream_writes.take().unwrap().into_iter().map(|(_, bytes)| bytes);
    let traffic: Vec<Vec<u8>> = traffic.into_iter().chain(written).collect();
    for node in 0..3 {
        assert!(!ticket_set(&fabric, node).shared);
        for TicketSecret { secret, .. } in &ticket_set(&fabric, node).secrets {
            let leaked = traffic.iter().any(|bytes| bytes.windows(32).any(|part| part == secret));
            assert!(!leaked, "a secret in plaintext");
        }
    }
}

/// An encoded ticket key record for `epoch`, whose secret consists of `fill_byte`.
fn ticket_record(epoch: u64, fill_byte: u8) -> Vec<u8> {
    Record::Ticket(TicketRow { epoch, secret: [fill_byte; 32] }).to_bytes()
}

/// The number of the current ticket key rotation period, counted from the Unix epoch.
fn current_ticket_epoch(fabric: &Fabric) -> u64 {
    let elapsed_ms = (fabric.now - fabric.started_at).as_millis() as u64;
    (EPOCH_MS + elapsed_ms) / fabric.ticket_lifetime.as_millis() as u64
}

#[test]
fn key_received_in_plaintext_is_dropped_and_counted() {
    // The node accepts either only plaintext, or both plaintext and encrypted gossip.
    for keys in [None, Some(test_keyring(&[1]))] {
        let mut fabric = Fabric::new(178, LAN);
        fabric.keys = keys;
        fabric.plaintext_until = u64::MAX;
        let mut fabric = fabric.with_nodes(1);
        // A member that sends plaintext.
        fabric.keys = None;
        let peer = fabric.add_host();
        fabric.start(peer);
        fabric.run_until("they see each other", 10 * SECOND, Fabric::has_converged);
        fabric.run(10 * SECOND);
        let before = ticket_set(&fabric, 0);
        let sender = fabric.machine(peer).identity().actor;
        let to = fabric.machine(0).identity().actor.node;
        let epoch = EPOCH_MS / TICKET_LIFETIME.as_millis() as u64;
        let from = fabric.hosts[peer].source;
        let forged = ticket_record(epoch, 9);
        for (kind, reason) in [(Kind::Tickets, "plaintext"), (Kind::Overrides, "undecodable")] {
            let count = dropped_count(&fabric, 0, reason);
            let bytes = PlainCodec::new("sim", sender).encode(kind, Some(to), &forged);
            fabric.input(0, Input::Datagram { from, bytes: &bytes });
            assert_eq!(dropped_count(&fabric, 0, reason), count + 1);
        }
        // A key is not accepted over a plaintext stream either.
        let hello = StreamHello { key_id: 0, actor: sender, nonce: [9; 16] };
        fabric.stream_writes = Some(Vec::new());
        let stream = fabric.open_external_stream(0, &hello.encode());
        let (_, reply) = fabric.stream_writes.take().unwrap().remove(0);
        let peer_hello = StreamHello::decode(&reply).unwrap().unwrap();
        let [mut writer, _] = stream_halves(None, "sim", &hello, &peer_hello);
        let mut bytes = Vec::new();
        writer.encode_frame(false, &forged, &mut bytes);
        let count = dropped_count(&fabric, 0, "plaintext");
        fabric.input(0, Input::Stream { stream, event: StreamEvent::Bytes(&bytes) });
        assert_eq!(dropped_count(&fabric, 0, "plaintext"), count + 1);
        fabric.run(SECOND);
        assert_eq!(*ticket_set(&fabric, 0), *before);
        assert_eq!(ticket_bytes_sent(&fabric), 0, "no keys are sent to an unauthenticated peer");
    }
}

/// Sends `payload` to host 0 on behalf of `as_host`, encrypted with the cluster's key.
fn send_from_member(fabric: &mut Fabric, as_host: usize, counter: u64, payload: &[u8]) {
    let sender = fabric.machine(as_host).identity().actor;
    send_as(fabric, sender, as_host, counter, payload);
}

/// Delivers an encrypted tickets datagram to host 0. It claims the identity `sender`, comes from
/// the address of host `from`, and has the anti-replay counter `counter`.
fn send_as(fabric: &mut Fabric, sender: Actor, from: usize, counter: u64, payload: &[u8]) {
    let keyring = test_keyring(&[1]);
    let cipher = DatagramCipher::new(keyring.primary(), &keyring.primary().root(), "sim", sender);
    let to = Some(fabric.machine(0).identity().actor.node);
    let associated_data = AssociatedData { kind: Kind::Tickets, to, counter, echo_nonce: None };
    let bytes = cipher.encrypt(associated_data, payload).unwrap();
    let from = fabric.hosts[from].source;
    fabric.input(0, Input::Datagram { from, bytes: &bytes });
}

/// A node ignores ticket keys that are for a distant rotation period, malformed, or from a
/// non-member. It keeps at most 32 keys per period.
#[test]
fn rejects_wrong_epoch_excess_and_non_member_keys() {
    let mut fabric = cluster(179, LAN, 2);
    fabric.run_until("all nodes use the same key", 15 * SECOND, all_use_same_key);
    fabric.run(15 * SECOND);
    let (current_epoch, before) = (current_ticket_epoch(&fabric), ticket_set(&fabric, 0));
    let base_counter = 1 << 30;
    send_from_member(&mut fabric, 1, base_counter, &ticket_record(current_epoch + 2, 9));
    send_from_member(&mut fabric, 1, base_counter + 1, &ticket_record(u64::MAX, 9));
    assert_eq!(dropped_count(&fabric, 0, "future_generation"), 2);
    send_from_member(&mut fabric, 1, base_counter + 2, &ticket_record(current_epoch - 2, 9));
    let mut truncated = ticket_record(current_epoch, 9);
    truncated.pop();
    send_from_member(&mut fabric, 1, base_counter + 3, &truncated);
    let short = [71, 0, 10, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9];
    send_from_member(&mut fabric, 1, base_counter + 4, &short);
    assert_eq!(dropped_count(&fabric, 0, "undecodable"), 2);
    // This record type is not valid in a tickets datagram.
    send_from_member(&mut fabric, 1, base_counter + 5, &Record::PullMeta.to_bytes());
    assert_eq!(dropped_count(&fabric, 0, "undecodable"), 3);
    let digest = TicketsDigest { epoch: u64::MAX, sums: [1; 3], is_reply: false };
    send_from_member(&mut fabric, 1, base_counter + 6, &Record::TicketsDigest(digest).to_bytes());
    let two_digests =
        [Record::TicketsDigest(digest).to_bytes(), Record::TicketsDigest(digest).to_bytes()]
            .concat();
    send_from_member(&mut fabric, 1, base_counter + 7, &two_digests);
    assert_eq!(dropped_count(&fabric, 0, "undecodable"), 4);
    // This sender has the gossip key, but is not a member and has not replied to a challenge.
    let unknown_actor = Actor { node: NodeId(77), boot: BootId::new(77) };
    send_as(&mut fabric, unknown_actor, 1, 1, &ticket_record(current_epoch, 9));
    assert_eq!(*ticket_set(&fabric, 0), *before);

    // A member may send many keys, but only a bounded number are kept.
    for fill_byte in 0..200u8 {
        send_from_member(
            &mut fabric,
            1,
            base_counter + 100 + u64::from(fill_byte),
            &ticket_record(current_epoch, fill_byte),
        );
    }
    fabric.run(SECOND);
    assert_eq!(
        ticket_set(&fabric, 0)
            .secrets
            .iter()
            .filter(|secret| secret.epoch == current_epoch)
            .count(),
        32
    );
    // Every node that gets all of them keeps the same ones.
    fabric.kill(1);
    fabric.start(1);
    fabric.run_until("all nodes have the same keys", 60 * SECOND, all_have_same_keys);
    fabric.run_until("all nodes use the same key", 15 * SECOND, all_use_same_key);
}

/// With real nodes, one node decrypts another's ticket even after the issuer dies, and no key is
/// written to disk.
#[test]
fn ticket_decrypts_on_other_node_and_keys_stay_off_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = Vec::new();
    for name in ["n1", "n2", "n3"] {
        let seed = nodes.first().map(|first| Endpoint::from(first.cluster.address().0));
        let mut plan = plan(name, "127.0.0.1:0", seed.as_slice());
        plan.keys = Some(Keys { file: None, keyring: test_keyring(&[1]) });
        plan.state_dir = Some(dir.path().join(name));
        nodes.push(start(plan, no_dns()));
    }
    let elapsed = block_until("all nodes use the same key", || {
        let active_keys: Vec<_> = nodes.iter().map(|node| node.tickets.current().sealing).collect();
        active_keys[0].is_some() && active_keys.iter().all(|id| *id == active_keys[0])
    });
    println!("all nodes used the same key after {elapsed:?}");
    block_until("states are written", || {
        nodes.iter().all(|node| node.cluster.metrics().state_writes.0 > 0)
    });
    let ticket = nodes[0].tickets.ticketer(b"web").encrypt(b"a session").unwrap();
    let secrets = nodes[0].tickets.current().secrets.clone();
    drop(nodes.remove(0));
    for node in &nodes {
        let decrypted = node.tickets.ticketer(b"web").decrypt(&ticket);
        assert_eq!(decrypted.as_deref(), Some(&b"a session"[..]));
        assert_eq!(node.tickets.ticketer(b"other").decrypt(&ticket), None);
    }
    drop(nodes);
    let mut files = 0;
    for name in ["n1", "n2", "n3"] {
        for file in std::fs::read_dir(dir.path().join(name)).unwrap() {
            let bytes = std::fs::read(file.unwrap().path()).unwrap();
            files += usize::from(!bytes.is_empty());
            let text = String::from_utf8_lossy(&bytes).replace([' ', '\n'], "");
            for secret in &secrets {
                let hex = tidegate_base::common::hex(&secret.secret);
                let list = format!("{:?}", secret.secret).replace(' ', "");
                let list = list.trim_matches(['[', ']']);
                let raw = bytes.windows(32).any(|part| part == secret.secret);
                assert!(!raw && !text.contains(&hex) && !text.contains(list), "{name}: a secret");
            }
        }
    }
    assert!(files >= 3, "the state files are missing");
}

#[test]
#[ignore = "slow without optimization"]
fn idle_key_gossip_is_cheap() {
    for nodes in [3, 10] {
        let mut fabric = cluster(180, LAN, nodes);
        fabric.ticket_lifetime = TICKET_LIFETIME;
        fabric.run(60 * SECOND);
        let before = ticket_bytes_sent(&fabric);
        fabric.run(200 * SECOND);
        let rate = (ticket_bytes_sent(&fabric) - before) as f64 / 200.0 / nodes as f64;
        println!("{nodes} nodes: {rate:.1} bytes about secrets a second and node");
        assert!(rate > 0.5 && rate < 5.0, "{rate}");
    }
}
