//! The overview's rows for cluster members, with their readiness and configuration drift.

use std::cmp::Reverse;
use std::collections::HashMap;

use super::{LocalViews, ReportResponse};
use crate::api_types::Member;
use crate::humanize::natural_order;
use crate::overview::NodeRow;
use crate::overview::summary::DRAINING_REASON;

/// Builds a dashboard row for each cluster member. A node drifts if its configuration differs from
/// that of most nodes with its version. `now` is in Unix seconds.
pub(super) fn node_rows(
    views: &LocalViews,
    responses: &[ReportResponse],
    now: f64,
) -> Vec<NodeRow> {
    let responses: HashMap<&str, &ReportResponse> =
        responses.iter().map(|response| (response.node.as_str(), response)).collect();
    let status = &views.status;
    // A standalone node has no member list, so synthesize its entry.
    let standalone = Member {
        name: status.node.clone(),
        address: String::new(),
        state: "alive".to_owned(),
        own: true,
        config_digest: status.config.digest.clone(),
        version: status.version.clone(),
        since_s: status.uptime_s,
        maintenance: status.maintenance,
        ..Member::default()
    };
    let members = match &views.members.members[..] {
        [] => std::slice::from_ref(&standalone),
        members => members,
    };
    let mut members: Vec<&Member> = members.iter().collect();
    members.sort_by(|left, right| natural_order(&left.name, &right.name));
    let majorities = majorities(&members);
    let loaded_at =
        |member: &Member| responses.get(member.name.as_str())?.report.as_ref().ok()?.config_since;
    // Use the earliest load time, because other nodes may have restarted since.
    let earliest_load = |majority: &Member| {
        let equal = members.iter().filter(|member| member.config_digest == majority.config_digest);
        equal.filter_map(|member| loaded_at(member)).reduce(f64::min)
    };
    let mut rows = Vec::with_capacity(members.len());
    for &member in &members {
        let is_gone = ["failed", "left"].contains(&member.state.as_str());
        let response = responses.get(member.name.as_str());
        let report = response.and_then(|response| response.report.as_ref().ok());
        let query_error = match response {
            _ if is_gone => None,
            Some(response) => response.report.as_ref().err().map(String::as_str),
            None => Some("has not responded yet"),
        };
        let not_ready =
            report.map(|report| report.not_ready.join(", ")).filter(|reason| !reason.is_empty());
        let majority = majorities.get(member.version.as_str()).copied();
        let drifts_from = majority.filter(|majority| member.drifts_from(majority));
        let drift_since = if let (Some(majority), Some(since)) = (drifts_from, loaded_at(member)) {
            // The drift began when the later of the two configurations was loaded.
            Some(earliest_load(majority).unwrap_or(since).max(since).round())
        } else {
            None
        };
        rows.push(NodeRow {
            name: member.name.clone(),
            address: member.address.clone(),
            own: member.own,
            state: member.state.clone(),
            since: (now - member.since_s).round(),
            since_s: member.since_s,
            // A node that does not respond to this query may still be serving traffic.
            ready: !is_gone && !member.maintenance && not_ready.is_none(),
            maintenance: member.maintenance,
            is_draining: report.is_some_and(|report| {
                report.not_ready.iter().any(|reason| reason == DRAINING_REASON)
            }),
            why: not_ready.or_else(|| query_error.map(str::to_owned)),
            connections: report.map(|report| report.connections),
            round_trip_ms: member.round_trip_ms,
            config: member.config_digest.clone(),
            drift: drifts_from.is_some(),
            drift_since,
            shared_config: report.and_then(|report| report.shared_config.clone()),
            floating_ips: report.map(|report| report.floating_ips.clone()).unwrap_or_default(),
            version: member.version.clone(),
            ..NodeRow::default()
        });
    }
    rows
}

/// For each version, the first member with the digest that most of its active members have. Ties go
/// to the first member, so that all nodes flag the same members as drifting.
fn majorities<'a>(members: &[&'a Member]) -> HashMap<&'a str, &'a Member> {
    let mut counts: HashMap<_, (usize, Reverse<usize>)> = HashMap::new();
    for (index, member) in members.iter().enumerate() {
        if ["alive", "suspect"].contains(&&*member.state) && !member.config_digest.is_empty() {
            let key = (&member.version, &member.config_digest);
            counts.entry(key).or_insert((0, Reverse(index))).0 += 1;
        }
    }
    let mut ranks = Vec::from_iter(counts.into_values());
    ranks.sort_unstable();
    // The highest rank of each version is inserted last, and replaces the others.
    let ranked = ranks.into_iter().map(|(_, Reverse(index))| members[index]);
    ranked.map(|member| (member.version.as_str(), member)).collect()
}
