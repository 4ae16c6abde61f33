//! Checks how well the cluster would survive the loss of an availability zone.

use std::collections::BTreeMap;

use tidegate_admin::api_types::Member;
use tidegate_admin::humanize;
use tidegate_cluster::limits::zones::unprotected_share;

use super::{CheckResult, Facts, Finding};

pub(super) fn check(facts: &Facts) -> CheckResult {
    let node = facts.node.as_ref().map_err(Clone::clone)?;
    Ok(findings(&node.members.members))
}

fn findings(members: &[Member]) -> Vec<Finding> {
    let is_running = |member: &&Member| member.state == "alive" || member.state == "suspect";
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    let mut zoneless = Vec::new();
    for member in members.iter().filter(is_running) {
        match &member.zone {
            Some(zone) => *zones.entry(zone).or_default() += 1,
            None => zoneless.push(member.name.as_str()),
        }
    }
    let Some((&largest, &size)) = zones.iter().max_by_key(|(_, size)| **size) else {
        return Vec::new();
    };
    let sizes: Vec<usize> = zones.values().copied().chain(zoneless.iter().map(|_| 1)).collect();
    let nodes: usize = sizes.iter().sum();
    let mut findings = Vec::new();
    if !zoneless.is_empty() {
        findings.push(finding(
            format!("`cluster.zone` is not set on {}", humanize::short_list(zoneless)),
            "a zone on every node",
            "a node without a zone can store the backup of a key whose owner is in the same zone",
        ));
    }
    // A cluster within one zone is deliberate.
    let unprotected = if zones.len() > 1 { unprotected_share(&sizes) } else { 0.0 };
    if unprotected > 0.0 {
        findings.push(finding(
            format!(
                "about {:.0}% of the rate limit keys have both copies in zone {largest}, which has \
                 {size} of {nodes} nodes",
                (100.0 * unprotected).max(1.0)
            ),
            "more nodes in the other zones",
            "the loss of that zone can reset the usage of those keys",
        ));
    }
    if zones.len() >= 3 && 2 * size > nodes {
        findings.push(finding(
            format!("zone {largest} has a majority of {size} of {nodes} nodes"),
            "at most half of the nodes in each zone",
            "after the loss of that zone, the other nodes have no majority, which `tidegate apply` \
             needs",
        ));
    }
    findings
}

fn finding(measured: String, needed: &str, why: &str) -> Finding {
    Finding {
        measured,
        needed: needed.to_owned(),
        why: why.to_owned(),
        command: "tidegate members".to_owned(),
        ..Finding::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is the zone of one node. `-` stands for none, and `x` for a failed node.
    fn measured(zones: &str) -> Vec<String> {
        let member = |(index, zone): (usize, char)| Member {
            name: format!("n{index}"),
            state: if zone == 'x' { "failed" } else { "alive" }.to_owned(),
            zone: zone.is_alphabetic().then(|| zone.to_string()),
            ..Member::default()
        };
        let members: Vec<Member> = zones.chars().enumerate().map(member).collect();
        findings(&members).into_iter().map(|finding| finding.measured).collect()
    }

    #[test]
    fn accepts_even_zones_and_clusters_without_zones() {
        for zones in ["---", "aaa", "abc", "aab", "aaab", "aabc", "aaabbc", "aabx"] {
            assert_eq!(measured(zones), [""; 0], "{zones}");
        }
    }

    #[test]
    fn reports_majority_only_with_three_zones() {
        assert_eq!(measured("aaabc"), ["zone a has a majority of 3 of 5 nodes"]);
        assert_eq!(measured("aaabb"), [""; 0]);
    }

    #[test]
    fn reports_unprotected_keys() {
        let expected = "about 20% of the rate limit keys have both copies in zone a, which has 4 \
                        of 5 nodes";
        assert_eq!(measured("aaaab"), [expected]);
        assert_eq!(measured("ab-"), ["`cluster.zone` is not set on n2"]);
    }
}
