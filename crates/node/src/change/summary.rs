//! The changes that a reload reports in the log, in `status` and to `tidegate reload`.

use std::collections::HashSet;

use tidegate_admin::api_types::{RuleChange, SiteChange};
use tidegate_base::common::RuleName;
use tidegate_cluster::ClusterPlan;
use tidegate_config::effective::changes::ChangeKind;
use tidegate_config::effective::diff::{Diff, diff, first_key};
use tidegate_config::{AdminPlan, LogPlan, Plan};
use tidegate_net::TcpOptions;

use crate::storage::paths::path_differs;

/// Maximum number of setting paths reported per rule or site. Top-level keys are always complete.
const MAX_PATHS: usize = 20;
/// Maximum number of sites reported per rule. It covers the sites of all reported paths.
const MAX_SITES: usize = MAX_PATHS;

/// The differences between two configurations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfigChanges {
    /// Added and changed rules in the order of the new file, followed by removed rules.
    pub(crate) rules: Vec<RuleChange>,
    /// Changed keys outside of the rules.
    pub(crate) keys: Vec<String>,
    /// Side effects of the change on overrides.
    pub(crate) warnings: Vec<String>,
}

impl ConfigChanges {
    /// Compares the plan `old` with `new`.
    pub(crate) fn between(old: &Plan, new: &Plan) -> ConfigChanges {
        ConfigChanges::from_diff(old, new, &diff(old, new))
    }

    /// Summarizes the `diff` of the two plans.
    pub(crate) fn from_diff(old: &Plan, new: &Plan, diff: &Diff) -> ConfigChanges {
        let old_names: HashSet<_> = rule_names(old).collect();
        let new_names: HashSet<_> = rule_names(new).collect();
        let mut rules = Vec::new();
        for name in rule_names(new) {
            if !old_names.contains(name) {
                rules.push(rule_change(ChangeKind::Added, name, diff));
            } else if diff.rules.contains_key(name) {
                rules.push(rule_change(ChangeKind::Changed, name, diff));
            }
        }
        let removed = rule_names(old).filter(|name| !new_names.contains(name));
        rules.extend(removed.map(|name| rule_change(ChangeKind::Removed, name, diff)));
        let mut keys: Vec<_> =
            diff.global.iter().map(|change| global_key(&change.named_path()).to_owned()).collect();
        keys.dedup();
        // The order affects only the digest, so it is reported only if no rule has changed.
        if rules.is_empty() && !rule_names(old).eq(rule_names(new)) {
            keys.push("rules (order)".to_owned());
        }
        ConfigChanges { rules, keys, warnings: Vec::new() }
    }

    /// The changes from `old` to `new` that take effect on a node that was started with `boot`.
    /// Reverting a key that was waiting for a restart changes nothing.
    pub(crate) fn applied(boot: &Plan, old: &Plan, new: &Plan) -> ConfigChanges {
        let (old_pending, new_pending) =
            (keys_requiring_restart(boot, old), keys_requiring_restart(boot, new));
        let mut changes = ConfigChanges::between(old, new);
        changes.keys.retain(|key| !old_pending.contains(key) && !new_pending.contains(key));
        changes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rules.is_empty() && self.keys.is_empty()
    }
}

/// A setting that a node reads only when it starts.
struct StartupSetting {
    key: &'static str,
    differs: fn(boot: &Plan, new: &Plan) -> bool,
    /// Gives `new` the value with which the node was started.
    restore: fn(boot: &Plan, new: &mut Plan),
}

