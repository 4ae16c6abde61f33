//! The status of one node.

use std::collections::BTreeSet;

use super::layout::{KeyValueLines, short_digest};
use super::overrides::override_lines;
use super::reload::change_lines;
use crate::api_types::TopicStatus::{Alone, Current, Unknown};
use crate::api_types::{
    AcmeProblemKind, AcmeStatus, Backends, DrainingProcess, GossipStatus, ProblemKind, Rules,
    Status, UnservedRule,
};
use crate::humanize;

/// Maximum number of rules to list.
const MAX_RULES: usize = 5;

/// The optional parts of `tidegate status`.
#[derive(Clone, Copy, Debug, Default)]
pub struct StatusExtras<'a> {
    /// The node's rules, unless the query failed.
    pub rules: Option<&'a Rules>,
    /// The node's backends, unless the query failed.
    pub backends: Option<&'a Backends>,
    /// Whether to add the details that need no attention.
    pub verbose: bool,
}

/// `tidegate status`: one value per line.
pub fn render_status(view: &Status) -> String {
    render_status_with(view, StatusExtras::default())
}

/// Like [`render_status`], with optional parts.
pub fn render_status_with(view: &Status, extras: StatusExtras<'_>) -> String {
    let mut lines = KeyValueLines::default();
    lines.add("node", &view.node);
    lines.add("version", &view.version);
    lines.add("up", &humanize::seconds(view.uptime_s));
    let ready =
        if view.ready { "yes".to_owned() } else { format!("no: {}", view.not_ready.join("; ")) };
    lines.add("ready", &ready);
    if let Some(rules) = extras.rules {
        add_listener_lines(rules, &mut lines);
    }
    if let Some(backends) = extras.backends.and_then(count_backends) {
        lines.add("backends", &backends);
    }
    lines.add("connections", &humanize::count(view.connections));
    lines.add("pid", &view.pid.to_string());
    for (index, process) in view.old_processes.iter().enumerate() {
        let DrainingProcess { pid, version, connections, deadline, outdated, .. } = process;
        let rules = if *outdated { ", with OUTDATED RULES" } else { "" };
        let noun = if *connections == 1 { "connection" } else { "connections" };
        let text = format!(
            "pid {pid}, version {version}: draining {connections} {noun} until {deadline}{rules}"
        );
        lines.add(if index == 0 { "old processes" } else { "" }, &text);
    }
    add_config_lines(view, &mut lines);
    add_problem_lines(view, &mut lines);
    if let Some(acme) = &view.acme {
        add_acme_lines(acme, &mut lines);
    }
    if view.bans > 0 {
        lines.add("bans", &view.bans.to_string());
    }
    for (index, text) in override_lines(&view.overlay).iter().enumerate() {
        lines.add(if index == 0 { "overrides" } else { "" }, text);
    }
    for (index, (pool, address)) in view.active_backends.iter().enumerate() {
        let state = if view.active_unavailable.contains(pool) { ", UNAVAILABLE" } else { "" };
        lines.add(if index == 0 { "active" } else { "" }, &format!("{address} in {pool}{state}"));
    }
    match &view.gossip {
        None => lines.add("cluster", "none, this node is standalone"),
        Some(gossip) => add_gossip_lines(gossip, &mut lines),
    }
    if extras.verbose {
        add_detail_lines(view, &mut lines);
    }
    lines.render()
}

fn add_listener_lines(view: &Rules, lines: &mut KeyValueLines) {
    for (index, rule) in view.rules.iter().take(MAX_RULES).enumerate() {
        let text = format!("{} ({}) on {}", rule.name, rule.protocol(), rule.listen_text());
        lines.add(if index == 0 { "listening" } else { "" }, &text);
    }
    if view.rules.len() > MAX_RULES {
        let omitted = view.rules.len() - MAX_RULES;
        lines.add("", &format!("and {omitted} more; see `tidegate rules`"));
    }
}

/// Counts each address once. An address is up only if it is up or a standby in all of its pools.
fn count_backends(view: &Backends) -> Option<String> {
    let (mut all, mut not_up, mut drained) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for backend in &view.backends {
        all.insert(&backend.address);
        if !["up", "standby"].contains(&backend.state.as_str()) {
            not_up.insert(&backend.address);
        }
        if backend.state == "drain" {
            drained.insert(&backend.address);
        }
    }
    let drained = match drained.len() {
        0 => String::new(),
        count => format!(", {count} drained"),
    };
    (!all.is_empty()).then(|| format!("{} of {} up{drained}", all.len() - not_up.len(), all.len()))
}

