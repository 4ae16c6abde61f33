//! The size of the simulations. Unoptimized code is up to 30 times slower, so `cargo test` runs only
//! the first case of each simulation. `.ci/run release` runs all cases.

/// Returns all `cases` at full size, and otherwise only the first. List the cheapest case first.
pub(crate) fn cases<T>(cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    cases.into_iter().take(if is_full_size() { usize::MAX } else { 1 })
}

/// Returns `full` at full size, and otherwise `small`.
pub(crate) fn scaled<T>(small: T, full: T) -> T {
    if is_full_size() { full } else { small }
}

/// Whether `SIM_FULL_SIZE` is set, or the profile is an optimized one such as `sim`.
pub(crate) fn is_full_size() -> bool {
    !cfg!(debug_assertions) || std::env::var_os("SIM_FULL_SIZE").is_some()
}
