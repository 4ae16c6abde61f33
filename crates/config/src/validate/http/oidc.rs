//! Validation of `auth.oidc`.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use tidegate_cluster::transport::keyring::file::is_accessible_to_others;
use tidegate_limits::request_limits::PlanSource;
use tidegate_proxy::jwt_keys::{KeySourcePlan, RemotePlan};
use tidegate_proxy::plan::auth_plan::{AuthMethod, AuthPlan};
use tidegate_proxy::plan::http_plan::{HttpOptions, HttpPlan, RouteAction, RoutePlan};
use tidegate_proxy::plan::oidc_plan::{
    ClientPlan, ClientSecret, MAX_SESSION_LIFETIME, OidcPlan, UsedClaims,
};

use super::{claim_headers, jwt_keys};
use crate::file;
use crate::scalars::url::Url;
use crate::validate::context::RuleContext;
use crate::validate::route_context::RouteRecord;
use crate::validate::secret_files::permissions_hint;
use crate::validate::{Diagnostics, cluster, state_dir};

/// These equal the defaults of `auth.jwt`, so that both sections share the fetches from an issuer.
const KEY_REFRESH: Duration = Duration::from_secs(300);
const KEY_MAX_STALE: Duration = Duration::from_secs(86_400);

/// Builds the plan of the section at `field`. If `needs_prefix` is set, the rule has users from
/// other sources too. Returns `None` after reporting an error.
pub(super) fn plan(
    config: &file::Oidc,
    needs_prefix: bool,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<OidcPlan> {
    check_session_keys(field, diagnostics);
    check_durations(config, field, diagnostics);
    if config.allow.is_some() && !config.email_domains.is_empty() {
        let message = "cannot be combined with `email_domains`";
        diagnostics.error(&format!("{field}.allow"), message, "remove one of them");
    }
    let claim_headers = claim_headers::plan(&config.claim_headers, None, field, diagnostics);
    let client = client_plan(config, field, diagnostics)?;
    let user_prefix = match &config.user_prefix {
        Some(prefix) => prefix.clone(),
        None if needs_prefix => format!("{}#", client.issuer),
        None => String::new(),
    };
    let domains = config.email_domains.iter().flatten();
    Some(OidcPlan {
        client,
        allows_all: config.allow.is_some(),
        email_domains: domains.map(|domain| domain.to_ascii_lowercase()).collect(),
        claim_headers,
        user_prefix: (!user_prefix.is_empty()).then(|| Arc::from(user_prefix)),
        states_user_prefix: config.user_prefix.is_some(),
        session_lifetime: config.session_lifetime.0,
        recheck: config.recheck.0,
        outage_grace: config.outage_grace.0,
        used_claims: Arc::default(),
    })
}

/// Reports each destination that has sign-in, but does not state who may enter.
pub(super) fn check_allowed_users(
    http: &HttpPlan,
    records: &[RouteRecord<'_>],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    for (route, record) in http.routes.iter().zip(records) {
        let is_blocked = matches!(route.action, RouteAction::Respond { status: 400.., .. });
        if !is_blocked && let Some((message, hint)) = admission_error(&route.options) {
            let field = match record.config.auth {
                Some(_) => format!("{}.auth.oidc", record.path),
                None => record.path.clone(),
            };
            diagnostics.error(&field, message, hint);
        }
    }
    let rule = context.rule;
    if (rule.backends.is_some() || rule.upstream.is_some())
        && let Some((message, hint)) = admission_error(&http.options)
    {
        diagnostics.error(&context.field("auth.oidc"), message, hint);
    }
}

/// Gives each client the claims that any route reads, because these routes share one session.
pub(super) fn share_used_claims(http: &mut HttpPlan) {
    if http.all_options().all(|options| options.oidc().is_none()) {
        return;
    }
    let mut by_client: HashMap<[String; 2], UsedClaims> = HashMap::new();
    for route in http.routes.iter().chain([&http.default_route()]) {
        if let Some(oidc) = route.options.oidc() {
            add_used_claims(by_client.entry(client_name(oidc)).or_default(), http, route, oidc);
        }
    }
    let by_client: HashMap<_, _> =
        by_client.into_iter().map(|(name, used)| (name, Arc::new(with_digest(used)))).collect();
    // Routes that shared a plan still do. Each original is kept, so that its address stays unique.
    let mut updated: HashMap<*const AuthPlan, [Arc<AuthPlan>; 2]> = HashMap::new();
    http.update_options(|options| {
        let Some(auth) = options.auth.as_mut().filter(|auth| auth.oidc().is_some()) else { return };
        let [_, copy] = updated.entry(Arc::as_ptr(auth)).or_insert_with(|| {
            let mut plan = AuthPlan::clone(auth);
            if let AuthMethod::Jwt(tokens) = &mut plan.by
                && let Some(oidc) = &mut tokens.oidc
            {
                oidc.used_claims = by_client.get(&client_name(oidc)).cloned().unwrap_or_default();
            }
            [Arc::clone(auth), Arc::new(plan)]
        });
        *auth = Arc::clone(copy);
    });
}

fn client_plan(
    config: &file::Oidc,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<ClientPlan> {
    let issuer = config.issuer.as_ref()?;
    let keys = keys_plan(config, issuer, field, diagnostics);
    let secret = match &config.client_secret_file {
        Some(path) => Some(load_secret(path, &format!("{field}.client_secret_file"), diagnostics)?),
        None => None,
    };
    // Other proxies take the scopes as one space-separated text.
    let scopes = config.scopes.iter().flatten().flat_map(|text| text.split_whitespace());
    Some(ClientPlan {
        issuer: issuer.clone(),
        client_id: config.client_id.clone()?,
        secret,
        keys: keys?,
        scopes: BTreeSet::from_iter(scopes).into_iter().map(str::to_owned).collect(),
        parameters: config.parameters.clone(),
        trusts_email: config.trust_email,
    })
}

fn keys_plan(
    config: &file::Oidc,
    issuer: &str,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<RemotePlan>> {
    let url = issuer.parse::<Url>().ok().filter(|url| !url.target.contains('?'));
    let problem = match url {
        None => Some(("is not a URL without a query", "write it like `https://id.example.com`")),
        Some(url) if url.target.ends_with("/.well-known/openid-configuration") => Some((
            "is the URL of the discovery document",
            "write the value of `issuer` in that document",
        )),
        Some(url) if !url.tls && !url.is_loopback() && !config.allow_http => Some((
            "must use HTTPS, unless it is a loopback address",
            "write an `https://` URL, or set `allow_http: true` on a private network",
        )),
        Some(_) => None,
    };
    if let Some((message, hint)) = problem {
        diagnostics.error(&format!("{field}.issuer"), message, hint);
        return None;
    }
    let settings = jwt_keys::Settings {
        issuer: Some(issuer),
        jwks_url: None,
        jwks_file: None,
        secret_file: None,
        tls: config.tls.as_ref(),
        allows_http: config.allow_http,
        refresh: KEY_REFRESH,
        max_stale: KEY_MAX_STALE,
    };
    match jwt_keys::plan(&settings, field, diagnostics)? {
        KeySourcePlan::Remote(remote) => Some(remote),
        KeySourcePlan::File(_) => None,
    }
}

fn load_secret(
    path: &Path,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<ClientSecret> {
    let path = diagnostics.resolve_path(path);
    let secret = diagnostics.cache.client_secret(path.clone());
    let secret =
        secret.map_err(|error| diagnostics.error(field, error.message, error.hint)).ok()?;
    if is_accessible_to_others(&path) && diagnostics.warned_files.insert(path.clone()) {
        let message = format!("{} is readable by other users", path.display());
        diagnostics.warn(field, message, permissions_hint(&path));
    }
    Some(secret)
}

/// A cluster derives the keys of sessions from its gossip keys, and a single node stores its own.
fn check_session_keys(field: &str, diagnostics: &mut Diagnostics<'_>) {
    if diagnostics.lacks_gossip_keys {
        let message = "requires `cluster.keys_file` or `cluster.secret`, because the cluster's key \
                       encrypts the sessions";
        diagnostics.error(field, message, cluster::ENCRYPTION_HINT);
    } else if !diagnostics.is_clustered {
        state_dir::require(field, "saves the key that encrypts the sessions", diagnostics);
    }
}

fn check_durations(config: &file::Oidc, field: &str, diagnostics: &mut Diagnostics<'_>) {
    for (key, time) in
        [("session_lifetime", &config.session_lifetime), ("recheck", &config.recheck)]
    {
        if !(Duration::from_secs(1)..=MAX_SESSION_LIFETIME).contains(&time.0) {
            let hint = "write a duration from `1s` to `30d`";
            diagnostics.error(&format!("{field}.{key}"), "is out of range", hint);
        }
    }
}

/// The message and the hint, if `options` admit every account of the issuer without `allow: all`.
fn admission_error(options: &HttpOptions) -> Option<(&'static str, &'static str)> {
    let tokens = options.auth.as_ref()?.jwt()?;
    let oidc = tokens.oidc.as_ref()?;
    if oidc.allows_all || !tokens.required_claims.is_empty() {
        return None;
    }
    if oidc.email_domains.is_empty() {
        return Some((
            "does not state who may enter, and anyone may have an account at the issuer",
            "add `require_claims` or `auth.oidc.email_domains`, or admit every account with \
             `auth.oidc.allow: all`",
        ));
    }
    // Access tokens often have no address, so `email_domains` cannot apply to them.
    let mut issuers = tokens.issuers.iter().filter_map(|jwt| jwt.policy.issuer.as_deref());
    let accepts_bearer_tokens = issuers.any(|issuer| oidc.client.is_provider(issuer));
    accepts_bearer_tokens.then_some((
        "admits users outside `email_domains` if they send a bearer token of the same provider",
        "add `require_claims`, which also applies to tokens, or move `auth.jwt` to a separate route",
    ))
}

fn client_name(oidc: &OidcPlan) -> [String; 2] {
    [oidc.client.issuer.clone(), oidc.client.client_id.clone()]
}

/// Adds the claims that the headers, requirements and rate limits of `route` read.
fn add_used_claims(used: &mut UsedClaims, http: &HttpPlan, route: &RoutePlan, oidc: &OidcPlan) {
    used.complete.extend(oidc.claim_headers.iter().map(|(_, path)| path.as_str().to_owned()));
    if !oidc.email_domains.is_empty() {
        used.complete.insert("email".to_owned());
    }
    let tokens = route.options.auth.as_ref().and_then(|auth| auth.jwt());
    for required in tokens.iter().flat_map(|tokens| &tokens.required_claims) {
        used.compared.insert(required.path.as_str().to_owned());
        for value in &required.any_of {
            used.values.insert(value.clone());
            // A value of a scope claim can name several items.
            used.values.extend(value.split_ascii_whitespace().map(str::to_owned));
        }
    }
    for limit in http.limits_of(route) {
        let key = limit.claim.as_deref().and_then(|key| key.strip_prefix("claim:"));
        used.complete.extend(key.map(str::to_owned));
        if let Some(plans) = &limit.plans
            && let PlanSource::Claim(path) = &plans.source
        {
            used.compared.insert(path.to_string());
            used.values.extend(plans.quotas.iter().map(|(name, _)| name.to_string()));
        }
    }
}

fn with_digest(used: UsedClaims) -> UsedClaims {
    let text = serde_json::json!([used.complete, used.compared, used.values]).to_string();
    let hash = digest(&SHA256, text.as_bytes());
    let start = hash.as_ref().first_chunk().copied().unwrap_or_default();
    UsedClaims { digest: u64::from_be_bytes(start), ..used }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn sign_in_requires_a_key_that_persists() {
        let errors = |settings: &str| {
            let text = format!(
                "{settings}\nrules: [{{ listen: '127.0.0.1:8001', protocol: http, routes: [{{ respond: 200 }}], \
                 auth: {{ oidc: {{ issuer: 'http://localhost', client_id: a, allow: all }} }} }}]"
            );
            crate::parse(&text, "lb.yaml", Path::new("")).err().map(|errors| errors.to_string())
        };
        let cluster = |key: &str| format!("cluster: {{ bind_addr: '127.0.0.1:9090', {key} }}");
        let error = errors(&cluster("insecure: true")).unwrap();
        assert!(error.contains("the cluster's key encrypts the sessions"), "{error}");
        let error = errors("state_dir: none").unwrap();
        assert!(error.contains("remove `state_dir: none`"), "{error}");

        let encrypted = cluster("secret: 0123456789abcdef0123456789abcdef");
        assert_eq!(errors(&format!("state_dir: none\n{encrypted}")), None);
        assert_eq!(errors("state_dir: state"), None);
    }
}
