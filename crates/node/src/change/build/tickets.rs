//! The context of a rule's session tickets. Its bytes must never change, because nodes of different
//! versions resume each other's sessions.

use aws_lc_rs::digest::{SHA256, digest};
use tidegate_base::common::{Endpoint, Host, RuleName};
use tidegate_limits::{AuthorizationPlan, AuthorizationRule, Permission};
use tidegate_net::tls::{TerminatePlan, TlsMode, TlsPlan};

/// Hashes every setting that affects whether a session may be resumed. A ticket is valid only in
/// the context that issued it.
pub(super) fn context(
    rule: &RuleName,
    authorization: Option<&AuthorizationPlan>,
    tls: &TlsPlan,
) -> Vec<u8> {
    let mut context =
        format!("{rule}\n{}\n", optional(authorization.map(encode_plan))).into_bytes();
    if let TlsMode::Terminate(TerminatePlan { clients: Some(clients), .. }) = &tls.mode {
        context.extend_from_slice(format!("clients {}\n", clients.required).as_bytes());
        for certificate in clients.ca.der().chain(clients.crl.iter().flat_map(|crl| crl.der())) {
            context.extend_from_slice(digest(&SHA256, certificate).as_ref());
        }
    }
    digest(&SHA256, &context).as_ref().to_vec()
}

/// The text that all nodes hash. It looks like `Debug` output, but must never change.
fn encode_plan(AuthorizationPlan { default, rules }: &AuthorizationPlan) -> String {
    let rules = Vec::from_iter(rules.iter().map(encode_rule)).join(", ");
    format!("AuthorizationPlan {{ default: {}, rules: [{rules}] }}", encode_permission(*default))
}

fn encode_rule(
    AuthorizationRule { text, identity, action, backend, route }: &AuthorizationRule,
) -> String {
    let action = encode_permission(*action);
    let backend = optional(backend.as_ref().map(encode_endpoint));
    format!(
        "AuthorizationRule {{ text: {text:?}, identity: {identity:?}, action: {action}, \
         backend: {backend}, route: {route:?} }}"
    )
}

fn encode_endpoint(Endpoint { host, port }: &Endpoint) -> String {
    match host {
        Host::Ip(ip) => format!("Endpoint {{ host: Ip({ip}), port: {port} }}"),
        Host::Name(name) => format!("Endpoint {{ host: Name({name:?}), port: {port} }}"),
    }
}

fn encode_permission(permission: Permission) -> &'static str {
    match permission {
        Permission::Allow => "Allow",
        Permission::Deny => "Deny",
    }
}

fn optional(value: Option<String>) -> String {
    value.map_or_else(|| "None".to_owned(), |value| format!("Some({value})"))
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::hex;

    use super::*;

    #[test]
    fn context_matches_released_versions() {
        let rule = |action, backend, route: Option<&str>| AuthorizationRule {
            text: "a \"b\"".to_owned(),
            identity: "a*".to_owned(),
            action,
            backend: Endpoint::parse_backend(backend).ok(),
            route: route.map(str::to_owned),
        };
        let rules = vec![
            rule(Permission::Allow, "[::1]:80", None),
            rule(Permission::Deny, "unix:/a", None),
            rule(Permission::Allow, "", Some("*.db")),
        ];
        let plan = AuthorizationPlan { default: Permission::Deny, rules };
        assert_eq!(encode_plan(&plan), format!("{plan:?}"));
        let (handshake_timeout, routes) = Default::default();
        let tls = TlsPlan { mode: TlsMode::Passthrough, handshake_timeout, routes };
        let hash = |plan| hex(&context(&"web".into(), plan, &tls));
        assert_eq!(hash(None), "e04f78b682065c45ec47080aa7d05d780825222ab5de58c86179bc9c9ed6a7a7");
        assert_eq!(
            hash(Some(&plan)),
            "a942399756db8c5c7a420de43db5a5c09a84981ac6870f1e6f5a97dd5133bc00"
        );
    }
}
