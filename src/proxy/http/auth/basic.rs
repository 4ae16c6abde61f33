//! Names and passwords against a file of users.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::auth::{Credentials, CredentialsTag, KnownCredentials, PasswordHash, TagKey};
use crate::base::time;
use crate::proxy::auth_plan::UserFile;

use super::threads::PasswordThreads;

/// Good credentials that are remembered: more users than one file mostly has, in some 100 KB.
const MOST_KNOWN: usize = 2048;
/// For how long.
const KNOWN_FOR: Duration = Duration::from_secs(600);
/// For a thread to be free, and to be done.
const PATIENCE: Duration = Duration::from_secs(15);

/// What credentials are worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::proxy::http) enum Judgement {
    Good,
    Wrong,
    /// Too many others are being verified.
    Busy,
}

/// The users of one file. Another content makes another one.
pub(in crate::proxy::http) struct BasicAuth {
    file: Arc<UserFile>,
    threads: Arc<PasswordThreads>,
    /// Shared with the ones before: whose line has not changed need not be verified again, and all
    /// of a file's users at once would take a while.
    shared: Arc<Shared>,
}

struct Shared {
    key: TagKey,
    memory: Mutex<Memory>,
}

struct Memory {
    known: KnownCredentials,
    /// Being verified, with all that wait for it: a browser asks for a page's parts at once.
    pending: HashMap<CredentialsTag, Vec<oneshot::Sender<Judgement>>>,
}

impl BasicAuth {
    /// `before`: what judged by the same file until now.
    pub(super) fn new(
        file: Arc<UserFile>,
        threads: Arc<PasswordThreads>,
        before: Option<&BasicAuth>,
    ) -> Arc<Self> {
        let shared = before.map(|before| Arc::clone(&before.shared)).unwrap_or_else(|| {
            let known = KnownCredentials::new(MOST_KNOWN, KNOWN_FOR);
            let memory = Mutex::new(Memory { known, pending: HashMap::new() });
            Arc::new(Shared { key: TagKey::new(rand::random()), memory })
        });
        Arc::new(BasicAuth { file, threads, shared })
    }

    /// Where its users are.
    pub(super) fn path(&self) -> &Path {
        &self.file.path
    }

    /// Whether they were found good a short while ago.
    pub(in crate::proxy::http) fn knows(&self, credentials: &Credentials) -> bool {
        let Some(hash) = self.file.users.get(credentials.user()) else { return false };
        let tag = self.shared.key.tag(credentials, hash);
        self.shared.memory.lock().known.contains(&tag, time::now())
    }

    /// Has a thread verify them for `client`.
    pub(in crate::proxy::http) async fn judge(
        self: &Arc<Self>,
        credentials: &Credentials,
        client: IpAddr,
    ) -> Judgement {
        if self.file.users.count() == 0 {
            return Judgement::Wrong;
        }
        let Some(judgement) = self.enqueue(credentials, client) else { return Judgement::Busy };
        timeout(PATIENCE, judgement).await.ok().and_then(Result::ok).unwrap_or(Judgement::Busy)
    }

    fn enqueue(
        self: &Arc<Self>,
        credentials: &Credentials,
        client: IpAddr,
    ) -> Option<oneshot::Receiver<Judgement>> {
        let (tell, told) = oneshot::channel();
        let (hash, _) = self.hash(credentials)?;
        let tag = self.shared.key.tag(credentials, hash);
        let mut memory = self.shared.memory.lock();
        match memory.pending.entry(tag) {
            Entry::Occupied(others) => others.into_mut().push(tell),
            Entry::Vacant(place) => {
                let (own, credentials) = (Arc::clone(self), credentials.clone());
                // The job cannot get at the entry before it is there: it needs the lock.
                let runs = self.threads.run(client, move || own.verify(tag, &credentials));
                if !runs {
                    return None;
                }
                place.insert(vec![tell]);
            }
        }
        Some(told)
    }

    /// What to check against, and whether there is such a user. For an unknown name it is somebody's
    /// hash, or the time would tell.
    fn hash(&self, credentials: &Credentials) -> Option<(&PasswordHash, bool)> {
        let users = &self.file.users;
        match users.get(credentials.user()) {
            Some(hash) => Some((hash, true)),
            None => Some((users.decoy(self.shared.key.number(credentials.user()))?, false)),
        }
    }

