//! The replicated register of the nodes that belong to the cluster, or once did. Unlike the gossip
//! member list, it remembers a node for as long as the cluster expects it.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// Maximum number of records of nodes that the cluster no longer waits for.
const MAX_RETIRED: usize = 1024;

/// The state of a node. At the same version, a later variant wins. The names are a wire format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Standing {
    /// The node is running or has failed, and counts toward the majority.
    Member,
    Left,
    Forgotten,
    /// The node is forgotten, because the node at this address has joined in its place.
    ReplacedBy(SocketAddr),
}

/// The last node at a gossip address. The field names are a wire format and a stored format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    pub(super) address: SocketAddr,
    pub(super) name: String,
    /// Grows when the node registers, so that a returning node overrules its removal.
    version: u64,
    pub(super) standing: Standing,
    /// How often the expectation has changed. The node is expected if the number is odd.
    expectation: u64,
    /// Whether the local `cluster.peers` listed the node when it was last checked. Peers ignore it.
    is_listed: bool,
}

impl NodeRecord {
    pub(super) fn is_forgotten(&self) -> bool {
        self.standing >= Standing::Forgotten
    }

    /// Whether the node is reported as absent even after a graceful shutdown.
    pub(super) fn is_expected(&self) -> bool {
        self.expectation % 2 == 1 && !self.is_forgotten()
    }

    /// Whether the node should be running.
    pub(super) fn is_awaited(&self) -> bool {
        self.standing == Standing::Member || self.is_expected()
    }

    /// Whether the node was once expected, and was forgotten without a replacement.
    pub(super) fn needs_successor(&self) -> bool {
        self.standing == Standing::Forgotten && self.expectation > 0
    }

    fn set_expected(&mut self, is_expected: bool) {
        if is_expected != (self.expectation % 2 == 1) {
            self.expectation = self.expectation.saturating_add(1);
        }
    }

    fn rank(&self) -> (u64, &Standing, &str) {
        (self.version, &self.standing, &self.name)
    }
}

/// All records, by gossip address.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Register(BTreeMap<SocketAddr, NodeRecord>);

impl Register {
    /// Takes over the records of this node's previous process, including their local parts.
    pub(super) fn restore(&mut self, records: Vec<NodeRecord>) {
        self.0.extend(records.into_iter().map(|record| (record.address, record)));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &NodeRecord> {
        self.0.values()
    }

    pub(super) fn get(&self, address: SocketAddr) -> Option<&NodeRecord> {
        self.0.get(&address)
    }

    /// The records as peers receive them.
    pub(super) fn shared_records(&self) -> Vec<NodeRecord> {
        self.iter().map(|record| NodeRecord { is_listed: false, ..record.clone() }).collect()
    }

    /// Merges a peer's records. The result does not depend on the order of the merges.
    pub(super) fn merge(&mut self, records: Vec<NodeRecord>) {
        for record in records {
            let known = self.entry(record.address, &record.name);
            let expectation = known.expectation.max(record.expectation);
            if record.rank() > known.rank() {
                *known = NodeRecord { is_listed: known.is_listed, ..record };
            }
            known.expectation = expectation;
        }
        self.prune();
    }

    /// Records that the node `name` is running at `address`.
    pub(super) fn enroll(&mut self, address: SocketAddr, name: &str, unix_ms: u64) {
        let record = self.entry(address, name);
        if record.version == 0 || record.standing != Standing::Member || record.name != name {
            record.version = unix_ms.max(record.version.saturating_add(1));
            (record.name, record.standing) = (name.to_owned(), Standing::Member);
        }
    }

    pub(super) fn mark_left(&mut self, address: SocketAddr) {
        if let Some(record) = self.0.get_mut(&address)
            && record.standing == Standing::Member
        {
            record.standing = Standing::Left;
        }
    }

    /// Gives the node `name` a forgotten `standing`, at `address` and at the addresses that it left.
    pub(super) fn forget(&mut self, address: SocketAddr, name: &str, standing: &Standing) {
        self.entry(address, name);
        for record in self.0.values_mut() {
            let is_former_address = record.name == name && !record.is_awaited();
            if (record.address == address || is_former_address) && !record.is_forgotten() {
                record.standing = standing.clone();
                record.set_expected(false);
            }
        }
        self.prune();
    }

    /// Expects the node at `to` instead of the node at `from`, if that node is expected.
    pub(super) fn transfer_expectation(&mut self, from: SocketAddr, to: SocketAddr) {
        if !self.get(from).is_some_and(NodeRecord::is_expected) {
            return;
        }
        for (address, is_expected) in [(from, false), (to, true)] {
            self.0.entry(address).and_modify(|record| record.set_expected(is_expected));
        }
    }

    /// Expects the node at `successor` in place of the forgotten node `name`, which has several
    /// records if it has moved.
    pub(super) fn replace_forgotten(&mut self, name: &str, successor: SocketAddr) {
        for record in self.0.values_mut() {
            if record.address == successor {
                record.set_expected(true);
            } else if record.name == name && record.needs_successor() {
                record.standing = Standing::ReplacedBy(successor);
            }
        }
    }

    /// Expects the node at `address` only if the local `cluster.peers` lists it.
    pub(super) fn reset_expectation(&mut self, address: SocketAddr) {
        self.0.entry(address).and_modify(|record| record.set_expected(record.is_listed));
    }

    /// Follows the local `cluster.peers`. Only additions and removals count, so that nodes with
    /// different lists do not keep overruling each other.
    pub(super) fn follow_peers(&mut self, listed: &HashSet<SocketAddr>) {
        for record in self.0.values_mut() {
            let is_listed = listed.contains(&record.address) && !record.is_forgotten();
            if is_listed != record.is_listed {
                record.is_listed = is_listed;
                record.set_expected(is_listed);
            }
        }
    }

    fn entry(&mut self, address: SocketAddr, name: &str) -> &mut NodeRecord {
        self.0.entry(address).or_insert_with(|| NodeRecord {
            address,
            name: name.to_owned(),
            version: 0,
            standing: Standing::Member,
            expectation: 0,
            is_listed: false,
        })
    }

    /// Drops the oldest retired records. Nodes that were once expected are dropped last, because
    /// `cluster.peers` may still list them.
    fn prune(&mut self) {
        let retired = self.iter().filter(|record| !record.is_awaited());
        let mut retired: Vec<_> = retired
            .map(|record| (record.expectation > 0, record.version, record.address))
            .collect();
        retired.sort_unstable();
        for (.., address) in retired.iter().rev().skip(MAX_RETIRED) {
            self.0.remove(address);
        }
    }
}
