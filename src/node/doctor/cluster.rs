//! The cluster, as the node sees it.

use super::{Facts, Finding, Found, Running, shell};
use crate::admin::api_types::{AbsentLink, PeerLink};
use crate::admin::humanize;

/// Clocks further apart than this make logs and times of bans hard to compare.
const MOST_APART_MS: u64 = 1000;

pub(super) fn gossip(facts: &Facts) -> Found {
    let status = &facts.node.as_ref().map_err(Clone::clone)?.status;
    let Some(gossip) = &status.gossip else { return Ok(Vec::new()) };
    // One that is not let in is alone for that reason.
    let alone = gossip.alone.as_ref().filter(|_| gossip.fault.is_none());
    let alone_effect = "it shares no limits, bans and health with them";
    let said = [
        (gossip.fault.as_ref(), "the cluster does not let the node in", alone_effect),
        (alone, "the node hears nothing of its peers", alone_effect),
        (
            gossip.cloned.as_ref(),
            "another process has its id",
            "peers take the two for one that comes and goes",
        ),
        (
            gossip.keys_fault.as_ref(),
            "its file of keys is not used",
            "the old keys hold until a restart",
        ),
    ];
    let finding = |(why, what, effect): (Option<&String>, &str, &str)| {
        Some(Finding {
            measured: format!("{what}: {}", why?),
            needed: "a node that its peers hear".to_owned(),
            why: effect.to_owned(),
            command: "tidegate status".to_owned(),
            ..Finding::default()
        })
    };
    Ok(said.into_iter().filter_map(finding).collect())
}

pub(super) fn members(facts: &Facts) -> Found {
    let node = facts.node.as_ref().map_err(Clone::clone)?;
    let members = &node.members.members;
    let absent = node.peers.as_ref().map_or(&[][..], |links| &links.absent);
    let mut found = Vec::new();
    for member in members.iter().filter(|member| member.state == "failed") {
        let who = format!("{} at {} has failed", member.name, member.address);
        let link = absent.iter().find(|link| link.failed && link.address == member.address);
        found.push(absence(&who, &member.address, link, node));
    }
    // A name may lead to more addresses than there are nodes: one is missed when there is something, or
    // when nobody else is there.
    let alone = node.status.gossip.as_ref().is_some_and(|gossip| gossip.alone.is_some());
    let strangers = absent.iter().filter(|link| !link.failed);
    for link in strangers.filter(|link| alone || hears(link) || link.fault.is_none()) {
        let who = format!("{}, which `cluster.peers` names, is no member", link.address);
        found.push(absence(&who, &link.address, Some(link), node));
    }
    for member in members.iter().filter(|member| member.duplicate_name && !member.own) {
        found.push(Finding {
            measured: format!("{} is called {} like another node", member.address, member.name),
            needed: "a `cluster.node_name` of its own".to_owned(),
            why: "logs, votes and metrics of the two cannot be told apart".to_owned(),
            command: "tidegate members".to_owned(),
            ..Finding::default()
        });
    }
    Ok(found)
}

pub(super) fn config_drift(facts: &Facts) -> Found {
    let node = facts.node.as_ref().map_err(Clone::clone)?;
    let peers: Vec<_> = node.members.drifting_peers().map(|peer| peer.name.clone()).collect();
    if peers.is_empty() {
        return Ok(Vec::new());
    }
    Ok(vec![Finding {
        measured: format!("this node's configuration differs from {}", humanize::list(&peers)),
        needed: "the same rules on every node".to_owned(),
        why: "rules are not replicated, so responses depend on which node a client reaches. Run this \
              command on each node, compare the output, and copy the rules"
            .to_owned(),
        command: "tidegate config show --changed".to_owned(),
        ..Finding::default()
    }])
}

/// A node that is cut off tries to come back, every ten seconds at least.
fn hears(link: &AbsentLink) -> bool {
    link.heard_s.is_some_and(|since| since < 15.0)
}

