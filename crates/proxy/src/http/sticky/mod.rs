//! Reads and sets the binding between a client and its backend.
//!
//! A route sets a cookie with its own name (`tg-` and a number derived from the route's name), and
//! accepts any such cookie that names one of its backends. Applications on one host therefore do not
//! overwrite each other's cookie, while routes and rules with the same backends share one. A route
//! that splits its traffic always sets its own cookie, which records the client's group. All routes
//! that use one upstream with groups share that cookie.
//!
//! With `by: "cookie:NAME"`, that cookie accompanies the application's own: it is set when the
//! application starts a session, and ignored without one. It is needed because the backend that
//! creates a session is not the one that the session ID hashes to. Each application gets its own
//! cookie, even if they share routes and backends.

mod application;
mod expiry;
mod fingerprint;
mod split;

use std::sync::Arc;
use std::time::Duration;

pub(super) use application::RequestUrl;
use application::{Application, SessionChanges, SessionCookie};
pub(super) use expiry::is_expired as is_expired_cookie;
use fingerprint::{Fingerprint, Fingerprints};
pub(super) use split::SplitCookies;
use tidegate_base::common::id::stable_hash;
use tidegate_base::health::failover::Affinity;
use tidegate_http::balancing::sticky_cookie::{CookieKeys, CookieNonce, Placement};
use tidegate_http::headers::cookie::{Attributes, cookies, write_set_cookie};
use tidegate_http::message::sink::FieldSink;
use tidegate_http::message::{Field, ResponseHead};
use tidegate_http::template::Values;

use crate::plan::http_plan::{CookiePlan, RoutePlan, StickyPlan};
use crate::upstream::{
    DrainTimeout, Lease, STICKY_DRAIN_TIMEOUT_SECS, SelectionParams, StickyBackend,
};

/// Maximum number of cookies decrypted per request, set per response, or deleted per application.
const MAX_COOKIES: usize = 16;

/// The sticky session settings of a route.
pub(super) struct StickySessions {
    plan: StickyPlan,
    keys: Arc<CookieKeys>,
    /// The number in the name of this route's cookie.
    scope: u32,
    /// The number that the route's name gives. It differs from `scope` if the cookie is shared.
    route_scope: u32,
    /// The application's cookie, if sessions follow it.
    session_cookie: Option<SessionCookie>,
    /// The cookie never expires, but a draining backend releases its clients after a timeout.
    has_drain_timeout: bool,
}

/// The hash or cookie that binds one request to a backend.
#[derive(Clone, Debug)]
pub(super) enum Binding {
    /// Requests with the same hash go to the same backend.
    Hash(u64),
    Cookie(Box<CookieBinding>),
}

/// The client's cookie, and its next value.
#[derive(Clone, Debug)]
pub(super) struct CookieBinding {
    current: Option<ParsedCookie>,
    /// The hash of the application's cookie. It selects the backend if `current` does not.
    session_hash: Option<u64>,
    /// The current Unix time, in seconds.
    now: u32,
    /// The number in the name of the route's own cookie for this request.
    scope: u32,
    /// The numbers of the request's sticky cookies, if sessions follow an application's cookie.
    received: Vec<u32>,
    /// The numbers in `received` whose cookies name one of the route's backends.
    hidden: Vec<u32>,
    fingerprints: Fingerprints,
    /// The placement of the backend that serves the request.
    next: Option<Placement>,
    /// Whether `current` can stand in for `next`.
    is_unchanged: bool,
    /// The backend of `current` was full, so another backend serves this request.
    is_overflow: bool,
    /// The index of the client's group, if the route splits its traffic and has selected one.
    split_group: Option<usize>,
}

/// A valid cookie.
#[derive(Clone, Copy, Debug)]
struct ParsedCookie {
    scope: u32,
    placement: Placement,
    backend: StickyBackend,
    /// The cookie names one of the route's backends, healthy or not.
    is_route_backend: bool,
    /// Half of the cookie's lifetime or of the drain timeout has passed, or the cookie is not
    /// encrypted yet, so it must be renewed.
    needs_renewal: bool,
    is_expired: bool,
}