/// Adds the lines of `--verbose`. A detail that needs attention already has a line.
fn add_detail_lines(view: &Status, lines: &mut KeyValueLines) {
    lines.add("workers", &view.workers.to_string());
    lines.add("config digest", short_digest(&view.config.digest));
    if let Some(age) = view.tickets.sealing_s {
        let shared =
            if view.tickets.shared { "shared over encrypted gossip" } else { "local to this node" };
        let (secret_count, age) = (view.tickets.secrets, humanize::seconds(age));
        let noun = if secret_count == 1 { "secret" } else { "secrets" };
        lines.add(
            "TLS tickets",
            &format!("{secret_count} {noun}, {shared}; the current one has been in use for {age}"),
        );
    }
    let Some(gossip) = &view.gossip else { return };
    lines.add("gossip", &gossip.address);
    if gossip.authenticated {
        lines.add("authenticated", &with_advice("yes", gossip));
    }
    if let Some(state) = gossip.state.as_ref().filter(|state| state.error.is_none()) {
        lines.add("state", &state.dir);
    }
}

fn with_advice(verdict: &str, gossip: &GossipStatus) -> String {
    match gossip.advice.as_str() {
        "" => verdict.to_owned(),
        advice => format!("{verdict}: {advice}"),
    }
}

/// Describes the running configuration, and how it differs from the file and from the peers.
fn add_config_lines(view: &Status, lines: &mut KeyValueLines) {
    let mut config = format!("in use since {}", view.config.loaded_at);
    if view.config.unchanged && view.config.ok {
        config += &format!("; reloaded {} without changes", view.config.read_at);
    }
    if let Some(since) = &view.config.last_good {
        config += &format!(", LAST GOOD CONFIGURATION, saved {since}");
    }
    lines.add("config", &config);
    if let Some(shared) = &view.shared_config {
        lines.add("rules", &shared.to_string());
        for (index, error) in shared.error.iter().flat_map(|error| error.lines()).enumerate() {
            lines.add(if index == 0 { "REVISION ERROR" } else { "" }, error);
        }
    }
    if !view.config.differs_from.is_empty() {
        let peers = humanize::list(&view.config.differs_from);
        lines.add("CONFIG DRIFT", &format!("this node's configuration differs from {peers}"));
        let hint = match view.shared_config {
            Some(_) => "compare the revisions, and the settings in each node's own file",
            None => "rules are not replicated; copy the same rules to every node",
        };
        lines.add("", hint);
    }
    if !view.config.ok {
        let description = match view.config.last_good {
            Some(_) => "was rejected at startup, so the configuration above is in use:",
            None => "has errors, so the configuration above stays in use:",
        };
        lines.add("config file", description);
        for error in view.config.error.as_deref().unwrap_or_default().lines() {
            lines.add("", error);
        }
    }
    if let Some(error) = &view.config.not_kept {
        lines.add(
            "last good",
            &format!(
                "NOT SAVED, so a restart cannot fall back to the running configuration: {error}"
            ),
        );
    }
    for (index, change) in change_lines(&view.config).iter().enumerate() {
        let name = if view.config.unchanged { "last change" } else { "last reload" };
        lines.add(if index == 0 { name } else { "" }, change);
    }
    if !view.config.waits_for_restart.is_empty() {
        let keys = view.config.waits_for_restart.join(", ");
        lines.add("needs restart", &format!("to apply changes to {keys}"));
    }
}

fn add_problem_lines(view: &Status, lines: &mut KeyValueLines) {
    let unserved = view.unserved.iter();
    let unserved =
        unserved.map(|UnservedRule { rule, why }| format!("available for {rule} ({why})"));
    add_first_lines("NO BACKEND", unserved, lines);
    add_first_lines("ERRORS", view.failing.iter().map(ToString::to_string), lines);
    for rule in &view.shedding_low_priority {
        lines.add("notice", &format!("rule {rule} is shedding low-priority requests"));
    }
    for problem in &view.floating_ip_problems {
        lines.add("FLOATING IP", problem);
    }
    if let Some(problem) = &view.full_limit_tables {
        lines.add("RATE LIMITS", &format!("more keys than `max_keys`: {problem}"));
    }
    // The other kinds of problems are printed from their own status fields.
    for problem in view.problems.iter().filter(|problem| problem.kind == ProblemKind::Other) {
        for (index, line) in problem.text.lines().enumerate() {
            lines.add(if index == 0 { "PROBLEM" } else { "" }, line);
        }
    }
    if let Some(errors) = &view.certificates_fault {
        lines.add("files", "some failed to load:");
        for error in errors.lines() {
            lines.add("", error);
        }
    }
    for certificate in &view.certificates {
        let Some(warning) = &certificate.trouble else { continue };
        let text = format!("{} ({}) {warning}", certificate.file, certificate.name);
        lines.add(&certificate.kind.replace('_', " "), &text);
    }
}

