//! Sticky cookies on a route that splits its traffic among groups.
//!
//! The group comes from the route's own cookie, or else from the cookie of a route with the same
//! split, or else from the weights. Any cookie can then name the backend within that group.

use tidegate_http::message::Field;

use super::fingerprint::Fingerprints;
use super::{Binding, CookieBinding, ParsedCookie, StickySessions};
use crate::plan::http_plan::StickyPlan;
use crate::upstream::StickyBackend;

/// The unexpired sticky cookies of one request.
pub(in crate::http) struct SplitCookies {
    cookies: Vec<ParsedCookie>,
    /// The number in the name of the route's own cookie.
    scope: u32,
    /// The current Unix time, in seconds.
    now: u32,
}

impl StickySessions {
    /// Reads the cookies of a request for a split route. Returns `None` if there are none, or if
    /// sessions follow a hash or an application's cookie. An application's session exists on only
    /// one backend, so it must stay there on every route.
    pub(in crate::http) fn read_split_cookies(
        &self,
        fields: &[Field<'_>],
        now: u32,
    ) -> Option<SplitCookies> {
        let (StickyPlan::Cookie(plan), None) = (&self.plan, &self.session_cookie) else {
            return None;
        };
        let parsed = self.parse_cookies(plan, fields, self.scope, now, |_| true);
        let cookies: Vec<_> = parsed.filter(|cookie| !cookie.is_expired).collect();
        if cookies.is_empty() {
            return None;
        }
        Some(SplitCookies { cookies, scope: self.scope, now })
    }
}

impl SplitCookies {
    /// The backend and the group in the cookie that the route with these `sessions` has set.
    pub(in crate::http) fn placement_by(
        &self,
        sessions: &StickySessions,
    ) -> Option<(&StickyBackend, usize)> {
        // The route may have set a cookie before its groups moved into an upstream.
        let cookie = self.with_scope(sessions.scope).or(self.with_scope(sessions.route_scope))?;
        Some((&cookie.backend, cookie.placement.group.into()))
    }

    /// Binds the request to `group`, and to the backend of the newest cookie that `is_in_group`.
    pub(in crate::http) fn into_binding(
        self,
        group: usize,
        is_in_group: impl Fn(&StickyBackend) -> bool,
    ) -> Binding {
        let candidates = self.cookies.iter().filter(|cookie| is_in_group(&cookie.backend));
        let newest =
            candidates.max_by_key(|cookie| (cookie.placement.issued_at, cookie.placement.address));
        let current = match (self.with_scope(self.scope), newest) {
            // Another route has moved the client to a different backend of the group.
            (Some(own), Some(newest)) if own.placement.address != newest.placement.address => {
                Some(newest)
            }
            (own, newest) => own.or(newest),
        };
        Binding::Cookie(Box::new(CookieBinding {
            current: current.copied(),
            session_hash: None,
            now: self.now,
            scope: self.scope,
            received: Vec::new(),
            hidden: Vec::new(),
            fingerprints: Fingerprints::default(),
            next: None,
            is_unchanged: false,
            is_overflow: false,
            split_group: Some(group),
        }))
    }

    fn with_scope(&self, scope: u32) -> Option<&ParsedCookie> {
        self.cookies.iter().find(|cookie| cookie.scope == scope)
    }
}

impl Binding {
    /// The group that was passed to [`SplitCookies::into_binding`].
    pub(in crate::http) fn split_group(&self) -> Option<usize> {
        match self {
            Binding::Hash(_) => None,
            Binding::Cookie(cookie) => cookie.split_group,
        }
    }
}
