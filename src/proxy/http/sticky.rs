//! Reads and sets the binding between a client and its backend.
//!
//! A route sets a cookie with its own name (`tg-` and a number derived from the route's name), and
//! accepts any such cookie that names one of its backends. Applications on one host therefore do not
//! overwrite each other's cookie, while routes and rules with the same backends share one.

use std::sync::Arc;
use std::time::Duration;

use crate::base::id::stable_hash;
use crate::http::cookie::{Attributes, cookies, write_set_cookie};
use crate::http::message::Field;
use crate::http::sink::FieldSink;
use crate::http::sticky_cookie::{CookieKeys, CookieNonce, Placement};
use crate::proxy::http_plan::{CookiePlan, StickyPlan};
use crate::upstream::{Choice, KeptBackend, Lease};

/// Maximum number of cookies decrypted per request. Few hosts have more applications than this.
const MAX_COOKIES: usize = 16;

/// The sticky session settings of a route.
pub(super) struct Sticky {
    plan: StickyPlan,
    keys: Arc<CookieKeys>,
    /// The number in the name of this route's cookie.
    scope: u32,
}

/// What binds one request to a backend.
#[derive(Debug)]
pub(super) enum Binding {
    /// Requests with the same hash go to the same backend.
    Hash(u64),
    Cookie(Box<CookieBinding>),
}

/// The client's cookie, and its next value.
#[derive(Debug)]
pub(super) struct CookieBinding {
    found: Option<Found>,
    /// The current Unix time, in seconds.
    now: u32,
    /// The placement to set in the response, if it changes.
    next: Option<Placement>,
}

/// A valid cookie.
#[derive(Clone, Copy, Debug)]
struct Found {
    scope: u32,
    placement: Placement,
    kept: KeptBackend,
    /// It names one of the route's backends, healthy or not.
    known: bool,
    /// Half of its lifetime has passed, so it is renewed.
    is_due: bool,
}

impl Sticky {
    /// `owner` is the name of the route's first pool.
    pub(super) fn new(plan: &StickyPlan, owner: &str, keys: &Arc<CookieKeys>) -> Sticky {
        Sticky { plan: plan.clone(), keys: Arc::clone(keys), scope: keys.scope(owner) }
    }

