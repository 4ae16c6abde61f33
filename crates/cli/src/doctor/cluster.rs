//! Checks of the cluster, from the queried node's point of view.

use tidegate_admin::api_types::{AbsentPeerLink, PeerLink};
use tidegate_admin::humanize;

use super::{CheckResult, Facts, Finding, NodeViews, shell_quote};

/// Maximum clock skew. Beyond it, logs and ban times are hard to compare.
const MAX_CLOCK_SKEW_MS: u64 = 1000;

/// Reports gossip problems from the node's status: a failed join, no messages from peers, a
/// duplicate node ID or a rejected key file.
pub(super) fn check_gossip(facts: &Facts) -> CheckResult {
    let status = &facts.node.as_ref().map_err(Clone::clone)?.status;
    let Some(gossip) = &status.gossip else { return Ok(Vec::new()) };
    // A node that cannot join is alone as a consequence, so report only the cause.
    let alone = if gossip.fault.is_none() { gossip.alone.as_ref() } else { None };
    let alone_effect = "the node does not share limits, bans or health status with its peers";
    let problems = [
        (gossip.fault.as_ref(), "the node cannot join the cluster", alone_effect),
        (alone, "the node receives no messages from its peers", alone_effect),
        (
            gossip.cloned.as_ref(),
            "another process uses the same node ID",
            "peers see the two processes as one node that keeps restarting",
        ),
        (
            gossip.keys_fault.as_ref(),
            "the key file was rejected",
            "the previous keys stay in use until the node restarts",
        ),
    ];
    let mut findings = Vec::new();
    for (cause, problem, effect) in problems {
        let Some(cause) = cause else { continue };
        findings.push(Finding {
            measured: format!("{problem}: {cause}"),
            needed: "working gossip with all peers".to_owned(),
            why: effect.to_owned(),
            command: "tidegate status".to_owned(),
            ..Finding::default()
        });
    }
    Ok(findings)
}

/// Reports failed members, configured peers that have not joined, and duplicate node names.
pub(super) fn check_members(facts: &Facts) -> CheckResult {
    let node = facts.node.as_ref().map_err(Clone::clone)?;
    let members = &node.members.members;
    let absent = node.peers.as_ref().map_or(&[][..], |links| &links.absent);
    let mut findings = Vec::new();
    for member in members.iter().filter(|member| member.state == "failed") {
        let summary = format!("{} at {} has failed", member.name, member.address);
        let link = absent.iter().find(|link| link.failed && link.address == member.address);
        findings.push(diagnose_absent_peer(&summary, &member.address, link, node));
    }
    // A seed hostname may resolve to more addresses than there are nodes. Report an address only if
    // it shows signs of life, its entry leads to no member, or this node has no peers.
    let alone = node.status.gossip.as_ref().is_some_and(|gossip| gossip.alone.is_some());
    let non_members = absent.iter().filter(|link| !link.failed);
    for link in non_members
        .filter(|link| alone || link.required || has_recent_datagrams(link) || link.fault.is_none())
    {
        let summary = format!("{} is listed in `cluster.peers` but is not a member", link.address);
        findings.push(diagnose_absent_peer(&summary, &link.address, Some(link), node));
    }
    // The node probes only failed members and the seeds that are not in its member list.
    for peer in node.members.absent.iter().filter(|peer| !peer.maintenance) {
        let is_former_member = peer.name != peer.address;
        if is_former_member && absent.iter().all(|link| link.address != peer.address) {
            findings.push(Finding {
                measured: format!("{} at {} is expected, but absent", peer.name, peer.address),
                needed: "all expected nodes".to_owned(),
                why: "the cluster has less redundancy. Start or replace the node, or run this \
                      command if it is gone for good"
                    .to_owned(),
                command: format!("tidegate forget {}", shell_quote(&peer.name)),
                ..Finding::default()
            });
        }
    }
    for member in members.iter().filter(|member| member.duplicate_name && !member.own) {
        findings.push(Finding {
            measured: format!(
                "{} uses the name {}, which another node also uses",
                member.address, member.name
            ),
            needed: "a unique `cluster.node_name`".to_owned(),
            why: "the logs, votes and metrics of the two nodes are indistinguishable".to_owned(),
            command: "tidegate members".to_owned(),
            ..Finding::default()
        });
    }
    Ok(findings)
}