/// What is known of a peer that is no member, and what to do about it; `link`: what was tried, which
/// nodes of older versions do not tell.
fn absence(who: &str, address: &str, link: Option<&AbsentLink>, node: &Running) -> Finding {
    let own = node.status.gossip.as_ref().map_or("", |gossip| &gossip.address);
    let (own, peer) = (split(own), split(address));
    let there = |command: &str| format!("ssh {} {command}", shell(peer.0));
    let firewall = "it runs, and is most often behind a firewall. This lets datagrams in";
    let status = there("systemctl status tidegate");
    let share = match link {
        Some(AbsentLink { failed: false, .. }) => {
            "this node shares no limits, bans and health with it"
        }
        _ => "the others carry its share; it is shown for three days, or until `tidegate forget`",
    };
    let (measured, needed, why, command) = match link {
        None => {
            let why = "If it runs, `tidegate doctor` there says which way between the two is cut";
            (String::new(), "", format!("{share}. {why}"), status)
        }
        Some(AbsentLink { rejected: Some(rejected), .. }) if link.is_some_and(hears) => (
            format!(": {rejected}"),
            "the same keys and label on all nodes",
            "it runs, and each of the two drops what the other sends".to_owned(),
            there("tidegate status"),
        ),
        Some(AbsentLink { hangs: true, .. }) => (
            ": its machine takes streams (TCP), and its node does nothing with them".to_owned(),
            "",
            format!("its process hangs: {share}"),
            there("systemctl restart tidegate"),
        ),
        Some(link) if hears(link) => {
            let stream = match &link.fault {
                None => "streams (TCP) to it open".to_owned(),
                Some(fault) => format!("no stream (TCP) to it opens ({fault})"),
            };
            (
                format!(
                    ": its datagrams (UDP) come here, {stream}, and it hears no datagram of this node"
                ),
                "UDP to the peer",
                firewall.to_owned(),
                there(&open("udp", own.0, peer.1)),
            )
        }
        // Nobody answers what it cannot open.
        Some(AbsentLink { fault: None, failed: false, .. }) => (
            ": streams (TCP) to it open, and no datagram (UDP) of it comes here".to_owned(),
            "the same keys and label on both, and UDP from the peer",
            format!(
                "it runs. If its `cluster.keys_file` or `cluster.label` is another, its log says so; else a \
                 firewall holds datagrams up, and this lets them in: {}",
                open("udp", peer.0, own.1)
            ),
            there("journalctl -u tidegate -n 50"),
        ),
        Some(AbsentLink { fault: None, .. }) => (
            ": streams (TCP) to it open, and no datagram (UDP) of it comes here".to_owned(),
            "UDP from the peer",
            firewall.to_owned(),
            open("udp", peer.0, own.1),
        ),
        Some(AbsentLink { refused: true, .. }) => (
            ": its machine answers, and no node listens there".to_owned(),
            "",
            format!("it has ended, or never ran: {share}"),
            status,
        ),
        Some(AbsentLink { fault: Some(fault), .. }) => (
            format!(
                ": no datagram (UDP) of it comes here, and no stream (TCP) to it opens ({fault})"
            ),
            "",
            format!("its machine is off, or cut off from this one: {share}"),
            status,
        ),
    };
    let needed =
        if needed.is_empty() { "alive, or left in order (`tidegate leave`)" } else { needed };
    Finding {
        measured: format!("{who}{measured}"),
        needed: needed.to_owned(),
        why,
        command,
        ..Finding::default()
    }
}

/// The command that lets `protocol` in, on the machine where it is typed.
fn open(protocol: &str, from: &str, port: &str) -> String {
    format!("iptables -I INPUT -p {protocol} -s {} --dport {} -j ACCEPT", shell(from), shell(port))
}

/// Host and port of an address.
fn split(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']), port)
}

