//! Overrides on the simulated fabric. They take effect everywhere within a second despite bad
//! links, persist across restarts, and resolve conflicts to one winner.

use std::time::Duration;

use tidegate::base::RuleName;
use tidegate::cluster::machine::Input;
use tidegate::cluster::overrides::{BackendRef, MOST_BACKENDS, OverrideKey, OverrideValue};
use tidegate::cluster::wire::Kind;

use crate::fabric::{BAD, Disk, EPOCH_MS, Fabric, LAN};

const SECOND: Duration = Duration::from_secs(1);
pub(crate) const BAN: OverrideValue = OverrideValue::Ban { cut: false };

pub(crate) fn client(at: u32) -> OverrideKey {
    OverrideKey::Client(std::net::IpAddr::from(at.to_be_bytes()).into())
}

/// Issues an override on `node`.
pub(crate) fn issue(
    fabric: &mut Fabric,
    node: usize,
    key: &OverrideKey,
    order: OverrideValue,
    length: Option<Duration>,
) {
    let gone = (fabric.now - fabric.began).as_millis() as u64;
    let overrides = fabric.hosts[node].overrides.clone();
    overrides.issue(fabric.now, EPOCH_MS + gone, &[(key.clone(), order)], length).unwrap();
    fabric.input(node, Input::Urgent);
}

/// Whether an override is in force on `node`.
pub(crate) fn holds(fabric: &Fabric, node: usize, key: &OverrideKey) -> bool {
    fabric.hosts[node].overrides.active(fabric.now, key).is_some()
}

pub(crate) fn everywhere(fabric: &Fabric, key: &OverrideKey) -> bool {
    fabric.living().iter().all(|node| holds(fabric, *node, key))
}

fn nowhere(fabric: &Fabric, key: &OverrideKey) -> bool {
    fabric.living().iter().all(|node| !holds(fabric, *node, key))
}

pub(crate) fn one_mind(fabric: &Fabric) -> bool {
    let living = fabric.living();
    let first = fabric.hosts[living[0]].overrides.digest();
    living.iter().all(|node| fabric.hosts[*node].overrides.digest() == first)
}

#[test]
fn an_override_holds_everywhere_within_a_second() {
    for (links, name) in [(LAN, "no loss"), (BAD, "5 % loss")] {
        for nodes in [3, 10, 100] {
            let mut fabric = Fabric::cluster(30, links, nodes);
            let mut worst = Duration::ZERO;
            for round in 0..(if nodes == 100 { 4 } else { 50 }) {
                fabric.run(Duration::from_millis(700));
                let key = client(round);
                issue(&mut fabric, round as usize % nodes, &key, BAN, None);
                let took = fabric.until("the ban is everywhere", SECOND, |f| everywhere(f, &key));
                let other = (round as usize + 1) % nodes;
                issue(&mut fabric, other, &key, OverrideValue::Lifted, None);
                let back = fabric.until("it is lifted", SECOND, |f| nowhere(f, &key));
                worst = worst.max(took).max(back);
            }
            println!("{nodes} nodes, {name}: everywhere after {worst:?} at the latest");
        }
    }
}

#[test]
fn a_ban_ends_everywhere_by_itself() {
    let mut fabric = Fabric::cluster(31, BAD, 3);
    issue(&mut fabric, 0, &client(1), BAN, Some(10 * SECOND));
    fabric.until("it is everywhere", SECOND, |f| everywhere(f, &client(1)));
    fabric.run(8 * SECOND);
    assert!(everywhere(&fabric, &client(1)));
    fabric.until("it is over", 3 * SECOND, |f| nowhere(f, &client(1)));
}

#[test]
fn a_node_that_was_cut_off_gets_the_overrides_made_meanwhile_and_sends_its_own() {
    for nodes in [3, 10, 100] {
        let mut fabric = Fabric::cluster(32, BAD, nodes);
        issue(&mut fabric, 0, &client(1), BAN, None);
        fabric.until("it is everywhere", SECOND, |f| everywhere(f, &client(1)));
        let all: Vec<usize> = (0..nodes).collect();
        let (one, other) = all.split_at(nodes / 3);
        fabric.split(one, other);
        fabric.run(20 * SECOND);
        // Contradictory overrides on both sides, the later one on the smaller side.
        issue(&mut fabric, nodes - 1, &client(1), BAN, Some(3600 * SECOND));
        issue(&mut fabric, nodes - 1, &client(2), BAN, None);
        fabric.run(SECOND);
        issue(&mut fabric, 0, &client(1), OverrideValue::Lifted, None);
        fabric.run(SECOND);
        assert!(holds(&fabric, nodes - 1, &client(1)) && !holds(&fabric, 0, &client(1)));
        fabric.heal();
        fabric.until("they see each other", 30 * SECOND, Fabric::one_view);
        let took = fabric.until("all hold the same", 2 * SECOND, |fabric| {
            one_mind(fabric) && nowhere(fabric, &client(1)) && everywhere(fabric, &client(2))
        });
        println!("{nodes} nodes: of one mind {took:?} after the heal was seen");
    }
}

