//! Puts hosts into maintenance, and replaces them with `invite` and `join`.

use serde_json::Value;

use super::retry;
use super::sample::{items, text};
use crate::faults::clients::admin_view;
use crate::faults::history::Span;
use crate::faults::operator::Operator;
use crate::faults::testbed::{Testbed, bind_ip};

/// The command fails if no other node is ready.
pub(in crate::faults) fn start_maintenance(bed: &Testbed, node: usize) {
    if cli(bed, node, "maintenance on").is_some() {
        let period = Span { start: bed.now(), end: f64::INFINITY };
        bed.history.lock().lifecycle.maintenance.push((node, period));
    }
}

pub(in crate::faults) fn end_maintenance(bed: &Testbed, node: usize) {
    for (other, period) in &mut bed.history.lock().lifecycle.maintenance {
        if *other == node {
            period.end = period.end.min(bed.now());
        }
    }
    retry(bed, || cli(bed, node, "maintenance off").is_some());
}

pub(super) fn rehearse_maintenance(bed: &Testbed) {
    for line in ["maintenance on", "maintenance off"] {
        retry(bed, || cli(bed, 0, line).is_some());
    }
}

/// Tells the first peer that accepts the command to forget a stopped node. If no peer does, the
/// node's successor replaces it.
pub(in crate::faults) fn forget(bed: &Testbed, node: usize) {
    let line = format!("forget {}", bed.name(node));
    peers(bed, node).find_map(|peer| cli(bed, peer, &line));
}

/// Turns the host of a stopped node into a new host, which joins under a new name.
pub(in crate::faults) fn join(bed: &Testbed, node: usize) {
    let (machine, old_name) = (&bed.machines[node], bed.name(node));
    let name = format!("n{node}-{:.0}", bed.now());
    let ip = bind_ip(bed.gossip_network, node);
    machine.reinstall();
    let join_through = |peer| {
        // A new node replaces only a node that has already failed.
        if !has_lost(bed, peer, &old_name) {
            return false;
        }
        let Some(output) = cli(bed, peer, "invite --json") else { return false };
        let invitation: Value = serde_json::from_str(&output).unwrap();
        let (address, token) = (text(&invitation["address"]), text(&invitation["token"]));
        let options = format!("--node-name {name} --bind {ip}:9090 --zone z{}", node % 2);
        let result = machine.set_up(&format!("join {address} {token} {options}"));
        bed.note(bed.now(), format!("n{node} $ join {address} {options}: {result:?}"));
        result.is_ok()
    };
    retry(bed, || peers(bed, node).any(join_through));
    machine.edit_config(|config| {
        config["workers"] = 1.into();
        config["cluster"]["state_dir"] = "disk/state".into();
        config["cluster"]["cache_addr"] = format!("{ip}:9091").into();
    });
    bed.history.lock().lifecycle.names[node] = name;
    machine.start();
}

/// Whether `peer` is running, and no longer takes the node `name` to be running.
fn has_lost(bed: &Testbed, peer: usize, name: &str) -> bool {
    let members = bed.machines[peer].host.run_inside(|| admin_view("members"));
    let is_running = |member: &Value| {
        member["name"] == name && (member["state"] == "alive" || member["state"] == "suspect")
    };
    members.is_some_and(|members| !items(&members["members"]).any(is_running))
}

fn peers(bed: &Testbed, node: usize) -> impl Iterator<Item = usize> {
    (0..bed.machines.len()).filter(move |peer| *peer != node)
}

/// Runs a command that does not depend on the round.
fn cli(bed: &Testbed, node: usize, line: &str) -> Option<String> {
    bed.machines[node].host.run_inside(|| Operator { bed, node, round: 0 }.output(line))
}
