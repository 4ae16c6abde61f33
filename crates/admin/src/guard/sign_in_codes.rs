//! The codes in sign-in links. A link remains in the browser's history and command line, so it
//! contains a code that works once instead of the token.

use std::collections::VecDeque;
use std::time::Duration;

use hyper::HeaderMap;
use parking_lot::Mutex;
use tidegate_base::auth::api_keys::KeyHash;

/// The header in which the dashboard presents a code.
pub(crate) const SIGN_IN_HEADER: &str = "x-tidegate-sign-in";
const LIFETIME: Duration = Duration::from_secs(3600);
/// Maximum number of unused codes of one token. A new code evicts the oldest.
const MAX_CODES: usize = 32;

/// The hash and the expiry time of each unused code, oldest first. Times are in Unix seconds.
#[derive(Debug, Default)]
pub(crate) struct SignInCodes(Mutex<VecDeque<(KeyHash, u64)>>);

impl SignInCodes {
    pub(crate) fn add(&self, code: &str, now: u64) {
        let mut codes = self.0.lock();
        if codes.len() == MAX_CODES {
            codes.pop_front();
        }
        codes.push_back((KeyHash::of(code.as_bytes()), now + LIFETIME.as_secs()));
    }

    /// Whether `headers` present a valid code.
    pub(super) fn contains(&self, headers: &HeaderMap, now: u64) -> bool {
        position(&self.0.lock(), headers, now).is_some()
    }

    /// Like [`SignInCodes::contains`], but uses the code up.
    pub(crate) fn redeem(&self, headers: &HeaderMap, now: u64) -> bool {
        let mut codes = self.0.lock();
        position(&codes, headers, now).and_then(|index| codes.remove(index)).is_some()
    }
}

fn position(codes: &VecDeque<(KeyHash, u64)>, headers: &HeaderMap, now: u64) -> Option<usize> {
    let presented = KeyHash::of(headers.get(SIGN_IN_HEADER)?.as_bytes());
    codes.iter().position(|(hash, expires)| *hash == presented && now < *expires)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_ends_when_it_is_used_expires_or_is_evicted() {
        let codes = SignInCodes::default();
        let redeem = |code: &str, now| {
            let header = (SIGN_IN_HEADER.parse().unwrap(), code.parse().unwrap());
            codes.redeem(&HeaderMap::from_iter([header]), now)
        };
        (0..=MAX_CODES).for_each(|code| codes.add(&code.to_string(), 0));
        assert!(!redeem("0", 0) && !redeem("other", 0));
        assert!(redeem("1", 3599) && !redeem("1", 3599));
        assert!(!redeem("2", 3600));
    }
}
