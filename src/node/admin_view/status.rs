//! The state of this node: its configuration, certificates, tickets and gossip.

use std::collections::BTreeMap;

use crate::admin::api_types;
use crate::base::time;
use crate::cluster::overrides::OverrideValue;
use crate::cluster::{Cluster, MemberState};
use crate::net::tls::Expiring;
use crate::node::changes::waiting_for_restart;
use crate::node::instance::Node;
use crate::node::overlay::OverrideEntry;
use crate::node::shared_clients::SharedClients;
use crate::upstream::{BackendState, PoolStatus};

/// The warning for unauthenticated gossip.
const OPEN_WARNING: &str = "anyone who reaches the gossip port can join";
/// The warning for unauthenticated gossip on a loopback address.
const LOOPBACK_WARNING: &str = "only processes on this host can join; before adding other hosts";
const KEYS_HINT: &str = "encrypt gossip: run `tidegate keys generate --file cluster.keys`, copy the \
     file to every node and set `cluster.keys_file`";

pub(super) fn view(node: &Node) -> api_types::Status {
    let ready = node.ready();
    let members = super::members::view(node);
    api_types::Status {
        node: node.name.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_s: (time::now() - node.started).as_secs_f64(),
        ready: ready.is_ok(),
        not_ready: ready.err().unwrap_or_default(),
        config: api_types::ConfigStatus {
            not_kept: node.last_good_writes.fault(),
            waits_for_restart: waiting_for_restart(&node.boot_plan, &node.plan()),
            differs_from: members.drifting_peers().map(|peer| peer.name.clone()).collect(),
            ..node.reload_status.status()
        },
        certificates_fault: node.certificates_fault.lock().clone(),
        certificates: certificates(node),
        connections: node.workers.live(),
        bans: node.ban_count(),
        overlay: node.backend_overrides().into_iter().map(backend_override).collect(),
        workers: node.boot_plan.workers,
        pid: std::process::id(),
        tickets: tickets(node),
        unserved: unserved(node),
        gossip: node.cluster.as_ref().map(|cluster| gossip(node, cluster)),
    }
}

/// Rules and routes that need a backend and have none available.
fn unserved(node: &Node) -> Vec<api_types::Unserved> {
    let snapshot = node.snapshot.current();
    let all = snapshot
        .rules
        .iter()
        .flat_map(|rule| SharedClients::of(rule).map(move |clients| (rule, clients)));
    let unserved = all.filter(|(_, clients)| !clients.are_served(|_, _| true));
    let entries = unserved.filter_map(|(rule, clients)| {
        let pools = clients.pools.iter().filter(|(weight, _)| *weight > 0);
        let pools: Vec<_> = pools.map(|(_, pool)| pool.snapshot()).collect();
        // An HTTP rule does not need backends of its own.
        let none = pools.iter().all(|pool| pool.backends.is_empty()) && rule.http.is_some();
        (!none).then(|| api_types::Unserved { rule: clients.name.to_string(), why: why(&pools) })
    });
    entries.collect()
}

/// Summarizes the backend states of `pools` and the effect on clients.
fn why(pools: &[PoolStatus]) -> String {
    let mut counts = BTreeMap::new();
    for backend in pools.iter().flat_map(|pool| &pool.backends) {
        let state = match backend.state {
            _ if backend.weight == 0 => "with weight 0",
            BackendState::Draining => "drained",
            known => known.label(),
        };
        *counts.entry(state).or_insert(0) += 1;
    }
    let counts: Vec<_> = counts.iter().map(|(state, n)| format!("{n} {state}")).collect();
    let counts = if counts.is_empty() {
        "none configured or resolved".to_owned()
    } else {
        counts.join(", ")
    };
    let panic = pools.iter().any(|pool| pool.panic);
    let effect = if panic { "all are tried" } else { "clients are rejected" };
    format!("{counts}: {effect}")
}

fn certificates(node: &Node) -> Vec<api_types::CertificateStatus> {
    let api = |expiring: Expiring| api_types::CertificateStatus {
        kind: expiring.kind.label().to_owned(),
        expires: time::rfc3339(expiring.until_ms),
        expires_s: expiring.until_ms as f64 / 1000.0,
        trouble: expiring.trouble(time::unix_ms()),
        file: expiring.file.display().to_string(),
        name: expiring.name,
        serial: expiring.serial,
    };
    node.plan().expiring().into_iter().map(api).collect()
}

fn tickets(node: &Node) -> api_types::TicketStatus {
    let set = node.rule_deps.tickets.current();
    let sealing = |_| time::unix_ms().saturating_sub(set.since_ms) as f64 / 1000.0;
    api_types::TicketStatus {
        secrets: set.secrets.len(),
        sealing_s: set.sealing.map(sealing),
        shared: set.shared,
    }
}

fn gossip(node: &Node, cluster: &Cluster) -> api_types::GossipStatus {
    let (metrics, members) = (cluster.metrics(), cluster.members());
    let members = members.iter();
    let plan = node.boot_plan.cluster.as_ref();
    let local = plan.is_some_and(|plan| plan.bind.ip().is_loopback());
    let until = plan.and_then(|plan| plan.plaintext_until);
    let until = until.filter(|until| *until > time::unix_ms()).map(time::rfc3339);
    let advice = match (metrics.keys.first(), &until) {
        (None, _) if local => format!("{LOOPBACK_WARNING}, {KEYS_HINT}"),
        (None, _) => format!("{OPEN_WARNING}; {KEYS_HINT}"),
        (Some(_), Some(until)) => format!(
            "plaintext gossip from any sender is accepted until {until}; once all nodes have keys, \
             remove `cluster.accept_plaintext_until` and restart"
        ),
        (Some(first), None) => format!("primary key {first}"),
    };
    api_types::GossipStatus {
        address: cluster.address().to_string(),
        authenticated: metrics.authenticated,
        advice,
        label: plan.map(|plan| plan.label.clone()),
        alive: metrics.alive as usize,
        failed: members.filter(|member| member.state == MemberState::Failed).count(),
        fault: cluster.fault(),
        alone: cluster.alone(),
        state: state_dir(node)
            .map(|dir| api_types::StateStatus { dir, error: cluster.state_fault() }),
        keys: metrics.keys,
        plaintext_until: until,
        cloned: cluster.duplicate_id(),
        keys_fault: node.keys_fault.lock().clone(),
    }
}

/// The state directory from startup, because a reload does not change it.
fn state_dir(node: &Node) -> Option<String> {
    let dir = node.boot_plan.cluster.as_ref()?.state_dir.as_ref()?;
    Some(std::path::absolute(dir).as_ref().unwrap_or(dir).display().to_string())
}

fn backend_override(entry: OverrideEntry) -> api_types::BackendOverride {
    let (kind, weight) = match entry.value {
        OverrideValue::Drain { .. } => ("drain", None),
        OverrideValue::Add { weight } => ("add", Some(weight)),
        OverrideValue::Weight { weight, .. } => ("weight", Some(weight)),
        OverrideValue::Remove { .. } | OverrideValue::Lifted | OverrideValue::Ban { .. } => {
            ("remove", None)
        }
    };
    api_types::BackendOverride {
        rule: entry.target.rule.to_string(),
        backend: entry.target.backend.to_string(),
        act: kind.to_owned(),
        weight,
        by: entry.by,
        since: time::rfc3339(entry.since_ms),
        idle: entry.idle.map(str::to_owned),
    }
}
