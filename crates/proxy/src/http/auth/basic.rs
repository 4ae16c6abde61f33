//! Basic auth: verifies credentials against a password file, and caches the valid ones.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::auth::{Credentials, CredentialsCache, CredentialsTag, PasswordHash, TagKey};
use tidegate_base::common::time;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::threads::PasswordThreads;
use crate::plan::auth_plan::UserFile;

/// Capacity of the credential cache. It exceeds the size of most files and takes about 100 KB.
const MAX_CACHED: usize = 2048;
const CACHE_TTL: Duration = Duration::from_secs(600);
/// Covers both the wait for a thread and the verification.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of verifying credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum Verdict {
    Valid,
    Invalid,
    /// Too many other credentials are being verified.
    Busy,
}

/// The users of one version of a password file.
pub(in crate::http) struct BasicAuth {
    file: Arc<UserFile>,
    threads: Arc<PasswordThreads>,
    /// Shared with earlier versions of the file. Users whose line is unchanged stay cached, because
    /// verifying all of them again would be slow.
    shared: Arc<Shared>,
}

struct Shared {
    key: TagKey,
    cache: Mutex<Cache>,
}

struct Cache {
    verified: CredentialsCache,
    /// Credentials that are being verified, with their waiters. A browser sends many requests with
    /// the same credentials concurrently.
    pending: HashMap<CredentialsTag, Vec<oneshot::Sender<Verdict>>>,
}

impl BasicAuth {
    /// Creates the verifier for a password `file`. It shares the credential cache of `previous`, the
    /// verifier for the same file before a reload.
    pub(super) fn new(
        file: Arc<UserFile>,
        threads: Arc<PasswordThreads>,
        previous: Option<&BasicAuth>,
    ) -> Arc<Self> {
        let shared = previous.map(|previous| Arc::clone(&previous.shared)).unwrap_or_else(|| {
            let verified = CredentialsCache::new(MAX_CACHED, CACHE_TTL);
            let cache = Mutex::new(Cache { verified, pending: HashMap::new() });
            Arc::new(Shared { key: TagKey::new(rand::random()), cache })
        });
        Arc::new(BasicAuth { file, threads, shared })
    }

    /// The path of the password file.
    pub(super) fn path(&self) -> &Path {
        &self.file.path
    }

    /// Whether the password file has been unusable for so long that no user may log in.
    pub(in crate::http) fn is_expired(&self) -> bool {
        self.file.expiry.has_passed()
    }

    /// Whether `credentials` were recently verified as valid.
    pub(in crate::http) fn is_cached(&self, credentials: &Credentials) -> bool {
        let Some(hash) = self.file.users.get(credentials.user()) else { return false };
        let tag = self.shared.key.tag(credentials, hash);
        self.shared.cache.lock().verified.contains(&tag, time::now())
    }

    /// Verifies the `credentials` of `client` on a password thread.
    pub(in crate::http) async fn verify(
        self: &Arc<Self>,
        credentials: &Credentials,
        client: IpAddr,
    ) -> Verdict {
        if self.file.users.count() == 0 {
            return Verdict::Invalid;
        }
        let Some(verdict) = self.enqueue(credentials, client) else { return Verdict::Busy };
        timeout(VERIFY_TIMEOUT, verdict).await.ok().and_then(Result::ok).unwrap_or(Verdict::Busy)
    }

    /// Queues `credentials` for verification on a password thread, or joins a pending verification
    /// of the same credentials. Returns the receiver for the result, or `None` if the queue is full
    /// or the file has no users.
    fn enqueue(
        self: &Arc<Self>,
        credentials: &Credentials,
        client: IpAddr,
    ) -> Option<oneshot::Receiver<Verdict>> {
        let (sender, receiver) = oneshot::channel();
        let (hash, _) = self.hash_to_verify(credentials)?;
        let tag = self.shared.key.tag(credentials, hash);
        let mut cache = self.shared.cache.lock();
        match cache.pending.entry(tag) {
            Entry::Occupied(occupied) => occupied.into_mut().push(sender),
            Entry::Vacant(entry) => {
                let (this, credentials) = (Arc::clone(self), credentials.clone());
                // The job needs the lock, so it cannot run before the entry is inserted.
                let is_queued = self
                    .threads
                    .try_submit(client, move || this.verify_blocking(tag, &credentials));
                if !is_queued {
                    return None;
                }
                entry.insert(vec![sender]);
            }
        }
        Some(receiver)
    }

    /// Returns the hash to verify against, and whether the user exists. An unknown user gets
    /// another user's hash, so that timing does not reveal which names exist.
    fn hash_to_verify(&self, credentials: &Credentials) -> Option<(&PasswordHash, bool)> {
        let users = &self.file.users;
        match users.get(credentials.user()) {
            Some(hash) => Some((hash, true)),
            None => {
                Some((users.decoy_hash(self.shared.key.decoy_seed(credentials.user()))?, false))
            }
        }
    }

