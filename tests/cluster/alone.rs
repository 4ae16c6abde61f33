//! A node that receives nothing from its peers reports this, with the cause where it can tell.

use std::time::Duration;

use tidegate::base::{Actor, BootId, NodeId};
use tidegate::cluster::machine::{Input, Setup};

use crate::fabric::{EPOCH_MS, Fabric, LAN};
use crate::support::ring;

const SECOND: Duration = Duration::from_secs(1);

/// A node's encryption keys and cluster label.
type Spoken = (&'static [u8], &'static str);

/// Two nodes that have each other as seeds.
fn pair(one: Spoken, other: Spoken) -> Fabric {
    let mut fabric = Fabric::new(1, LAN);
    fabric.keys = None;
    for (at, (keys, label)) in [one, other].into_iter().enumerate() {
        let host = fabric.host();
        fabric.hosts[host].seeds = vec![([10, 0, 0, 2 - at as u8], 9090).into()];
        let actor = Actor { node: NodeId(at as u64 + 1), boot: BootId::new(at as u64 + 1) };
        let setup = Setup {
            label: label.to_owned(),
            seeds: true,
            keys: (!keys.is_empty()).then(|| ring(keys)),
            unix_ms: EPOCH_MS,
            seed: at as u64,
            ..Setup::new(actor, fabric.hosts[host].name.as_str().into(), fabric.hosts[host].source)
        };
        fabric.start_as(host, setup);
    }
    fabric
}

#[test]
fn a_sender_that_is_not_accepted_is_named_with_the_cause() {
    let cases: [(Spoken, Spoken, &str); 5] = [
        ((&[1], "a"), (&[2], "a"), "with a key that is not in this node's `cluster.keys_file`"),
        ((&[1], "a"), (&[1], "b"), "`cluster.keys_file` or `cluster.label` differs"),
        ((&[1], "a"), (&[], "a"), "is not encrypted"),
        ((&[], "a"), (&[1], "a"), "this node has no `cluster.keys_file`"),
        ((&[], "a"), (&[], "b"), "a `cluster.label` other than `a`"),
    ];
    for (one, other, seen) in cases {
        let mut fabric = pair(one, other);
        fabric.run(9 * SECOND);
        assert_eq!(fabric.machine(0).alone(), None, "they may still find each other");
        fabric.run(2 * SECOND);
        let fault = fabric.machine(0).alone().unwrap_or_default();
        assert!(
            fault.contains(seen) && fault.contains("10.0.0.2:9090"),
            "{one:?} {other:?}: {fault}"
        );
        assert!(fabric.machine(0).metrics().alone);
    }
}

#[test]
fn a_node_that_receives_nothing_reports_that() {
    let mut fabric = Fabric::cluster(2, LAN, 2);
    fabric.run(20 * SECOND);
    assert_eq!(fabric.machine(0).alone(), None);
    let deaf = fabric.host();
    fabric.cut(0, deaf);
    fabric.start(deaf);
    fabric.run(11 * SECOND);
    let fault = fabric.machine(deaf).alone().unwrap_or_default();
    assert!(
        fault.contains("no gossip received from 10.0.0.1:9090") && fault.contains("firewall"),
        "{fault}"
    );
    fabric.heal();
    fabric.until("it is let in", 3 * SECOND, Fabric::one_view);
    assert_eq!(fabric.machine(deaf).alone(), None);
}

#[test]
fn a_node_whose_only_seed_is_itself_is_not_missing_anybody() {
    let mut fabric = Fabric::new(3, LAN);
    let first = fabric.host();
    // Debian maps the host's own name to this address in `/etc/hosts`.
    fabric.hosts[first].seeds.push(([127, 0, 1, 1], 9090).into());
    fabric.start(first);
    fabric.run(100 * SECOND);
    assert_eq!(fabric.machine(first).alone(), None);
    fabric.input(first, Input::Unresolved(vec!["`b.test` does not resolve".to_owned()]));
    assert_eq!(fabric.machine(first).alone().as_deref(), Some("`b.test` does not resolve"));
}
