//! The request headers through which a rule tells its backends who the client is.
//!
//! A backend cannot tell which route a request took, so a header that carries an identity on one
//! route is reserved on all routes of the rule. A client's own copy does not reach backends, the auth
//! service, `match.headers` or a rate limit key.

use crate::http::client::Origin;
use crate::http::field_name::{Role, is_alias, same};
use crate::proxy::auth_plan::AuthMethod;
use crate::proxy::http_plan::HttpPlan;

/// Words that mark one of `auth.backend_headers` as a statement about the user. Other headers in
/// that list may be credentials or parameters that the auth service has to validate, such as
/// `X-Api-Key` or `X-Tenant`, so it receives the client's copy, as it does with nginx and Traefik.
const IDENTITY_WORDS: [&str; 16] = [
    "admin",
    "claims",
    "email",
    "group",
    "groups",
    "identity",
    "permissions",
    "remote",
    "role",
    "roles",
    "scopes",
    "subject",
    "uid",
    "user",
    "userid",
    "username",
];

/// Standard headers that backends expect from the client, even if one route writes an identity there.
const CLIENT_HEADERS: [&str; 6] =
    ["authorization", "baggage", "cookie", "origin", "referer", "user-agent"];

/// The identity headers of one rule.
#[derive(Debug, Default)]
pub(super) struct IdentityHeaders {
    names: Vec<String>,
    /// The subset that states a user. The others state only the client address.
    user_names: Vec<String>,
}

impl IdentityHeaders {
    pub(super) fn of(plan: &HttpPlan) -> Self {
        let routes = plan.routes.iter().map(|route| (&route.request_headers, &route.options));
        let (mut names, mut address_names) = (Vec::<&String>::new(), Vec::<&String>::new());
        for (edits, options) in routes.chain([(&plan.request_headers, &plan.options)]) {
            let written = edits.set.iter().chain(&edits.add);
            let identities = written.filter(|(_, value)| has_identity(value));
            let addresses = edits.set.iter().filter(|(_, value)| value == "{client}");
            names.extend(identities.map(|(name, _)| name));
            address_names.extend(addresses.map(|(name, _)| name));
            if let Some(AuthMethod::Forward(forward)) = options.auth.as_ref().map(|auth| &auth.by) {
                names.extend(&forward.user_header);
                names.extend(forward.backend_headers.iter().filter(|name| names_user(name)));
            }
        }
        let user_names = reservable(names.clone());
        names.extend(address_names);
        Self { names: reservable(names), user_names }
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    /// The headers that are withheld even if a trusted proxy sends them.
    pub(super) fn user_names(&self) -> &[String] {
        &self.user_names
    }

    /// Whether the header `name` may be a rate limit key. If not, the limit counts by the verified
    /// client address.
    pub(super) fn is_valid_limit_key(&self, name: &str, origin: &Origin<'_>) -> bool {
        if !origin.trusted {
            return !self.needs_trust(name);
        }
        match Role::of(name) {
            // A proxy appends to these lists, so the client controls their start.
            Role::ForwardedFor | Role::Forwarded => false,
            // Some proxies report the client in this header alone.
            Role::RealIp => origin.client == origin.connection.peer,
            _ => true,
        }
    }

    /// Whether decisions must ignore the header `name` from a peer that is not a trusted proxy.
    pub(super) fn needs_trust(&self, name: &str) -> bool {
        let role = Role::of(name);
        role.tells_of_client()
            || role == Role::Alias
            || self.names.iter().any(|known| is_alias(name, known))
    }
}

fn reservable(mut names: Vec<&String>) -> Vec<String> {
    names.sort();
    names.dedup();
    names.into_iter().filter(|name| can_be_reserved(name)).cloned().collect()
}

fn has_identity(template: &str) -> bool {
    template.replace("{{", "").contains("{identity}")
}

fn names_user(name: &str) -> bool {
    let mut words = name.split(|character: char| !character.is_ascii_alphanumeric());
    words.any(|word| IDENTITY_WORDS.iter().any(|known| word.eq_ignore_ascii_case(known)))
}

/// Headers such as `X-Forwarded-For` have rules of their own.
fn can_be_reserved(name: &str) -> bool {
    matches!(Role::of(name), Role::EndToEnd | Role::ForwardedOther | Role::ClientCert)
        && !CLIENT_HEADERS.iter().any(|known| same(name, known))
}
