//! Rotation of the admin token and the read-only token.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::HeaderMap;
use hyper::http::request::Parts;
use parking_lot::Mutex;

use super::Guard;
use crate::api::credentials::TokenRole;

/// The guard for the configured token, which may change at run time.
///
/// The previous token remains valid for a grace period, because its holder may have requested the
/// reload and still be waiting for the result. Dashboard sessions get no grace period.
#[derive(Debug)]
pub struct RotatingGuard {
    grace: Duration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    token: Option<String>,
    guard: Arc<Guard>,
    /// When `token` was last known to be the configured one. The grace period starts here, so
    /// noticing a change late can only shorten it.
    confirmed_at: Instant,
    /// The guard for the previous token, and the end of its grace period.
    previous: Option<(Arc<Guard>, Instant)>,
    /// The read-only token and its guard.
    reader: Option<(String, Arc<Guard>)>,
}

impl RotatingGuard {
    /// Starts with `token`, and [trusts](Guard::with_trusted_origins) pages from `origins`.
    pub fn new(token: Option<String>, origins: Vec<String>, grace: Duration, now: Instant) -> Self {
        let guard = Arc::new(Guard::new(token.as_deref()).with_trusted_origins(origins));
        let state =
            Mutex::new(State { token, guard, confirmed_at: now, previous: None, reader: None });
        RotatingGuard { grace, state }
    }

    /// Switches to the admin token that `configured` returns, or keeps the current token if it
    /// returns `None`. The replaced token's grace period starts at the previous call. `configured`
    /// runs under the lock, so that a concurrent caller cannot restore an older token.
    pub fn update(&self, now: Instant, configured: impl FnOnce() -> Option<String>) {
        let mut state = self.state.lock();
        let token = configured();
        if token.is_some() && state.token != token {
            let origins = state.guard.trusted_origins.clone();
            let guard = Arc::new(Guard::new(token.as_deref()).with_trusted_origins(origins));
            let previous = std::mem::replace(&mut state.guard, guard);
            state.previous = Some((previous, state.confirmed_at + self.grace));
            state.token = token;
        }
        state.confirmed_at = now;
    }

    /// Records the read-only token; `None` revokes it. It has no grace period, because its holder
    /// cannot request a reload. `configured` is called under the lock.
    pub fn update_read_token(&self, configured: impl FnOnce() -> Option<String>) {
        let mut state = self.state.lock();
        let token = configured();
        if state.reader.as_ref().map(|(current, _)| current) == token.as_ref() {
            return;
        }
        let trusted_origins = state.guard.trusted_origins.clone();
        state.reader = token.map(|token| {
            let guard =
                Guard { role: TokenRole::Read, trusted_origins, ..Guard::new(Some(&token)) };
            (token, Arc::new(guard))
        });
    }

    /// Returns the read-only guard if it recognizes the request and the admin token's guard does not.
    pub fn select_reader(&self, unix_seconds: u64, head: &Parts) -> Option<Arc<Guard>> {
        let state = self.state.lock();
        let (_, reader) = state.reader.as_ref()?;
        if state.guard.recognizes(head, unix_seconds) {
            return None;
        }
        reader.recognizes(head, unix_seconds).then(|| Arc::clone(reader))
    }

    /// Returns the guard that evaluates a request: the previous token's guard if `headers` present
    /// that token within its grace period, and otherwise the current one.
    pub fn select(&self, now: Instant, headers: &HeaderMap) -> Arc<Guard> {
        let state = self.state.lock();
        // A previous guard without a token would accept every request, so it gets no grace period.
        match &state.previous {
            Some((previous, expires))
                if now < *expires
                    && previous.token.is_some()
                    && previous.authenticate(headers).is_ok() =>
            {
                Arc::clone(previous)
            }
            _ => Arc::clone(&state.guard),
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::AUTHORIZATION;

    use super::*;

    /// Returns a function that takes the elapsed seconds, the configured token and the presented
    /// token, and returns whether the presented token is accepted.
    fn token_checker() -> impl Fn(u64, &str, &str) -> bool {
        let start = tidegate_base::common::time::now();
        let grace = Duration::from_secs(10);
        let guard = RotatingGuard::new(Some("one".to_owned()), Vec::new(), grace, start);
        move |seconds, configured, presented| {
            let value = format!("Bearer {presented}").parse().unwrap();
            let headers = HeaderMap::from_iter([(AUTHORIZATION, value)]);
            let now = start + Duration::from_secs(seconds);
            guard.update(now, || Some(configured.to_owned()));
            guard.select(now, &headers).authenticate(&headers).is_ok()
        }
    }

    #[test]
    fn previous_token_expires_after_grace_period() {
        let accepts = token_checker();
        assert!(accepts(100, "one", "one") && !accepts(100, "one", "two"));
        assert!(accepts(101, "two", "two") && !accepts(101, "two", "three"));
        assert!(accepts(109, "two", "one"));
        assert!(accepts(110, "two", "two") && !accepts(110, "two", "one"));
    }

    /// The old token was last seen in the configuration at 0 s, so its 10 s grace period is already
    /// over when the change is detected at 18 s.
    #[test]
    fn late_detection_does_not_extend_grace_period() {
        let accepts = token_checker();
        assert!(!accepts(18, "two", "one"));
    }
}
