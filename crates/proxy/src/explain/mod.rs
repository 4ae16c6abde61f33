//! Predicts how a rule handles a connection or request, for `tidegate explain`.
//!
//! The steps that only decide are the data plane's own. The steps that would take a token, verify a
//! password or contact a server are replaced by reads of their state.

pub(crate) mod backends;
mod handshake;
pub(crate) mod limits;
mod listener;
pub(crate) mod report;

use std::net::IpAddr;

pub use listener::{Listener, listens_on, select_listener};
pub use report::{
    BackendGroup, Candidate, DryRun, Explanation, GroupMember, LimitUse, SUBSTITUTE_EXTENSION,
    Verdict,
};
use tidegate_base::common::{BackendSocket, ClientAddr, Endpoint, Identity};
use tidegate_limits::LimitSubject;
use tidegate_limits::request_limits::KeyBucket;
use tidegate_net::tls::{TlsRoute, route};

use crate::http::explain_request;
use crate::listener::client::backend_access::{is_usable_backend, routes_to_backend};
use crate::listener::client_checks::{AddressRole, check_address};
use crate::outcome::Reason;
use crate::plan::{Forwarding, NatObstacle};
use crate::rule::{Rule, Snapshot};
use crate::upstream::SelectionParams;

/// Explains how `rule` would handle `run`. The result may contain secrets from the configuration.
pub fn explain(snapshot: &Snapshot, rule: &Rule, mut run: DryRun) -> Explanation {
    let mut out = Explanation {
        rule: rule.plan.name.to_string(),
        client: run.peer.to_string(),
        access: "allowed".to_owned(),
        reason: Reason::Ok.label().to_owned(),
        ..Explanation::default()
    };
    out.forwarding = describe_forwarding(rule.plan.forwarding, run.peer).map(str::to_owned);
    let listener = select_listener(rule, &run);
    if let Some(address) = run.server_address
        && !listens_on(rule, address, run.port)
    {
        out.note(&format!(
            "the rule does not listen on {address}; assumes that this address is forwarded to {}",
            listener.address
        ));
    }
    if let Err(reason) = explain_connection(snapshot, rule, listener, &mut run, &mut out) {
        let status = (reason == Reason::NotTls && rule.http.is_some()).then_some(400);
        out.conclude(Verdict::Reject, status, reason.label());
    }
    out
}

/// Describes the path of a client at `peer` through a kernel rule.
fn describe_forwarding(forwarding: Forwarding, peer: IpAddr) -> Option<&'static str> {
    let Forwarding::Kernel { preserve_client_ip } = forwarding else { return None };
    Some(if peer.is_loopback() {
        "proxy, because the client is on the node's own host; the kernel carries other clients"
    } else if preserve_client_ip {
        "kernel; the backend sees the client's address"
    } else {
        "kernel; the backend sees an address of the node"
    })
}

/// Describes each step of the connection, up to the first step that would reject it.
fn explain_connection(
    snapshot: &Snapshot,
    rule: &Rule,
    listener: Listener,
    run: &mut DryRun,
    out: &mut Explanation,
) -> Result<(), Reason> {
    admit(snapshot, rule, run, out)?;
    if !listener.is_plaintext {
        handshake::negotiate(rule, run, out)?;
    } else if run.identity.take().is_some() {
        out.note("the identity is ignored, because a plaintext client has no certificate");
    }
    if let Some(http) = rule.http.as_deref() {
        explain_request(snapshot, rule, http, run, out);
        return Ok(());
    }
    check_rate(rule, run, out)?;
    select_backends(rule, run, out)
}

/// Checks the client's address against bans and the rule's access list. If the client is allowed,
/// the rule's connection limits are listed in `out` but not evaluated.
fn admit(
    snapshot: &Snapshot,
    rule: &Rule,
    run: &DryRun,
    out: &mut Explanation,
) -> Result<(), Reason> {
    let role = if rule.plan.proxy_from.is_some() {
        out.note("`--client` is the address in the PROXY header; its sender is assumed trusted");
        AddressRole::Client
    } else {
        AddressRole::of_peer(rule, run.peer)
    };
    if let Err(outcome) = check_address(snapshot, rule, run.peer, role) {
        let is_banned = outcome.reason == Reason::Banned;
        out.access = if is_banned { "banned" } else { "denied by the rule's access list" }.into();
        return Err(outcome.reason);
    }
    limits::add_concurrency(rule.plan.caps, "connections", out);
    Ok(())
}

