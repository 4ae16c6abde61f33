//! The status of one node.

use super::layout::{Lines, digest};
use super::reload::changes;
use crate::admin::api_types::{BackendOverride, Status, Unserved};
use crate::admin::humanize;

/// `tidegate status`: one value per line.
pub fn status(view: &Status) -> String {
    let mut lines = Lines::default();
    lines.add("node", &view.node);
    lines.add("version", &view.version);
    lines.add("up", &humanize::seconds(view.uptime_s));
    let ready =
        if view.ready { "yes".to_owned() } else { format!("no: {}", view.not_ready.join("; ")) };
    lines.add("ready", &ready);
    lines.add("connections", &humanize::count(view.connections));
    lines.add("workers", &view.workers.to_string());
    lines.add("pid", &view.pid.to_string());
    let mut config = format!("{}, since {}", digest(&view.config.digest), view.config.loaded_at);
    if view.config.unchanged && view.config.ok {
        config += &format!("; reloaded {} without changes", view.config.read_at);
    }
    if let Some(since) = &view.config.last_good {
        config += &format!(", LAST GOOD CONFIGURATION, saved {since}");
    }
    lines.add("config", &config);
    if !view.config.differs_from.is_empty() {
        let peers = humanize::list(&view.config.differs_from);
        lines.add("CONFIG DRIFT", &format!("this node's configuration differs from {peers}"));
        lines.add("", "rules are not replicated; copy the same rules to every node");
    }
    if !view.config.ok {
        let what = match view.config.last_good {
            Some(_) => "was rejected at startup, so the configuration above is in use:",
            None => "has errors, so the configuration above stays in use:",
        };
        lines.add("config file", what);
        for fault in view.config.error.as_deref().unwrap_or_default().lines() {
            lines.add("", fault);
        }
    }
    if let Some(fault) = &view.config.not_kept {
        lines.add(
            "last good",
            &format!(
                "NOT SAVED, so a restart cannot fall back to the running configuration: {fault}"
            ),
        );
    }
    for (index, change) in changes(&view.config).iter().enumerate() {
        let name = if view.config.unchanged { "last change" } else { "last reload" };
        lines.add(if index == 0 { name } else { "" }, change);
    }
    if !view.config.waits_for_restart.is_empty() {
        let keys = view.config.waits_for_restart.join(", ");
        lines.add("needs restart", &format!("to apply changes to {keys}"));
    }
    for Unserved { rule, why } in &view.unserved {
        lines.add("NO BACKEND", &format!("available for {rule} ({why})"));
    }
    if let Some(faults) = &view.certificates_fault {
        lines.add("files", "some failed to load, so their previous versions stay in use:");
        for fault in faults.lines() {
            lines.add("", fault);
        }
    }
    for one in view.certificates.iter().filter(|one| one.trouble.is_some()) {
        let trouble = one.trouble.as_deref().unwrap_or_default();
        let text = format!("{} ({}) {trouble}", one.file, one.name);
        lines.add(&one.kind.replace('_', " "), &text);
    }
    if view.bans > 0 {
        lines.add("bans", &view.bans.to_string());
    }
    for (index, act) in view.overlay.iter().enumerate() {
        lines.add(if index == 0 { "overrides" } else { "" }, &overlay(act));
    }
    if let Some(age) = view.tickets.sealing_s {
        let shared =
            if view.tickets.shared { "shared over encrypted gossip" } else { "local to this node" };
        let (known, age) = (view.tickets.secrets, humanize::seconds(age));
        let noun = if known == 1 { "secret" } else { "secrets" };
        lines.add(
            "tickets",
            &format!("{known} {noun}, {shared}; the current one has been in use for {age}"),
        );
    }
    match &view.gossip {
        None => lines.add("gossip", "standalone, no cluster is configured"),
        Some(gossip) => {
            let failed = match gossip.failed {
                0 => String::new(),
                failed => format!(", {failed} FAILED: see `tidegate members`"),
            };
            lines.add("gossip", &format!("{}, {} alive{failed}", gossip.address, gossip.alive));
            let authenticated = if gossip.authenticated { "yes" } else { "NO" };
            let advice = if gossip.advice.is_empty() { "" } else { ": " };
            lines.add("authenticated", &format!("{authenticated}{advice}{}", gossip.advice));
            if let Some(fault) = &gossip.fault {
                lines.add("join rejected", fault);
            }
            if let Some(alone) = gossip.alone.as_ref().filter(|_| gossip.fault.is_none()) {
                lines.add("ALONE", alone);
            }
            if let Some(state) = &gossip.state {
                let fault = state.error.as_ref().map(|error| format!(", NOT WRITTEN: {error}"));
                lines.add("state", &format!("{}{}", state.dir, fault.unwrap_or_default()));
            }
            if let Some(fault) = &gossip.keys_fault {
                lines.add("keys file", &format!("{fault}; the previous keys stay in use"));
            }
            if let Some(cloned) = &gossip.cloned {
                lines.add("CLONED", cloned);
            }
        }
    }
    lines.render()
}

