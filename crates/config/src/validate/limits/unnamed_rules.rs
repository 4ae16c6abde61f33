//! Rejects connection limits, bandwidth limits and automatic bans that nodes would not share, because
//! each node names their rule after its own address. Nodes agree on the IDs of rate limits at run time.

use std::iter;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use tidegate_proxy::RuleSpec;

use crate::file::File;
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

pub(in crate::validate) fn check(
    spec: &RuleSpec,
    file: &File,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    // Shared rules are equal on all nodes.
    let is_shared = diagnostics.bundle.is_some() || diagnostics.lacks_node;
    let Some(address) = spec.listen_ranges.first().map(|range| range.first().ip()) else { return };
    if context.rule.name.is_some()
        || !context.clustered
        || is_shared
        || is_on_every_node(address, file)
        || !has_cluster_wide_limit(spec)
    {
        return;
    }
    let message = "the rule has `auto_ban`, or a connection or bandwidth limit with `scope: cluster`, but \
                   no name; nodes match these counters by rule name, which defaults to the listen address";
    let hint = format!(
        "give the rule the same `name:` on every node; if they all listen on this address, write \
         `name: \"{}\"`",
        spec.name
    );
    diagnostics.unsafe_setting(context.path, message, hint);
}

fn is_on_every_node(address: IpAddr, file: &File) -> bool {
    let mut floating = file.floating_ips.iter().flatten().filter_map(|ip| ip.address.as_ref());
    address.is_unspecified()
        || address == Ipv4Addr::LOCALHOST
        || address == Ipv6Addr::LOCALHOST
        || floating.any(|ip| ip.0 == address)
}

fn has_cluster_wide_limit(spec: &RuleSpec) -> bool {
    let mut routes = spec.http.iter().flat_map(|http| &http.routes);
    let pools = iter::once(&spec.pool).chain(spec.http.iter().flat_map(|http| http.pools()));
    // The limits of an upstream follow its own name.
    let mut inline = pools.filter(|pool| pool.upstream.is_none());
    let mut options = spec.http.iter().flat_map(|http| http.all_options());
    options.any(|options| !options.auto_bans.is_empty())
        || spec.caps.shared.or(spec.bandwidth.shared).is_some()
        || routes.any(|route| route.caps.shared.or(route.bandwidth.shared).is_some())
        || inline.any(|pool| pool.shared_caps.or(pool.shared_bandwidth).is_some())
}
