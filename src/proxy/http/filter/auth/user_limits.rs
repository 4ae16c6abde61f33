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
    /// Authenticates the request and charges all limits of `filter`, or none of them.
    pub(super) async fn authenticate_and_limit(
        &self,
        filter: &RateLimitFilter,
        cx: &mut RequestContext<'_>,
    ) -> Result<(), Reply> {
        let Some(anonymous) = cx.request.limit_keys else {
            return self.authenticate(cx).await.map(drop);
        };
        let limits = &filter.limits;
        let failed_login = limits.keys_for_failed_login(&anonymous);
        check_login(filter, cx, failed_login)?;
        match self.authenticate(cx).await {
            Ok(forward_auth_user) => {
                // Concurrent attempts all pass the first check. Without a second one, the correct
                // guess among them would succeed however many had failed.
                check_login(filter, cx, failed_login)?;
                let user = forward_auth_user.or_else(|| cx.request.user().map(str::to_owned));
                let user = user.as_deref().filter(|user| !user.is_empty());
                let keys = user.map_or(anonymous, |user| limits.keys_for_user(&anonymous, user));
                charge_limits(filter, cx, keys, user).await
            }
            Err(denial) => {
                let keys = match denial {
                    // An outage of the auth service must not lock clients out after it ends.
                    Reply::Error(ProxyError { side: Side::Upstream, .. }) => {
                        limits.keys_without_user_limits(&anonymous)
                    }
                    // An abandoned attempt counts too: a slow response already reveals a wrong guess.
                    _ => failed_login,
                };
                charge_limits(filter, cx, keys, None).await?;
                Err(denial)
            }
        }
    }
}

fn check_login(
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
    let record = |limit: usize| match user.filter(|_| filter.limits.get(limit).plan().per_user) {
        Some(user) => filter.limits.record_user_refusal(limit, user, time::now()),
        None => filter.record_rejection(cx, limit),
    };
    match admitted {
        Ok(shadowed) => {
            shadowed.limits().for_each(record);
            Ok(())
        }
        Err(Some(exceeded)) => {
            record(exceeded.limit);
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
        auth.client_fields = HeaderList::default();
    }
}
