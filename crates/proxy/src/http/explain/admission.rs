//! Predicts the decisions of the rate limit and auth filters.
//!
//! Passwords are not verified, because that would bypass the limits on failed logins.

use std::sync::Arc;

use tidegate_base::auth::jwt::TokenError;
use tidegate_base::common::time;
use tidegate_http::message::sink::FieldSink as _;
use tidegate_limits::request_limits::{RequestKeys, RequestLimits};
use tidegate_limits::{Action, LimitSubject};

use crate::explain::limits::add_rate_limit;
use crate::explain::report::{DryRun, Explanation, LimitUse};
use crate::http::auth::{AcceptedToken, JwtAuth};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::filter::Filter;
use crate::http::filter::auth::bearer::{route_limits, token_error};
use crate::http::filter::auth::principal::Authenticated;
use crate::http::filter::auth::user_limits::failed_login_keys;
use crate::http::oidc::{Endpoint, is_navigation};
use crate::http::request::{Request, RequestReader};
use crate::http::route::Route;
use crate::jwt_keys::KeySourcePlan;
use crate::outcome::Reason;
use crate::plan::auth_plan::AuthMethod;
use crate::plan::jwt_plan::ApiKeySource;

/// Describes authentication and rate limits. An exceeded limit takes precedence over a failed login.
pub(super) fn admit(
    reader: &RequestReader<'_>,
    route: &Route,
    request: &mut Request,
    run: &DryRun,
    out: &mut Explanation,
) -> Result<(), ProxyError> {
    let login = authenticate(route, request, run, out);
    let filter = route.filters.iter().find_map(|filter| match filter {
        Filter::RateLimit(filter) => Some(filter),
        _ => None,
    });
    let Some((filter, mut keys)) = filter.zip(request.limit_keys) else { return login };
    let limits = &filter.limits;
    // These counters are listed only if they reject the request.
    let mut other_keys = Vec::from_iter(filter.second_keys(request, reader.http, reader.identity));
    if let Some(auth) = &route.options.auth
        && limits.has_user_limit()
    {
        let failed = failed_login_keys(limits, &keys, &auth.by, None);
        other_keys.push(failed);
        let is_exempt = request.auth.as_ref().is_some_and(|state| state.is_exempt);
        keys = if is_exempt || request.user().is_some() || request.token().is_some() {
            limits.keys_for_principal(&keys, &Authenticated { request, forwarded_user: None })
        } else if login.is_err() {
            failed
        } else {
            out.note("limits that depend on the user or a plan are assumed to allow the request");
            limits.keys_without_user_limits(&keys)
        };
    }
    check_limits(reader, request, (limits, &keys), run, out)?;
    for keys in other_keys {
        let mut other = Explanation::default();
        if let Err(error) = check_limits(reader, request, (limits, &keys), run, &mut other) {
            out.limits = other.limits;
            return Err(error);
        }
    }
    login
}

/// Lists in `out` the state of each rate limit for `keys`, without taking tokens. If several limits
/// would reject the request, the limit with the longest wait determines the error.
fn check_limits(
    reader: &RequestReader<'_>,
    request: &Request,
    (limits, keys): (&RequestLimits, &RequestKeys),
    run: &DryRun,
    out: &mut Explanation,
) -> Result<(), ProxyError> {
    let client = LimitSubject { address: request.client.ip(), identity: reader.identity };
    let value = |name: &str| {
        request.head.fields().value_of(name).or_else(|| request.user().map(str::as_bytes))
    };
    let quotas: Vec<_> = limits.quotas(keys, time::now()).collect();
    let buckets = limits.buckets(keys, client, value).into_iter().enumerate();
    let exceeded = buckets.filter_map(|(index, bucket)| {
        let limit = limits.get(index);
        let row = LimitUse {
            limit: limit.name().to_owned(),
            rate_text: reader.rule.plan.rates.text(limit.limiter().configured_id()).to_owned(),
            cost: limits.cost_of(index),
            remaining: quotas
                .iter()
                .find(|quota| quota.limit == index)
                .map(|quota| quota.remaining),
            ..LimitUse::default()
        };
        Some((add_rate_limit(row, bucket, run, out)?, limit.plan()))
    });
    let longest_wait = exceeded.max_by_key(|(wait, _)| *wait);
    out.limits.sort_by(|a, b| a.limit.cmp(&b.limit));
    match longest_wait {
        None => Ok(()),
        Some((_, plan)) if plan.limit.action == Action::Drop => Err(ProxyError::DROPPED),
        Some((_, plan)) => Err(ProxyError::client(plan.status, Reason::RateLimited)),
    }
}

