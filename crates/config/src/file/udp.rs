//! The `udp:` section, and the defaults that differ for UDP rules.

use std::collections::HashSet;

use tidegate_proxy::plan::UdpPlan;

use super::*;

section! {
    struct Udp {
        balance_each: BalanceEach = BalanceEach::Flow => optional(BalanceEach::KIND);
        responses: Option<u32> => optional(Int(0, 65_535));
        max_flows: u32 = UdpPlan::default().max_flows => optional(Int(1, 1 << 24));
    }
}

keywords! {
    enum BalanceEach { Flow = "flow", Datagram = "datagram" }
    aliases { "session" => "flow", "packet" => "datagram" }
}

/// UDP has no close, so most flows keep their socket until this timeout.
pub(crate) const UDP_IDLE_TIMEOUT: Scalar<Duration> = seconds(60);

/// The kinds of rules that use the backends of a UDP rule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PoolUsers {
    UdpOnly,
    UdpAndTcp,
}

impl File {
    /// The index and the users of each upstream that a UDP rule uses.
    pub(crate) fn udp_upstreams(&self) -> Vec<(usize, PoolUsers)> {
        let upstreams = self.upstreams_used_by(|rule| rule.protocol == Protocol::Udp);
        let users = |is_shared| if is_shared { PoolUsers::UdpAndTcp } else { PoolUsers::UdpOnly };
        upstreams.into_iter().map(|(i, is_shared)| (i, users(is_shared))).collect()
    }

    /// The index of each upstream that a selected rule uses, and whether another rule also uses it.
    pub(crate) fn upstreams_used_by(&self, is_selected: fn(&Rule) -> bool) -> Vec<(usize, bool)> {
        let (selected, others): (Vec<&Rule>, Vec<&Rule>) =
            self.rules.iter().flatten().partition(|rule| is_selected(rule));
        let [selected, others] = [selected, others].map(|rules| {
            let names = rules.into_iter().flat_map(upstream_names);
            let mut names: HashSet<_> = names.map(String::as_str).collect();
            self.add_grouped_upstreams(&mut names);
            names
        });
        let mut used = Vec::new();
        for (i, upstream) in self.upstreams.iter().enumerate() {
            // The settings of an upstream with groups are in the upstreams that it lists.
            if let Some(Upstream { name: Some(name), groups: None, .. }) = upstream
                && selected.contains(name.as_str())
            {
                used.push((i, others.contains(name.as_str())));
            }
        }
        used
    }

    /// The defaults for a UDP rule without `udp:`.
    pub(crate) fn udp_defaults() -> Option<Yaml> {
        serde_yaml::to_value(Udp::default()).ok()
    }

    /// Replaces the TCP defaults of the keys that are missing from `written`. The default TCP
    /// health check would mark backends down that serve only UDP.
    pub(super) fn with_udp_defaults(mut self, written: &Yaml) -> File {
        let default_to_passive = |check: &mut HealthCheck, written: &Yaml| {
            if written["health_check"]["type"].is_null() {
                check.kind = CheckType::None;
            }
        };
        for (i, users) in self.udp_upstreams() {
            if let (Some(upstream), PoolUsers::UdpOnly) = (&mut self.upstreams[i], users) {
                default_to_passive(&mut upstream.health_check, &written["upstreams"][i]);
            }
        }
        for (i, rule) in self.rules.iter_mut().enumerate() {
            let Some(rule) = rule.as_mut().filter(|rule| rule.protocol == Protocol::Udp) else {
                continue;
            };
            rule.udp.get_or_insert_default();
            default_to_passive(&mut rule.health_check, &written["rules"][i]);
            if written["rules"][i]["idle_timeout"].is_null() {
                rule.idle_timeout = UDP_IDLE_TIMEOUT;
            }
        }
        self
    }
}

/// The upstreams that a rule, its routes and their groups refer to.
fn upstream_names(rule: &Rule) -> Vec<&String> {
    let mut names = Vec::from_iter(&rule.upstream);
    if let Some(tls) = &rule.tls {
        for route in tls.routes.iter().flatten() {
            names.extend(&route.upstream);
        }
    }
    for route in rule.all_routes() {
        names.extend(&route.upstream);
        for group in route.groups.iter().flatten().flatten() {
            names.extend(&group.upstream);
        }
    }
    names
}
