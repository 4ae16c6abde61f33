//! Sign-in sessions: their keys, their cookies, and the saved sign-outs and refreshes.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use futures_util::FutureExt as _;
use serde_json::{Value, json};
use tidegate_base::common::time;
use tidegate_config::Plan;
use tidegate_http::message::Field;
use tidegate_proxy::http::oidc::SessionData;
use tidegate_proxy::http::oidc::cookies::{self, SplitCookies};
use tidegate_proxy::sessions::Sessions;

use super::configuration::ADMIN_TOKEN;
use super::fixture::{Fixture, assert_complete};
use super::idle_node::{IdleNode, runtime};
use super::keys::assert_rotated;
use crate::fixtures;
use crate::replicated::Collections;
use crate::services::{InheritedState, Reload, Reloadable as _, Startup, done};
use crate::sign_in::saved::SavedSession;
use crate::sign_in::{SessionService, StandaloneSecret, install_keys};
use crate::state::{ActiveConfig, NodeHandles, Phase, Tasks};

const HOST: &str = "tools.test";
pub(super) const USERS: [&str; 3] = ["alice", "bob", "carol"];

/// In a cluster, the cookies are older than the rotation, so they need the time of the retirement.
pub(super) fn session_cookies(fixture: &Fixture) {
    let node = SignInNode::open(fixture);
    assert_eq!(node.plan.admin.token.as_deref(), Some(ADMIN_TOKEN));
    for user in USERS {
        let session = node.session(fixture, user);
        assert_complete(&session, &json!({ "c": { "sub": user }, "rt": format!("{user}-1") }));
        assert_eq!(session["end"].as_u64().unwrap() - session["in"].as_u64().unwrap(), 86_400);
    }
    // This session is compressed, and spans two cookies.
    assert_eq!(fixture.text("cookies/alice.txt").split("; ").count(), 2);
    assert_eq!(node.session(fixture, "alice")["c"]["groups"].as_array().unwrap().len(), 200);
}

/// Bob has signed out, and Carol's session was refreshed just before the node stopped.
pub(super) fn saved_sessions(fixture: &Fixture) {
    let node = SignInNode::open(fixture);
    let runtime = runtime();
    let _entered = runtime.enter();
    let (handles, sessions) = (Arc::clone(&node.handles), Arc::clone(&node.sessions));
    let service = SessionService::new(handles, sessions, None, fixtures::resolver());
    let mut collections = Collections::new(Arc::clone(&node.handles), Arc::new(|_, _| done()));
    collections.add(Arc::clone(&service.owners));
    let driver = collections.services().remove(0);
    driver.start(&Tasks::default(), Startup::Opening).now_or_never().unwrap();
    let signed_out = USERS.map(|user| {
        let id = serde_json::from_value(node.session(fixture, user)["id"].clone()).unwrap();
        node.sessions.sign_outs.contains(&id)
    });
    assert_eq!(signed_out, [false, true, false]);

    // The service exports only the refreshes that it could decrypt and parse.
    let mut state = InheritedState::default();
    node.handles.phase.set_superseded(true);
    driver.export(&mut state);
    let records = state.collections["sessions"].decode().unwrap();
    let [SavedSession::SignOut(_), SavedSession::Refresh(text)] = &records[..] else {
        panic!("expected one sign-out and one refresh")
    };
    let entry = node.sessions.keys.decrypt(&[b"saved refresh"], text.as_bytes(), u64::MAX, 0);
    let entry: Value = serde_json::from_slice(&entry.unwrap().plaintext).unwrap();
    let id = &node.session(fixture, "carol")["id"];
    assert_complete(&entry, &json!({ "outcome": { "renewed": { "id": id, "version": 1 } } }));
}

/// A node that has loaded its session keys.
struct SignInNode {
    plan: Plan,
    handles: Arc<NodeHandles>,
    sessions: Arc<Sessions>,
}

impl SignInNode {
    fn open(fixture: &Fixture) -> SignInNode {
        let plan = IdleNode::open(fixture).plan;
        let handles = Arc::new(NodeHandles {
            config: Arc::new(ActiveConfig::new(plan.clone())),
            // The new process of an upgrade loads the secret without waiting for a write.
            phase: Arc::new(Phase::new(time::now(), true)),
            ..Arc::into_inner(fixtures::node("lb1")).unwrap()
        });
        let sessions = Arc::new(Sessions::default());
        if let Some(cluster) = &plan.cluster {
            let keyring = &cluster.keys.as_ref().unwrap().keyring;
            assert_rotated(keyring);
            install_keys(&sessions.keys, keyring);
        } else {
            let secret = StandaloneSecret::new(Arc::clone(&handles), Arc::clone(&sessions));
            secret.reload(&plan, Reload::Load).now_or_never().unwrap();
        }
        SignInNode { plan, handles, sessions }
    }

    /// Decrypts the cookie of `user`. The proxy's `SessionStore` is private, so this function repeats
    /// the context to which that store binds a cookie.
    fn session(&self, fixture: &Fixture, user: &str) -> Value {
        let header = fixture.text(&format!("cookies/{user}.txt"));
        let fields = [Field { name: "Cookie", value: header.trim().as_bytes() }];
        let received = SplitCookies::of(&fields).unwrap().own;
        let name = received.iter().map(|cookie| cookie.name).min().unwrap();
        let value = cookies::read(&received, name).unwrap();

        let oidc = self.plan.oidc_clients()[0];
        let client = &oidc.client;
        let settings = json!([
            client.issuer,
            client.client_id,
            client.scopes,
            client.parameters,
            client.trusts_email
        ]);
        let binding = digest(&SHA256, settings.to_string().as_bytes());
        let context = [name.as_bytes(), HOST.as_bytes(), binding.as_ref()];
        let (lifetime, now) = (oidc.session_lifetime.as_secs(), time::unix_ms() / 1000);
        let decrypted = self.sessions.keys.decrypt(&context, &value, lifetime, now).unwrap();
        let session = json!(SessionData::decode(&decrypted.plaintext).unwrap());
        assert_eq!(session["for"], oidc.used_claims.digest);
        session
    }
}
