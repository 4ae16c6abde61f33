//! Authentication and rate limiting on a route that has a limit with `key: user`.
//!
//! A request that one limit rejects must take nothing from the others, and a token cannot be given
//! back. All limits are therefore charged together, once the user is known. Before authentication
//! they are only checked, which keeps a client that is over its limit from trying more passwords.

use crate::base::time;
use crate::proxy::admission;
use crate::proxy::outcome::Side;
use crate::traffic::request_limits::RequestKeys;

use super::super::auth::Shown;
use super::super::own::Own;
use super::super::rule::Route;
use super::Exchange;
use super::authenticate::Denied;

impl Exchange<'_> {
    /// Authenticates the request and charges all limits of `route`, or none of them.
    pub(super) async fn authenticate_and_limit(&mut self, route: &Route) -> Result<(), Denied> {
        let Some(anonymous) = self.request.keys else { return self.judge(route).await.map(drop) };
        let limits = &route.limits;
        let failed_login = limits.keys_for_failed_login(&anonymous);
        self.check_login(route, failed_login)?;
        match self.judge(route).await {
            Ok(forward_auth_user) => {
                // Concurrent attempts all pass the first check. Without a second one, the correct
                // guess among them would succeed however many had failed.
                self.check_login(route, failed_login)?;
                let basic_auth_user = || self.request.shown.as_deref()?.user().map(str::to_owned);
                let user = forward_auth_user.or_else(basic_auth_user);
                let user = user.as_deref().filter(|user| !user.is_empty());
                let keys = user.map_or(anonymous, |user| limits.keys_for_user(&anonymous, user));
                self.charge_limits(route, keys, user).await
            }
            Err(denied) => {
                let keys = match denied {
                    // An outage of the auth service must not lock clients out after it ends.
                    Denied::By(Own::Refuse { side: Side::Upstream, .. }) => {
                        limits.keys_without_user_limits(&anonymous)
                    }
                    // An abandoned attempt counts too: a slow response already reveals a wrong guess.
                    _ => failed_login,
                };
                self.charge_limits(route, keys, None).await?;
                Err(denied)
            }
        }
    }

    fn check_login(&mut self, route: &Route, keys: RequestKeys) -> Result<(), Denied> {
        let Err(exceeded) = route.limits.check_login(&keys, time::now()) else { return Ok(()) };
        self.request.keys = Some(keys);
        self.record_refusals([exceeded.limit]);
        self.discard_auth_response();
        Err(Denied::By(Own::Limited(exceeded)))
    }

    async fn charge_limits(
        &mut self,
        route: &Route,
        keys: RequestKeys,
        user: Option<&str>,
    ) -> Result<(), Denied> {
        // The `RateLimit` headers of the response describe these keys.
        self.request.keys = Some(keys);
        // Without a user the request may be a failed login, which a disconnect must not erase.
        let client = user.map(|_| self.watch());
        match admission::admit_request(&route.limits, &keys, client).await {
            Ok(shadowed) => {
                shadowed.limits().for_each(|limit| self.record_rejection(route, limit, user));
                Ok(())
            }
            Err(Some(exceeded)) => {
                self.record_rejection(route, exceeded.limit, user);
                if user.is_none() {
                    self.discard_auth_response();
                }
                Err(Denied::By(Own::Limited(exceeded)))
            }
            Err(None) => Err(Denied::ClientGone),
        }
    }

    fn record_rejection(&self, route: &Route, limit: usize, user: Option<&str>) {
        match user.filter(|_| route.limits.get(limit).plan().per_user) {
            Some(user) => route.limits.record_user_refusal(limit, user, time::now()),
            None => self.record_refusals([limit]),
        }
    }

    /// Keeps the headers of the auth service out of a 429, where they would reveal the outcome of the
    /// login.
    fn discard_auth_response(&mut self) {
        self.request.shown.take_if(|shown| matches!(**shown, Shown::Passed(_) | Shown::Refused(_)));
    }
}