/// Adds the first of `texts` and counts the rest, because one cause can affect every site.
fn add_first_lines(
    label: &str,
    mut texts: impl Iterator<Item = String>,
    lines: &mut KeyValueLines,
) {
    const MAX_LINES: usize = 10;
    for text in texts.by_ref().take(MAX_LINES) {
        lines.add(label, &text);
    }
    let omitted = texts.count();
    if omitted > 0 {
        lines.add("", &format!("and {omitted} more; `--json` lists all"));
    }
}

fn add_gossip_lines(gossip: &GossipStatus, lines: &mut KeyValueLines) {
    let failed = match gossip.failed {
        0 => String::new(),
        failed => format!(", {failed} FAILED: see `tidegate members`"),
    };
    let noun = if gossip.alive == 1 { "node" } else { "nodes" };
    lines.add("cluster", &format!("{} {noun} alive{failed}", gossip.alive));
    let mut label = "cluster state";
    for (status, text) in [(Unknown, "UNKNOWN"), (Alone, "alone"), (Current, "current")] {
        let topics = gossip.topics.iter().filter(|(_, other)| **other == status);
        let names = Vec::from_iter(topics.map(|(name, _)| name.as_str())).join(", ");
        if !names.is_empty() {
            lines.add(std::mem::take(&mut label), &format!("{text}: {names}"));
        }
    }
    for peer in &gossip.absent {
        let label = if peer.maintenance { "maintenance" } else { "ABSENT" };
        lines.add(label, &format!("{} is expected, but not in the cluster", peer.name));
    }
    for link in &gossip.broken_links {
        lines.add("BROKEN LINK", &link.to_string());
    }
    for difference in &gossip.setting_differences {
        lines.add("DIFFERS", difference);
    }
    if !gossip.authenticated {
        lines.add("authenticated", &with_advice("NO", gossip));
    }
    // A node that cannot join is alone as a consequence, so show only the cause.
    if let Some(error) = &gossip.fault {
        lines.add("join rejected", error);
    } else if let Some(alone) = &gossip.alone {
        lines.add("ALONE", alone);
    }
    if let Some(state) = &gossip.state
        && let Some(error) = &state.error
    {
        lines.add("state", &format!("{}, NOT WRITTEN: {error}", state.dir));
    }
    if let Some(error) = &gossip.keys_fault {
        lines.add("keys file", &format!("{error}; the previous keys stay in use"));
    }
    if let Some(cloned) = &gossip.cloned {
        lines.add("CLONED", cloned);
    }
}