/// Applies the rate limit of a TCP or UDP rule.
fn check_rate(rule: &Rule, run: &DryRun, out: &mut Explanation) -> Result<(), Reason> {
    let Some(limiter) = &rule.limiter else { return Ok(()) };
    let identity = run.identity.as_ref().map(Identity::name);
    let bucket = KeyBucket::of_client(limiter, LimitSubject { address: run.peer, identity });
    let rate_text = rule.plan.rates.text(limiter.configured_id()).to_owned();
    let row = LimitUse { limit: out.rule.clone(), rate_text, cost: 1, ..LimitUse::default() };
    let bucket = Some(bucket).filter(|bucket| !bucket.is_exempt);
    limits::add_rate_limit(row, bucket, run, out).map_or(Ok(()), |_| Err(Reason::RateLimited))
}

/// Selects the TLS route and the backends of a TCP or UDP rule.
fn select_backends(rule: &Rule, run: &DryRun, out: &mut Explanation) -> Result<(), Reason> {
    let routes = rule.tls.as_ref().map_or(&[][..], |tls| &tls.routes);
    let name = run.server_name.as_deref();
    let selected = route::route(routes, name, &run.alpn);
    for other in routes.iter().filter(|other| other.matches_name(name) && Some(*other) != selected)
    {
        let why = match route::route(std::slice::from_ref(other), name, &run.alpn) {
            Some(_) => "matches, but the selected route is more specific or comes first",
            None => "the client uses none of its ALPN protocols",
        };
        out.candidates.push(Candidate {
            route: route_label(other),
            file: None,
            why: why.to_owned(),
        });
    }
    let pool = selected.and_then(|route| rule.tls_pool(route)).unwrap_or(&rule.pool);
    let is_routed = |(name, _): &(Endpoint, _)| routes_to_backend(selected, &rule.plan, name);
    if !routes.is_empty() && !pool.members().iter().any(is_routed) {
        return Err(Reason::NoRoute);
    }
    out.route = Some(selected.map(route_label).unwrap_or_default());
    let is_usable = |name: &Endpoint, address: &BackendSocket| {
        is_usable_backend(rule, selected, run.identity.as_ref(), name, address)
    };
    let mut params = SelectionParams::for_client(ClientAddr((run.peer, 0).into()));
    if !routes.is_empty() || rule.authorization.is_some() {
        params.filter = Some(&is_usable);
    }
    let is_reachable = |_: &Endpoint, address: &BackendSocket| {
        // The unspecified address stands for a name that is not resolved.
        address.tcp().is_some_and(|address| address.ip().is_unspecified())
            || NatObstacle::is_reachable(address, run.peer, &[])
    };
    let is_kernel = rule.plan.forwarding.is_kernel() && !run.peer.is_loopback();
    if is_kernel {
        params.filter = Some(&is_reachable);
    }
    let pools = match rule.groups_of(selected) {
        Some(groups) => groups.all().map(|(weight, pool)| (weight, &**pool)).collect(),
        None => vec![(1, &**pool)],
    };
    match backends::add_groups(rule, pools, None, params, run, out) {
        Err(Reason::NotAuthorized) if is_kernel => Err(Reason::NoBackend),
        result => result,
    }
}

/// Names a TLS route by its conditions, as in `*.example.com[h2]`.
fn route_label(route: &TlsRoute) -> String {
    let name = route.server_name.as_deref().unwrap_or("*");
    match route.alpn.is_empty() {
        true => name.to_owned(),
        false => format!("{name}[{}]", String::from_utf8_lossy(&route.alpn.join(&b','))),
    }
}
