//! Validation of `authorization:` rules, in both short and long form.

use tidegate_base::common::{Endpoint, Host};
use tidegate_limits::{AuthorizationPlan, AuthorizationRule, Permission, doubtful_sign};
use tidegate_net::tls::TlsRoute;
use tidegate_proxy::upstream::BackendPlan;

use super::Diagnostics;
use super::context::RuleContext;
use crate::file::{self, ClientAuth, Mode};

/// Builds the authorization plan. Reports rules that name an unknown TLS route, have
/// a suspicious identity pattern, or are overridden by an earlier allow rule.
pub(super) fn plan(
    authorization: &file::Authorization,
    routes: &[TlsRoute],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> AuthorizationPlan {
    let section_path = context.field("authorization");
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
        let backend = backend.as_ref().map(|backend| backend.0.0.clone());
        let rule_path = format!("{section_path}.rules[{i}]");
        if let Some(character) = doubtful_sign(identity) {
            let identity_field = format!("{rule_path}.identity");
            let field = if diagnostics.positions.has(&identity_field) {
                &identity_field
            } else {
                &rule_path
            };
            let message = format!(
                "{identity:?} is probably not the intended name, because `{character}` is \
                         matched literally"
            );
            let hint = "write `*` to match any characters";
            match action {
                // An ineffective deny rule would admit the clients that it should block.
                file::Permission::Deny => diagnostics.error(field, message, hint),
                file::Permission::Allow => diagnostics.warn(field, message, hint),
            }
        }
        let route = route.as_ref().map(|route| route.0.clone());
        if let Some(route) = &route {
            check_route(route, backend.as_ref(), routes, &rule_path, diagnostics);
        }
        let action = permission(*action);
        let text = format_rule(identity, action, backend.as_ref(), route.as_deref());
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
            diagnostics.error(&rule_path, message, "put the deny rule first");
        }
        rules.push(rule);
    }
    let mut plan =
        AuthorizationPlan { default: permission(authorization.default_permission()), rules };
    check_default(authorization, &mut plan, context, diagnostics);
    plan
}

/// Reports the rules that name none of the `backends` to which the section applies.
pub(super) fn check_backends(
    authorization: &file::Authorization,
    backends: &[BackendPlan],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let section_path = context.field("authorization");
    for (i, rule) in authorization.rules.iter().enumerate() {
        let Some(file::AuthorizationRule { action: Some(action), backend: Some(backend), .. }) =
            rule
        else {
            continue;
        };
        let backend = &backend.0.0;
        if may_be_among(backend, backends.iter().map(|backend| &backend.address)) {
            continue;
        }
        // The backend may be added by command, so the plan keeps the rule.
        let rule_path = format!("{section_path}.rules[{i}]");
        let message = format!("the rule has no backend {backend}");
        let hint = "use one of the rule's backends, or add this backend";
        // Without any backend, the rule cannot be meant for another one.
        if *action == file::Permission::Deny && !backends.is_empty() {
            diagnostics.unsafe_setting(&rule_path, message, hint);
        } else {
            diagnostics.warn(&rule_path, message, hint);
        }
    }
}

/// Checks that `route` exists and, if `backend` is given, leads to that backend.
fn check_route(
    route: &str,
    backend: Option<&Endpoint>,
    routes: &[TlsRoute],
    rule_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let has_name = |tls_route: &&TlsRoute| tls_route.server_name.as_deref() == Some(route);
    if !routes.iter().any(|tls_route| has_name(&tls_route)) {
        let message = format!("the rule has no route for {route}");
        let hint = "use the `server_name` of one of its `tls.routes`";
        diagnostics.error(&format!("{rule_path}.route"), message, hint);
    } else if let Some(backend) = backend
        && !may_be_among(
            backend,
            routes.iter().filter(has_name).flat_map(|tls_route| &tls_route.backends),
        )
    {
        let message = format!("the route for {route} does not include {backend}");
        diagnostics.error(
            &format!("{rule_path}.backend"),
            message,
            "use one of the route's backends",
        );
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
    let has_client_ca = diagnostics.positions.has(&format!("{}.tls.client_ca", context.rule_path));
    if rule.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some() || has_client_ca) {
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

/// Reports a `default` that allows clients which the section appears to deny.
fn check_default(
    authorization: &file::Authorization,
    plan: &mut AuthorizationPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let field = context.field("authorization");
    // An allow list would otherwise admit everyone once its last rule is removed.
    if authorization.rules.is_empty()
        && !diagnostics.positions.has(&format!("{field}.default"))
        && !diagnostics.positions.is_rejected(&format!("{field}.rules"))
    {
        let message = "has no rules and no `default`, so it denies no client";
        diagnostics.unsafe_setting(&field, message, "write `default: deny` or `default: allow`");
    }
    let Some(tls) = &context.rule.tls else { return };
    if tls.client_auth != Some(ClientAuth::Optional)
        || plan.default == Permission::Deny
        || plan.allows_everyone()
    {
        return;
    }
    let message = "clients without a certificate match only `default`, which allows everything";
    let denies_all =
        |rule: &AuthorizationRule| rule.action == Permission::Deny && rule.identity == "*";
    if authorization.default.is_none() && plan.rules.iter().any(denies_all) {
        let hint = "write `default: deny`, or `default: allow` to admit them";
        diagnostics.unsafe_setting(&field, message, hint);
        // Only the clients without a certificate lose their access.
        let (identity, action) = ("*".to_owned(), Permission::Allow);
        let text = format_rule(&identity, action, None, None);
        plan.rules.push(AuthorizationRule { text, identity, action, backend: None, route: None });
        plan.default = Permission::Deny;
    } else {
        let hint = "write `default: deny` with allow rules, or `client_auth: required`";
        diagnostics.warn(&field, message, hint);
    }
}

/// Whether `target` may be one of `backends`. A named backend may resolve to any IP address, so
/// only its port is compared. SRV records and discovered services can also supply any port.
fn may_be_among<'a>(target: &Endpoint, mut backends: impl Iterator<Item = &'a Endpoint>) -> bool {
    backends.any(|backend| {
        let may_resolve = matches!((&target.host, &backend.host), (Host::Ip(_), Host::Name(_)));
        *backend == *target
            || (may_resolve
                && (backend.port == target.port
                    || backend.srv_name().is_some()
                    || backend.service().is_some()))
    })
}

fn permission(permission: file::Permission) -> Permission {
    match permission {
        file::Permission::Allow => Permission::Allow,
        file::Permission::Deny => Permission::Deny,
    }
}

/// Formats the rule for logs: the short form plus the route, which that form cannot express.
fn format_rule(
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
    let route_suffix = route.map(|route| format!(" by {route}")).unwrap_or_default();
    format!("{identity}-{action}-{backend}{route_suffix}")
}