    /// The binding of a request with these `fields` at Unix time `now`. `choice` has the hash of the
    /// client's address, and `is_own` says whether a backend belongs to the route.
    pub(super) fn read(
        &self,
        fields: &[Field<'_>],
        choice: &Choice<'_>,
        now: u32,
        is_own: impl Fn(&KeptBackend) -> bool,
    ) -> Binding {
        match &self.plan {
            StickyPlan::Client => Binding::Hash(choice.key),
            StickyPlan::Header(name) => {
                let named = fields.iter().find(|field| field.name.eq_ignore_ascii_case(name));
                let value = named.map(|field| field.value).filter(|value| !value.is_empty());
                Binding::Hash(value.map_or(choice.key, |value| stable_hash(0, value)))
            }
            StickyPlan::Cookie(plan) => {
                let found = self.find(plan, fields, now, is_own);
                Binding::Cookie(Box::new(CookieBinding { found, now, next: None }))
            }
        }
    }

    /// Finds the newest cookie that names one of the route's backends, so that all routes with these
    /// backends agree. Without one, it returns the route's own cookie, whose backend is gone.
    fn find(
        &self,
        plan: &CookiePlan,
        fields: &[Field<'_>],
        now: u32,
        is_own: impl Fn(&KeptBackend) -> bool,
    ) -> Option<Found> {
        let ttl = seconds(plan.ttl);
        let ours = cookies(fields)
            .filter_map(|(name, value)| Some((plan.scope_of(name)?, name, value)))
            .take(MAX_COOKIES);
        let found = ours.filter_map(|(scope, name, value)| {
            let placement = self.keys.read(name, value)?;
            // The cookie may come from a node whose clock is ahead.
            let age = now.abs_diff(placement.since);
            let kept = KeptBackend { address: placement.address, name: placement.name };
            let known = is_own(&kept);
            let is_due = ttl > 0 && age >= ttl / 2;
            let counts = (known || scope == self.scope) && (ttl == 0 || age <= ttl);
            counts.then_some(Found { scope, placement, kept, known, is_due })
        });
        found.max_by_key(|found| (found.known, found.placement.since, found.placement.address))
    }

    /// Whether the cookie called `name` is withheld from the backend, because `binding` was read from
    /// it or would be stored in it.
    pub(super) fn hides(&self, name: &[u8], binding: &Binding) -> bool {
        let (StickyPlan::Cookie(plan), Binding::Cookie(cookie)) = (&self.plan, binding) else {
            return false;
        };
        let found = cookie.found.map_or(self.scope, |found| found.scope);
        plan.scope_of(name).is_some_and(|scope| scope == self.scope || scope == found)
    }

    /// Adds a `Set-Cookie` header if the client's cookie is missing or outdated, and returns whether
    /// it did. The response has this `status`, and `secure` says whether the request used TLS.
    pub(super) fn set_cookie(
        &self,
        out: &mut impl FieldSink,
        binding: &Binding,
        status: u16,
        secure: bool,
        nonce: impl FnOnce() -> CookieNonce,
    ) -> bool {
        let (StickyPlan::Cookie(plan), Binding::Cookie(cookie)) = (&self.plan, binding) else {
            return false;
        };
        // Do not bind a client to a backend that cannot serve it.
        let Some(next) = cookie.next.filter(|_| !matches!(status, 502..=504)) else { return false };
        let scope = cookie.found.map_or(self.scope, |found| found.scope);
        let name = format!("{}-{scope:08x}", plan.name);
        let attributes = Attributes {
            path: &plan.path,
            domain: plan.domain.as_deref(),
            max_age: Some(seconds(plan.ttl).into()).filter(|seconds| *seconds > 0),
            secure: plan.secure.unwrap_or(secure),
            same_site: plan.same_site,
        };
        let value = |out: &mut Vec<u8>| self.keys.write(out, name.as_bytes(), next, nonce());
        write_set_cookie(out, &name, value, &attributes);
        true
    }
}

impl Binding {
    /// Adds the binding to `choice`.
    pub(super) fn apply<'a>(&'a self, choice: Choice<'a>) -> Choice<'a> {
        match self {
            Binding::Hash(key) => Choice { key: *key, ..choice },
            Binding::Cookie(cookie) => {
                Choice { kept: cookie.found.as_ref().map(|found| &found.kept), ..choice }
            }
        }
    }

    /// The backend and the group that the client's cookie names.
    pub(super) fn placement(&self) -> Option<(&KeptBackend, usize)> {
        match self {
            Binding::Hash(_) => None,
            Binding::Cookie(cookie) => {
                cookie.found.as_ref().map(|found| (&found.kept, found.placement.group.into()))
            }
        }
    }

    /// Records that the request went to the backend of `lease` in `group`. A route with one group
    /// passes `None`, which preserves the group that another route stored in the cookie.
    pub(super) fn bind(&mut self, lease: &Lease, group: Option<usize>) {
        let Binding::Cookie(cookie) = self else { return };
        let same = cookie.found.filter(|found| lease.is_at(&found.kept));
        let group = group.map(|group| u8::try_from(group).unwrap_or(u8::MAX));
        let group = group.or(same.map(|found| found.placement.group)).unwrap_or(0);
        // The cookie of a draining backend is not renewed, but stays valid until it expires.
        let renews = lease.takes_new_clients();
        let stays =
            same.is_some_and(|found| found.placement.group == group && !(found.is_due && renews));
        cookie.next = (!stays).then(|| {
            let KeptBackend { address, name } = lease.kept();
            let since = same.filter(|_| !renews).map_or(cookie.now, |found| found.placement.since);
            Placement { address, name, group, since }
        });
    }
}

impl CookiePlan {
    /// The number in the name of a cookie of this kind.
    fn scope_of(&self, name: &[u8]) -> Option<u32> {
        let digits = name.strip_prefix(self.name.as_bytes())?.strip_prefix(b"-")?;
        let lower = |digit: &u8| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
        let digits = std::str::from_utf8(digits).ok()?;
        let whole = digits.len() == 8 && digits.as_bytes().iter().all(lower);
        whole.then(|| u32::from_str_radix(digits, 16).ok())?
    }
}

fn seconds(time: Duration) -> u32 {
    // Zero means "no expiry", so a shorter lifetime is rounded up.
    let rounded = if time.is_zero() { 0 } else { time.as_secs().max(1) };
    u32::try_from(rounded).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
