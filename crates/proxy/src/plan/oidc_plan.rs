//! The `auth.oidc` configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::auth::jwt::ClaimPath;
use tidegate_base::common::file::source_path::SourcePath;

use crate::jwt_keys::RemotePlan;

/// The maximum of `session_lifetime`.
pub const MAX_SESSION_LIFETIME: Duration = Duration::from_secs(30 * 86_400);

/// The path to which the provider returns the browser after a sign-in.
pub const CALLBACK_PATH: &str = "/.tidegate/oidc/callback";

/// The sign-in settings of a route.
#[derive(Clone, Debug, PartialEq)]
pub struct OidcPlan {
    /// The registration at the provider.
    pub client: ClientPlan,
    /// Whether `allow: all` is set.
    pub allows_all: bool,
    /// The lowercase domains whose users may enter. An empty list requires no domain.
    pub email_domains: Vec<String>,
    /// The headers for the backend, and the claims that supply their values.
    pub claim_headers: Vec<(String, ClaimPath)>,
    /// Precedes user names and claim keys.
    pub user_prefix: Option<Arc<str>>,
    /// Whether the configuration sets `user_prefix`, which may be empty.
    pub states_user_prefix: bool,
    /// The time after the sign-in at which a session ends.
    pub session_lifetime: Duration,
    /// The maximum time for which a session is valid without a check at the provider.
    pub recheck: Duration,
    /// How long a session continues if its refresh is due but impossible.
    pub outage_grace: Duration,
    /// The claims that the rule's routes read from the sessions of this client.
    pub used_claims: Arc<UsedClaims>,
}

/// The settings that determine what a sign-in requests and accepts.
#[derive(Clone, Debug, PartialEq)]
pub struct ClientPlan {
    /// The exact value of `iss`.
    pub issuer: String,
    /// The client's name at the provider.
    pub client_id: String,
    /// `None` for a public client.
    pub secret: Option<ClientSecret>,
    /// The issuer's discovery document and keys, and the settings for connections to it.
    pub keys: Arc<RemotePlan>,
    /// The configured scopes. If the list is empty, they depend on the provider.
    pub scopes: Vec<String>,
    /// Further parameters of the authorization request.
    pub parameters: BTreeMap<String, String>,
    /// Whether an `email` claim counts even if the issuer does not mark it as verified.
    pub trusts_email: bool,
}

/// The contents of `client_secret_file`.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientSecret {
    text: String,
    /// The file that the secret was read from.
    pub file: SourcePath,
}

/// The parts of large claims that a session must keep.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsedClaims {
    /// The paths whose complete value is used, as in a header.
    pub complete: BTreeSet<String>,
    /// The paths that are only compared with some of the `values`.
    pub compared: BTreeSet<String>,
    /// The values that `require_claims` and quota plans look for.
    pub values: BTreeSet<String>,
    /// Identifies the three sets in a session, on any node and in any version.
    pub digest: u64,
}

impl OidcPlan {
    /// Whether this plan admits only users that `required` admits, apart from `require_claims`.
    pub(crate) fn implies(&self, required: &OidcPlan) -> bool {
        let (own, other) = (&self.client, &required.client);
        let has_required_domain = required.email_domains.is_empty()
            || !self.email_domains.is_empty()
                && self.email_domains.iter().all(|domain| required.email_domains.contains(domain));
        own.issuer == other.issuer
            && own.client_id == other.client_id
            && own.parameters == other.parameters
            && (other.trusts_email || !own.trusts_email)
            && has_required_domain
    }
}

impl ClientPlan {
    /// Whether a token with the `iss` claim `issuer` comes from this client's provider.
    pub fn is_provider(&self, issuer: &str) -> bool {
        provider_name(issuer) == provider_name(&self.issuer)
    }
}

impl ClientSecret {
    /// Wraps the secret `text` from `file`.
    pub fn new(text: String, file: SourcePath) -> Self {
        ClientSecret { text, file }
    }

    /// The secret, which only the provider may receive.
    pub fn expose(&self) -> &str {
        &self.text
    }
}

impl fmt::Debug for ClientSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientSecret").finish_non_exhaustive()
    }
}

impl UsedClaims {
    /// The paths of all used claims.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.complete.iter().chain(&self.compared).map(String::as_str)
    }
}

/// The part that all issuer names of one provider share. Google also names itself without the
/// scheme, and an Entra tenant has one issuer for each token version.
fn provider_name(issuer: &str) -> &str {
    let name = issuer.trim_start_matches("https://");
    let mut entra_hosts = ["login.microsoftonline.com/", "sts.windows.net/"].into_iter();
    match entra_hosts.find_map(|host| name.strip_prefix(host)) {
        Some(path) => path.split_once('/').map_or(path, |(tenant, _)| tenant),
        None => name,
    }
}

#[cfg(test)]
mod tests {
    use super::provider_name;

    #[test]
    fn issuer_names_of_one_provider_are_equivalent() {
        let entra = "https://login.microsoftonline.com/tenant-a/v2.0";
        for (first, second, is_same) in [
            ("https://accounts.google.com", "accounts.google.com", true),
            (entra, "https://sts.windows.net/tenant-a/", true),
            (entra, "https://sts.windows.net/tenant-b/", false),
            ("https://id.example.com/realms/a", "https://id.example.com/realms/b", false),
        ] {
            assert_eq!(provider_name(first) == provider_name(second), is_same, "{first} {second}");
        }
    }
}
