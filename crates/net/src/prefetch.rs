//! CPU cache prefetching.

use std::ops::Range;

/// The cache line size in bytes.
const CACHE_LINE: usize = 64;

/// Asks the CPU to load the cache lines for the addresses in `range`, which need not be mapped.
/// This is only a hint, and the CPU may ignore it.
pub fn prefetch(range: Range<usize>) {
    for line in range.step_by(CACHE_LINE) {
        let at = std::ptr::without_provenance::<i8>(line);
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch is a hint that never faults, whatever the address.
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(at);
        }
        #[cfg(target_arch = "aarch64")]
        // SAFETY: a prefetch is a hint that never faults, whatever the address.
        unsafe {
            std::arch::asm!("prfm pldl1keep, [{at}]", at = in(reg) at, options(nostack, readonly, preserves_flags));
        }
        #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
        let _ = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_is_harmless() {
        let memory = [7u8; 4096];
        let start = memory.as_ptr().addr();
        #[expect(clippy::reversed_empty_ranges, reason = "invalid ranges are under test")]
        for range in [start..start + 4096, 0..0, 1..4095, 9000..100, usize::MAX - 200..usize::MAX] {
            prefetch(range);
        }
        assert_eq!(memory, [7; 4096]);
    }
}