/// The startup settings other than `cluster` and `state_dir`, whose reported keys vary.
const STARTUP_SETTINGS: [StartupSetting; 7] = [
    StartupSetting {
        key: "workers",
        differs: |boot, new| boot.workers != new.workers,
        restore: |boot, new| new.node.workers = boot.workers,
    },
    StartupSetting {
        key: "admin.listen",
        differs: |boot, new| boot.admin.listen != new.admin.listen,
        restore: |boot, new| new.node.admin.listen.clone_from(&boot.admin.listen),
    },
    // The token is read for each request. Only adding or removing it requires a restart.
    StartupSetting {
        key: "admin.token_file",
        differs: |boot, new| boot.admin.token_file.0.is_some() != new.admin.token_file.0.is_some(),
        restore: |boot, new| {
            if new.admin.token_file.0.is_none() {
                new.node.admin.token.clone_from(&boot.admin.token);
                new.node.admin.token_file.clone_from(&boot.admin.token_file);
            }
        },
    },
    StartupSetting {
        key: "admin.health_endpoint",
        differs: |boot, new| boot.admin.health != new.admin.health,
        restore: |boot, new| new.node.admin.health.clone_from(&boot.admin.health),
    },
    StartupSetting {
        key: "admin.trusted_origins",
        differs: |boot, new| boot.admin.trusted_origins != new.admin.trusted_origins,
        restore: |boot, new| new.node.admin.trusted_origins.clone_from(&boot.admin.trusted_origins),
    },
    StartupSetting {
        key: "log.format",
        differs: |boot, new| boot.log.format != new.log.format,
        restore: |boot, new| new.node.log.format = boot.log.format,
    },
    // `max_handshakes` is read on every accept, so it needs no restart.
    StartupSetting {
        key: "tcp (of open listeners)",
        differs: |boot, new| {
            new.tcp != TcpOptions { max_handshakes: new.tcp.max_handshakes, ..boot.tcp }
        },
        restore: |boot, new| new.node.tcp = boot.tcp,
    },
];

/// The keys of `new` that a node which was started with `boot` applies only when it restarts.
pub(crate) fn keys_requiring_restart(boot: &Plan, new: &Plan) -> Vec<String> {
    // A new field breaks these patterns, as a reminder to consider it for `STARTUP_SETTINGS`.
    let AdminPlan {
        listen: _,
        token: _,
        token_file: _,
        read_token: _,
        read_token_file: _,
        health: _,
        trusted_origins: _,
        tls: _,
    } = &boot.admin;
    let LogPlan { format: _, level: _ } = &boot.log;

    let mut keys = Vec::new();
    for setting in STARTUP_SETTINGS {
        if (setting.differs)(boot, new) {
            keys.push(setting.key.to_owned());
        }
    }
    match (&boot.cluster, &new.cluster) {
        (Some(old), Some(new)) => keys.extend(changed_cluster_keys(old, new)),
        (None, None) => {}
        _ => keys.push("cluster".to_owned()),
    }
    let is_top_level = [boot, new].iter().all(|plan| plan.state_dir_key == "state_dir");
    if is_top_level && path_differs(boot.state_dir.as_ref(), new.state_dir.as_ref()) {
        keys.retain(|key| key != "cluster.state_dir");
        keys.push("state_dir".to_owned());
    }
    keys
}

/// Rebuilds what was running while a restart was pending: the `latest` rules and credentials, with
/// the settings of `boot` that only a restart changes. The earlier rules could admit revoked users.
pub(crate) fn with_startup_settings(mut latest: Plan, boot: Plan) -> Plan {
    for setting in STARTUP_SETTINGS {
        (setting.restore)(&boot, &mut latest);
    }
    // Floating IPs cannot be added to a standalone node.
    if boot.cluster.is_none() {
        latest.node.floating_ips = boot.node.floating_ips;
    }
    latest.written = latest.written.with_state_dir_of(&boot.written);
    latest.node.cluster = boot.node.cluster;
    latest.node.state_dir_key = boot.node.state_dir_key;
    latest.node.state_dir = boot.node.state_dir;
    latest
}

fn rule_names(plan: &Plan) -> impl Iterator<Item = &RuleName> {
    plan.rules.iter().map(|rule| &rule.name)
}

