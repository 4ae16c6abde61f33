//! Rotation of the admin token and the read-only token.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::HeaderMap;
use hyper::http::request::Parts;
use parking_lot::Mutex;

use super::Guard;
use crate::api::credentials::TokenRole;
use crate::node_api::TokenFile;

/// The guard for the configured token, which may change at run time.
///
/// The previous token remains valid for a grace period, because its holder may have requested the
/// reload and still be waiting for the result. Dashboard sessions get no grace period. If the
/// file becomes unusable, its last token and that token's sessions end after the same period.
#[derive(Debug)]
pub struct RotatingGuard {
    grace: Duration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    guard: Arc<Guard>,
    /// When the token of `guard` was last known to be the configured one. The grace period starts
    /// here, so noticing a change late can only shorten it.
    confirmed_at: Instant,
    /// The guard for the previous token, and the end of its grace period.
    previous: Option<(Arc<Guard>, Instant)>,
    /// The guard for the read-only token, and when that token was last known to be configured.
    reader: Option<(Arc<Guard>, Instant)>,
}

impl RotatingGuard {
    /// Starts with `guard`, whose trusted origins also apply to later tokens.
    pub fn new(guard: Guard, grace: Duration, now: Instant) -> Self {
        let guard = Arc::new(guard);
        let state = Mutex::new(State { guard, confirmed_at: now, previous: None, reader: None });
        RotatingGuard { grace, state }
    }

    /// Follows the admin token's file. The grace period of a token starts at the last call that
    /// found it in the file. `file` runs under the lock, so that a concurrent caller cannot restore
    /// an older token.
    pub fn update(&self, now: Instant, file: impl FnOnce() -> TokenFile) {
        let mut state = self.state.lock();
        let expires = state.confirmed_at + self.grace;
        match file() {
            TokenFile::Valid(token) if !state.guard.has_token(&token) => {
                let guard = state.guard.share_origins_with(Guard::new(&token));
                state.previous = Some((std::mem::replace(&mut state.guard, guard), expires));
                state.confirmed_at = now;
            }
            // Removing `admin.token_file` takes effect at the next restart.
            TokenFile::Valid(_) | TokenFile::NotSet => state.confirmed_at = now,
            TokenFile::Unusable if now >= expires && state.guard.token.is_some() => {
                state.guard = state.guard.share_origins_with(Guard::locked());
            }
            TokenFile::Unusable => {}
        }
    }

    /// Follows the read-only token's file. A replaced or removed token has no grace period, because
    /// its holder cannot request a reload. An unusable file gets one, because a correct replacement
    /// may take several steps. `file` runs under the lock.
    pub fn update_read_token(&self, now: Instant, file: impl FnOnce() -> TokenFile) {
        let mut state = self.state.lock();
        state.reader = match (file(), state.reader.take()) {
            (TokenFile::Valid(token), Some((guard, _))) if guard.has_token(&token) => {
                Some((guard, now))
            }
            (TokenFile::Valid(token), _) => {
                let guard = Guard { role: TokenRole::Read, ..Guard::new(&token) };
                Some((state.guard.share_origins_with(guard), now))
            }
            (TokenFile::Unusable, reader) => {
                reader.filter(|(_, confirmed_at)| now < *confirmed_at + self.grace)
            }
            (TokenFile::NotSet, _) => None,
        };
    }

    /// Returns the read-only guard if it recognizes the request and the admin token's guard does not.
    pub fn select_reader(&self, unix_seconds: u64, head: &Parts) -> Option<Arc<Guard>> {
        let state = self.state.lock();
        let (reader, _) = state.reader.as_ref()?;
        if state.guard.recognizes(head, unix_seconds) {
            return None;
        }
        reader.recognizes(head, unix_seconds).then(|| Arc::clone(reader))
    }

    /// Returns the guard that evaluates a request: the previous token's guard if `headers` present
    /// that token within its grace period, and otherwise the current one.
    pub fn select(&self, now: Instant, headers: &HeaderMap) -> Arc<Guard> {
        let state = self.state.lock();
        match &state.previous {
            Some((previous, expires))
                if now < *expires && previous.authenticate(headers).is_ok() =>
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

    /// An empty file is unusable.
    fn token_file(content: &str) -> TokenFile {
        if content.is_empty() { TokenFile::Unusable } else { TokenFile::Valid(content.to_owned()) }
    }

    /// Returns a function that takes the elapsed seconds, the configured token and the presented
    /// token, and returns whether the presented token is accepted.
    fn token_checker() -> impl Fn(u64, &str, &str) -> bool {
        let start = tidegate_base::common::time::now();
        let grace = Duration::from_secs(10);
        let guard = RotatingGuard::new(Guard::new("one"), grace, start);
        move |seconds, configured, presented| {
            let value = format!("Bearer {presented}").parse().unwrap();
            let headers = HeaderMap::from_iter([(AUTHORIZATION, value)]);
            let now = start + Duration::from_secs(seconds);
            guard.update(now, || token_file(configured));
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

    #[test]
    fn token_of_an_unusable_file_expires_and_stays_expired() {
        let accepts = token_checker();
        assert!(accepts(100, "one", "one") && accepts(109, "", "one"));
        assert!(!accepts(110, "", "one") && !accepts(110, "", ""));
        assert!(!accepts(111, "two", "one") && accepts(111, "two", "two"));
        assert!(!accepts(200, "", "two") && accepts(201, "two", "two"));
    }

    #[test]
    fn read_token_of_an_unusable_file_expires() {
        let start = tidegate_base::common::time::now();
        let guard = RotatingGuard::new(Guard::new("admin"), Duration::from_secs(10), start);
        let request = hyper::Request::get("/metrics").header(AUTHORIZATION, "Bearer one");
        let (head, ()) = request.body(()).unwrap().into_parts();
        for (seconds, content, is_accepted) in [
            (0, "one", true),
            (9, "", true),
            (10, "", false),
            (11, "one", true),
            (12, "two", false),
        ] {
            guard.update_read_token(start + Duration::from_secs(seconds), || token_file(content));
            assert_eq!(guard.select_reader(0, &head).is_some(), is_accepted, "{seconds}");
        }
    }

    /// The old token was last seen in the configuration at 0 s, so its 10 s grace period is already
    /// over when the change is detected at 18 s.
    #[test]
    fn late_detection_does_not_extend_grace_period() {
        let accepts = token_checker();
        assert!(!accepts(18, "two", "one"));
    }
}
