//! Periodically compares `cluster.peers` and the register with the member list.

use std::collections::HashSet;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidegate_cluster::{Cluster, MemberState};
use tokio::sync::watch;
use tokio::time::timeout;

use super::Attendance;
use super::roll::{Entry, Roll, individual_addresses};
use super::size::MIN_ROLL_CALLS;
use crate::peers::seeds::Seeds;
use crate::replicated::Replicated as _;
use crate::state::ByAddress;

const INTERVAL: Duration = Duration::from_secs(1);

/// Updates the list of absent peers every second, until the node is dropped.
pub(super) async fn run(attendance: Weak<Attendance>, mut lookups: watch::Receiver<Seeds>) {
    let (mut entries, mut roll, mut compared_inputs) = (Vec::new(), Roll::default(), None);
    loop {
        let Some(attendance) = attendance.upgrade() else { return };
        // Unlike gossip, this list follows reloads, so that removing a peer clears its alert.
        let plan = attendance.deps.node.config.plan();
        let peers = plan.cluster.as_ref().map(|plan| plan.peers.as_slice()).unwrap_or_default();
        let seeds = lookups.borrow_and_update().select(peers);
        drop(plan);
        let Some(seeds) = seeds else {
            drop(attendance);
            if let Ok(Err(_)) = timeout(INTERVAL, lookups.changed()).await {
                return;
            }
            continue;
        };
        entries = update_entries(&seeds, &entries);
        if let Some(cluster) = &attendance.deps.node.cluster {
            let inputs = Some((
                entries.clone(),
                ByAddress(cluster.members()),
                attendance.edits.load(Relaxed),
                attendance.deps.maintenance.records(),
                Vec::from_iter(cluster.absent_peers().iter().map(|peer| peer.address)),
            ));
            if inputs != compared_inputs || attendance.roll_calls.load(Relaxed) < MIN_ROLL_CALLS {
                compare(&attendance, cluster, &entries, &mut roll);
                compared_inputs = inputs;
            }
        }
        let ticks = attendance.deps.node.ticks;
        drop(attendance);
        ticks.sleep(INTERVAL).await;
    }
}

/// An entry whose lookup has failed keeps its `previous` addresses.
fn update_entries(seeds: &Seeds, previous: &[Entry]) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (peer, mut addresses) in seeds.entries() {
        let (text, is_resolved) = (peer.to_string(), !addresses.is_empty());
        if !is_resolved && let Some(entry) = previous.iter().find(|entry| entry.text == text) {
            addresses.clone_from(&entry.addresses);
        }
        entries.push(Entry { text, addresses, is_resolved });
    }
    entries
}

/// Updates `roll` from the member list, and publishes which nodes are absent. `entries` is
/// the resolved `cluster.peers`.
fn compare(attendance: &Attendance, cluster: &Cluster, entries: &[Entry], roll: &mut Roll) {
    let listed: HashSet<_> = entries.iter().flat_map(|entry| &entry.addresses).collect();
    roll.names.retain(|address, _| listed.contains(address));
    for (address, name) in attendance.deps.maintenance.nodes() {
        roll.names.entry(address).or_insert(name);
    }
    attendance.edit(|register| {
        register.follow_peers(&individual_addresses(entries));
        for member in cluster.members().iter().filter(|member| member.state == MemberState::Left) {
            register.mark_left(member.address.0);
        }
    });
    roll.read_register(&attendance.register());
    roll.awaited = cluster.absent_peers().iter().map(|peer| peer.address).collect();
    roll.running.clear();
    let mut failed = HashSet::new();
    for member in cluster.members().iter() {
        let (address, name) = (member.address.0, member.name.to_string());
        if member.is_local || member.state.is_active() {
            roll.running.insert(address, name);
            continue;
        }
        if member.state == MemberState::Failed {
            failed.extend([name.clone(), address.to_string()]);
        }
        roll.awaited.insert(address);
        roll.names.insert(address, name);
    }
    // A running member takes precedence over a predecessor at its address.
    roll.names.extend(roll.running.clone());

    let mut absent = roll.find_absent(entries, cluster.address().0);
    // Failed members have their own alert.
    absent.retain(|(address, name)| !failed.contains(name) && !failed.contains(address));
    attendance.update(absent);
}
