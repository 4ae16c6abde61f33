//! Replicates the sign-outs. The refreshes pass only to the next process, in the same records.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tidegate_config::Plan;

use super::owners::{BACKGROUND_TIMEOUT, Owners, Target};
use super::saved::SavedSession;
use super::store::{Request, Response};
use crate::peers::exchange::{Outcome, Topic, digest_of};
use crate::replicated::{Replica, Replicated};
use crate::services::Startup;
use crate::state::NodeHandles;
use crate::storage::registry::{Item, SESSIONS};

impl Replicated for Owners {
    type Record = SavedSession;

    const NAME: &'static str = "sign_outs";
    const TOPIC: Topic = Topic(10);
    const FILES: &'static [Item] = &[SESSIONS];
    const SAVE_ERROR: &'static str = "cannot save the signed-out sessions";
    const DENIES_ACCESS: bool = true;
    const UPGRADE_FIELD: &'static str = "sessions";
    const REPEAT_INTERVAL: Duration = Duration::from_secs(5);
    const SAVE_INTERVAL: Duration = Duration::from_secs(1);
    const SAVE_TIMEOUT: Duration = Duration::from_secs(3);
    const HAS_FINAL_SAVE: bool = true;

    fn replica(&self) -> &Replica {
        &self.store.replica
    }

    fn records(&self) -> Vec<SavedSession> {
        self.store.export(self.store.is_stopping.load(SeqCst) || self.node.phase.is_superseded())
    }

    fn merge(&self, records: &[SavedSession]) -> bool {
        self.store.import(records)
    }

    /// A standalone node has its key only after it has loaded its plan. A member needs its results
    /// before its peers can connect.
    fn load_step(&self) -> Startup {
        if self.node.cluster.is_some() { Startup::Created } else { Startup::Opening }
    }

    fn is_enforced_by(plan: &Plan) -> bool {
        !plan.oidc_clients().is_empty()
    }

    async fn digest(&self) -> Option<u64> {
        let sign_outs = &self.store.sessions.sign_outs;
        sign_outs.expire(time::unix_ms() / 1000);
        let digests = sign_outs.digests();
        (!digests.is_empty()).then(|| digest_of(&digests))
    }

    async fn exchange(&self, _node: &NodeHandles, peer: &MemberView) -> Outcome {
        let peer = Target::Peer(peer.clone().into());
        let digests = self.store.sessions.sign_outs.digests();
        let mut request = Request::Merge { entries: Vec::new(), digests };
        // The first request fetches the peer's entries, and the second delivers the local entries.
        for _ in 0..2 {
            let response = Box::pin(self.send(&peer, request, BACKGROUND_TIMEOUT)).await;
            let Ok(Response::SignOuts { entries, digests }) = response else {
                return Outcome::Failed;
            };
            match self.store.handle(Request::Merge { entries, digests }) {
                Response::SignOuts { entries, digests } if !entries.is_empty() => {
                    request = Request::Merge { entries, digests };
                }
                _ => break,
            }
        }
        Outcome::Done
    }
}
