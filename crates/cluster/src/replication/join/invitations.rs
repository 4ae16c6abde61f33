//! The open invitations of one node, and the limit on failed attempts to use them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::token::JoinToken;

/// How long an invitation stays valid.
pub const INVITATION_LIFETIME: Duration = Duration::from_secs(3600);
/// Maximum number of open invitations.
pub const MAX_INVITATIONS: usize = 256;
/// Maximum number of consecutive failed attempts per client address and minute.
pub const MAX_ATTEMPTS: u32 = 10;
const ATTEMPT_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of addresses whose attempts are counted. Further clients are limited only by the
/// accept rate of the port, so that a flood cannot block a valid token.
const MAX_CLIENTS: usize = 1024;

/// A token and its remaining lifetime.
pub type SavedInvitation = (JoinToken, Duration);

/// The invitations that are neither used nor expired.
#[derive(Default)]
pub struct Invitations {
    /// Each token and its expiry time, by TLS server name.
    open: HashMap<String, (JoinToken, Instant)>,
    /// The number of attempts of each client, and the end of its window.
    attempts: HashMap<IpAddr, (u32, Instant)>,
}

impl Invitations {
    /// Opens an invitation. Returns false if too many are open.
    pub fn add(&mut self, token: JoinToken, lifetime: Duration, now: Instant) -> bool {
        self.expire(now);
        if self.open.len() >= MAX_INVITATIONS {
            return false;
        }
        self.open.insert(token.server_name(), (token, now + lifetime));
        true
    }

    /// Looks up a token. The attempt counts as failed until [`Invitations::record_success`].
    pub fn attempt(
        &mut self,
        server_name: &str,
        client: IpAddr,
        now: Instant,
    ) -> Option<JoinToken> {
        self.expire(now);
        if self.attempts.len() < MAX_CLIENTS || self.attempts.contains_key(&client) {
            let (count, _) = self.attempts.entry(client).or_insert((0, now + ATTEMPT_WINDOW));
            if *count >= MAX_ATTEMPTS {
                return None;
            }
            *count += 1;
        }
        self.open.get(server_name).map(|(token, _)| token.clone())
    }

    /// Resets the attempts of a client that has authenticated.
    pub fn record_success(&mut self, client: IpAddr) {
        self.attempts.remove(&client);
    }

    /// Uses up an invitation. Returns false if it is no longer open.
    pub fn redeem(&mut self, token: &JoinToken, now: Instant) -> bool {
        self.expire(now);
        self.open.remove(&token.server_name()).is_some()
    }

    /// The invitations, for the new process of an upgrade.
    pub fn export(&self, now: Instant) -> Vec<SavedInvitation> {
        let open = self.open.values();
        open.map(|(token, expiry)| (token.clone(), expiry.saturating_duration_since(now))).collect()
    }

    fn expire(&mut self, now: Instant) {
        self.open.retain(|_, (_, expiry)| now < *expiry);
        self.attempts.retain(|_, (_, window_end)| now < *window_end);
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    fn token(number: usize) -> JoinToken {
        format!("tgi_{number:064x}").parse().unwrap()
    }

    fn client(number: usize) -> IpAddr {
        IpAddr::from((number as u32).to_be_bytes())
    }

    #[test]
    fn invitations_are_bounded_work_once_and_expire() {
        let (mut invitations, now) = (Invitations::default(), time::now());
        for number in 0..=MAX_INVITATIONS {
            let is_added = invitations.add(token(number), INVITATION_LIFETIME, now);
            assert_eq!(is_added, number < MAX_INVITATIONS);
        }
        let expiry = now + INVITATION_LIFETIME;
        let last_second = expiry - Duration::from_secs(1);
        assert_eq!(invitations.export(last_second)[0].1, Duration::from_secs(1));
        assert!(invitations.redeem(&token(0), last_second));
        assert!(!invitations.redeem(&token(0), last_second));
        assert!(invitations.attempt(&token(1).server_name(), client(1), expiry).is_none());
        assert!(!invitations.redeem(&token(1), expiry));
    }

    #[test]
    fn failed_attempts_block_only_their_client_for_a_minute() {
        let (mut invitations, now) = (Invitations::default(), time::now());
        invitations.add(token(1), INVITATION_LIFETIME, now);
        let name = token(1).server_name();
        for number in std::iter::repeat_n(0, MAX_ATTEMPTS as usize).chain(1..=MAX_CLIENTS) {
            assert!(invitations.attempt("unknown", client(number), now).is_none());
        }
        assert_eq!(invitations.attempts.len(), MAX_CLIENTS);
        assert!(invitations.attempt(&name, client(0), now).is_none());
        assert!(invitations.attempt(&name, client(MAX_CLIENTS + 1), now).is_some());
        assert!(invitations.attempt(&name, client(0), now + ATTEMPT_WINDOW).is_some());
    }
}
