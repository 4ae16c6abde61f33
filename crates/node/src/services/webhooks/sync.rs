//! Exchanges the ledgers with peers, and collects the reports for elections.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::{NodeName, time};
use tidegate_cluster::{Cluster, MemberView};

use super::channel::{ChannelReport, PeerReports};
use super::notifier::Notifier;
use crate::peers::exchange::{Exchange, Outcome, Topic, digest_of};
use crate::peers::peer_calls::PeerQuery;

impl Exchange for Notifier {
    const TOPIC: Topic = Topic::Webhooks;
    const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

    async fn digest(&self) -> Option<u64> {
        let channels = self.file.source().lock();
        let checksums = BTreeMap::from_iter(
            channels.iter().map(|(id, channel)| (id, channel.ledger.checksum())),
        );
        (!checksums.is_empty()).then(|| digest_of(&checksums))
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        let mut outcome = Outcome::Done;
        for webhook in self.webhooks() {
            for (name, report) in self.query_peers(Some(&peer.name), &webhook.id).await {
                if report.is_none() {
                    outcome = Outcome::Failed;
                }
                self.with_channel(&webhook.id, |channel| {
                    channel.merge_report(&self.name, name, report, time::now());
                });
            }
        }
        outcome
    }

    /// The senders. Gossip has its own thread, so the digest of a sender that hangs stays equal.
    fn unsettled_peers(&self) -> Vec<NodeName> {
        let channels = self.file.source().lock();
        channels
            .values()
            .filter_map(|channel| channel.ledger.sender())
            .map(NodeName::from)
            .collect()
    }
}

impl Notifier {
    /// Responds to a peer whose ledger of the webhook `id` has `checksum`.
    pub(crate) fn report(&self, id: &str, checksum: &str) -> ChannelReport {
        let is_configured = self.node.config.plan().webhooks().any(|webhook| webhook.id() == id);
        let channels = self.file.source().lock();
        let ledger = channels.get(id).map(|channel| &channel.ledger);
        ChannelReport {
            can_send: is_configured
                && self.node.phase.is_serving()
                && !self.node.phase.is_draining(),
            ledger: ledger.filter(|ledger| ledger.checksum() != checksum).cloned(),
        }
    }

    /// Queries all peers if the channel needs that, and returns whether this node is its sender.
    pub(super) async fn synchronize(&self, id: &str) -> bool {
        let members = self.node.cluster.as_deref().map(Cluster::members).unwrap_or_default();
        let active = members.iter().filter(|member| member.state.is_active());
        let active: HashSet<&str> = active.map(|member| &*member.name.0).collect();
        let needs_reports = self.with_channel(id, |channel| {
            channel.retain_candidates(|name| name == self.name || active.contains(name));
            channel.needs_all_reports(&self.name)
        });
        if needs_reports {
            let reports = self.query_peers(None, id).await;
            self.with_channel(id, |channel| {
                channel.synchronize(&self.name, reports, time::now(), time::unix_ms());
            });
        }
        self.with_channel(id, |channel| channel.is_sender())
    }

    async fn query_peers(&self, to: Option<&NodeName>, id: &str) -> PeerReports {
        let checksum = self.with_channel(id, |channel| channel.ledger.checksum());
        let query = PeerQuery::Webhook { id: id.to_owned(), checksum };
        let mut reports = PeerReports::new();
        for response in self.node.peers.call(to.into(), &query).await {
            reports.push((response.node.to_string(), response.result.ok()));
        }
        reports
    }
}
