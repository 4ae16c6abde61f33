//! Validation of `auth.jwt`, `auth.api_keys` and `require_claims`.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_base::auth::jwt::{Audiences, ClaimPath, ClaimRequirement, TokenPolicy};
use tidegate_http::message::field_name::names_equal;
use tidegate_proxy::plan::auth_plan::{AuthMethod, AuthPlan};
use tidegate_proxy::plan::jwt_plan::{
    ApiKeySource, ApiKeysPlan, IssuerPlan, JwtPlan, TokenLocation,
};

use super::claim_headers::{self, has_fixed_meaning};
use super::{jwt_keys, keys_file, oidc};
use crate::file::{self, AnyAudience, Audience, LimitKey, RequiredClaims};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

/// Whether the user names of a rule come from one source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UserSources {
    One,
    /// Equal names may be different users, so each issuer needs a prefix.
    Several,
}

impl UserSources {
    /// Determines whether users from different sources can have the same name within `rule`.
    pub(super) fn of(rule: &file::Rule) -> Self {
        let mut issuers = HashSet::new();
        let mut has_api_keys = false;
        let mut has_other_auth = false;
        let route_sections = rule.all_routes().flat_map(|route| &route.auth);
        for auth in route_sections.chain(&rule.auth) {
            if !auth.enabled {
                continue;
            }
            has_api_keys |= auth.api_keys.is_some();
            has_other_auth |= auth.jwt.is_empty() && auth.oidc.is_none();
            issuers.extend(auth.oidc.iter().filter_map(|oidc| oidc.issuer.as_ref()).map(Ok));
            for jwt in auth.jwt.iter().flatten() {
                // An issuer without a name is identified by its key files.
                issuers.insert(jwt.issuer.as_ref().ok_or((&jwt.jwks_file, &jwt.secret_file)));
            }
        }
        // Users of basic and forward auth can meet JWT users only in a limit that spans routes.
        let mut limits = rule.rate_limit.iter().chain(rule.shared_limits.values()).flatten();
        let has_user_limit = limits.any(|limit| limit.key.parts().contains(&LimitKey::User));
        if issuers.len() > 1 || has_api_keys || (has_other_auth && has_user_limit) {
            Self::Several
        } else {
            Self::One
        }
    }
}

