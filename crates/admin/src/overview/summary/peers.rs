//! The problems that peers see and the queried node does not. Each node has its own view of a
//! backend: a loopback address is a different server on every host, and a firewall can block one
//! node.

use std::collections::{BTreeMap, HashSet};

use super::Listing;
use super::backends::{self, Pools, has_failed, is_usable};
use super::merging::{Sighting, group_sightings, merge_sightings};
use crate::overview::{BackendRow, NodeReport, Overview};
use crate::problems::Problem;

/// Lists the backend problems that only peers have. They get the keys that the peers themselves
/// would use, so that it does not matter which node sends the webhook messages. `known` has the
/// backend problems of the queried node.
pub(super) fn backend_problems(
    overview: &Overview,
    groups: &[&BTreeMap<String, u32>],
    peers: &[&(String, &NodeReport)],
    known: &[Problem],
    listing: Listing,
) -> Vec<Problem> {
    let local = backends::by_pool(&overview.backends);
    let mut found = Vec::new();
    for (node, report) in peers {
        let rows = peer_view(&local, report);
        found.extend(backends::problems(&rows, groups, listing).into_iter().map(|one| (node, one)));
    }
    if listing == Listing::Itemized {
        let keys: HashSet<&String> = known.iter().map(|problem| &problem.key).collect();
        found.retain(|(_, problem)| !keys.contains(&problem.key));
    }
    merge(found.iter().map(|(node, problem)| Sighting { node, problem }))
}

/// Lists the ACME problems that only peers have. Certificates are replicated, so there are normally
/// none. `known` has the ACME problems of the queried node.
pub(super) fn acme_problems(peers: &[&(String, &NodeReport)], known: &[Problem]) -> Vec<Problem> {
    let sightings = peers.iter().flat_map(|(node, report)| {
        report.acme.iter().map(move |problem| Sighting { node, problem })
    });
    merge(sightings.filter(|seen| known.iter().all(|problem| problem.code != seen.problem.code)))
}

fn merge<'a>(sightings: impl Iterator<Item = Sighting<'a>>) -> Vec<Problem> {
    let groups = group_sightings(sightings, Listing::Condensed);
    let problems = groups
        .iter()
        .map(|group| Problem { only_on: Some(group[0].node.to_owned()), ..merge_sightings(group) });
    problems.collect()
}

/// The backends of the pools that are in a worse state on the peer than on the queried node. Each
/// other usable pool has one row, because it can stand in for a failed pool.
fn peer_view(local: &Pools<'_>, report: &NodeReport) -> Vec<BackendRow> {
    let mut pools: BTreeMap<&str, Vec<BackendRow>> = BTreeMap::new();
    for down in &report.down {
        let row = row(&down.rule, &down.address, "down", &down.why);
        pools.entry(&down.rule).or_default().push(row);
    }
    for ejected in &report.ejected {
        let row = row(&ejected.rule, &ejected.address, "ejected", &ejected.reason);
        pools.entry(&ejected.rule).or_default().push(row);
    }
    // A pool has a usable backend unless the peer lists it among its outages.
    for (pool, rows) in &mut pools {
        rows.push(usable_row(pool));
    }
    for outage in report.outages.chunk_by(|left, right| left.rule == right.rule) {
        let rows = outage.iter().map(|one| row(&one.rule, &one.address, &one.state, &one.why));
        pools.insert(&outage[0].rule, rows.collect());
    }
    pools.retain(|pool, rows| {
        local.get(pool).is_none_or(|members| !members[0].idle && is_worse(rows, members))
    });
    if pools.is_empty() {
        return Vec::new();
    }
    for (&pool, members) in local {
        if members.iter().any(|member| is_usable(member)) {
            pools.entry(pool).or_insert_with(|| vec![usable_row(pool)]);
        }
    }
    pools.into_values().flatten().collect()
}

/// Whether the peer has an outage of the pool, or a failed backend in it, that the queried node lacks.
fn is_worse(peer_rows: &[BackendRow], members: &[&BackendRow]) -> bool {
    if !peer_rows.iter().any(is_usable) && members.iter().any(|member| is_usable(member)) {
        return true;
    }
    // A drain reaches all nodes, even if the peer's report is older.
    let known = members.iter().filter(|member| has_failed(member) || member.state == "drain");
    let known: HashSet<&String> = known.map(|member| &member.address).collect();
    peer_rows.iter().any(|row| has_failed(row) && !known.contains(&row.address))
}

fn row(pool: &str, address: &str, state: &str, why: &str) -> BackendRow {
    BackendRow {
        rule: pool.to_owned(),
        address: address.to_owned(),
        state: state.to_owned(),
        why: (!why.is_empty()).then(|| why.to_owned()),
        check: why.to_owned(),
        ..BackendRow::default()
    }
}

/// Stands for the usable backends of `pool`, which a peer does not list.
fn usable_row(pool: &str) -> BackendRow {
    BackendRow { weight: 1, ..row(pool, "", "up", "") }
}