/// Datagrams and streams between this node and each peer, both ways.
pub(super) fn peers(facts: &Facts) -> Found {
    let node = facts.node.as_ref().map_err(Clone::clone)?;
    let Some(gossip) = &node.status.gossip else { return Ok(Vec::new()) };
    let links = links(node)?;
    // Each peer is probed in its turn, and answers.
    let patience = 30.0 + 4.0 * links.len() as f64;
    let silent = |since: Option<f64>| since.is_none_or(|since| since > patience);
    let mut found = Vec::new();
    for link in links {
        let (own, peer) = (split(&gossip.address), split(&link.address));
        let member = node.members.members.iter().find(|member| member.name == link.node);
        let known =
            node.status.uptime_s > patience && member.is_none_or(|one| one.since_s > patience);
        let there = |command: String| format!("ssh {} {command}", shell(peer.0));
        let mut add = |measured: String, needed: &str, command: String| {
            found.push(Finding {
                measured: format!("{measured} ({} at {})", link.node, link.address),
                needed: needed.to_owned(),
                why: "most often a firewall: what goes one way alone makes nodes suspect each other, and what \
                      datagrams miss is never made up for. This lets it in"
                    .to_owned(),
                command,
                ..Finding::default()
            });
        };
        // What was tried just now; a node of an older version has only what it remembers.
        let cut = |came: Option<bool>, since| came.map_or(known && silent(since), |came| !came);
        if cut(link.reached_back, link.heard_s) {
            let what = "no datagram of the peer comes here".to_owned();
            add(what, "UDP from the peer", open("udp", peer.0, own.1));
        }
        if (link.asked || link.reached.is_some()) && cut(link.reached, link.hears_s) {
            let what = "no datagram of this node comes to the peer".to_owned();
            add(what, "UDP to the peer", there(open("udp", own.0, peer.1)));
        }
        if let Some(fault) = &link.fault {
            add(
                format!("no stream to the peer: {fault}"),
                "TCP to the peer",
                there(open("tcp", own.0, peer.1)),
            );
        }
        if let Some(fault) = &link.fault_back {
            add(
                format!("no stream from the peer: {fault}"),
                "TCP from the peer",
                open("tcp", peer.0, own.1),
            );
        }
    }
    let unasked = links.iter().find_map(|link| Some((&link.node, link.unasked.as_ref()?)));
    match unasked.filter(|_| found.is_empty()) {
        Some((peer, why)) => Err(format!("{peer} {why}")),
        None => Ok(found),
    }
}

fn links(node: &Running) -> Result<&[PeerLink], String> {
    let links = node.peers.as_ref().map(|links| &*links.peers);
    links.ok_or_else(|| "the node does not tell: it may run an older version".to_owned())
}

pub(super) fn peer_clocks(facts: &Facts) -> Found {
    let node = facts.node.as_ref().map_err(Clone::clone)?;
    if node.status.gossip.is_none() {
        return Ok(Vec::new());
    }
    let finding = |link: &PeerLink| {
        let ahead = link.clock_ahead_ms.filter(|ahead| ahead.unsigned_abs() > MOST_APART_MS)?;
        let side = if ahead > 0 { "ahead of" } else { "behind" };
        // Whose clock follows no other is the one that is wrong.
        let command = match facts.clock_synchronised {
            Some(true) => {
                format!("ssh {} timedatectl set-ntp true", shell(split(&link.address).0))
            }
            _ => "timedatectl set-ntp true".to_owned(),
        };
        Some(Finding {
            measured: format!("that of {} is {} ms {side} this one", link.node, ahead.unsigned_abs()),
            needed: format!("{MOST_APART_MS} ms or less"),
            why: "of two orders that contradict each other the later one holds, and the logs of the nodes do \
                  not fit together"
                .to_owned(),
            command,
            ..Finding::default()
        })
    };
    Ok(links(node)?.iter().filter_map(finding).collect())
}