    /// On a thread of its own.
    fn verify(&self, tag: CredentialsTag, credentials: &Credentials) {
        {
            let mut memory = self.shared.memory.lock();
            let waiting = memory.pending.get(&tag);
            if waiting.is_none_or(|all| all.iter().all(oneshot::Sender::is_closed)) {
                memory.pending.remove(&tag);
                return;
            }
        }
        let _forget = Forget { memory: &self.shared.memory, tag };
        let hash = self.hash(credentials);
        let good = hash.is_some_and(|(hash, exists)| hash.is_of(credentials.password()) && exists);
        let mut memory = self.shared.memory.lock();
        if good {
            memory.known.insert(tag, time::now());
        }
        let judgement = if good { Judgement::Good } else { Judgement::Wrong };
        for waiting in memory.pending.remove(&tag).into_iter().flatten() {
            // It may have gone meanwhile.
            let _ = waiting.send(judgement);
        }
    }
}

/// Has nobody wait for a check that panicked. After any other the entry may be the next request's.
struct Forget<'a> {
    memory: &'a Mutex<Memory>,
    tag: CredentialsTag,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.memory.lock().pending.remove(&self.tag);
        }
    }
}

#[cfg(test)]
mod tests {
    use base64ct::{Base64, Encoding as _};

    use super::*;
    use crate::auth::Users;

    /// Of `secret`, with cost 8: some 15 ms, and ten times that in a debug build.
    const ALICE: &str = "alice:$2y$08$xTz.NN4N3iDxB7IrpYkweeAc/34XHZSK48nfC6rLXYKAaSQ5XtS1.";

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn credentials(text: &str) -> Credentials {
        let value = format!("Basic {}", Base64::encode_string(text.as_bytes()));
        Credentials::parse(value.as_bytes()).unwrap()
    }

    fn file(text: &str) -> Arc<UserFile> {
        Arc::new(UserFile { path: "users".into(), users: Users::parse(text).unwrap() })
    }

    fn basic(text: &str) -> Arc<BasicAuth> {
        BasicAuth::new(file(text), Arc::default(), None)
    }

    #[tokio::test]
    async fn only_the_right_password_is_good_and_is_known_from_then_on() {
        let basic = basic(ALICE);
        for wrong in ["alice:secrets", "alice:", "bob:secret", ":secret"] {
            assert_eq!(basic.judge(&credentials(wrong), CLIENT).await, Judgement::Wrong, "{wrong}");
            assert!(!basic.knows(&credentials(wrong)));
        }
        let right = credentials("alice:secret");
        assert!(!basic.knows(&right));
        assert_eq!(basic.judge(&right, CLIENT).await, Judgement::Good);
        assert!(basic.knows(&right) && !basic.knows(&credentials("alice:secrets")));
        assert!(basic.shared.memory.lock().pending.is_empty());
    }

    #[tokio::test]
    async fn who_tries_a_wrong_password_again_at_once_is_told_so_each_time() {
        let basic = basic("alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=");
        for n in 0..5000 {
            let judgement = basic.judge(&credentials("alice:secrets"), CLIENT).await;
            assert_eq!(judgement, Judgement::Wrong, "{n}");
        }
    }

    #[tokio::test]
    async fn many_requests_of_one_user_at_once_are_one_check() {
        let basic = basic(ALICE);
        let right = credentials("alice:secret");
        // More than may wait for a thread.
        let all: Vec<_> = (0..500).map(|_| basic.enqueue(&right, CLIENT).unwrap()).collect();
        assert!(basic.shared.memory.lock().pending.len() <= 1);
        for told in all {
            assert_eq!(told.await, Ok(Judgement::Good));
        }
    }

    #[tokio::test]
    async fn who_is_known_stays_so_until_the_password_changes() {
        let old = basic(ALICE);
        let right = credentials("alice:secret");
        assert_eq!(old.judge(&right, CLIENT).await, Judgement::Good);
        let after = |text: &str| BasicAuth::new(file(text), Arc::default(), Some(&old));
        assert!(after(&format!("bob:{{SHA}}5en6G6MezRroT3XKqkdPOmY/BfQ=\n{ALICE}")).knows(&right));
        let changed = "alice:{SHA}6en6G6MezRroT3XKqkdPOmY/BfQ=";
        for text in [changed, &ALICE.replace("alice", "bob")] {
            let new = after(text);
            assert!(!new.knows(&right), "{text}");
            assert_eq!(new.judge(&right, CLIENT).await, Judgement::Wrong, "{text}");
        }
    }
}
