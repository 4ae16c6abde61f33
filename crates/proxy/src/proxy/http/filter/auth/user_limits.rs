//! Authentication and rate limiting on a route that has a limit with `key: user`.
//!
//! A request that one limit rejects must take nothing from the others, and a token cannot be given
//! back. All limits are therefore charged together, once the user is known. Before authentication
//! they are only checked, which keeps a client that is over its limit from trying more passwords.

use crate::base::time;
use crate::http::header_list::HeaderList;
use crate::proxy::admission;
use crate::proxy::http::error::ProxyError;
use crate::proxy::http::filter::context::RequestContext;
use crate::proxy::http::filter::rate_limit::RateLimitFilter;
use crate::proxy::http::reply::Reply;
use crate::proxy::outcome::Side;
use crate::traffic::request_limits::RequestKeys;

use super::AuthFilter;

impl AuthFilter {
    /// Authenticates the request, then charges it to all rate limits of `filter` or to none. Limits
    /// keyed by user need the user name, so they are only checked before authentication. Failed
    /// logins are charged too, which throttles password guessing.
    pub(super) async fn authenticate_and_limit(
        &self,
        filter: &RateLimitFilter,
        cx: &mut RequestContext<'_>,
    ) -> Result<(), Reply> {
        let Some(anonymous_keys) = cx.request.limit_keys else {
            return self.authenticate(cx).await.map(drop);
        };
        let limits = &filter.limits;
        let failed_login_keys = limits.keys_for_failed_login(&anonymous_keys);
        check_login_limits(filter, cx, failed_login_keys)?;
        match self.authenticate(cx).await {
            Ok(forward_auth_user) => {
                // Concurrent attempts all pass the first check. Without a second one, the correct
                // guess among them would succeed however many had failed.
                check_login_limits(filter, cx, failed_login_keys)?;
                let user = forward_auth_user.or_else(|| cx.request.user().map(str::to_owned));
                let user = user.as_deref().filter(|user| !user.is_empty());
                let keys =
                    user.map_or(anonymous_keys, |user| limits.keys_for_user(&anonymous_keys, user));
                charge_limits(filter, cx, keys, user).await
            }
            Err(denial) => {
                let keys = match denial {
                    // An outage of the auth service must not lock clients out after it ends.
                    Reply::Error(ProxyError { side: Side::Upstream, .. }) => {
                        limits.keys_without_user_limits(&anonymous_keys)
                    }
                    // An abandoned attempt counts too: a slow response already reveals a wrong guess.
                    _ => failed_login_keys,
                };
                charge_limits(filter, cx, keys, None).await?;
                Err(denial)
            }
        }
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
    Err(filter.reject(exceeded))
}

/// Charges the request to all limits under `keys`, or rejects it if one is exceeded.
async fn charge_limits(
    filter: &RateLimitFilter,
    cx: &mut RequestContext<'_>,
    keys: RequestKeys,
    user: Option<&str>,
) -> Result<(), Reply> {
    // The `RateLimit` headers of the response describe these keys.
    cx.request.limit_keys = Some(keys);
    // Without a user the request may be a failed login, which a disconnect must not erase.
    let client = user.map(|_| cx.client.watch());
    let admitted = admission::admit_request(&filter.limits, &keys, client).await;
    let record_rejection =
        |limit: usize| match user.filter(|_| filter.limits.get(limit).plan().per_user) {
            Some(user) => filter.limits.record_user_rejection(limit, user, time::now()),
            None => filter.record_rejection(cx, limit),
        };
    match admitted {
        Ok(shadow_rejections) => {
            shadow_rejections.limits().for_each(record_rejection);
            filter.log_shadow_rejections(cx, shadow_rejections);
            Ok(())
        }
        Err(Some(exceeded)) => {
            record_rejection(exceeded.limit);
            if user.is_none() {
                discard_auth_response(cx);
            }
            Err(filter.reject(exceeded))
        }
        Err(None) => Err(ProxyError::CLIENT_GONE.into()),
    }
}

/// Keeps the headers of the auth service out of a 429, where they would reveal the outcome of the
/// login.
fn discard_auth_response(cx: &mut RequestContext<'_>) {
    if let Some(auth) = &mut cx.request.auth {
        auth.client_headers = HeaderList::default();
    }
}