/// The sites of `rule` that are added, changed or removed.
pub(crate) fn sites_of(diff: &Diff, rule: &RuleName) -> impl Iterator<Item = SiteChange> {
    diff.sites.get(rule).into_iter().flatten().map(move |site| SiteChange {
        rule: rule.to_string(),
        site: site.host.clone(),
        file: site.file.clone(),
        change: site.kind.as_str().to_owned(),
        paths: site.paths.iter().take(MAX_PATHS).cloned().collect(),
    })
}

/// Describes a rule that was added, changed or removed (`kind`).
fn rule_change(kind: ChangeKind, rule: &RuleName, diff: &Diff) -> RuleChange {
    let paths = || diff.rules.get(rule).into_iter().flatten().map(|change| &change.path);
    let mut keys: Vec<_> = paths().map(|path| first_key(path).to_owned()).collect();
    keys.dedup();
    RuleChange {
        rule: rule.to_string(),
        change: kind.as_str().to_owned(),
        keys,
        paths: paths().take(MAX_PATHS).cloned().collect(),
        sites: sites_of(diff, rule).take(MAX_SITES).collect(),
        site_count: diff.sites.get(rule).map_or(0, Vec::len),
    }
}

/// The name under which a global setting is reported. Sections in which some keys need a restart
/// are reported per key, as in [`keys_requiring_restart`], and so are upstreams.
fn global_key(path: &str) -> &str {
    // The name of an upstream can contain dots.
    let section_end = match first_key(path) {
        "upstreams" => path.find(']').map_or(path.len(), |bracket| bracket + 1),
        section @ ("log" | "admin" | "cluster") => section.len(),
        other => return other,
    };
    match path[section_end..].strip_prefix('.') {
        Some(rest) => &path[..section_end + 1 + first_key(rest).len()],
        None => &path[..section_end],
    }
}

fn differing_keys(keys: &[(&str, bool)]) -> Vec<String> {
    keys.iter().filter(|(_, differs)| *differs).map(|(key, _)| (*key).to_owned()).collect()
}

