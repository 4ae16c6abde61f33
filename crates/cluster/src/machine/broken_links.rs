//! Lists the pairs of live members that cannot exchange gossip directly. Both ends of a broken link
//! report it to their peers, so that an operator sees it on any node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, NodeName};

use super::GossipMachine;
use crate::membership::roster::MemberState;
use crate::transport::budget::Priority;
use crate::wire::Kind;
use crate::wire::records::{BrokenLinks, Record};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A report expires unless it is repeated within this time.
const REPORT_TTL: Duration = Duration::from_millis(2500);
/// Maximum number of links in a report, which must fit in one datagram.
const MAX_REPORTED_LINKS: usize = 60;

/// The peers' reports of their broken links.
#[derive(Debug, Default)]
pub(super) struct LinkReports {
    received: BTreeMap<Actor, (Instant, BrokenLinks)>,
    last_sent: Option<Instant>,
}

impl LinkReports {
    pub(super) fn receive(&mut self, now: Instant, from: Actor, report: BrokenLinks) {
        self.received.insert(from, (now, report));
    }
}

impl GossipMachine {
    /// Returns the names of both ends of each broken link, in order.
    pub fn broken_links(&self) -> Vec<[NodeName; 2]> {
        let local = self.ownership.routes.broken().map(|peer| [self.setup.actor, peer]);
        let reported =
            self.diagnostics.link_reports.received.iter().flat_map(|(from, (_, report))| {
                report.peers.iter().map(move |peer| [*from, *peer])
            });
        let mut links = BTreeSet::new();
        for ends in local.chain(reported) {
            if let [Some(first), Some(second)] = ends.map(|end| self.name_if_alive(end)) {
                links.insert(if first <= second { [first, second] } else { [second, first] });
            }
        }
        links.into_iter().collect()
    }

    /// Expires the peers' reports, and sends this node's report if it has a broken link.
    pub(super) fn report_broken_links(&mut self, now: Instant) {
        // While a large cluster lags, links only appear broken, and the reports would add to its load.
        let is_lagging = self.pace().slowdown() > 1;
        let reports = &mut self.diagnostics.link_reports;
        reports.received.retain(|_, (received_at, _)| now < *received_at + REPORT_TTL);
        let peers: Vec<Actor> = self.ownership.routes.broken().take(MAX_REPORTED_LINKS).collect();
        if peers.is_empty()
            || is_lagging
            || reports.last_sent.is_some_and(|at| now < at + REPORT_INTERVAL)
        {
            return;
        }
        reports.last_sent = Some(now);
        let payload = Record::BrokenLinks(BrokenLinks { peers }).to_bytes();
        for peer in self.peers() {
            self.send(now, Kind::Meta, peer, &payload, Priority::Views);
        }
    }

    fn name_if_alive(&self, member: Actor) -> Option<NodeName> {
        if member == self.setup.actor {
            return Some(self.setup.name.clone());
        }
        self.roster.row(member).filter(|row| row.state == MemberState::Alive).map(|row| row.name())
    }
}
