//! The `auth.jwt`, `auth.api_keys` and `require_claims` configuration.

use std::path::PathBuf;
use std::sync::Arc;

use tidegate_base::auth::api_keys::ApiKeys;
use tidegate_base::auth::jwt::{ClaimPath, ClaimRequirement, TokenPolicy};

use super::oidc_plan::OidcPlan;
use crate::jwt_keys::KeySourcePlan;
use tidegate_base::common::file::FileExpiry;

/// The credentials with claims that a route accepts: JWTs, API keys and OIDC sessions.
#[derive(Clone, Debug, PartialEq)]
pub struct JwtPlan {
    /// The realm of the `Bearer` challenge.
    pub realm: String,
    /// One of these issuers must accept a JWT.
    pub issuers: Vec<IssuerPlan>,
    /// The accepted API keys.
    pub api_keys: Option<ApiKeysPlan>,
    /// The sign-in for requests without a token.
    pub oidc: Option<Box<OidcPlan>>,
    /// The `require_claims` of the rule and of the route, all of which must be met.
    pub required_claims: Vec<ClaimRequirement>,
    /// The names in the `claim_headers` of all issuers, of the API keys and of `oidc`.
    pub backend_headers: Vec<String>,
}

/// One entry of `auth.jwt`.
#[derive(Clone, Debug, PartialEq)]
pub struct IssuerPlan {
    /// The registered claims of a valid token.
    pub policy: TokenPolicy,
    /// The source of the verification keys.
    pub keys: KeySourcePlan,
    /// The parts of a request that may carry this issuer's tokens.
    pub locations: Vec<TokenLocation>,
    /// The headers for the backend, and the claims that supply their values.
    pub claim_headers: Vec<(String, ClaimPath)>,
    /// Whether an `email` claim counts even if the issuer marks it as unverified.
    pub trusts_email: bool,
    /// Precedes user names and claim keys, so that issuers do not share quotas.
    pub user_prefix: Option<Arc<str>>,
    /// Whether the configuration sets `user_prefix`, which may be empty.
    pub states_user_prefix: bool,
}

/// The `auth.api_keys` section.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiKeysPlan {
    /// The valid keys.
    pub source: ApiKeySource,
    /// The header that carries the key.
    pub location: TokenLocation,
    /// The headers for the backend, and the claims that supply their values.
    pub claim_headers: Vec<(String, ClaimPath)>,
    /// Precedes user names and claim keys.
    pub user_prefix: Option<Arc<str>>,
    /// Whether the configuration sets `user_prefix`, which may be empty.
    pub states_user_prefix: bool,
}

/// Where the valid API keys are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApiKeySource {
    /// A keys file.
    File(Arc<ApiKeyFile>),
    /// The credential store with this name.
    Store(String),
}

/// A loaded file of API keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiKeyFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The keys in the file.
    pub keys: Arc<ApiKeys>,
    /// When the keys stop working.
    pub expiry: FileExpiry,
}

/// A part of a request that carries a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenLocation {
    /// `Authorization: Bearer`.
    Authorization,
    /// Another header, in which the `Bearer` scheme is optional.
    Header(String),
    /// A cookie.
    Cookie(String),
}

impl JwtPlan {
    /// Whether this plan admits only requests that `required` admits.
    pub(crate) fn implies(&self, required: &JwtPlan) -> bool {
        let is_accepted = |issuer: &IssuerPlan| {
            required.issuers.iter().any(|other| {
                issuer.policy == other.policy
                    && issuer.keys == other.keys
                    && issuer.locations == other.locations
                    && (other.trusts_email || !issuer.trusts_email)
            })
        };
        let are_keys_accepted = match (&self.api_keys, &required.api_keys) {
            (Some(keys), Some(other)) => {
                keys.source == other.source && keys.location == other.location
            }
            (keys, _) => keys.is_none(),
        };
        let are_sessions_accepted = match (&self.oidc, &required.oidc) {
            (Some(oidc), Some(other)) => oidc.implies(other),
            (oidc, _) => oidc.is_none(),
        };
        self.issuers.iter().all(is_accepted)
            && are_sessions_accepted
            && are_keys_accepted
            && required.required_claims.iter().all(|claim| self.required_claims.contains(claim))
    }

    /// The names of the headers that may carry a token.
    pub(crate) fn token_headers(&self) -> impl Iterator<Item = &str> {
        self.locations().filter_map(|location| match location {
            TokenLocation::Authorization => Some("authorization"),
            TokenLocation::Header(name) => Some(name.as_str()),
            TokenLocation::Cookie(_) => None,
        })
    }

    /// The names of the cookies that may carry a token.
    pub(crate) fn token_cookies(&self) -> impl Iterator<Item = &str> {
        self.locations().filter_map(|location| match location {
            TokenLocation::Cookie(name) => Some(name.as_str()),
            TokenLocation::Authorization | TokenLocation::Header(_) => None,
        })
    }

    /// The token locations of all issuers and of the API keys, with repetitions.
    pub(crate) fn locations(&self) -> impl Iterator<Item = &TokenLocation> {
        let of_keys = self.api_keys.iter().map(|keys| &keys.location);
        self.issuers.iter().flat_map(|issuer| &issuer.locations).chain(of_keys)
    }
}
