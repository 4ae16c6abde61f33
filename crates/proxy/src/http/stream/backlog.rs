//! The part of a response body that was read from the backend, but not yet sent to the client.

use std::collections::VecDeque;

use tidegate_base::common::memory::{MemoryAccount, MemoryCharge};

/// Data is stored in blocks of up to this size, so that memory is freed as the client catches up.
const BLOCK_LEN: usize = 64 * 1024;

/// A byte queue that is charged to a client connection.
pub(in crate::http) struct Backlog {
    blocks: VecDeque<Vec<u8>>,
    /// The bytes of the first block that were already sent.
    offset: usize,
    /// The total length of the blocks.
    charge: MemoryCharge,
}

impl Backlog {
    pub(in crate::http) fn new(account: &MemoryAccount) -> Self {
        Backlog { blocks: VecDeque::new(), offset: 0, charge: account.charge(0) }
    }

    pub(in crate::http) fn len(&self) -> usize {
        self.charge.bytes() - self.offset
    }

    pub(in crate::http) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(super) fn push(&mut self, data: &[u8]) {
        for part in data.chunks(BLOCK_LEN) {
            match self.blocks.back_mut() {
                Some(last) if last.len() + part.len() <= BLOCK_LEN => last.extend_from_slice(part),
                _ => self.blocks.push_back(part.to_vec()),
            }
        }
        self.charge.set(self.charge.bytes() + data.len());
    }

    /// Up to `max` of the oldest bytes.
    pub(super) fn front(&self, max: usize) -> &[u8] {
        let Some(block) = self.blocks.front() else { return &[] };
        let rest = &block[self.offset..];
        &rest[..rest.len().min(max)]
    }

    /// Removes `length` bytes that [`Backlog::front`] has returned.
    pub(super) fn advance(&mut self, length: usize) {
        self.offset += length;
        if let Some(block) = self.blocks.pop_front_if(|block| block.len() == self.offset) {
            self.charge.set(self.charge.bytes() - block.len());
            self.offset = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_order_and_frees_memory_as_it_drains() {
        let account = MemoryAccount::default();
        let mut backlog = Backlog::new(&account);
        let data = Vec::from_iter((0..300_000).map(|index| (index % 251) as u8));
        for range in [0..1, 1..1, 1..900, 900..200_000, 200_000..300_000] {
            backlog.push(&data[range]);
        }
        assert_eq!(account.used(), data.len());
        let mut sent = Vec::new();
        while !backlog.is_empty() {
            let part = backlog.front(7000).to_vec();
            backlog.advance(part.len());
            sent.extend(part);
            assert_eq!(backlog.len(), data.len() - sent.len());
            assert!(account.used() < backlog.len() + BLOCK_LEN);
        }
        assert_eq!((sent, account.used()), (data, 0));
    }
}
