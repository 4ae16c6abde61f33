//! Finds overlapping listen addresses without comparing every pair.

use std::collections::HashMap;

use tidegate_base::common::ListenAddr;

/// Listen addresses by port.
#[derive(Debug, Default)]
pub(crate) struct PortIndex(HashMap<u16, Vec<ListenAddr>>);

impl PortIndex {
    pub(crate) fn new(addresses: impl Iterator<Item = ListenAddr>) -> Self {
        let mut index = PortIndex::default();
        for address in addresses {
            index.0.entry(address.0.port()).or_default().push(address);
        }
        index
    }

    pub(crate) fn overlaps(&self, address: ListenAddr) -> bool {
        self.0.get(&address.0.port()).into_iter().flatten().any(|other| other.overlaps(address))
    }
}