/// Reports peers whose configuration digest differs from this node's.
pub(super) fn check_config_drift(facts: &Facts) -> CheckResult {
    let node = facts.node.as_ref().map_err(Clone::clone)?;
    let peers: Vec<_> = node.members.drifting_peers().map(|peer| peer.name.clone()).collect();
    if peers.is_empty() {
        return Ok(Vec::new());
    }
    Ok(vec![Finding {
        measured: format!(
            "the configuration differs between this node and {}",
            humanize::list(&peers)
        ),
        needed: "the same rules on every node".to_owned(),
        why: "responses depend on which node a client reaches. Run this command on each node and \
              compare the output. Then copy the rules, or use `cluster.shared_config`"
            .to_owned(),
        command: "tidegate config show --changed".to_owned(),
        ..Finding::default()
    }])
}

/// Reports node settings, such as `access_log`, that differ between this node and its peers.
pub(super) fn check_node_settings(facts: &Facts) -> CheckResult {
    let status = &facts.node.as_ref().map_err(Clone::clone)?.status;
    let differences = status.gossip.iter().flat_map(|gossip| &gossip.setting_differences);
    let finding = |difference: &String| Finding {
        measured: difference.clone(),
        needed: "the same setting on every node, unless the difference is deliberate".to_owned(),
        why:
            "each node reads this setting from its own file, and `tidegate apply` does not copy it"
                .to_owned(),
        command: "tidegate config show --changed".to_owned(),
        ..Finding::default()
    };
    Ok(differences.map(finding).collect())
}

/// Warns that each of two nodes chooses the active backend alone during a partition. A cluster of two
/// can be deliberate, so this is not a finding.
pub(super) fn split_writes_note(facts: &Facts) -> Option<String> {
    let status = &facts.node.as_ref().ok()?.status;
    let gossip = status.gossip.as_ref()?;
    let size = gossip.alive + gossip.failed + gossip.absent.len();
    if size != 2 || status.active_backends.is_empty() {
        return None;
    }
    Some(format!(
        "a partition between the two nodes can split the writes of {}, because each node then \
         chooses the active backend alone; add a third node",
        humanize::short_list(status.active_backends.keys().map(String::as_str))
    ))
}

/// Whether datagrams arrived recently. A partitioned node tries to rejoin at least every 10 s.
fn has_recent_datagrams(link: &AbsentPeerLink) -> bool {
    link.heard_s.is_some_and(|age_s| age_s < 15.0)
}

