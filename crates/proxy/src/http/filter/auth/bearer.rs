//! Authenticates a request by its JWT or API key, and explains a rejection as RFC 6750 specifies.

use std::net::IpAddr;

use tidegate_base::auth::jwt::TokenError;
use tidegate_base::common::time;
use tidegate_http::message::encode;
use tidegate_http::message::field_name::names_equal;
use tidegate_http::message::sink::FieldSink as _;

use super::oidc;
use crate::http::auth::{JwtAuth, RouteLimits};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::filter::context::RequestContext;
use crate::http::filter::response::Response;
use crate::http::response::reply::Reply;
use crate::http::route::Route;

/// Verifies the request's token, and then authorizes the request.
pub(super) async fn authenticate(jwt: &JwtAuth, cx: &mut RequestContext<'_>) -> Result<(), Reply> {
    // Boxed so that other requests do not pay for the larger future.
    Box::pin(verify(jwt, cx)).await?;
    authorize(jwt, cx)
}

/// Records the user of the request's verified token, and checks and forwards its claims.
pub(super) fn authorize(jwt: &JwtAuth, cx: &mut RequestContext<'_>) -> Result<(), Reply> {
    let request = &mut *cx.request;
    let token = request.auth.as_ref().and_then(|auth| auth.token.as_ref());
    let token = token.ok_or_else(|| reject(jwt, TokenError::Missing))?;
    if let Some(user) = token.user() {
        cx.record.set_user(user);
    }
    let limits = route_limits(request.route.as_deref(), request.client.ip());
    let result = jwt.authorize(token, limits, &mut request.edits.added_headers);
    cx.record.set_authentication(request);
    result.map_err(|error| match (&jwt.oidc, token.session()) {
        (Some(client), Some(session)) => {
            oidc::rejection(client, session, jwt.required_claims(), request)
        }
        _ => reject(jwt, error),
    })
}

/// The rate limits of a request from `client` on `route`.
pub(in crate::http) fn route_limits(route: Option<&Route>, client: IpAddr) -> RouteLimits<'_> {
    RouteLimits {
        limits: route.map(|route| route.parts.limits.as_slice()).unwrap_or_default(),
        client,
    }
}

/// Adds `WWW-Authenticate` if `response` rejects the request's token.
pub(super) fn add_challenge(realm: &str, response: &mut Response<'_>) {
    let details = match response.error().map(|error| error.reason) {
        Some(RequestReason::AuthRequired) => None,
        Some(RequestReason::Token(error)) => match error {
            TokenError::KeysUnavailable | TokenError::ApiKeysUnavailable => return,
            TokenError::InsufficientClaims | TokenError::UnverifiedEmail => {
                Some(("insufficient_scope", error.description()))
            }
            _ => Some(("invalid_token", error.description())),
        },
        _ => return,
    };
    response.added_headers.add_with("WWW-Authenticate", |out| {
        out.extend_from_slice(b"Bearer realm=");
        encode::quoted(out, realm);
        if let Some((code, description)) = details {
            out.extend_from_slice(b", error=");
            encode::quoted(out, code);
            out.extend_from_slice(b", error_description=");
            encode::quoted(out, description);
        }
    });
    response.exempt_from_edits(|name| names_equal(name, "www-authenticate"));
}

/// Verifies an API key or JWT that is not yet accepted, and stores it in the request. A
/// client that has sent too many bad signatures gets 429 without a signature check.
async fn verify(jwt: &JwtAuth, cx: &mut RequestContext<'_>) -> Result<(), Reply> {
    let client = cx.request.client.ip();
    let limits = route_limits(cx.request.route.as_deref(), client);
    let key =
        cx.request.head.with_head(|head| jwt.verify_api_key(head.fields, limits, time::unix_ms()));
    if let Some(key) = key.map_err(|error| reject(jwt, error))? {
        cx.request.auth.get_or_insert_default().token = Some(key);
        return Ok(());
    }
    let pending = cx.request.head.with_head(|head| jwt.parse(head.fields, time::unix_ms()));
    let pending = pending.map_err(|error| reject(jwt, error))?;
    if jwt.is_throttled(client) && !is_exempt(cx) {
        return Err(ProxyError::client(429, RequestReason::AuthBusy).with_retry_after(1).into());
    }
    let result = cx.client.watch().run_until_disconnect(jwt.verify(&pending, client)).await;
    let token = result.ok_or(ProxyError::CLIENT_GONE)?.map_err(|error| reject(jwt, error))?;
    cx.request.auth.get_or_insert_default().token = Some(token);
    Ok(())
}

/// Whether a rate limit of the route exempts the client's address, which many users may share.
fn is_exempt(cx: &RequestContext<'_>) -> bool {
    let (route, client) = (cx.request.route.as_deref(), cx.request.client.ip());
    route.is_some_and(|route| route.parts.limits.iter().any(|limit| limit.exempts(client)))
}

/// Counts a rejection, and returns its reply.
#[cold]
fn reject(jwt: &JwtAuth, error: TokenError) -> Reply {
    jwt.counters.count_rejection(error);
    token_error(error).into()
}

/// The status and reason for a rejected token.
pub(in crate::http) fn token_error(error: TokenError) -> ProxyError {
    let reason = RequestReason::Token(error);
    match error {
        TokenError::Missing => ProxyError::client(401, RequestReason::AuthRequired),
        TokenError::InsufficientClaims | TokenError::UnverifiedEmail => {
            ProxyError::client(403, reason)
        }
        TokenError::KeysUnavailable | TokenError::ApiKeysUnavailable => {
            ProxyError::upstream(503, reason)
        }
        _ => ProxyError::client(401, reason),
    }
}
