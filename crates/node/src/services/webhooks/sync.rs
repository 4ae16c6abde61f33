//! Exchanges the ledgers with peers, and collects the reports for elections.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use tidegate_base::common::{NodeName, time};
use tidegate_cluster::{Cluster, MemberView};

use super::channel::{ChannelReport, PeerReports};
use super::ledger::Ledger;
use super::notifier::Notifier;
use crate::peers::exchange::{Outcome, Topic, digest_of};
use crate::peers::peer_calls::PeerQuery;
use crate::replicated::{Replica, Replicated};
use crate::state::NodeHandles;
use crate::storage::registry::{Item, WEBHOOKS};

impl Replicated for Notifier {
    /// The ID of a webhook, and its ledger.
    type Record = (String, Ledger);

    const NAME: &'static str = "webhooks";
    const TOPIC: Topic = Topic(8);
    const FILES: &'static [Item] = &[WEBHOOKS];
    const SAVE_ERROR: &'static str = "cannot save the webhook queue";
    const DENIES_ACCESS: bool = false;
    const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

    fn replica(&self) -> &Replica {
        &self.replica
    }

    fn records(&self) -> Vec<Self::Record> {
        let channels = self.channels.lock();
        channels.iter().map(|(id, channel)| (id.clone(), channel.ledger.clone())).collect()
    }

    fn merge(&self, records: &[Self::Record]) -> bool {
        let previous = self.records();
        for (id, ledger) in records {
            self.with_channel(id, |channel| channel.ledger.merge(ledger.clone()));
        }
        self.records() != previous
    }

    async fn digest(&self) -> Option<u64> {
        let channels = self.channels.lock();
        let checksums = BTreeMap::from_iter(
            channels.iter().map(|(id, channel)| (id, channel.ledger.checksum())),
        );
        (!checksums.is_empty()).then(|| digest_of(&checksums))
    }

    async fn exchange(&self, _node: &NodeHandles, peer: &MemberView) -> Outcome {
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
        let channels = self.channels.lock();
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
        let channels = self.channels.lock();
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
