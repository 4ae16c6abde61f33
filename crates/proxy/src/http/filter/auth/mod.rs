//! Authenticates requests with a password file, an auth service, a token or a session. Any failure
//! rejects the request.

pub(crate) mod bearer;
pub(crate) mod oidc;
pub(crate) mod principal;
pub(crate) mod user_limits;

use std::sync::Arc;

use tidegate_base::auth::Credentials;
use tidegate_base::common::time;
use tidegate_http::local::describes_content;
use tidegate_http::message::Field;
use tidegate_http::message::field_name::names_equal;
use tidegate_http::message::sink::FieldSink as _;

use super::context::{HeadersContext, RequestContext};
use super::rate_limit::RateLimitFilter;
use super::response::{Response, ResponseSource};
use super::sign_in;
use crate::http::auth::{AuthRequest, Authenticator, BasicAuth, Decision, Method, Verdict};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::request::timeouts::Timeouts;
use crate::http::request::{AuthState, Request};
use crate::http::response::reply::{BufferedResponse, Reply};
use crate::http::route::RouteParts;
use crate::plan::auth_plan::{AuthMethod, AuthPlan, ForwardPlan};
use crate::plan::cors::is_browser_preflight;
use crate::plan::http_plan::RoutePlan;
use crate::plan::sign_in::SignInUrl;
use crate::upstream::Pool;

/// Headers with which a denial leads the client to log in. The route's edits are meant for its
/// backends and do not change them.
const LOGIN_HEADERS: [&str; 5] =
    ["www-authenticate", "location", "set-cookie", "retry-after", "allow"];

pub(in crate::http) struct AuthFilter {
    plan: Arc<AuthPlan>,
    /// If this is `None`, every request is rejected.
    authenticator: Option<Arc<Authenticator>>,
    /// The route's limits, if one of them has `key: user`.
    user_limits: Option<RateLimitFilter>,
    sign_in: Option<Arc<SignInUrl>>,
}

impl AuthFilter {
    /// Returns `None` if the route has no `auth`.
    pub(super) fn new(plan: &RoutePlan, parts: &RouteParts) -> Option<Self> {
        let options = &plan.options;
        Some(AuthFilter {
            plan: options.auth.clone()?,
            authenticator: parts.auth.clone(),
            sign_in: options.sign_in.clone(),
            user_limits: RateLimitFilter::new(options, parts, &plan.quotas)
                .filter(|limits| limits.is_enforced_by_auth),
        })
    }

    /// Stores the request's Basic credentials, valid API key or cached JWT, and whether it is a CORS
    /// preflight that needs none of them.
    pub(super) fn on_headers(&self, cx: &HeadersContext<'_>, request: &mut Request) {
        if self.plan.exempt.contains(cx.origin.client) {
            // Its credentials are not verified, so they must not name a user.
            request.auth = Some(Box::new(AuthState { is_exempt: true, ..Default::default() }));
            return;
        }
        let jwt = self.authenticator.as_ref().and_then(|authenticator| authenticator.jwt());
        let is_exempt = self.plan.allow_preflight
            && is_browser_preflight(cx.head)
            && !jwt.is_some_and(|jwt| jwt.has_token(cx.head.fields));
        let limits = bearer::route_limits(Some(cx.route), cx.origin.client);
        let token = jwt.and_then(|jwt| jwt.accept_known(cx.head.fields, limits, time::unix_ms()));
        let is_basic = matches!(self.plan.by, AuthMethod::Basic { .. });
        let credentials = if is_basic { parse_credentials(cx.head.fields) } else { None };
        request.auth =
            Some(Box::new(AuthState { is_exempt, credentials, token, ..Default::default() }));
    }

    /// Whether the request's token is already accepted, and no rate limit is keyed by user.
    pub(super) fn needs_only_authorization(&self, request: &Request) -> bool {
        self.user_limits.is_none() && request.token().is_some()
    }

    /// Replaces [`Self::on_request`] and its large future if [`Self::needs_only_authorization`].
    #[inline(never)]
    pub(super) fn authorize(&self, cx: &mut RequestContext<'_>) -> Result<(), Reply> {
        let jwt = self.authenticator.as_ref().and_then(|authenticator| authenticator.jwt());
        bearer::authorize(jwt.ok_or_else(unavailable_reply)?, cx)
    }

    /// Authenticates the request. If a rate limit is keyed by user, it also applies the route's limits.
    pub(super) async fn on_request(&self, cx: &mut RequestContext<'_>) -> Result<(), Reply> {
        match &self.user_limits {
            // Boxed so that routes without such a limit do not pay for the larger future.
            Some(limits) => Box::pin(self.authenticate_and_limit(limits, cx)).await,
            None => self.authenticate(cx).await.map(drop),
        }
    }

