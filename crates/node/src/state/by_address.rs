//! Detects a change of a published value without comparing its contents.

use std::sync::Arc;

/// Equals only the clones of the same `Arc`, such as a member list that has not been replaced.
pub(crate) struct ByAddress<T>(pub(crate) Arc<T>);

impl<T> PartialEq for ByAddress<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
