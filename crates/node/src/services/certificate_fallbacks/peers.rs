//! Fetches the fallbacks of the peers, for a node that has never served the previous certificates.
//!
//! The private keys travel over a TLS channel. A node sends only the fallbacks that it serves, so the
//! keys of its own certificate files stay on the node for as long as they are configured.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::channel::Channel;
use tidegate_config::Plan;
use tidegate_net::tls::ServedPlan;

use super::CertificateFallbacks;
use super::store::{SavedCertificate, addresses_in, deletions_in, restore};
use crate::barrier::StartupTopic;
use crate::peers::peer_calls::{PeerError, PeerQuery};
use crate::peers::peer_channels;

/// The ALPN name of the channel.
const PROTOCOL: &[u8] = b"tidegate-fallbacks/1";
/// Time limit for a peer's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn open_channel(plan: &Plan) -> Result<Option<Arc<Channel>>, rustls::Error> {
    peer_channels::open(PROTOCOL, plan)
}

/// Responds to each request on `channel` with the fallbacks in use and the deletions.
pub(super) async fn serve(channel: Arc<Channel>, fallbacks: Weak<CertificateFallbacks>) {
    let handler = move |_: Option<()>, _: Bytes| {
        let mut saved: Vec<SavedCertificate> = Vec::new();
        if let Some(fallbacks) = fallbacks.upgrade() {
            let in_use = fallbacks.in_use();
            saved.extend(in_use.iter().map(|(rule, served)| SavedCertificate::new(rule, served)));
            fallbacks.file.source().complete(&mut saved);
        }
        let payload = serde_json::to_vec(&saved).unwrap_or_default();
        std::future::ready(((), Bytes::from(payload)))
    };
    channel.serve(handler).await;
}

impl CertificateFallbacks {
    /// The fallbacks of `peer`, or `None` if the attempt has failed.
    async fn request(&self, peer: &MemberView) -> Option<Vec<SavedCertificate>> {
        let Some(channel) = &self.channel else { return Some(Vec::new()) };
        // Most peers have no fallbacks, and a query costs less than a TLS handshake.
        match self.node.peers.call_one(&peer.name, &PeerQuery::HasFallbacks).await {
            Ok(true) => {}
            Ok(false) | Err(PeerError::Unsupported) => return Some(Vec::new()),
            Err(_) => return None,
        }
        let (node, address) = (Some(peer.node_id), peer.sync_address);
        let sending = channel.request_node::<()>(node, address, &(), &[], RESPONSE_TIMEOUT);
        let ((), payload) = Box::pin(sending).await.ok()?;
        serde_json::from_slice(&payload).ok()
    }

    /// Applies the deletions in a peer's `saved` entries, and serves the certificates that the rules need.
    async fn adopt(&self, saved: &[SavedCertificate]) {
        // A starting node already holds this lock.
        let _guard = match self.node.phase.is_serving() {
            true => Some(self.listeners.lock().await),
            false => None,
        };
        for deletion in deletions_in(saved) {
            self.file.source().apply_deletion(deletion);
        }
        let deletions = self.file.source().deletions.lock().clone();
        let mut received = restore(saved);
        // The peer may have responded just before the command that deletes a fallback reached it.
        let deleted = self.deleted_names.lock().clone();
        for certificates in received.values_mut() {
            certificates
                .retain(|served| !served.server_names().iter().any(|name| deleted.contains(name)));
            // The peer may also have been down during that command.
            certificates
                .retain(|served| !deletions.iter().any(|deletion| deletion.applies_to(served)));
        }
        let running = self.node.config.snapshot();
        super::follow_renames(&mut received, &addresses_in(saved), &running);
        self.file.source().add(received);
        self.install(&running);
        // The installation finds no change, because the store already has the certificates.
        self.file.mark_changed();
    }
}

impl StartupTopic for CertificateFallbacks {
    fn name(&self) -> &'static str {
        "fallback_certificates"
    }

    fn is_needed(&self, plan: &Plan) -> bool {
        let now_ms = time::unix_ms();
        let is_invalid = |served: &ServedPlan| !served.certificate.is_valid_at(now_ms);
        plan.acme.may_order()
            || plan.rules.iter().any(|rule| rule.certificate_files().iter().any(is_invalid))
    }

    fn fetch<'a>(&'a self, peer: &'a MemberView) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(saved) = self.request(peer).await else { return false };
            if !saved.is_empty() {
                self.adopt(&saved).await;
            }
            true
        })
    }
}