/// Describes a backend override in one line.
fn overlay(change: &BackendOverride) -> String {
    let weight = change.weight.map(|weight| format!(" {weight}")).unwrap_or_default();
    let idle = change.idle.as_ref().map(|idle| format!("; has no effect: {idle}"));
    format!(
        "{} {}: {}{weight} (by {}, {}){}",
        change.rule,
        change.backend,
        change.act,
        change.by,
        change.since,
        idle.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::api_types::{RuleChange, StateStatus};
    use crate::admin::fake::FakeNode;

    #[test]
    fn an_ineffective_override_shows_the_reason() {
        let mut act = FakeNode::busy().status.overlay[0].clone();
        (act.act, act.weight) = ("weight".into(), Some(3));
        act.idle = Some("no rule of this name here".into());
        let want = "web 10.0.0.8:8081: weight 3 (by n2, 2026-01-02T03:04:05Z); has no effect: no rule of this name here";
        assert_eq!(overlay(&act), want);
    }

    #[test]
    fn configuration_drift_names_the_peers() {
        let mut view = FakeNode::busy().status;
        assert!(!status(&view).contains("DRIFT"));
        view.config.differs_from = vec!["n2".into(), "n3".into()];
        let line = "\nCONFIG DRIFT   this node's configuration differs from n2, n3\n";
        assert!(status(&view).contains(line), "{}", status(&view));
    }

    #[test]
    fn status_shows_problems() {
        let mut view = FakeNode::busy().status;
        view.ready = false;
        view.not_ready = vec!["draining".into()];
        view.config.ok = false;
        view.config.error = Some("lb.yaml:3: a\nlb.yaml:4: b".into());
        let gossip = view.gossip.as_mut().unwrap();
        gossip.fault = Some("n7 holds the address".into());
        let error = Some("no space left".into());
        gossip.state = Some(StateStatus { dir: "/var/lib/tidegate".into(), error });
        let want = "\
node           n1
version        0.1.0
up             1h2m
ready          no: draining
connections    7
workers        2
pid            4711
config         ab12cd34, since 2026-01-02T03:04:05Z
config file    has errors, so the configuration above stays in use:
               lb.yaml:3: a
               lb.yaml:4: b
certificate    /etc/tidegate/server.crt (example.com) expires on 2027-01-01, in 9 days
bans           2
overrides      web 10.0.0.8:8081: drain (by n2, 2026-01-02T03:04:05Z)
tickets        2 secrets, shared over encrypted gossip; the current one has been in use for 1h2m
gossip         10.0.0.1:9090, 2 alive
authenticated  NO: keep it on a private network
join rejected  n7 holds the address
state          /var/lib/tidegate, NOT WRITTEN: no space left
";
        assert_eq!(status(&view), want);
        let gossip = view.gossip.as_mut().unwrap();
        (gossip.fault, gossip.alone) = (None, Some("nothing comes from 10.0.0.2:9090".into()));
        gossip.failed = 1;
        assert!(status(&view).contains(", 2 alive, 1 FAILED: see `tidegate members`\n"));
        assert!(status(&view).contains("\nALONE          nothing comes from 10.0.0.2:9090\n"));
    }

    #[test]
    fn status_shows_reload_changes_and_rules_without_backends() {
        let mut view = FakeNode::busy().status;
        let change = |rule: &str, change: &str, keys: &[&str]| RuleChange {
            rule: rule.into(),
            change: change.into(),
            keys: keys.iter().map(|key| (*key).to_owned()).collect(),
            paths: Vec::new(),
        };
        view.config.changed_rules = vec![
            change("api", "added", &[]),
            change("web", "changed", &["backends", "rate_limit"]),
        ];
        view.config.changed_keys = vec!["drain_delay".into()];
        view.config.waits_for_restart = vec!["workers".into(), "cluster.peers".into()];
        let why = "2 drained: clients are rejected".into();
        view.unserved = vec![Unserved { rule: "web".into(), why }];
        let want = "
last reload    rule api added
               rule web changed (backends, rate_limit)
               drain_delay changed
needs restart  to apply changes to workers, cluster.peers
NO BACKEND     available for web (2 drained: clients are rejected)
";
        assert!(status(&view).contains(want), "{}", status(&view));
        (view.config.unchanged, view.config.read_at) = (true, "2026-01-02T05:00:00Z".into());
        let text = status(&view);
        let read = "since 2026-01-02T03:04:05Z; reloaded 2026-01-02T05:00:00Z without changes\n";
        assert!(
            text.contains(read) && text.contains("\nlast change    rule api added\n"),
            "{text}"
        );
    }
}
