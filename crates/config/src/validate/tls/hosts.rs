//! The host names that a rule's routes match, and the names that its certificates cover.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;

use tidegate_http::route::HostPattern;
use tidegate_net::tls::plan::wildcard_for;
use tidegate_proxy::RuleSpec;

use crate::file::Tls;
use crate::validate::route_context::RouteRecord;

/// Maps each host of the rule at `index` to the field of the first route that has it. The hosts are
/// exact names or wildcards, without a port. IP addresses are left out.
pub(super) fn route_hosts(
    index: usize,
    tls: &Tls,
    routes: &[RouteRecord<'_>],
) -> BTreeMap<String, String> {
    let mut hosts = BTreeMap::new();
    for route in routes {
        for host in route.config.matches.host.iter().flatten() {
            if let Some(name) = certificate_name(&host.0) {
                hosts.entry(name).or_insert_with(|| format!("{}.match.host", route.path));
            }
        }
    }
    for (i, route) in tls.routes.iter().enumerate() {
        if let Some(route) = route
            && let Some(server_name) = &route.server_name
            && let Some(name) = certificate_name(&server_name.0)
        {
            let field = format!("rules[{index}].tls.routes[{i}].server_name");
            hosts.entry(name).or_insert(field);
        }
    }
    hosts
}

/// The names for which a rule has a certificate. Dates are ignored, so that the result is the same
/// whenever a node loads the configuration.
pub(super) struct CoveredNames {
    /// Exact names and wildcards.
    names: HashSet<String>,
    /// Every parent domain of `names`.
    parents: HashSet<String>,
}

impl CoveredNames {
    /// Collects the names of the certificate files of `rule`, and `acme_names`.
    pub(super) fn new<'a>(rule: &RuleSpec, acme_names: impl Iterator<Item = &'a str>) -> Self {
        let from_files = rule.certificate_files().iter().flat_map(|file| file.server_names());
        let names: HashSet<_> = from_files.chain(acme_names.map(str::to_owned)).collect();
        let mut parents = HashSet::new();
        for name in &names {
            parents.extend(name.match_indices('.').map(|(dot, _)| name[dot + 1..].to_owned()));
        }
        CoveredNames { names, parents }
    }

    /// Whether a certificate covers `host`. One covered subdomain is enough for a wildcard host,
    /// because the other subdomains may not exist.
    pub(super) fn covers(&self, host: &str) -> bool {
        match host.strip_prefix("*.") {
            Some(parent) => self.parents.contains(parent),
            None => self.names.contains(host) || self.names.contains(&wildcard_for(host)),
        }
    }
}

/// Converts a host pattern to the form that certificates use. Returns `None` for an IP address.
fn certificate_name(pattern: &str) -> Option<String> {
    let canonical = HostPattern::parse(pattern).ok()?.to_string();
    let name = canonical.split(':').next()?;
    let is_address = name.starts_with('[') || name.parse::<IpAddr>().is_ok();
    (!is_address).then(|| name.to_owned())
}