#[test]
fn a_restarted_node_has_all_overrides_before_its_cluster_counts_as_answered() {
    let mut fabric = Fabric::cluster(33, LAN, 3);
    for at in 0..500 {
        issue(&mut fabric, 0, &client(at), BAN, None);
    }
    fabric.until("they are everywhere", SECOND, |f| everywhere(f, &client(499)) && one_mind(f));
    for node in [1, 2, 0] {
        fabric.kill(node);
        fabric.run(5 * SECOND);
        fabric.start(node);
        assert!(!holds(&fabric, node, &client(0)));
        let took = fabric
            .until("its cluster answered", 3 * SECOND, |fabric| fabric.machine(node).answered());
        println!("answered after {took:?}");
        assert!((0..500).all(|at| holds(&fabric, node, &client(at))));
    }
}

#[test]
fn all_nodes_restart_at_once_and_their_disks_keep_the_overrides() {
    let mut fabric = Fabric::new(34, LAN);
    for node in 0..3 {
        fabric.host();
        // It is enough for one of the three nodes to have a disk.
        fabric.hosts[node].disk = (node == 1).then(Disk::default);
    }
    (0..3).for_each(|node| fabric.start(node));
    fabric.until("one view", 5 * SECOND, Fabric::one_view);
    issue(&mut fabric, 0, &client(1), BAN, None);
    issue(&mut fabric, 2, &client(2), BAN, Some(3600 * SECOND));
    issue(&mut fabric, 2, &client(3), BAN, None);
    fabric.run(SECOND);
    issue(&mut fabric, 2, &client(3), OverrideValue::Lifted, None);
    fabric.run(SECOND);
    (0..3).for_each(|node| fabric.kill(node));
    fabric.run(10 * SECOND);
    (0..3).for_each(|node| fabric.start(node));
    fabric.until("one view again", 5 * SECOND, Fabric::one_view);
    fabric.until("the overrides are back", 2 * SECOND, |fabric| {
        everywhere(fabric, &client(1)) && everywhere(fabric, &client(2))
    });
    assert!(nowhere(&fabric, &client(3)), "a lifted ban came back to life");
}

#[test]
fn a_full_table_of_bans_reaches_a_new_node_and_costs_no_more_than_it_may() {
    let mut fabric = Fabric::cluster(35, LAN, 2);
    const MANY: u32 = 20_000;
    let orders: Vec<_> = (0..MANY).map(|at| (client(at), BAN)).collect();
    let overrides = fabric.hosts[0].overrides.clone();
    overrides.issue(fabric.now, EPOCH_MS, &orders, None).unwrap();
    fabric.input(0, Input::Urgent);
    let took = fabric.until("both have them", 30 * SECOND, one_mind);
    println!("{MANY} bans told to one peer in {took:?}");
    let late = fabric.host();
    fabric.start(late);
    let took = fabric.until("the new node has them", 30 * SECOND, |fabric| {
        fabric.machine(late).alive() == 3 && one_mind(fabric)
    });
    println!("and to a new node in {took:?}");
    assert_eq!(fabric.hosts[late].overrides.digest().count, MANY);
    // Once all agree, only digests are sent.
    fabric.run(3 * SECOND);
    let before: u64 = sent(&fabric);
    fabric.run(10 * SECOND);
    let per_second = (sent(&fabric) - before) / 10 / 3;
    println!("{per_second} bytes a second and node about overrides at rest");
    assert!(per_second < 60);
}

fn sent(fabric: &Fabric) -> u64 {
    let of = |node: &usize| fabric.machine(*node).traffic().sent_of(Kind::Overrides).1;
    fabric.living().iter().map(of).sum()
}

/// A node that cannot store a peer's overrides, because it is full or older, must not keep
/// requesting them.
#[test]
fn nodes_that_cannot_agree_do_not_flood_each_other() {
    let mut fabric = Fabric::cluster(36, LAN, 2);
    fabric.split(&[0], &[1]);
    // Each side fills its table with different overrides.
    for node in [0, 1u8] {
        let drain = |at: usize| {
            let backend = format!("10.{node}.{}.{}:80", at / 256, at % 256).parse().unwrap();
            OverrideKey::Drain(BackendRef { rule: RuleName::from("web"), backend })
        };
        let orders: Vec<_> = (0..MOST_BACKENDS)
            .map(|at| (drain(at), OverrideValue::Drain { fingerprint: 1, cut: false }))
            .collect();
        let overrides = fabric.hosts[usize::from(node)].overrides.clone();
        overrides.issue(fabric.now, EPOCH_MS, &orders, None).unwrap();
    }
    fabric.run(20 * SECOND);
    fabric.heal();
    fabric.until("they see each other", 30 * SECOND, Fabric::one_view);
    fabric.run(180 * SECOND);
    assert!(!one_mind(&fabric));
    let before = sent(&fabric);
    fabric.run(600 * SECOND);
    let per_second = (sent(&fabric) - before) / 600 / 2;
    println!("{per_second} bytes a second and node");
    assert!(per_second < 300);
    // A ban still propagates, because there is room for more bans.
    issue(&mut fabric, 0, &client(1), BAN, None);
    fabric.until("the ban is everywhere", SECOND, |f| everywhere(f, &client(1)));
}
