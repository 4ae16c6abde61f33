//! The `upstreams:` section.

use std::collections::HashSet;

use tidegate_base::common::Ratio;

use super::*;

section! {
    /// An item of `upstreams:`. Its settings have the same meaning and defaults as in a rule.
    struct Upstream {
        name: Option<String> => required(IDENTIFIER);
        backends: Option<Items<Backend>> => required_unless(BACKENDS, &["groups"]);
        /// Skipped if unset, so that the digest of other upstreams equals that of 0.8.0.
        #[serde(skip_serializing_if = "Option::is_none")]
        groups: Option<Items<UpstreamGroup>>
            => optional(List(&Section(UpstreamGroup::KEYS)));
        balance: Balance = Rule::default().balance => rule_key("balance");
        hash_balance_factor: Option<HashFactor>
            => rule_key("hash_balance_factor");
        hash_ignore_port: bool => rule_key("hash_ignore_port");
        backup_policy: BackupPolicy = Rule::default().backup_policy => rule_key("backup_policy");
        prefer_zone: bool => rule_key("prefer_zone");
        health_check: HealthCheck => rule_key("health_check");
        outlier: Outlier => rule_key("outlier");
        panic_threshold: OrAuto<Scalar<Ratio>> => rule_key("panic_threshold");
        /// The default depends on `balance`.
        slow_start: Option<Scalar<Duration>> => rule_key("slow_start");
        connect_timeout: Scalar<Duration> = Rule::default().connect_timeout
            => rule_key("connect_timeout");
        connect_attempts: OrAuto<u32> => rule_key("connect_attempts");
        connect_retry_for: Scalar<Duration> = Rule::default().connect_retry_for
            => rule_key("connect_retry_for");
        dns_refresh: OrAuto<Scalar<Duration>>
            => rule_key("dns_refresh");
        dns_expire_after: OrAuto<Scalar<Duration>> => rule_key("dns_expire_after");
        backend_connection_limit: Option<BackendConnectionLimit>
            => rule_key("backend_connection_limit");
        backend_queue: BackendQueue => rule_key("backend_queue");
        hold_abandoned_for: Option<Scalar<Duration>>
            => rule_key("hold_abandoned_for");
        signal_abandoned: Option<bool> => rule_key("signal_abandoned");
        bandwidth_limit: Option<BandwidthLimit> => rule_key("bandwidth_limit");
        backend_tls: Option<BackendTls> => rule_key("backend_tls");
        circuit_breaker: Option<CircuitBreaker> => rule_key("circuit_breaker");
    }
}

section! {
    /// An item of an upstream's `groups:`.
    struct UpstreamGroup {
        upstream: Option<String> => required(IDENTIFIER);
        weight: u32 = 1 => optional(Int(0, 65_535));
    }
}

impl File {
    /// Adds to `names` the upstreams in the `groups` of the upstreams that it contains.
    pub(crate) fn add_grouped_upstreams<'f>(&'f self, names: &mut HashSet<&'f str>) {
        for upstream in self.upstreams.iter().flatten() {
            if upstream.name.as_deref().is_some_and(|name| names.contains(name)) {
                let groups = upstream.groups.iter().flatten().flatten();
                names.extend(groups.filter_map(|group| group.upstream.as_deref()));
            }
        }
    }
}

impl Upstream {
    /// The keys that, in a rule or route, apply only to inline backends.
    pub(crate) fn pool_keys() -> impl Iterator<Item = &'static str> {
        let names = Upstream::KEYS.iter().map(|key| key.name);
        names.filter(|name| INHERITED.contains(name)).chain(["bandwidth_limit.backend"])
    }

    /// A rule with these backends and settings, so that the same code validates both.
    pub(crate) fn into_rule(self) -> Rule {
        Rule {
            backends: self.backends,
            balance: self.balance,
            hash_balance_factor: self.hash_balance_factor,
            hash_ignore_port: self.hash_ignore_port,
            backup_policy: self.backup_policy,
            prefer_zone: self.prefer_zone,
            health_check: Box::new(self.health_check),
            outlier: self.outlier,
            panic_threshold: self.panic_threshold,
            connect_timeout: self.connect_timeout,
            connect_attempts: self.connect_attempts,
            connect_retry_for: self.connect_retry_for,
            dns_refresh: self.dns_refresh,
            dns_expire_after: self.dns_expire_after,
            backend_connection_limit: self.backend_connection_limit,
            backend_queue: self.backend_queue,
            hold_abandoned_for: self.hold_abandoned_for,
            signal_abandoned: self.signal_abandoned,
            bandwidth_limit: self.bandwidth_limit,
            backend_tls: self.backend_tls,
            circuit_breaker: self.circuit_breaker,
            slow_start: self.slow_start.unwrap_or(seconds(0)),
            ..Rule::default()
        }
    }
}

const fn rule_key(name: &str) -> Key {
    select(Rule::KEYS, [name])[0]
}
