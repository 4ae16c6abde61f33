//! The request headers through which a rule reports the client's identity to its backends.
//!
//! A backend cannot tell which route a request took, so a header that carries an identity on one
//! route is reserved on all routes of the rule. A client's own copy does not reach backends, the auth
//! service, `match.headers` or a rate limit key.

use tidegate_http::forward::client::Origin;
use tidegate_http::message::field_name::{Role, is_alias, names_equal};
use tidegate_http::template::has_placeholder;

use crate::plan::auth_plan::AuthMethod;
use crate::plan::http_plan::HttpPlan;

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

/// The header values that are derived from the client address.
const ADDRESS_VALUES: [&str; 3] = ["{client}", "{asn}", "{country}"];

/// The headers of RFC 9440.
pub(in crate::http) const CLIENT_CERT_HEADERS: [&str; 2] = ["Client-Cert", "Client-Cert-Chain"];

/// The identity headers of one rule.
#[derive(Debug, Default)]
pub(in crate::http) struct IdentityHeaders {
    names: Vec<String>,
    /// The subset that identifies a user. The others carry only the client address.
    user_names: Vec<String>,
    /// The name of `client_ip_header`, which is verified only as a header, not as a trailer.
    pub(in crate::http) client_ip_name: Option<String>,
}

impl IdentityHeaders {
    /// Collects the headers in which any route reports the client to its backends: header edits
    /// with `{identity}` or `{client}`, the user headers of auth services, and `claim_headers`.
    /// Clients must not be able to forge these.
    pub(super) fn from_plan(plan: &HttpPlan) -> Self {
        let routes = plan.routes.iter().map(|route| (&route.request_headers, &route.options));
        let (mut names, mut address_names) = (Vec::<&String>::new(), Vec::<&String>::new());
        for (edits, options) in routes.chain([(&plan.request_headers, &plan.options)]) {
            let written = edits.set.iter().chain(&edits.add);
            let identities = written.filter(|(_, value)| has_placeholder(value, "{identity}"));
            let addresses =
                edits.set.iter().filter(|(_, value)| ADDRESS_VALUES.contains(&value.as_str()));
            names.extend(identities.map(|(name, _)| name));
            address_names.extend(addresses.map(|(name, _)| name));
            names.extend(options.jwt().into_iter().flat_map(|jwt| &jwt.backend_headers));
            if let Some(AuthMethod::Forward(forward)) = options.auth.as_ref().map(|auth| &auth.by) {
                names.extend(&forward.user_header);
                names.extend(forward.backend_headers.iter().filter(|name| is_user_header(name)));
            }
        }
        let user_names = reservable_names(names.clone());
        names.extend(address_names);
        let client_ip_name =
            plan.options.client_ip_header.as_ref().map(|header| header.name.clone());
        Self { names: reservable_names(names), user_names, client_ip_name }
    }

    /// Also withholds the certificate headers of every peer, including trusted proxies.
    pub(super) fn reserve_client_cert(&mut self) {
        self.names.extend(CLIENT_CERT_HEADERS.map(str::to_owned));
        self.user_names.extend(CLIENT_CERT_HEADERS.map(str::to_owned));
    }

    pub(in crate::http) fn names(&self) -> &[String] {
        &self.names
    }

    /// The headers that are withheld even if a trusted proxy sends them.
    pub(in crate::http) fn user_names(&self) -> &[String] {
        &self.user_names
    }

    /// Whether the header `name` may be a rate limit key. If not, the limit counts by the verified
    /// client address.
    pub(in crate::http) fn is_valid_limit_key(&self, name: &str, origin: &Origin<'_>) -> bool {
        if !origin.trusted {
            return !self.requires_trusted_proxy(name);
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
    pub(in crate::http) fn requires_trusted_proxy(&self, name: &str) -> bool {
        let role = Role::of(name);
        role.describes_client()
            || role == Role::Alias
            || self.names.iter().any(|known| is_alias(name, known))
    }
}

/// The user identity headers that routes match on, if a trusted proxy can supply their values.
pub fn matched_identity_headers(plan: &HttpPlan) -> Vec<String> {
    if plan.trusted_proxies.is_unset() {
        return Vec::new();
    }
    let mut names = IdentityHeaders::from_plan(plan).user_names;
    names.retain(|name| plan.matched_headers().any(|matched| is_alias(matched, name)));
    names
}

/// Sorts and deduplicates `names`, keeping only headers that may be stripped from client requests.
fn reservable_names(mut names: Vec<&String>) -> Vec<String> {
    names.sort();
    names.dedup();
    names.into_iter().filter(|name| can_be_reserved(name)).cloned().collect()
}

/// Whether the header name contains one of the [`IDENTITY_WORDS`].
fn is_user_header(name: &str) -> bool {
    let mut words = name.split(|character: char| !character.is_ascii_alphanumeric());
    words.any(|word| IDENTITY_WORDS.iter().any(|known| word.eq_ignore_ascii_case(known)))
}

/// Whether the header `name` may be stripped from client requests to prevent forgery. Headers such
/// as `X-Forwarded-For` have separate rules, and backends need headers such as `Cookie`.
fn can_be_reserved(name: &str) -> bool {
    matches!(Role::of(name), Role::EndToEnd | Role::ForwardedOther | Role::ClientCert)
        && !CLIENT_HEADERS.iter().any(|known| names_equal(name, known))
}
