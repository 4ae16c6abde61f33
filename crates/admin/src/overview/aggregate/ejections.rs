//! Shows the ejections of other nodes. With a floating IP, the queried node may have no traffic.

use std::collections::{HashMap, HashSet};

use crate::overview::{BackendRow, NodeReport};

/// Marks the backends that are up on the queried node, but ejected on another. `now` is in Unix seconds.
pub(super) fn mark_ejected(rows: &mut [BackendRow], reports: &[(String, &NodeReport)], now: f64) {
    let mut ejections = HashMap::new();
    for (node, report) in reports {
        for ejected in &report.ejected {
            let key = (ejected.rule.clone(), ejected.address.clone());
            ejections.entry(key).or_insert((node, ejected));
        }
    }
    if ejections.is_empty() {
        return;
    }
    let ejection_of = |row: &BackendRow| ejections.get(&(row.rule.clone(), row.address.clone()));
    // Nodes that have ejected different backends must not add up to an outage.
    let served_pools: HashSet<String> = rows
        .iter()
        .filter(|row| row.state == "up" && row.weight > 0 && ejection_of(row).is_none())
        .map(|row| row.rule.clone())
        .collect();
    for row in rows.iter_mut().filter(|row| row.state == "up") {
        let Some((node, ejected)) = ejection_of(row) else { continue };
        row.why = Some(format!("{} (on {node})", ejected.reason));
        if served_pools.contains(&row.rule) {
            row.state = "ejected".to_owned();
            row.since = Some((now - ejected.since_s).round());
            row.since_s = Some(ejected.since_s);
        }
    }
}
