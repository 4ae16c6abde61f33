//! Refreshes on a standalone node, with a provider whose responses the test releases.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_proxy::sessions::{Client, Delivery, Refresh, RefreshError, Session, Sessions};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::ledger::RETENTION_MS;
use super::owners::Owners;
use super::refresher::Refresher;
use crate::fixtures;

struct Provider {
    /// The version of each session that it has received.
    calls: Mutex<Vec<u32>>,
    responses: Semaphore,
}

impl Client for Provider {
    fn issuer(&self) -> &str {
        "https://id.test"
    }

    fn client_id(&self) -> &str {
        "tools"
    }

    /// Version 1 is due immediately, and later versions never.
    fn refresh(self: Arc<Self>, old: Session) -> BoxFuture<'static, Result<Session, RefreshError>> {
        Box::pin(async move {
            self.calls.lock().push(old.version);
            self.responses.acquire().await.unwrap().forget();
            let refresh_at = if old.version == 0 { 0 } else { u64::MAX };
            Ok(Session { version: old.version + 1, refresh_at, ..old })
        })
    }
}

struct Fixture {
    sessions: Arc<Sessions>,
    owners: Arc<Owners>,
    provider: Arc<Provider>,
    _refresher: Arc<Refresher>,
}

impl Fixture {
    fn new(responses: usize) -> Fixture {
        let sessions = Arc::new(Sessions::default());
        let owners = Arc::new(Owners::new(fixtures::node("n"), sessions.clone(), None));
        let refresher = Arc::new(Refresher::new(&owners));
        sessions.set_coordinator(Arc::<Refresher>::downgrade(&refresher));
        let provider = Provider { calls: Mutex::default(), responses: Semaphore::new(responses) };
        Fixture { sessions, owners, provider: Arc::new(provider), _refresher: refresher }
    }

    /// Returns the new version, if there is one.
    async fn refresh(&self, id: u8, version: u32) -> Option<u32> {
        match self.sessions.refresh(self.provider.clone(), session(id, version)).await {
            Refresh::Renewed(session) => Some(session.version),
            Refresh::Ended(_) | Refresh::Unavailable => None,
        }
    }

    fn is_kept_long(&self, id: u8) -> bool {
        let later = time::unix_ms() + 2 * RETENTION_MS;
        self.owners.store.ledger.lock().lookup(&[id; 16], 0, later).is_some()
    }
}

fn session(id: u8, version: u32) -> Session {
    let ends_at = time::unix_ms() / 1000 + 86_400;
    Session { id: [id; 16], version, refresh_at: 0, ends_at, contents: Vec::new() }
}

#[tokio::test(start_paused = true)]
async fn outdated_cookie_is_refreshed_with_the_newest_token() {
    let fixture = Fixture::new(10);
    assert_eq!(join_all([0; 5].map(|version| fixture.refresh(1, version))).await, [Some(1); 5]);
    for version in [0, 0, 1] {
        assert_eq!(fixture.refresh(1, version).await, Some(2));
    }
    assert_eq!(*fixture.provider.calls.lock(), [0, 1]);
    assert!(!fixture.is_kept_long(1));

    assert_eq!(fixture.sessions.sign_out(session(1, 0)).await.version, 2);
    let result = fixture.sessions.refresh(fixture.provider.clone(), session(1, 2)).await;
    assert_eq!(result, Refresh::Ended("the session has signed out".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn result_for_a_disconnected_client_is_kept_until_the_session_ends() {
    let fixture = Fixture::new(0);
    timeout(Duration::from_millis(10), fixture.refresh(1, 1)).await.unwrap_err();
    fixture.provider.responses.add_permits(1);
    sleep(Duration::from_millis(10)).await;
    assert!(fixture.is_kept_long(1));
    assert_eq!(fixture.refresh(1, 1).await, Some(2));
}

#[tokio::test(start_paused = true)]
async fn result_that_reached_no_response_is_kept_until_the_session_ends() {
    let fixture = Fixture::new(2);
    let Fixture { sessions, provider, .. } = &fixture;
    for (id, is_delivered) in [(1, true), (2, false)] {
        let Refresh::Renewed(renewed) = sessions.refresh(provider.clone(), session(id, 1)).await
        else {
            panic!("the session was not refreshed");
        };
        let delivery = Delivery::new(sessions.clone(), renewed);
        if is_delivered {
            delivery.complete();
        }
        drop(delivery);
        sleep(Duration::from_millis(10)).await;
        assert_eq!(fixture.is_kept_long(id), !is_delivered);
    }
}

#[tokio::test(start_paused = true)]
async fn hanging_provider_receives_few_requests_and_is_reported() {
    let fixture = Fixture::new(0);
    for id in 0..100 {
        assert_eq!(fixture.refresh(id, 1).await, None);
    }
    let calls = fixture.provider.calls.lock().len();
    assert!(calls < 10, "{calls}");
    assert_eq!(fixture.sessions.health.failures().len(), 1);

    fixture.provider.responses.add_permits(100);
    sleep(Duration::from_millis(10)).await;
    assert_eq!(fixture.sessions.health.failures(), []);
    assert_eq!(fixture.refresh(200, 1).await, Some(2));
}
