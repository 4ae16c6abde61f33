//! Validation of `authorization:` rules, in both short and long form.

use super::Diagnostics;
use super::context::RuleContext;
use crate::base::{Endpoint, Host};
use crate::config::file::{self, ClientAuth, Mode};
use crate::net::tls::TlsRoute;
use crate::traffic::{AuthorizationPlan, AuthorizationRule, Permission, doubtful_sign};
use crate::upstream::BackendPlan;

pub(super) fn plan(
    authorization: &file::Authorization,
    backends: &[BackendPlan],
    routes: &[TlsRoute],
    at: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> AuthorizationPlan {
    let mut rules = Vec::with_capacity(authorization.rules.len());
    for (i, rule) in authorization.rules.iter().enumerate() {
        let Some(file::AuthorizationRule {
            identity: Some(identity),
            action: Some(action),
            backend,
            route,
        }) = rule
        else {
            continue;
        };
        let backend = backend.as_ref().map(|backend| backend.0.clone());
        let here = format!("{at}.rules[{i}]");
        let own = backends.iter().map(|backend| &backend.address);
        if let Some(backend) = backend.as_ref().filter(|backend| !may_be_of(backend, own)) {
            // The backend may be added by command, so the rule may apply later.
            let message = format!("the rule has no backend {backend}");
            diagnostics.warn(&here, message, "use one of the rule's backends, or add this backend");
        }
        if let Some(sign) = doubtful_sign(identity) {
            let at = format!("{here}.identity");
            let at = if diagnostics.positions.has(&at) { &at } else { &here };
            let message = format!(
                "{identity:?} is probably not the intended name, because `{sign}` is \
                         matched literally"
            );
            let hint = "write `*` to match any characters";
            match action {
                // An ineffective deny rule would admit the clients that it should block.
                file::Permission::Deny => diagnostics.error(at, message, hint),
                file::Permission::Allow => diagnostics.warn(at, message, hint),
            }
        }
        let route = route.as_ref().map(|route| route.0.clone());
        if let Some(route) = &route {
            check_route(route, backend.as_ref(), routes, &here, diagnostics);
        }
        let action = permission(*action);
        let text = text(identity, action, backend.as_ref(), route.as_deref());
        let identity = identity.clone();
        let rule = AuthorizationRule { text, identity, action, backend, route };
        let allows = |earlier: &&AuthorizationRule| earlier.action == Permission::Allow;
        if action == Permission::Deny
            && let Some(first) = rules.iter().filter(allows).find(|earlier| earlier.covers(&rule))
        {
            let message = format!(
                "has no effect, because the earlier rule `{}` allows the same access",
                first.text
            );
            diagnostics.error(&here, message, "put the deny rule first");
        }
        rules.push(rule);
    }
    AuthorizationPlan { default: permission(authorization.default), rules }
}

/// Checks that `route` exists and, if `backend` is given, leads to that backend.
fn check_route(
    route: &str,
    backend: Option<&Endpoint>,
    routes: &[TlsRoute],
    here: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let named = |one: &&TlsRoute| one.server_name.as_deref() == Some(route);
    if !routes.iter().any(|one| named(&one)) {
        let message = format!("the rule has no route for {route}");
        let hint = "use the `server_name` of one of its `tls.routes`";
        diagnostics.error(&format!("{here}.route"), message, hint);
    } else if let Some(backend) = backend
        && !may_be_of(backend, routes.iter().filter(named).flat_map(|one| &one.backends))
    {
        let message = format!("the route for {route} does not include {backend}");
        diagnostics.error(&format!("{here}.backend"), message, "use one of the route's backends");
    }
}

/// Reports an error if clients have no identity, which `key` requires.
pub(super) fn require_identity(
    context: RuleContext<'_>,
    key: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let rule = context.rule;
    // A rejected value already has its own error.
    let written = diagnostics.positions.has(&format!("{}.tls.client_ca", context.rule_at));
    if rule.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some() || written) {
        return;
    }
    let (message, hint) = match &rule.tls {
        Some(tls) if tls.mode == Mode::Passthrough => (
            "requires a client identity, but `mode: passthrough` cannot read client \
             certificates",
            "write `mode: terminate` with a certificate and `client_ca:`, or remove this key",
        ),
        _ => (
            "requires a client identity, but client certificates are not requested",
            "add `client_ca:` to the rule's `tls:`, or remove this key",
        ),
    };
    diagnostics.error(&context.field(key), message, hint);
}

/// Warns if `default` allows clients that the rules appear to deny. Deny rules do not match a
/// client without a certificate, and allow rules alone deny nothing.
pub(super) fn check_default(
    authorization: &file::Authorization,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let (Some(tls), at) = (&context.rule.tls, context.at) else { return };
    let denies = |rule: &file::AuthorizationRule| rule.action == Some(file::Permission::Deny);
    let mut rules = authorization.rules.iter().flatten();
    if authorization.default == file::Permission::Deny || authorization.rules.is_empty() {
        return;
    }
    if !rules.any(denies) {
        let message = "denies no client, because there is no deny rule and `default` is `allow`";
        diagnostics.warn(&format!("{at}.authorization"), message, "write `default: deny`");
    } else if tls.client_auth == Some(ClientAuth::Optional) {
        let message = "clients without a certificate match only `default`, which allows everything";
        let hint = "write `default: deny` with allow rules, or `client_auth: required`";
        diagnostics.warn(&format!("{at}.authorization"), message, hint);
    }
}

/// Whether `named` may be one of `backends`. An IP address may match any backend with a DNS name.
fn may_be_of<'a>(named: &Endpoint, mut backends: impl Iterator<Item = &'a Endpoint>) -> bool {
    backends.any(|own| {
        let resolved = matches!((&named.host, &own.host), (Host::Ip(_), Host::Name(_)));
        *own == *named || (resolved && own.port == named.port)
    })
}

fn permission(permission: file::Permission) -> Permission {
    match permission {
        file::Permission::Allow => Permission::Allow,
        file::Permission::Deny => Permission::Deny,
    }
}

/// Formats the rule for logs: the short form plus the route, which that form cannot express.
fn text(
    identity: &str,
    action: Permission,
    backend: Option<&Endpoint>,
    route: Option<&str>,
) -> String {
    let action = match action {
        Permission::Allow => "allow",
        Permission::Deny => "deny",
    };
    let backend = backend.map_or("*".to_owned(), ToString::to_string);
    let by = route.map(|route| format!(" by {route}")).unwrap_or_default();
    format!("{identity}-{action}-{backend}{by}")
}
