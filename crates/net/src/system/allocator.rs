//! Returns freed heap memory to the kernel.

// Links the library that defines `mi_collect`.
use mimalloc as _;

unsafe extern "C" {
    /// Thread-safe, and takes no pointers.
    safe fn mi_collect(force: bool);
}

/// Returns free pages to the kernel now. Otherwise mimalloc keeps them for at least a second, and
/// glibc, from which zstd allocates, may keep them indefinitely.
pub fn release_free_memory() {
    mi_collect(true);
    // SAFETY: `malloc_trim` is thread-safe and takes no pointers.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}