    /// Adds the challenge and the auth service's headers for the client. A relayed denial is marked
    /// `no-store`, and its content and login headers are exempt from the route's edits.
    pub(super) fn on_response<'r>(&'r self, request: &Request, response: &mut Response<'r>) {
        match &self.plan.by {
            AuthMethod::Basic { realm, .. } => response.realm = Some(realm),
            AuthMethod::Jwt(plan) => bearer::add_challenge(&plan.realm, response),
            AuthMethod::Forward(_) => {}
        }
        // A session cookie that was just rotated must reach the client, however the request ended.
        if let Some(auth) = &request.auth
            && !auth.client_headers.is_empty()
        {
            response.added_headers.add_all(auth.client_headers.iter());
            response.is_private = true;
        }
        if let Some(state) = request.auth.as_ref().and_then(|auth| auth.oidc.as_ref()) {
            oidc::on_response(state, response);
        }
        if let ResponseSource::Local(Reply::Relayed(denial)) = response.source {
            // A cached denial would send a user who has logged in to the login page again.
            response.added_headers.add("Cache-Control", b"no-store");
            response.exempt_from_edits(|name| {
                describes_content(name) || has_login_header(denial, name)
            });
        }
    }

    /// Authenticates the request with the route's authentication method. Returns the user name
    /// that the auth service reported, if any. `Err` is the response that rejects the request.
    async fn authenticate(&self, cx: &mut RequestContext<'_>) -> Result<Option<String>, Reply> {
        let (Some(authenticator), Some(state)) = (&self.authenticator, &cx.request.auth) else {
            return Err(unavailable_reply());
        };
        if state.is_exempt {
            return Ok(None);
        }
        match (&authenticator.method, &authenticator.plan().by) {
            (Method::Basic(basic), _) => verify_password(basic, cx).await.map(|()| None),
            (Method::Forward(pool), AuthMethod::Forward(plan)) => {
                query_auth_service(plan, pool, self.sign_in.as_deref(), cx).await
            }
            (Method::Jwt(jwt), _) if state.oidc.is_some() => {
                // Boxed so that other requests do not pay for the larger future.
                Box::pin(oidc::authenticate(jwt, cx)).await?;
                bearer::authorize(jwt, cx).map(|()| None)
            }
            (Method::Jwt(jwt), _) => bearer::authenticate(jwt, cx).await.map(|()| None),
            (Method::Forward(_), _) => Err(unavailable_reply()),
        }
    }
}

/// Verifies the request's Basic credentials, from the cache if possible. Fails with 401 if they are
/// missing or wrong, and with 503 if the file has expired or the password threads are overloaded.
async fn verify_password(basic: &Arc<BasicAuth>, cx: &mut RequestContext<'_>) -> Result<(), Reply> {
    if basic.is_expired() {
        return Err(unavailable_reply());
    }
    let credentials = cx.request.auth.as_ref().and_then(|auth| auth.credentials.as_ref());
    let credentials = credentials.ok_or(ProxyError::client(401, RequestReason::AuthRequired))?;
    cx.record.set_user(credentials.user());
    if basic.is_cached(credentials) {
        return Ok(());
    }
    let verifying = basic.verify(credentials, cx.request.client.ip());
    let error = match cx.client.watch().run_until_disconnect(verifying).await {
        Some(Verdict::Valid) => return Ok(()),
        Some(Verdict::Invalid) => ProxyError::client(401, RequestReason::AuthFailed),
        Some(Verdict::Busy) => ProxyError::proxy(503, RequestReason::AuthBusy),
        None => ProxyError::CLIENT_GONE,
    };
    Err(error.into())
}