    /// Verifies the password on a password thread, caches valid credentials, and sends the result to
    /// all requests that wait under `tag`. Skips the work if none is still waiting.
    fn verify_blocking(&self, tag: CredentialsTag, credentials: &Credentials) {
        {
            let mut cache = self.shared.cache.lock();
            let waiters = cache.pending.get(&tag);
            if waiters.is_none_or(|senders| senders.iter().all(oneshot::Sender::is_closed)) {
                cache.pending.remove(&tag);
                return;
            }
        }
        let _guard = RemoveOnPanic { cache: &self.shared.cache, tag };
        let hash = self.hash_to_verify(credentials);
        let is_valid =
            hash.is_some_and(|(hash, exists)| hash.verify(credentials.password()) && exists);
        let mut cache = self.shared.cache.lock();
        if is_valid {
            cache.verified.insert(tag, time::now());
        }
        let verdict = if is_valid { Verdict::Valid } else { Verdict::Invalid };
        for waiter in cache.pending.remove(&tag).into_iter().flatten() {
            // The waiter may have given up.
            let _ = waiter.send(verdict);
        }
    }
}

/// Wakes the waiters of a verification that panicked. After a normal end, the entry may already
/// belong to the next request.
struct RemoveOnPanic<'a> {
    cache: &'a Mutex<Cache>,
    tag: CredentialsTag,
}

impl Drop for RemoveOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.cache.lock().pending.remove(&self.tag);
        }
    }
}

#[cfg(test)]
mod tests {
    use base64ct::{Base64, Encoding as _};
    use tidegate_base::auth::Users;

    use super::*;
    use tidegate_base::common::file::FileExpiry;

    /// The password is `secret`. Cost 8 takes about 15 ms, and ten times that in a debug build.
    const ALICE: &str = "alice:$2y$08$xTz.NN4N3iDxB7IrpYkweeAc/34XHZSK48nfC6rLXYKAaSQ5XtS1.";

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn credentials(text: &str) -> Credentials {
        let value = format!("Basic {}", Base64::encode_string(text.as_bytes()));
        Credentials::parse(value.as_bytes()).unwrap()
    }

    fn user_file(text: &str) -> Arc<UserFile> {
        let users = Users::parse(text).unwrap();
        Arc::new(UserFile { path: "users".into(), users, expiry: FileExpiry::NEVER })
    }

    fn basic_auth(text: &str) -> Arc<BasicAuth> {
        BasicAuth::new(user_file(text), Arc::default(), None)
    }

    #[tokio::test]
    async fn only_correct_password_is_valid_and_cached() {
        let basic = basic_auth(ALICE);
        for wrong in ["alice:secrets", "alice:", "bob:secret", ":secret"] {
            assert_eq!(
                basic.verify(&credentials(wrong), CLIENT).await,
                Verdict::Invalid,
                "{wrong}"
            );
            assert!(!basic.is_cached(&credentials(wrong)));
        }
        let correct = credentials("alice:secret");
        assert!(!basic.is_cached(&correct));
        assert_eq!(basic.verify(&correct, CLIENT).await, Verdict::Valid);
        assert!(basic.is_cached(&correct) && !basic.is_cached(&credentials("alice:secrets")));
        assert!(basic.shared.cache.lock().pending.is_empty());
    }

    #[tokio::test]
    async fn repeated_wrong_password_is_rejected_each_time() {
        let basic = basic_auth("alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=");
        for n in 0..5000 {
            let verdict = basic.verify(&credentials("alice:secrets"), CLIENT).await;
            assert_eq!(verdict, Verdict::Invalid, "{n}");
        }
    }

    #[tokio::test]
    async fn concurrent_requests_of_one_user_share_one_verification() {
        let basic = basic_auth(ALICE);
        let correct = credentials("alice:secret");
        // More requests than the per-client queue holds.
        let receivers: Vec<_> =
            (0..500).map(|_| basic.enqueue(&correct, CLIENT).unwrap()).collect();
        assert!(basic.shared.cache.lock().pending.len() <= 1);
        for receiver in receivers {
            assert_eq!(receiver.await, Ok(Verdict::Valid));
        }
    }

    #[tokio::test]
    async fn cached_credentials_stay_valid_until_the_password_changes() {
        let old = basic_auth(ALICE);
        let correct = credentials("alice:secret");
        assert_eq!(old.verify(&correct, CLIENT).await, Verdict::Valid);
        let reload_with = |text: &str| BasicAuth::new(user_file(text), Arc::default(), Some(&old));
        assert!(
            reload_with(&format!("bob:{{SHA}}5en6G6MezRroT3XKqkdPOmY/BfQ=\n{ALICE}"))
                .is_cached(&correct)
        );
        let changed = "alice:{SHA}6en6G6MezRroT3XKqkdPOmY/BfQ=";
        for text in [changed, &ALICE.replace("alice", "bob")] {
            let new = reload_with(text);
            assert!(!new.is_cached(&correct), "{text}");
            assert_eq!(new.verify(&correct, CLIENT).await, Verdict::Invalid, "{text}");
        }
    }
}