/// Predicts the result of the route's authentication, and describes it in `out`. Tokens are
/// verified, but passwords and auth services are assumed to allow the request.
fn authenticate(
    route: &Route,
    request: &mut Request,
    run: &DryRun,
    out: &mut Explanation,
) -> Result<(), ProxyError> {
    let Some((auth, state)) = route.parts.auth.as_ref().zip(request.auth.as_ref()) else {
        return Ok(());
    };
    let (text, result) = if let Some(oidc) = &state.oidc {
        without_session(oidc.endpoint, request)
    } else if let Some(jwt) = auth.jwt()
        && let Some(session) = state.token.clone().filter(|token| token.session().is_some())
    {
        match authorize(jwt, session, request) {
            Ok(()) => ("OIDC; the session is valid".to_owned(), Ok(())),
            Err(error) => ("OIDC; the user may not enter".to_owned(), Err(token_error(error))),
        }
    } else if auth.plan().exempt.contains(request.client.ip()) {
        ("not required, because `auth.exempt` lists the client".to_owned(), Ok(()))
    } else if state.is_exempt {
        ("not required for a CORS preflight".to_owned(), Ok(()))
    } else if let Some(jwt) = auth.jwt() {
        let kind = jwt.description();
        match check_token(jwt, request, run) {
            Ok(text) => (format!("{kind}; {text}"), Ok(())),
            Err(error) => (format!("{kind}; {}", error.description()), Err(token_error(error))),
        }
    } else if let AuthMethod::Forward(plan) = &auth.plan().by {
        for name in &plan.backend_headers {
            request.edits.added_headers.add(name, b"{from the auth service}");
        }
        if run.is_live && auth.pool().is_some_and(|pool| !pool.has_available_backend()) {
            out.note("the auth service is down or drained, so a real request is likely to get 503");
        }
        ("auth service; assumed to allow the request, because it is not queried".to_owned(), Ok(()))
    } else if matches!(&auth.plan().by, AuthMethod::Basic { file, .. } if file.expiry.has_passed())
    {
        let error = ProxyError::upstream(503, RequestReason::AuthUnavailable);
        ("basic; the password file is missing, unreadable or invalid".to_owned(), Err(error))
    } else if state.credentials.is_some() {
        ("basic; the password is assumed to be correct".to_owned(), Ok(()))
    } else {
        let error = ProxyError::client(401, RequestReason::AuthRequired);
        ("basic; the request has no credentials".to_owned(), Err(error))
    };
    out.auth = Some(text);
    result
}

/// Predicts the response to a request for a reserved path of sign-in, or without a valid session.
fn without_session(
    endpoint: Option<Endpoint>,
    request: &Request,
) -> (String, Result<(), ProxyError>) {
    let (text, status, reason) = match endpoint {
        Some(Endpoint::Callback) => (
            "the redirect URL; the sign-in is assumed to succeed",
            303,
            RequestReason::OidcSignedIn,
        ),
        Some(Endpoint::SignOut) => ("the path that signs out", 303, RequestReason::OidcSignedOut),
        Some(Endpoint::SignedOut) => {
            ("the page after a sign-out", 200, RequestReason::OidcSignedOut)
        }
        None if request.head.with_head(is_navigation) => (
            "no valid session, so the browser is sent to the provider",
            302,
            RequestReason::AuthRequired,
        ),
        None => {
            ("no valid session, and not a browser navigation", 401, RequestReason::AuthRequired)
        }
    };
    (format!("OIDC; {text}"), Err(ProxyError::client(status, reason)))
}

/// Verifies the request's API key or JWT for a dry run, and returns a description of the result. If
/// the keys are unavailable, the API key or the signature is assumed to be valid.
fn check_token(
    jwt: &JwtAuth,
    request: &mut Request,
    run: &DryRun,
) -> Result<&'static str, TokenError> {
    let limits = route_limits(request.route.as_deref(), request.client.ip());
    let key =
        request.head.with_head(|head| jwt.verify_api_key(head.fields, limits, time::unix_ms()));
    if let (Some(keys), Err(TokenError::UnknownApiKey)) = (jwt.api_keys(), &key) {
        match &keys.source {
            ApiKeySource::File(file) if run.is_substitute(&file.path) => {
                return Ok("the keys file is unavailable, so the key is assumed valid");
            }
            ApiKeySource::Store(_) if !run.is_live => {
                return Ok("only a running node has the store, so the key is assumed valid");
            }
            _ => {}
        }
    }
    if let Some(key) = key? {
        return authorize(jwt, key, request).map(|()| "the key is valid");
    }
    let pending = request.head.with_head(|head| jwt.parse(head.fields, time::unix_ms()))?;
    let is_unavailable = |keys: &KeySourcePlan| match keys {
        KeySourcePlan::File(file) => run.is_substitute(&file.path),
        KeySourcePlan::Remote(_) => !run.is_live,
    };
    let token = match jwt.check_signature(&pending) {
        Ok(token) => token,
        Err(error) => {
            let headers = &mut request.edits.added_headers;
            jwt.preview_without_keys(&pending, is_unavailable, limits, headers)
                .unwrap_or(Err(error))?;
            return Ok("the issuer's keys are unavailable, so the signature is assumed valid");
        }
    };
    authorize(jwt, token, request).map(|()| "the token is valid")
}

/// Checks the token's required claims, and adds its claim headers to `request`. The token is stored
/// even if the check fails, because rate limits take their keys from it.
fn authorize(
    jwt: &JwtAuth,
    token: Arc<AcceptedToken>,
    request: &mut Request,
) -> Result<(), TokenError> {
    let limits = route_limits(request.route.as_deref(), request.client.ip());
    let result = jwt.authorize(&token, limits, &mut request.edits.added_headers);
    request.auth.get_or_insert_default().token = Some(token);
    result
}