/// Builds the plan for `auth.jwt`, `auth.api_keys` and `auth.oidc`, with the rule's `require_claims`.
pub(super) fn plan(
    config: &file::Auth,
    sources: UserSources,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<JwtPlan> {
    let list = context.field("auth.jwt");
    let is_list = diagnostics.positions.has(&format!("{list}[0]"));
    // All entries are validated, even after an invalid one.
    let issuers = Vec::from_iter(config.jwt.iter().enumerate().map(|(index, jwt)| {
        let field = if is_list { format!("{list}[{index}]") } else { list.clone() };
        issuer_plan(jwt.as_ref()?, sources, &field, diagnostics)
    }));
    let api_keys = match &config.api_keys {
        Some(keys) => Some(api_keys_plan(keys, &context.field("auth.api_keys"), diagnostics)?),
        None => None,
    };
    let oidc = match &config.oidc {
        Some(section) => {
            let (needs_prefix, field) =
                (sources == UserSources::Several, context.field("auth.oidc"));
            Some(Box::new(oidc::plan(section, needs_prefix, &field, diagnostics)?))
        }
        None => None,
    };
    Some(JwtPlan {
        realm: config.realm.clone().unwrap_or_else(|| context.name.to_string()),
        issuers: issuers.into_iter().collect::<Option<_>>()?,
        api_keys,
        oidc,
        required_claims: requirements(&context.rule.require_claims).collect(),
        backend_headers: config.claim_headers().cloned().collect(),
    })
}

/// Checks the `require_claims` of a rule or route. `auth` is the section that applies there.
pub(super) fn check_required_claims(
    claims: &RequiredClaims,
    auth: Option<&file::Auth>,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let field = context.field("require_claims");
    if !diagnostics.positions.has(&field) || diagnostics.positions.is_rejected(&field) {
        return;
    }
    if claims.is_empty() {
        let message = "is empty, and without it every valid token is admitted";
        diagnostics.error(&field, message, "add a claim, or remove the key if that is intended");
    }
    for (name, _) in claims.iter().filter(|(_, values)| values.is_empty()) {
        diagnostics.error(&format!("{field}.{name}"), "the list is empty", "add at least one item");
    }
    let has_invalid_auth = context
        .levels()
        .iter()
        .any(|path| diagnostics.positions.is_rejected(&format!("{path}.auth")));
    if !has_invalid_auth && auth.is_none_or(|auth| !auth.enabled || !auth.has_claims()) {
        let message =
            "requires JWT or API key authentication or OIDC sign-in, which is not enabled here";
        diagnostics.error(
            &field,
            message,
            "add `auth.jwt`, `auth.api_keys` or `auth.oidc`, or remove it",
        );
    }
}

/// Adds a route's `require_claims` to its auth plan.
pub(super) fn require_claims(mut auth: Arc<AuthPlan>, claims: &RequiredClaims) -> Arc<AuthPlan> {
    if !claims.is_empty()
        && let AuthMethod::Jwt(plan) = &mut Arc::make_mut(&mut auth).by
    {
        plan.required_claims.extend(requirements(claims));
    }
    auth
}

/// Converts `require_claims` to its runtime form. The schema check has already reported and removed
/// invalid paths.
fn requirements(claims: &RequiredClaims) -> impl Iterator<Item = ClaimRequirement> {
    claims.iter().filter_map(|(path, values)| {
        let any_of = values.iter().flatten().cloned().collect();
        Some(ClaimRequirement { path: ClaimPath::parse(path).ok()?, any_of })
    })
}

fn api_keys_plan(
    config: &file::ApiKeys,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<ApiKeysPlan> {
    let header = config.header.as_ref();
    Some(ApiKeysPlan {
        location: header_location(
            header.map_or("authorization", String::as_str),
            field,
            diagnostics,
        ),
        claim_headers: claim_headers::plan(&config.claim_headers, header, field, diagnostics),
        user_prefix: config.user_prefix.as_deref().filter(|text| !text.is_empty()).map(Arc::from),
        states_user_prefix: config.user_prefix.is_some(),
        source: key_source(config, field, diagnostics)?,
    })
}

fn key_source(
    config: &file::ApiKeys,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<ApiKeySource> {
    let Some(store) = &config.store else {
        if !["file", "store"].iter().any(|key| diagnostics.positions.has(&format!("{field}.{key}")))
        {
            diagnostics.error(field, "has no source of keys", "add `file` or `store`");
        }
        let field = format!("{field}.file");
        return keys_file::load(config.file.as_ref()?, &field, diagnostics).map(ApiKeySource::File);
    };
    let field = format!("{field}.store");
    if config.file.is_some() {
        let hint = "copy the keys with `tidegate api-keys import`, and remove `file`";
        diagnostics.error(&field, "cannot be combined with `file`", hint);
    }
    crate::validate::state_dir::require(&field, "saves the keys", diagnostics);
    if diagnostics.lacks_gossip_keys {
        let message = "requires `cluster.keys_file` or `cluster.secret`, because nodes send \
                       credentials to each other";
        diagnostics.error(&field, message, crate::validate::cluster::ENCRYPTION_HINT);
    }
    Some(ApiKeySource::Store(store.clone()))
}

/// Builds the plan of one JWT issuer. Returns `None` if its key source is invalid.
fn issuer_plan(
    config: &file::Jwt,
    sources: UserSources,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<IssuerPlan> {
    let audiences = audiences(config, field, diagnostics);
    let claim_headers =
        claim_headers::plan(&config.claim_headers, config.header.as_ref(), field, diagnostics);
    let locations = locations(config, field, diagnostics);
    // With several sources of users, a prefix keeps equal user names from sharing a quota. An
    // explicitly empty prefix disables that.
    let user_prefix = match (&config.user_prefix, &config.issuer) {
        (Some(prefix), _) => Some(prefix.clone()).filter(|prefix| !prefix.is_empty()),
        (None, _) if sources == UserSources::One => None,
        (None, Some(issuer)) => Some(format!("{issuer}#")),
        (None, None) => {
            let message = "has no `issuer` to distinguish its users from the rule's other users";
            let hint = "add `issuer` or `user_prefix`; entries with equal prefixes share quotas";
            diagnostics.error(field, message, hint);
            None
        }
    };
    let settings = jwt_keys::Settings {
        issuer: config.issuer.as_deref(),
        jwks_url: config.jwks_url.as_ref().map(|url| &url.0),
        jwks_file: config.jwks_file.as_deref(),
        secret_file: config.secret_file.as_deref(),
        tls: config.tls.as_ref(),
        allows_http: config.jwks_allow_http,
        refresh: config.jwks_refresh.0,
        max_stale: config.jwks_max_stale.0,
    };
    Some(IssuerPlan {
        keys: jwt_keys::plan(&settings, field, diagnostics)?,
        policy: TokenPolicy { issuer: config.issuer.clone(), audiences, leeway: config.leeway.0 },
        locations,
        claim_headers,
        trusts_email: config.trust_email,
        user_prefix: user_prefix.map(Arc::from),
        states_user_prefix: config.user_prefix.is_some(),
    })
}

/// Returns the accepted values of the `aud` claim. Reports wildcards, and `any` unless it is true
/// and the only entry.
fn audiences(config: &file::Jwt, field: &str, diagnostics: &mut Diagnostics<'_>) -> Audiences {
    if let [Some(Audience::Any(AnyAudience { any: Some(true) }))] = &*config.audience {
        return Audiences::Any;
    }
    let mut names = Vec::new();
    for audience in config.audience.iter().flatten() {
        let message = match audience {
            Audience::Name(name) if name == "*" => "wildcards are not supported",
            Audience::Name(name) => {
                names.push(name.clone());
                continue;
            }
            // The schema check has reported the missing value.
            Audience::Any(AnyAudience { any: None }) => continue,
            Audience::Any(_) => "`any` must be `true`, and cannot be combined with names",
        };
        let hint = "list the accepted values of `aud`, or write `audience: { any: true }`";
        diagnostics.error(&format!("{field}.audience"), message, hint);
    }
    Audiences::OneOf(names)
}

/// Lists the places that can carry a token: the configured header, then the configured cookie.
/// `Authorization` is the default only if neither is set.
fn locations(
    config: &file::Jwt,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<TokenLocation> {
    let header = match &config.header {
        None => config.cookie.is_none().then_some(TokenLocation::Authorization),
        Some(name) => Some(header_location(name, field, diagnostics)),
    };
    header.into_iter().chain(config.cookie.clone().map(TokenLocation::Cookie)).collect()
}

/// Returns the location for a token in the header `name`, and reports a header that cannot carry a
/// token.
fn header_location(name: &str, field: &str, diagnostics: &mut Diagnostics<'_>) -> TokenLocation {
    if names_equal(name, "authorization") {
        return TokenLocation::Authorization;
    }
    if has_fixed_meaning(name) {
        let hint = "write a header such as `X-Token`; for a JWT, `cookie` can name a cookie";
        diagnostics.error(&format!("{field}.header"), format!("{name} cannot carry a token"), hint);
    }
    TokenLocation::Header(name.to_ascii_lowercase())
}
