//! Authentication and rate limiting on a route that has a limit by user, claim or plan.
//!
//! A request that one limit rejects must take nothing from the others.
//! All limits are therefore charged together, once the user is known. Before authentication
//! they are only checked, which keeps a client that is over its limit from trying more passwords.

use tidegate_base::common::time;
use tidegate_http::message::header_list::HeaderList;
use tidegate_limits::request_limits::{RequestKeys, RequestLimits};

use super::AuthFilter;
use super::principal::Authenticated;
use crate::http::filter::context::RequestContext;
use crate::http::filter::rate_limit::RateLimitFilter;
use crate::http::response::reply::Reply;
use crate::outcome::Side;
use crate::plan::auth_plan::AuthMethod;
use crate::request_admission::{Admission, admit_request};

/// How authentication ended.
#[derive(Clone, Copy)]
enum Login<'a> {
    Failed,
    Verified { forwarded_user: Option<&'a str> },
}

impl AuthFilter {
    /// Authorizes a request whose token is already accepted, and charges it to all rate limits or to
    /// none. Such a token is no guess, so failed logins from its address do not block it.
    pub(in crate::http::filter) async fn authorize_and_limit(
        &self,
        cx: &mut RequestContext<'_>,
    ) -> Result<(), Reply> {
        // A token that lacks a required claim is charged too.
        let result = self.authorize(cx);
        if let Some(filter) = &self.user_limits
            && let Some(anonymous_keys) = &cx.request.limit_keys
        {
            let keys = filter.limits.keys_for_principal(
                anonymous_keys,
                &Authenticated { request: cx.request, forwarded_user: None },
            );
            charge_limits(filter, cx, keys, Login::Verified { forwarded_user: None }).await?;
        }
        result
    }

    /// Authenticates the request, then charges it to all rate limits of `filter` or to none. Limits
    /// keyed by user need the user name, so they are only checked before authentication. Failed
    /// logins count in limits without `charge`, which throttles password guessing.
    pub(super) async fn authenticate_and_limit(
        &self,
        filter: &RateLimitFilter,
        cx: &mut RequestContext<'_>,
    ) -> Result<(), Reply> {
        let Some(anonymous_keys) = cx.request.limit_keys else {
            return self.authenticate(cx).await.map(drop);
        };
        let limits = &filter.limits;
        let login_keys = failed_login_keys(limits, &anonymous_keys, &self.plan.by, None);
        check_login_limits(filter, cx, login_keys)?;
        let keys_of = |cx: &RequestContext<'_>, forwarded_user: Option<&str>| {
            limits.keys_for_principal(
                &anonymous_keys,
                &Authenticated { request: cx.request, forwarded_user },
            )
        };
        match self.authenticate(cx).await {
            Ok(user) => {
                // Concurrent attempts all pass the first check. Without a second one, the correct
                // guess among them would succeed however many had failed.
                check_login_limits(filter, cx, login_keys)?;
                let forwarded_user = user.as_deref();
                let mut keys = keys_of(cx, forwarded_user);
                if forwarded_user.is_none() && matches!(self.plan.by, AuthMethod::Forward(_)) {
                    keys = cx.request.head.with_head(|head| filter.exempt_preflight(head, keys));
                }
                charge_limits(filter, cx, keys, Login::Verified { forwarded_user }).await
            }
            // The token is valid, but lacks a required claim.
            Err(denial) if cx.request.token().is_some() => {
                let keys = keys_of(cx, None);
                charge_limits(filter, cx, keys, Login::Verified { forwarded_user: None }).await?;
                Err(denial)
            }
            Err(denial) => {
                let keys = failed_login_keys(limits, &anonymous_keys, &self.plan.by, Some(&denial));
                charge_limits(filter, cx, keys, Login::Failed).await?;
                Err(denial)
            }
        }
    }
}

/// Selects the keys that count a failed login. `denial` is `None` before the attempt.
pub(in crate::http) fn failed_login_keys(
    limits: &RequestLimits,
    anonymous: &RequestKeys,
    method: &AuthMethod,
    denial: Option<&Reply>,
) -> RequestKeys {
    let may_be_guess = match (method, denial) {
        // A signature cannot be guessed, and expired tokens are routine. Counting them in a user
        // limit would only lock out other users at the same address.
        (AuthMethod::Jwt(_), _) => false,
        // An outage of the auth service must not lock clients out after it ends.
        (_, Some(Reply::Error(error))) => error.side != Side::Upstream,
        (_, Some(Reply::Relayed(response))) => !matches!(response.cause.status, 429 | 500..=599),
        _ => true,
    };
    match may_be_guess {
        // An abandoned attempt counts too: a slow response already reveals a wrong guess.
        true => limits.keys_for_failed_login(anonymous),
        false => limits.keys_without_user_limits(anonymous),
    }
}

/// Rejects the request if `keys` are already over a limit. Nothing is charged.
fn check_login_limits(
    filter: &RateLimitFilter,
    cx: &mut RequestContext<'_>,
    keys: RequestKeys,
) -> Result<(), Reply> {
    let Err(exceeded) = filter.limits.check_login(&keys, time::now()) else { return Ok(()) };
    cx.request.limit_keys = Some(keys);
    filter.record_rejection(cx, exceeded.limit);
    discard_auth_response(cx);
    Err(filter.reject(cx, exceeded))
}

/// Charges the request to all limits under `keys`, or rejects it if one is exceeded.
async fn charge_limits(
    filter: &RateLimitFilter,
    cx: &mut RequestContext<'_>,
    keys: RequestKeys,
    login: Login<'_>,
) -> Result<(), Reply> {
    // The `RateLimit` headers of the response describe these keys.
    cx.request.limit_keys = Some(keys);
    cx.record.set_plan(|| filter.limits.plan_names(&keys));
    let is_verified = matches!(login, Login::Verified { .. });
    // A disconnect must not erase a failed login.
    let client = is_verified.then(|| cx.client.watch());
    let admission = admit_request(&filter.limits, &keys, client).await;
    if !is_verified && matches!(admission, Admission::Rejected(_)) {
        discard_auth_response(cx);
    }
    filter.conclude(cx, admission, |cx, limit| {
        if let Login::Verified { forwarded_user } = login {
            let principal = Authenticated { request: cx.request, forwarded_user };
            if filter.limits.record_user_rejection(limit, &keys, &principal, time::now()) {
                return;
            }
        }
        filter.record_rejection(cx, limit);
    })
}

/// Keeps the headers of the auth service out of a 429, where they would reveal the outcome of the
/// login.
fn discard_auth_response(cx: &mut RequestContext<'_>) {
    if let Some(auth) = &mut cx.request.auth {
        auth.client_headers = HeaderList::default();
    }
}