impl StickySessions {
    /// Creates the sticky session state of a route. The suffix of its cookie name is derived from
    /// `pool_name`, the name of the route's first pool.
    pub(super) fn new(
        plan: &StickyPlan,
        pool_name: &str,
        keys: &Arc<CookieKeys>,
    ) -> StickySessions {
        StickySessions {
            plan: plan.clone(),
            keys: Arc::clone(keys),
            scope: keys.scope(pool_name),
            route_scope: keys.scope(pool_name),
            session_cookie: None,
            has_drain_timeout: false,
        }
    }

    /// Names the cookie after the `upstream` whose groups the route uses, so that all of its routes
    /// keep a client in one group.
    pub(super) fn share_cookie(&mut self, upstream: &str) {
        self.scope = self.keys.scope(upstream);
    }

    /// Adds the route's drain timeout, and the application's cookie if the route names one.
    pub(super) fn with_route_options(self, plan: &RoutePlan) -> Self {
        StickySessions {
            session_cookie: SessionCookie::new(plan, &self.keys),
            has_drain_timeout: plan.options.has_sticky_drain_timeout,
            ..self
        }
    }

    /// Returns the hash key or cookie that ties a request with these `fields` to a backend. `now` is
    /// in Unix seconds, `choice` has the hash of the client's address, and `has_backend` tests whether
    /// a backend belongs to the route.
    pub(super) fn read_binding(
        &self,
        fields: &[Field<'_>],
        url: RequestUrl<'_>,
        choice: &SelectionParams<'_>,
        now: u32,
        has_backend: impl Fn(&StickyBackend) -> bool,
    ) -> Binding {
        match &self.plan {
            StickyPlan::Client => Binding::Hash(choice.hash_key),
            StickyPlan::Header(name) => {
                let header = fields.iter().find(|field| field.name.eq_ignore_ascii_case(name));
                match header {
                    Some(header) if !header.value.is_empty() => {
                        Binding::Hash(stable_hash(0, header.value))
                    }
                    _ => Binding::Hash(choice.hash_key),
                }
            }
            StickyPlan::Cookie(plan) => {
                let mut session_hash = None;
                let mut received = Vec::new();
                let mut fingerprints = Fingerprints::default();
                if let Some(session_cookie) = &self.session_cookie {
                    session_hash = session_cookie.session_hashes(fields).next();
                    let scopes = cookies(fields).filter_map(|(name, _)| plan.parse_scope(name));
                    received.extend(scopes);
                    fingerprints = Fingerprints::read(fields, &plan.name);
                }
                let scope = self.request_scope(fields, &received, &fingerprints, url);
                let has_session = self.session_cookie.is_none() || session_hash.is_some();
                let (found, hidden) = self.find_cookie(plan, fields, scope, now, has_backend);
                // A sticky cookie that remains after the application's session binds nothing.
                let current = if has_session { found } else { None };
                Binding::Cookie(Box::new(CookieBinding {
                    current,
                    session_hash,
                    now,
                    scope,
                    received,
                    hidden,
                    fingerprints,
                    next: None,
                    is_unchanged: false,
                    is_overflow: false,
                    split_group: None,
                }))
            }
        }
    }

    /// The number in the name of the sticky cookie that this route uses for a request to `url`. If
    /// sessions follow an application's cookie, the number also identifies that application.
    /// `received` has the numbers of the request's sticky cookies.
    fn request_scope(
        &self,
        fields: &[Field<'_>],
        received: &[u32],
        fingerprints: &Fingerprints,
        url: RequestUrl<'_>,
    ) -> u32 {
        let Some(session) = &self.session_cookie else { return self.scope };
        // The applications along the request's path for which the client has a sticky cookie.
        let mut known = Vec::new();
        for candidate in session.candidates(url) {
            if let Some(scope) = received.iter().find(|scope| candidate.shares_path(**scope)) {
                known.push(Application::of(*scope));
            }
        }
        let mut sessions = session.session_hashes(fields);
        let application = match sessions.next() {
            // A sticky cookie has lost its session. Among equal matches, the longest path wins.
            Some(first) if 1 + sessions.count() < known.len() => {
                known.iter().max_by_key(|application| fingerprints.compare(**application, first))
            }
            _ => known.last(),
        };
        application.map_or(self.scope, |application| application.scope(self.scope))
    }

    /// Finds the newest unexpired sticky cookie that names one of the route's backends, so that all
    /// routes with these backends agree. Failing that, it returns the cookie that this route set,
    /// although its backend is gone. The cookies of the application in `own_scope` have precedence.
    /// `now` is in Unix seconds. The second result is the value for `CookieBinding::hidden`.
    fn find_cookie(
        &self,
        plan: &CookiePlan,
        fields: &[Field<'_>],
        own_scope: u32,
        now: u32,
        has_backend: impl Fn(&StickyBackend) -> bool,
    ) -> (Option<ParsedCookie>, Vec<u32>) {
        let application = Application::of(own_scope);
        let mut hidden = Vec::new();
        let mut best = None;
        let mut best_rank = None;
        for found in self.parse_cookies(plan, fields, own_scope, now, has_backend) {
            if found.is_route_backend && self.session_cookie.is_some() {
                hidden.push(found.scope);
            }
            let applies_to_route = found.is_route_backend || found.scope == own_scope;
            if found.is_expired || !applies_to_route {
                continue;
            }
            let is_same_application =
                self.session_cookie.is_some() && application.shares_path(found.scope);
            // The address breaks ties, so that the backend does not depend on the cookies' order.
            let Placement { issued_at, address, .. } = found.placement;
            let rank = Some((is_same_application, found.is_route_backend, issued_at, address));
            if rank >= best_rank {
                best = Some(found);
                best_rank = rank;
            }
        }
        (best, hidden)
    }

    /// Decrypts the sticky cookies of a request. The cookies of the application in `own_scope` come
    /// first, so that other cookies cannot use up the limit.
    fn parse_cookies(
        &self,
        plan: &CookiePlan,
        fields: &[Field<'_>],
        own_scope: u32,
        now: u32,
        has_backend: impl Fn(&StickyBackend) -> bool,
    ) -> impl Iterator<Item = ParsedCookie> {
        let ttl = ttl_seconds(plan.ttl);
        // The drain timeout depends on the cookie's age.
        let renewal_period = if self.has_drain_timeout { STICKY_DRAIN_TIMEOUT_SECS } else { ttl };
        let application = Application::of(own_scope);
        let own =
            plan.sticky_cookies(fields).filter(move |(scope, ..)| application.shares_path(*scope));
        let others =
            plan.sticky_cookies(fields).filter(move |(scope, ..)| !application.shares_path(*scope));
        let sticky_cookies = own.chain(others).take(MAX_COOKIES);
        sticky_cookies.filter_map(move |(scope, name, value)| {
            let placement = self.keys.read(name, value, now)?;
            // The cookie may come from a node whose clock is ahead.
            let age = now.abs_diff(placement.issued_at);
            let drain_timeout = if self.has_drain_timeout {
                DrainTimeout::for_cookie(age)
            } else {
                DrainTimeout::Disabled
            };
            let backend = StickyBackend {
                address_hash: placement.address,
                name_hash: placement.name,
                drain_timeout,
            };
            Some(ParsedCookie {
                scope,
                placement,
                backend,
                is_route_backend: has_backend(&backend),
                needs_renewal: (renewal_period > 0 && age >= renewal_period / 2)
                    || self.keys.needs_encryption(value, now),
                is_expired: ttl > 0 && age > ttl,
            })
        })
    }

    /// Whether the cookie called `name` is withheld from the backend, because `binding` was read from
    /// it or would be stored in it, or because it binds another application to one of the route's
    /// backends. Any other sticky cookie is forwarded, since it may belong to a chained proxy.
    pub(super) fn hides_cookie(&self, name: &[u8], binding: &Binding) -> bool {
        let (StickyPlan::Cookie(plan), Binding::Cookie(cookie)) = (&self.plan, binding) else {
            return false;
        };
        let bound_scope = cookie.current.map_or(self.scope, |current| current.scope);
        let mut hidden = [self.scope, cookie.scope, bound_scope]
            .into_iter()
            .chain(cookie.hidden.iter().copied());
        if let Some(path_hash) = Fingerprint::parse_name(name, &plan.name) {
            return hidden.any(|scope| Application::of(scope).path_hash() == path_hash);
        }
        let Some(scope) = plan.parse_scope(name) else { return false };
        hidden.any(|hidden_scope| hidden_scope == scope)
    }

    /// Sets the client's cookie if it is missing or outdated, and deletes the cookies of sessions that
    /// end. Returns whether it added a header. `response` is the response to `url`, and `secure` says
    /// whether the request used TLS.
    pub(super) fn set_cookie(
        &self,
        out: &mut impl FieldSink,
        binding: &Binding,
        response: &ResponseHead<'_>,
        (url, values): (RequestUrl<'_>, &Values<'_>),
        secure: bool,
        nonce: impl Fn() -> CookieNonce,
    ) -> bool {
        let (StickyPlan::Cookie(plan), Binding::Cookie(cookie)) = (&self.plan, binding) else {
            return false;
        };
        let changes = match &self.session_cookie {
            Some(session) => session.changes(response.fields, url, values, cookie.now),
            None => SessionChanges::default(),
        };
        let ttl = ttl_seconds(plan.ttl);
        let attributes = Attributes {
            path: &plan.path,
            domain: plan.domain.as_deref(),
            max_age: if ttl > 0 { Some(ttl.into()) } else { None },
            secure: plan.secure.unwrap_or(secure),
            same_site: plan.same_site,
        };
        let has_deleted = cookie.delete_ended(out, plan, &changes, &attributes);
        let Some(next) = cookie.next else { return has_deleted };
        // Do not bind a client to a backend that cannot serve it.
        if matches!(response.status, 502..=504) {
            return has_deleted;
        }
        // The session returns to its backend, unless the application has replaced it with a new one.
        if cookie.is_overflow && changes.started.is_empty() {
            return has_deleted;
        }
        let scopes = self.scopes_to_set(cookie, &changes);
        for scope in &scopes {
            let name = plan.cookie_name(*scope);
            let value = |out: &mut Vec<u8>| {
                self.keys.write(out, name.as_bytes(), next, nonce(), cookie.now)
            };
            write_set_cookie(out, &name, value, &attributes);
        }
        let fingerprints = cookie.fingerprints.updates(&changes.started, &cookie.received, &scopes);
        for fingerprint in &fingerprints {
            fingerprint.write(out, &plan.name, &attributes);
        }
        has_deleted || !scopes.is_empty() || !fingerprints.is_empty()
    }

    /// The numbers of the sticky cookies that a response with these `changes` must set.
    fn scopes_to_set(&self, cookie: &CookieBinding, changes: &SessionChanges) -> Vec<u32> {
        let mut scopes: Vec<u32> = if changes.started.is_empty() {
            self.scope_to_set(cookie, None).into_iter().collect()
        } else {
            let started = changes.started.iter().rev().take(MAX_COOKIES);
            started.filter_map(|(started, _)| self.scope_to_set(cookie, Some(*started))).collect()
        };
        scopes.retain(|scope| !changes.ended.contains(&Application::of(*scope)));
        scopes.sort_unstable();
        scopes.dedup();
        scopes
    }

    /// The number in the name of the sticky cookie that the response must set, or `None` if no
    /// cookie is needed. `started` is the application whose session the response starts, if any.
    fn scope_to_set(&self, cookie: &CookieBinding, started: Option<Application>) -> Option<u32> {
        let current = cookie.current.map(|found| found.scope);
        if let Some(application) = started
            && current.map(Application::of) != Some(application)
        {
            // The client's cookie is missing or belongs to another application.
            return Some(application.scope(self.scope));
        }
        if started.is_none() && self.session_cookie.is_some() && cookie.session_hash.is_none() {
            // The client has no session to bind.
            return None;
        }
        if cookie.split_group.is_some() && current != Some(self.scope) {
            // Another route's cookie has named the backend, but cannot record this route's group.
            return Some(self.scope);
        }
        if cookie.is_unchanged {
            return None;
        }
        Some(current.unwrap_or(cookie.scope))
    }
}

impl CookieBinding {
    /// Deletes the sticky cookies and fingerprints of the sessions that `changes` ends. Returns
    /// whether it added a header.
    fn delete_ended(
        &self,
        out: &mut impl FieldSink,
        plan: &CookiePlan,
        changes: &SessionChanges,
        attributes: &Attributes<'_>,
    ) -> bool {
        let expired = Attributes { max_age: Some(0), ..*attributes };
        let mut has_deleted = false;
        for &application in &changes.ended {
            let ended =
                self.received.iter().filter(|scope| Application::of(**scope) == application);
            for scope in ended.take(MAX_COOKIES) {
                write_set_cookie(out, &plan.cookie_name(*scope), |_| {}, &expired);
                has_deleted = true;
            }
            if has_deleted && let Some(fingerprint) = self.fingerprints.get(application) {
                fingerprint.write(out, &plan.name, &expired);
            }
        }
        has_deleted
    }
}

impl Binding {
    /// Makes backend selection follow the sticky session, by setting the hash key or the preferred
    /// backend in `choice`.
    pub(super) fn apply<'a>(&'a self, choice: SelectionParams<'a>) -> SelectionParams<'a> {
        let sticky = self.placement().map(|(backend, _)| backend);
        match self.hash() {
            Some(hash_key) => {
                SelectionParams { sticky, hash_key, affinity: Affinity::Tied, ..choice }
            }
            None => SelectionParams { sticky, ..choice },
        }
    }

    /// The hash that selects the backend unless a sticky cookie does.
    pub(super) fn hash(&self) -> Option<u64> {
        match self {
            Binding::Hash(hash) => Some(*hash),
            Binding::Cookie(cookie) => cookie.session_hash,
        }
    }

    /// The backend and the group that the client's cookie names.
    pub(super) fn placement(&self) -> Option<(&StickyBackend, usize)> {
        match self {
            Binding::Hash(_) => None,
            Binding::Cookie(cookie) => {
                cookie.current.as_ref().map(|found| (&found.backend, found.placement.group.into()))
            }
        }
    }

    /// Records whether the request has gone to another backend only because its own was full.
    pub(super) fn set_overflow(&mut self, is_overflow: bool) {
        if let Binding::Cookie(cookie) = self {
            cookie.is_overflow = is_overflow && cookie.current.is_some();
        }
    }

    /// Prepares a sticky cookie for the backend of `lease`, and notes if the client's cookie already
    /// names that backend and needs no renewal. `group` is the index of the backend's group. A route
    /// with one group passes `None`, which preserves the group that another route stored.
    pub(super) fn bind(&mut self, lease: &Lease, group: Option<usize>) {
        let Binding::Cookie(cookie) = self else { return };
        let matching_cookie = cookie.current.filter(|found| lease.is_for_backend(&found.backend));
        let group = match (group, matching_cookie) {
            (Some(group), _) => u8::try_from(group).unwrap_or(u8::MAX),
            (None, Some(found)) => found.placement.group,
            (None, None) => 0,
        };
        // The cookie of a draining backend is not renewed, so that its client eventually moves.
        let may_renew = lease.accepts_new_clients();
        cookie.is_unchanged = matching_cookie.is_some_and(|found| {
            found.placement.group == group && !(found.needs_renewal && may_renew)
        });
        let StickyBackend { address_hash: address, name_hash: name, .. } = match matching_cookie {
            Some(found) if cookie.is_unchanged => found.backend,
            _ => lease.sticky_backend(),
        };
        let issued_at = match matching_cookie {
            Some(found) if !may_renew => found.placement.issued_at,
            _ => cookie.now,
        };
        cookie.next = Some(Placement { address, name, group, issued_at });
    }
}

impl CookiePlan {
    /// Whether a route with this plan could have set the cookie `name`.
    pub(super) fn is_sticky_cookie(&self, name: &[u8]) -> bool {
        self.parse_scope(name).is_some() || Fingerprint::parse_name(name, &self.name).is_some()
    }

    /// The number, name and encrypted value of each sticky cookie in `fields`.
    fn sticky_cookies<'f>(
        &self,
        fields: &'f [Field<'_>],
    ) -> impl Iterator<Item = (u32, &'f [u8], &'f [u8])> {
        cookies(fields)
            .filter_map(move |(name, value)| Some((self.parse_scope(name)?, name, value)))
    }

    fn cookie_name(&self, scope: u32) -> String {
        format!("{}-{scope:08x}", self.name)
    }

    /// Parses the 8 lowercase hex digits that follow the prefix in a sticky cookie's name.
    fn parse_scope(&self, name: &[u8]) -> Option<u32> {
        let digits = name.strip_prefix(self.name.as_bytes())?.strip_prefix(b"-")?;
        if digits.len() != 8
            || !digits.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
        {
            return None;
        }
        let digits = std::str::from_utf8(digits).ok()?;
        u32::from_str_radix(digits, 16).ok()
    }
}

fn ttl_seconds(ttl: Duration) -> u32 {
    // Zero means "no expiry", so a shorter lifetime is rounded up.
    let rounded = if ttl.is_zero() { 0 } else { ttl.as_secs().max(1) };
    u32::try_from(rounded).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