/// Queries the auth service. An approval adds the service's headers to the request, and returns the
/// user name if there is one. A denial becomes the reply, or a redirect to `sign_in`.
async fn query_auth_service(
    plan: &ForwardPlan,
    pool: &Arc<Pool>,
    sign_in: Option<&SignInUrl>,
    cx: &mut RequestContext<'_>,
) -> Result<Option<String>, Reply> {
    let deadline =
        Timeouts { grpc: None, ..cx.timeouts() }.deadline_after(time::now(), plan.timeout);
    let subrequest = AuthRequest {
        plan,
        request: cx.request,
        route: cx.request.route.as_deref().ok_or_else(unavailable_reply)?,
        rule: cx.http,
        worker: &cx.session.listener.worker,
        private_connections: &cx.info.private_connections,
    };
    let decision = subrequest.send(pool, cx.timer, deadline);
    let decision = cx.client.watch().run_until_disconnect(decision).await;
    match decision.unwrap_or_else(|| Decision::failed(ProxyError::CLIENT_GONE)) {
        Decision::Allow { backend_headers, client_headers, user, plan_headers } => {
            cx.request.edits.added_headers.add_all(backend_headers.iter());
            cx.record.set_authentication(cx.request);
            let state = cx.request.auth.get_or_insert_default();
            state.client_headers = client_headers;
            state.plan_headers = plan_headers;
            state.forwarded_user = user.as_deref().map(Box::from);
            if let Some(user) = &user {
                cx.record.set_user(user);
            }
            Ok(user)
        }
        Decision::Deny(mut denial) => {
            let request = &*cx.request;
            let follows_redirects = request.grpc.is_none() && request.upgrade.is_none();
            if follows_redirects && let Some(url) = sign_in {
                sign_in::redirect(url, &mut denial, &request.head, &request.template_values(None));
            }
            Err(denial_reply(denial, cx.request))
        }
        Decision::Failed { error, client_headers } => {
            cx.request.auth.get_or_insert_default().client_headers = client_headers;
            Err(error.into())
        }
    }
}

/// The reply for a denial. A gRPC client gets a status instead, with the cookies and challenges.
fn denial_reply(mut denial: Box<BufferedResponse>, request: &mut Request) -> Reply {
    if request.grpc_post().is_none() {
        return Reply::Relayed(denial);
    }
    denial
        .fields
        .retain(|name| names_equal(name, "set-cookie") || names_equal(name, "www-authenticate"));
    request.auth.get_or_insert_default().client_headers = denial.fields;
    denial.cause.into()
}

/// Whether `name` is one of the [`LOGIN_HEADERS`], and `denial` contains it.
fn has_login_header(denial: &BufferedResponse, name: &str) -> bool {
    LOGIN_HEADERS.iter().any(|login| names_equal(login, name))
        && denial.fields.iter().any(|field| names_equal(field.name, name))
}

fn unavailable_reply() -> Reply {
    ProxyError::upstream(503, RequestReason::AuthUnavailable).into()
}

/// The credentials of a request that has exactly one `Authorization` header. With two, the backend
/// might trust the one that was not verified.
fn parse_credentials(fields: &[Field<'_>]) -> Option<Credentials> {
    let mut authorizations =
        fields.iter().filter(|field| field.name.eq_ignore_ascii_case("authorization"));
    let first = authorizations.next()?;
    if authorizations.next().is_some() {
        return None;
    }
    Credentials::parse(first.value)
}

#[cfg(test)]
mod tests {
    use tidegate_http::h1::request::parse_request;
    use tidegate_http::message::RequestHead;
    use tidegate_http::message::head::{FieldStorage, HeadLimits};

    use super::*;

    fn with_head<T>(lines: &str, f: impl FnOnce(&RequestHead<'_>) -> T) -> T {
        let mut space = FieldStorage::new();
        let text = format!("{lines}\r\nHost: a\r\n\r\n");
        f(&parse_request(text.as_bytes(), &mut space, &HeadLimits::default()).unwrap().unwrap())
    }

    #[test]
    fn preflight_requires_no_body_and_no_credentials() {
        let preflight = "OPTIONS / HTTP/1.1\r\nOrigin: b\r\nAccess-Control-Request-Method: PUT";
        assert!(with_head(preflight, is_browser_preflight));
        for lines in [
            &preflight.replace("OPTIONS", "GET"),
            "OPTIONS / HTTP/1.1\r\nOrigin: b",
            "OPTIONS / HTTP/1.1\r\nAccess-Control-Request-Method: PUT",
            &format!("{preflight}\r\nCookie: a=b"),
            &format!("{preflight}\r\nAuthorization: Basic x"),
            &format!("{preflight}\r\nContent-Length: 5"),
            &format!("{preflight}\r\nX-HTTP-Method-Override: DELETE"),
        ] {
            assert!(!with_head(lines, is_browser_preflight), "{lines}");
        }
    }

    #[test]
    fn duplicate_authorization_headers_are_ignored() {
        let single_header = "GET / HTTP/1.1\r\nAuthorization: Basic YTpi";
        let has_credentials =
            |lines: &str| with_head(lines, |head| parse_credentials(head.fields).is_some());
        assert!(has_credentials(single_header));
        assert!(!has_credentials(&format!("{single_header}\r\nauthorization: Basic YTpi")));
    }
}