/// Diagnoses a peer that is not an active member. `link` has the probe results, if the test has
/// produced any.
fn diagnose_absent_peer(
    summary: &str,
    address: &str,
    link: Option<&AbsentPeerLink>,
    node: &NodeViews,
) -> Finding {
    let local = node.status.gossip.as_ref().map_or("", |gossip| &gossip.address);
    let (local, peer) = (split_host_port(local), split_host_port(address));
    let on_peer = |command: &str| format!("ssh {} {command}", shell_quote(peer.0));
    let firewall_hint = "the peer is running, so a firewall is the likely cause. This command allows the UDP \
         traffic";
    let status_command = on_peer("systemctl status tidegate");
    let has_join_error = node.status.gossip.as_ref().is_some_and(|gossip| gossip.fault.is_some());
    let impact = match link {
        Some(AbsentPeerLink { failed: false, .. }) => {
            "this node does not share limits, bans or health status with it"
        }
        _ => {
            "the other nodes take over its share, and it stays listed for three days or until `tidegate forget`"
        }
    };
    let (measured, needed, why, command) = match link {
        None => {
            let why = "If it is running, run `tidegate doctor` there to find out which direction is \
                 blocked";
            (String::new(), "", format!("{impact}. {why}"), status_command)
        }
        Some(AbsentPeerLink { rejected: Some(rejected), .. })
            if link.is_some_and(has_recent_datagrams) =>
        {
            (
                format!(": {rejected}"),
                "the same keys and label on all nodes",
                "the peer is running, but each node drops the other's messages".to_owned(),
                on_peer("tidegate status"),
            )
        }
        Some(AbsentPeerLink { hangs: true, .. }) => (
            ": its host accepts TCP connections, but the node does not respond".to_owned(),
            "",
            format!("its process is hung: {impact}"),
            on_peer("systemctl restart tidegate"),
        ),
        Some(link @ AbsentPeerLink { fault: Some(error), .. }) if has_recent_datagrams(link) => {
            let mut command = on_peer(&allow_command("tcp", local.0, peer.1));
            let mut needed = "TCP to the peer";
            // Only a join with shared configuration depends on TCP. Any other peer would be a
            // member if this node's datagrams reached it.
            if link.failed || node.status.shared_config.is_none() {
                command = format!("{command} && {}", on_peer(&allow_command("udp", local.0, peer.1)));
                needed = "TCP and UDP to the peer";
            }
            (
                format!(": its UDP datagrams arrive here, but TCP connections to it fail ({error})"),
                needed,
                "the peer is running, so a firewall is the likely cause. This command allows the \
                 traffic, unless `cluster.sync_addr` sets another TCP port"
                    .to_owned(),
                command,
            )
        }
        Some(link) if has_recent_datagrams(link) && !link.failed && has_join_error => (
            ": its UDP datagrams arrive here and TCP connections to it succeed".to_owned(),
            "a successful join",
            "this node reports why the join fails".to_owned(),
            "tidegate status".to_owned(),
        ),
        Some(link) if has_recent_datagrams(link) => (
            ": its UDP datagrams arrive here and TCP connections to it succeed, but it receives no \
             datagrams from this node"
                .to_owned(),
            "UDP to the peer",
            firewall_hint.to_owned(),
            on_peer(&allow_command("udp", local.0, peer.1)),
        ),
        // A node does not reply to datagrams that it cannot decrypt.
        Some(AbsentPeerLink { fault: None, failed: false, .. }) => (
            ": TCP connections to it succeed, but no UDP datagrams arrive from it".to_owned(),
            "the same keys and label on both nodes, and UDP from the peer",
            format!(
                "the peer is running. Its log shows whether `cluster.keys_file` or \
                 `cluster.label` differs. If both match, allow UDP through the firewall with: \
                 {}",
                allow_command("udp", peer.0, local.1)
            ),
            on_peer("journalctl -u tidegate -n 50"),
        ),
        Some(AbsentPeerLink { fault: None, .. }) => (
            ": TCP connections to it succeed, but no UDP datagrams arrive from it".to_owned(),
            "UDP from the peer",
            firewall_hint.to_owned(),
            allow_command("udp", peer.0, local.1),
        ),
        Some(AbsentPeerLink { refused: true, .. }) => (
            ": its host is reachable, but no node is listening".to_owned(),
            "",
            format!("the node has stopped or was never started: {impact}"),
            status_command,
        ),
        Some(AbsentPeerLink { fault: Some(error), .. }) => (
            format!(": no UDP datagrams arrive from it, and TCP connections to it fail ({error})"),
            "",
            format!("its host is down or unreachable from this one: {impact}"),
            status_command,
        ),
    };
    let needed = if needed.is_empty() {
        "a node that is alive or has left gracefully (`tidegate leave`)"
    } else {
        needed
    };
    Finding {
        measured: format!("{summary}{measured}"),
        needed: needed.to_owned(),
        why,
        command,
        ..Finding::default()
    }
}

/// Builds the command that allows `protocol` through the local firewall.
fn allow_command(protocol: &str, source: &str, port: &str) -> String {
    format!(
        "iptables -I INPUT -p {protocol} -s {} --dport {} -j ACCEPT",
        shell_quote(source),
        shell_quote(port)
    )
}

/// Host and port of an address.
fn split_host_port(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']), port)
}