/// The `cluster.*` configuration keys whose values differ between `old` and `new`.
fn changed_cluster_keys(old: &ClusterPlan, new: &ClusterPlan) -> Vec<String> {
    let ClusterPlan {
        bind,
        advertise,
        sync_bind: sync,
        cache_bind,
        peers,
        node_name,
        label,
        profile,
        traffic_cap,
        insecure,
        // The keys and `insecure` determine it.
        only_known_peers: _,
        state_dir,
        shared_config,
        probe_all_below,
        // A reload applies these keys.
        forget_after: _,
        ready_when_locked_out: _,
        keys: _,
        plaintext_until,
    } = old;
    differing_keys(&[
        ("cluster.bind_addr", *bind != new.bind),
        ("cluster.advertise_addr", *advertise != new.advertise),
        ("cluster.sync_addr", *sync != new.sync_bind),
        ("cluster.cache_addr", *cache_bind != new.cache_bind),
        ("cluster.peers", *peers != new.peers),
        ("cluster.node_name", *node_name != new.node_name),
        ("cluster.label", *label != new.label),
        ("cluster.profile", *profile != new.profile),
        ("cluster.traffic_cap", *traffic_cap != new.traffic_cap),
        ("cluster.insecure", *insecure != new.insecure),
        ("cluster.state_dir", path_differs(state_dir.as_ref(), new.state_dir.as_ref())),
        ("cluster.shared_config", *shared_config != new.shared_config),
        ("cluster.probe_all_below", *probe_all_below != new.probe_all_below),
        ("cluster.keys_file", path_differs(old.keys_file(), new.keys_file())),
        ("cluster.secret", old.keys_from_secret() != new.keys_from_secret()),
        ("cluster.accept_plaintext_until", *plaintext_until != new.plaintext_until),
    ])
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use tidegate_cluster::Keys;
    use tidegate_cluster::transport::keyring::{Key, KeyId, Keyring};
    use tidegate_test_support::cluster::with_secret;

    use super::*;

    fn plan(text: &str) -> Plan {
        tidegate_config::parse(&with_secret(text), "lb.yaml", Path::new(""))
            .unwrap_or_else(|errors| panic!("{errors}"))
            .plan
    }

    fn rule(name: &str, port: u16, extra: &str) -> String {
        format!(
            "  - {{ name: {name}, listen: \"127.0.0.1:{port}\", backends: [\"10.0.0.1:80\"]{extra} }}\n"
        )
    }

    fn reported_changes(old: &str, new: &str) -> (Vec<String>, Vec<String>) {
        let ConfigChanges { rules, keys, .. } = ConfigChanges::between(&plan(old), &plan(new));
        (rules.iter().map(ToString::to_string).collect(), keys)
    }

    #[test]
    fn top_level_state_dir_requires_a_restart() {
        let with =
            |keys: &str| plan(&format!("rules: [{{ listen: 1, backends: [\"b:1\"] }}]\n{keys}"));
        for (boot, new, expected) in [
            ("", "state_dir: a", &["state_dir"][..]),
            ("state_dir: a\ncluster: {}", "state_dir: b\ncluster: {}", &["state_dir"]),
            ("cluster: { state_dir: a }", "cluster: { state_dir: b }", &["cluster.state_dir"]),
            ("cluster: { state_dir: a }", "state_dir: a\ncluster: {}", &[]),
            (
                "cluster: {}",
                "cluster: { secret: another-secret-another-secret-another }",
                &["cluster.secret"],
            ),
        ] {
            assert_eq!(keys_requiring_restart(&with(boot), &with(new)), expected, "{new}");
        }
    }

    #[test]
    fn absolute_form_of_a_relative_path_requires_no_restart() {
        let key = Key::new(KeyId::MIN, Default::default());
        let keyring = Arc::new(Keyring::new(Default::default(), key));
        let with = |settings: &str, dir: &Path| {
            let settings = settings.replace("DIR", &format!("{:?}", dir.join("state")));
            let mut plan =
                plan(&format!("rules: [{{ listen: 1, backends: ['b:1'] }}]\n{settings}"));
            let keys = Keys { file: Some(dir.join("cluster.keys")), keyring: Arc::clone(&keyring) };
            plan.node.cluster.as_mut().unwrap().keys = Some(keys);
            plan
        };
        let current_dir = std::env::current_dir().unwrap();
        for (settings, key) in [
            ("state_dir: DIR\ncluster: {}", "state_dir"),
            ("cluster: { state_dir: DIR }", "cluster.state_dir"),
        ] {
            let boot = with(settings, Path::new("."));
            assert_eq!(keys_requiring_restart(&boot, &with(settings, &current_dir)), [""; 0]);
            let mut moved = keys_requiring_restart(&boot, &with(settings, Path::new("/moved")));
            moved.sort();
            assert_eq!(moved, ["cluster.keys_file", key]);
        }
    }

    #[test]
    fn reports_added_changed_and_removed_rules() {
        let old = format!("rules:\n{}{}{}", rule("a", 1, ""), rule("b", 2, ""), rule("c", 3, ""));
        let changed =
            rule("b", 9, ", rate_limit: { limit: 5, window: 1s }, backend_queue: { size: 9 }");
        let new = format!("rules:\n{}{changed}{}", rule("d", 4, ""), rule("a", 1, ""));
        let rules = [
            "rule d added",
            "rule b changed (listen, rate_limit, backend_queue)",
            "rule c removed",
        ];
        assert_eq!(reported_changes(&old, &new), (rules.map(str::to_owned).into(), vec![]));
        assert_eq!(reported_changes(&old, &old), (vec![], vec![]));
    }

    #[test]
    fn http_settings_are_reported_by_key_and_path() {
        let file =
            |extra: &str| format!("rules:\n{}", rule("a", 1, &format!(", protocol: http{extra}")));
        let route = |attempts: u32| {
            format!(
                ", routes: [{{ match: {{ path: /a }}, backends: [\"b:1\"], retries: {{ attempts: {attempts} }} }}]"
            )
        };
        let forward = |host: &str| format!(", auth: {{ forward: \"http://{host}/\" }}");
        for (old, new, path) in [
            ("", ", request_headers: { set: { X-A: b } }", "request_headers.set.X-A"),
            (", response_headers: { add: { a: b } }", "", "response_headers.add.a"),
            ("", ", strip_prefix: /api", "strip_prefix"),
            ("", ", retries: {}", "retries"),
            ("", ", http: { max_body: 1MiB }", "http.max_body"),
            (", balance: leastconn", ", balance: leastconn, slow_start: 0s", "slow_start"),
            (", idle_timeout: 60s", ", idle_timeout: 1m, connect_attempts: 5", "connect_attempts"),
            ("", ", panic_threshold: 0%", "panic_threshold"),
            ("", ", outlier: { failures: 5 }", "outlier.failures"),
            (&route(2), &route(3), "routes[0].retries.attempts"),
            (&forward("auth"), &forward("auth:80"), "auth.forward"),
        ] {
            let changes = ConfigChanges::between(&plan(&file(old)), &plan(&file(new)));
            let [change] = &*changes.rules else { panic!("{path}: {changes:?}") };
            assert_eq!(change.paths, [path]);
            assert_eq!(change.keys, [first_key(path)]);
        }
    }

    #[test]
    fn reports_reordering_but_not_equivalent_values() {
        let (a, b) = (rule("a", 1, ", idle_timeout: 60s"), rule("b", 2, ""));
        let old = format!("rules:\n{a}{b}");
        assert_eq!(reported_changes(&old, &format!("rules:\n{b}{a}")).1, ["rules (order)"]);
        assert_eq!(reported_changes(&old, &old.replace("60s", "1m")), (vec![], vec![]));
    }

    #[test]
    fn global_key_is_reported_once() {
        let http =
            ", protocol: http, routes: [{ match: { path: /a }, backends: [\"10.0.0.1:80\"] }]";
        let old = format!("rules:\n{}", rule("a", 1, http));
        let extra = "drain_delay: 5s\ntcp: { nodelay: false }\ntrusted_proxies: [10.0.0.0/8]\n";
        let keys = ["drain_delay", "trusted_proxies", "tcp"].map(str::to_owned);
        assert_eq!(reported_changes(&old, &(old.clone() + extra)), (vec![], keys.into()));
    }

    #[test]
    fn reports_keys_that_require_restart() {
        let text = |extra: &str, peer: &str| {
            let cluster = format!("cluster: {{ node_name: n, peers: [\"{peer}\"] }}\n");
            plan(&format!("rules:\n{}{cluster}{extra}", rule("a", 1, "")))
        };
        let boot = text("workers: 1\n", "10.0.0.2:9090");
        assert_eq!(keys_requiring_restart(&boot, &boot), [""; 0]);
        let extra = "workers: 2\nlog: { level: debug }\ntcp: { max_handshakes: 9 }\n";
        let keys = keys_requiring_restart(&boot, &text(extra, "10.0.0.3:9090"));
        assert_eq!(keys, ["workers", "cluster.peers"]);
    }

    #[test]
    fn reverting_restart_only_key_is_not_a_change() {
        let file = |extra: &str| plan(&format!("rules:\n{}{extra}", rule("a", 1, "")));
        let (boot, edited) = (file("workers: 1\n"), file("workers: 2\n"));
        assert!(ConfigChanges::applied(&boot, &boot, &edited).is_empty());
        assert!(ConfigChanges::applied(&boot, &edited, &boot).is_empty());
        let delayed = file("workers: 1\ndrain_delay: 5s\n");
        assert_eq!(ConfigChanges::applied(&boot, &edited, &delayed).keys, ["drain_delay"]);
    }
}
