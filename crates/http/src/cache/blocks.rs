//! A body as a sequence of blocks. Uniform blocks keep the heap from fragmenting, and a body that
//! grows is never moved.

use std::collections::VecDeque;

use bytes::Bytes;

/// The size of a full block.
const BLOCK_SIZE: usize = 64 * 1024;
/// Bytes of bookkeeping per block: its slot in the list, and its reference count.
const BLOCK_OVERHEAD: usize = 96;

/// The bytes of a body. Those at the start may have been discarded.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    /// Each block with the offset of its first byte.
    closed: VecDeque<(u64, Bytes)>,
    /// The block that is being filled.
    open: Vec<u8>,
    /// The offset after the last byte.
    end: u64,
}

impl Blocks {
    /// Appends `data`. `expected_length` is the length of the whole body, if it is known.
    pub(super) fn append(&mut self, mut data: &[u8], expected_length: Option<u64>) {
        while !data.is_empty() {
            let (part, rest) = data.split_at(data.len().min(BLOCK_SIZE - self.open.len()));
            if self.open.capacity() < self.open.len() + part.len() {
                // Reserve exactly what a known length needs. Otherwise the first block grows by
                // doubling, so that a small body does not occupy a full block.
                let capacity = match expected_length {
                    Some(length) => length.saturating_sub(self.open_offset()),
                    None if self.closed.is_empty() => {
                        (self.open.len() + part.len()).next_power_of_two() as u64
                    }
                    None => BLOCK_SIZE as u64,
                };
                let capacity = capacity.min(BLOCK_SIZE as u64) as usize;
                self.open.reserve_exact(capacity.saturating_sub(self.open.len()));
            }
            self.open.extend_from_slice(part);
            self.end += part.len() as u64;
            if self.open.len() == BLOCK_SIZE {
                self.close_block();
            }
            data = rest;
        }
    }

    /// Ends the open block, so that it can be read without a copy.
    pub(super) fn close_block(&mut self) {
        let (offset, open) = (self.open_offset(), std::mem::take(&mut self.open));
        // Shrinking in place would not return the spare capacity to the allocator.
        let block = if open.len() == open.capacity() { open } else { open.as_slice().to_vec() };
        if !block.is_empty() {
            // Most bodies have one block, but the first push would allocate several slots.
            if self.closed.is_empty() {
                self.closed.reserve_exact(1);
            }
            self.closed.push_back((offset, Bytes::from(block)));
        }
    }

    /// The offset of the first byte that is still available.
    pub(super) fn start(&self) -> u64 {
        self.closed.front().map_or(self.open_offset(), |(offset, _)| *offset)
    }

    /// The number of bytes that were appended.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// The bytes from `offset` to the end of their closed block. Empty if there are none.
    #[inline]
    pub(super) fn closed_slice(&self, offset: u64) -> &[u8] {
        self.closed_block(offset).map_or(&[], |(block, skipped)| &block[skipped..])
    }

    /// Up to `max` bytes from `offset`. Empty if there are none.
    pub(super) fn read(&self, offset: u64, max: usize) -> Bytes {
        if let Some((block, skipped)) = self.closed_block(offset) {
            return block.slice(skipped..block.len().min(skipped.saturating_add(max)));
        }
        let skipped = offset.checked_sub(self.open_offset());
        let rest =
            skipped.and_then(|skipped| self.open.get(skipped as usize..)).unwrap_or_default();
        Bytes::copy_from_slice(&rest[..rest.len().min(max)])
    }

    /// Frees the closed blocks that end at or before `offset`.
    pub(super) fn discard_before(&mut self, offset: u64) {
        while self
            .closed
            .pop_front_if(|(start, block)| *start + block.len() as u64 <= offset)
            .is_some()
        {}
    }

    /// The memory in use.
    pub(super) fn size(&self) -> usize {
        body_size(self.open_offset() - self.start()) + allocation_size(self.open.capacity())
    }

    /// The offset in the body at which the open block starts.
    fn open_offset(&self) -> u64 {
        self.end - self.open.len() as u64
    }

    /// The closed block that contains `offset`, and the position of `offset` in it.
    #[inline]
    fn closed_block(&self, offset: u64) -> Option<(&Bytes, usize)> {
        let index = self.closed.partition_point(|(start, _)| *start <= offset).checked_sub(1)?;
        let (start, block) = &self.closed[index];
        let skipped =
            usize::try_from(offset - start).ok().filter(|skipped| *skipped < block.len())?;
        Some((block, skipped))
    }
}

/// The memory that a complete body of `length` bytes takes.
pub(super) fn body_size(length: u64) -> usize {
    let length = length as usize;
    let rest = length % BLOCK_SIZE;
    length - rest + allocation_size(rest) + length.div_ceil(BLOCK_SIZE) * BLOCK_OVERHEAD
}

/// The memory that an allocation of `bytes` takes. Allocators round up to one of four size classes
/// per power of two.
pub(super) fn allocation_size(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}