/// Checks UDP and TCP connectivity to and from each peer, and suggests a firewall rule for each
/// blocked direction. Returns `Err`, which skips the check, if nothing is blocked but a peer could
/// not be queried.
pub(super) fn check_peers(facts: &Facts) -> CheckResult {
    let node = facts.node.as_ref().map_err(Clone::clone)?;
    let Some(gossip) = &node.status.gossip else { return Ok(Vec::new()) };
    let links = peer_links(node)?;
    // Peers are probed in rotation, so the expected silence grows with the cluster size.
    let max_silence = 30.0 + 4.0 * links.len() as f64;
    let mut findings = Vec::new();
    for link in links {
        let (local_host, local_port) = split_host_port(&gossip.address);
        let (peer_host, peer_port) = split_host_port(&link.address);
        let member = node.members.members.iter().find(|member| member.name == link.node);
        // Silence is meaningful only after both nodes have been up long enough to expect a probe.
        let is_established = node.status.uptime_s > max_silence
            && member.is_none_or(|member| member.since_s > max_silence);
        let allow_inbound = |protocol| allow_command(protocol, peer_host, local_port);
        let allow_outbound = |protocol| {
            let command = allow_command(protocol, local_host, peer_port);
            format!("ssh {} {command}", shell_quote(peer_host))
        };
        let mut add_finding = |measured: String, needed: &str, command: String| {
            findings.push(Finding {
                measured: format!("{measured} ({} at {})", link.node, link.address),
                needed: needed.to_owned(),
                why: "a firewall is the likely cause. One-way traffic makes nodes suspect each \
                     other, and without TCP they cannot recover lost datagrams. This command \
                     allows the traffic"
                    .to_owned(),
                command,
                ..Finding::default()
            });
        };
        // Prefer the result of the active probe to the time of the last contact.
        let is_blocked = |arrived: Option<bool>, age_s: Option<f64>| match arrived {
            Some(arrived) => !arrived,
            None => is_established && age_s.is_none_or(|age_s| age_s > max_silence),
        };
        // The probe needs TCP. If it has no result, gossip still detects that UDP is blocked.
        let is_broken = link.reached.is_none()
            && gossip.broken_links.iter().any(|broken| {
                let ends = [&broken.node, &broken.peer];
                ends.contains(&&node.status.node) && ends.contains(&&link.node)
            });
        if is_broken && link.reached_back != Some(true) {
            let problem = "UDP is blocked in one or both directions".to_owned();
            let command = format!("{} && {}", allow_inbound("udp"), allow_outbound("udp"));
            add_finding(problem, "UDP to and from the peer", command);
        } else if is_blocked(link.reached_back, link.heard_s) {
            let problem = "no UDP datagrams arrive from the peer".to_owned();
            add_finding(problem, "UDP from the peer", allow_inbound("udp"));
        }
        let is_outbound_blocked = if is_broken {
            link.reached_back == Some(true)
        } else {
            (link.asked || link.reached.is_some()) && is_blocked(link.reached, link.hears_s)
        };
        if is_outbound_blocked {
            let problem = "no UDP datagrams from this node reach the peer".to_owned();
            add_finding(problem, "UDP to the peer", allow_outbound("udp"));
        }
        if let Some(error) = &link.fault {
            add_finding(
                format!("no TCP connection to the peer: {error}"),
                "TCP to the peer",
                allow_outbound("tcp"),
            );
        }
        if let Some(error) = &link.fault_back {
            add_finding(
                format!("no TCP connection from the peer: {error}"),
                "TCP from the peer",
                allow_inbound("tcp"),
            );
        }
    }
    // The check can pass only if every peer was queried.
    if findings.is_empty() {
        for link in links {
            if let Some(reason) = &link.unasked {
                return Err(format!("{} {reason}", link.node));
            }
        }
    }
    Ok(findings)
}

fn peer_links(node: &NodeViews) -> Result<&[PeerLink], String> {
    let links = node.peers.as_ref().map(|links| &*links.peers);
    links.ok_or_else(|| "the node could not test the connections to its peers".to_owned())
}

/// Reports peers whose clock differs from this node's by more than `MAX_CLOCK_SKEW_MS`.
pub(super) fn check_peer_clocks(facts: &Facts) -> CheckResult {
    let node = facts.node.as_ref().map_err(Clone::clone)?;
    if node.status.gossip.is_none() {
        return Ok(Vec::new());
    }
    let finding = |link: &PeerLink| {
        let skew_ms =
            link.clock_ahead_ms.filter(|skew_ms| skew_ms.unsigned_abs() > MAX_CLOCK_SKEW_MS)?;
        let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
        // If the local clock is synchronized, the peer's clock is the wrong one.
        let command = match facts.clock_synchronised {
            Some(true) => {
                format!(
                    "ssh {} timedatectl set-ntp true",
                    shell_quote(split_host_port(&link.address).0)
                )
            }
            _ => "timedatectl set-ntp true".to_owned(),
        };
        Some(Finding {
            measured: format!(
                "the clock of {} is {} ms {direction} this node's",
                link.node,
                skew_ms.unsigned_abs()
            ),
            needed: format!("{MAX_CLOCK_SKEW_MS} ms or less"),
            why: "conflicting overrides are resolved by timestamp, and logs from different \
                 nodes will not line up"
                .to_owned(),
            command,
            ..Finding::default()
        })
    };
    Ok(peer_links(node)?.iter().filter_map(finding).collect())
}