fn add_acme_lines(acme: &AcmeStatus, lines: &mut KeyValueLines) {
    let (names, issued) = (acme.names, acme.names.saturating_sub(acme.placeholders));
    lines.add("acme", &format!("{issued} of {names} issued; see `tidegate certificates`"));
    if let Some(on_demand) = &acme.on_demand {
        let states = on_demand.by_state().map(|(state, count)| format!("{count} {state}"));
        lines.add("on demand", &states.join(", ").replace('_', " "));
        let (orders, max) = (on_demand.recent_orders, on_demand.max_orders_per_hour);
        if orders >= max {
            let usage = format!("{orders} of {max} `max_orders_per_hour` used");
            lines.add("ORDER LIMIT", &format!("{usage}; new names get no certificate"));
        }
        if let Some(error) = &on_demand.ask_error {
            lines.add("ASK FAILED", error);
        }
    }
    for problem in &acme.problems {
        let label = match problem.kind {
            AcmeProblemKind::Placeholder => "SELF-SIGNED",
            AcmeProblemKind::Expired => "EXPIRED",
            AcmeProblemKind::Expiring => "EXPIRING",
            AcmeProblemKind::OrderFailed => "ORDER FAILED",
        };
        lines.add(label, &problem.text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api_types::{AbsentMember, OnDemandStatus, RuleChange, StateStatus};
    use crate::fake::FakeNode;

    #[test]
    fn healthy_status_shows_details_only_if_verbose() {
        let mut view = FakeNode::sample().status;
        let gossip = view.gossip.as_mut().unwrap();
        (gossip.authenticated, gossip.advice) = (true, "primary key 1".into());
        gossip.state = Some(StateStatus { dir: "/var/lib/tidegate".into(), error: None });
        let short = render_status(&view);
        let extras = StatusExtras { verbose: true, ..StatusExtras::default() };
        let verbose = render_status_with(&view, extras);
        for detail in [
            "workers",
            "ab12cd34",
            "2 secrets",
            "10.0.0.1:9090",
            "primary key 1",
            "/var/lib/tidegate",
        ] {
            assert!(!short.contains(detail) && verbose.contains(detail), "{short}{verbose}");
        }
    }

    #[test]
    fn configuration_drift_names_the_peers() {
        let mut view = FakeNode::sample().status;
        assert!(!render_status(&view).contains("DRIFT"));
        view.config.differs_from = vec!["n2".into(), "n3".into()];
        let line = "\nCONFIG DRIFT   this node's configuration differs from n2, n3\n";
        assert!(render_status(&view).contains(line), "{}", render_status(&view));
    }

    #[test]
    fn absent_peer_is_named() {
        let mut view = FakeNode::sample().status;
        let peer = AbsentMember { name: "n3".into(), ..AbsentMember::default() };
        view.gossip.as_mut().unwrap().absent.push(peer);
        assert!(render_status(&view).contains("\nABSENT         n3 is expected"));
    }

    #[test]
    fn order_limit_is_shown_once_it_is_reached() {
        let mut view = FakeNode::sample().status;
        for (recent_orders, is_shown) in [(59, false), (60, true)] {
            let on_demand = Some(OnDemandStatus {
                recent_orders,
                max_orders_per_hour: 60,
                ..OnDemandStatus::default()
            });
            view.acme = Some(AcmeStatus { on_demand, ..AcmeStatus::default() });
            assert_eq!(render_status(&view).contains("ORDER LIMIT"), is_shown);
        }
    }

    #[test]
    fn status_shows_problems() {
        let mut view = FakeNode::sample().status;
        view.ready = false;
        view.not_ready = vec!["draining".into()];
        view.config.ok = false;
        view.config.error = Some("lb.yaml:3: a\nlb.yaml:4: b".into());
        let gossip = view.gossip.as_mut().unwrap();
        gossip.fault = Some("n7 holds the address".into());
        let error = Some("no space left".into());
        gossip.state = Some(StateStatus { dir: "/var/lib/tidegate".into(), error });
        let expected = "\
node           n1
version        1.2.3
up             1h2m
ready          no: draining
connections    7
pid            4711
config         in use since 2026-01-02T03:04:05Z
config file    has errors, so the configuration above stays in use:
               lb.yaml:3: a
               lb.yaml:4: b
certificate    /etc/tidegate/server.crt (example.com) expires on 2027-01-01, in 9 days
bans           2
overrides      web 10.0.0.8:8081: drain (by n2, 2026-01-02T03:04:05Z)
cluster        2 nodes alive
authenticated  NO: keep it on a private network
join rejected  n7 holds the address
state          /var/lib/tidegate, NOT WRITTEN: no space left
";
        assert_eq!(render_status(&view), expected);
        let gossip = view.gossip.as_mut().unwrap();
        (gossip.fault, gossip.alone) = (None, Some("nothing comes from 10.0.0.2:9090".into()));
        gossip.failed = 1;
        assert!(
            render_status(&view).contains(" 2 nodes alive, 1 FAILED: see `tidegate members`\n")
        );
        assert!(
            render_status(&view).contains("\nALONE          nothing comes from 10.0.0.2:9090\n")
        );
    }

    #[test]
    fn status_shows_reload_changes_and_rules_without_backends() {
        let mut view = FakeNode::sample().status;
        let change = |rule: &str, change: &str, keys: &[&str]| RuleChange {
            rule: rule.into(),
            change: change.into(),
            keys: keys.iter().map(|key| (*key).to_owned()).collect(),
            ..RuleChange::default()
        };
        view.config.changed_rules = vec![
            change("api", "added", &[]),
            change("web", "changed", &["backends", "rate_limit"]),
        ];
        view.config.changed_keys = vec!["drain_delay".into()];
        view.config.waits_for_restart = vec!["workers".into(), "cluster.peers".into()];
        let why = "2 drained: clients are rejected".into();
        view.unserved = vec![UnservedRule { rule: "web".into(), why }];
        let expected = "
last reload    rule api added
               rule web changed (backends, rate_limit)
               drain_delay changed
needs restart  to apply changes to workers, cluster.peers
NO BACKEND     available for web (2 drained: clients are rejected)
";
        assert!(render_status(&view).contains(expected), "{}", render_status(&view));
        (view.config.unchanged, view.config.read_at) = (true, "2026-01-02T05:00:00Z".into());
        let text = render_status(&view);
        let reload_line =
            "since 2026-01-02T03:04:05Z; reloaded 2026-01-02T05:00:00Z without changes\n";
        assert!(
            text.contains(reload_line) && text.contains("\nlast change    rule api added\n"),
            "{text}"
        );
    }
}
