//! Chooses the one backend of an `active_standby` pool that all nodes use.
//!
//! Each node has a [`PoolView`] from its own health checks. A node whose view calls for a change
//! fetches the views of its peers, and [`decide`] evaluates them. Any node may issue the next
//! [`Choice`], and the greatest choice wins everywhere.

mod decision;
mod fence;
mod identity;
#[cfg(test)]
mod identity_tests;
mod marks;
mod name;
mod succession;
#[cfg(test)]
mod tests;
mod view;
mod writable;

pub use decision::{Decision, Electorate};
pub use fence::{Fence, Reach};
pub use identity::decide;
pub use marks::{MarkChange, WriterMark, WriterMarks};
pub use name::{BackendName, NameId};
pub use succession::{RoleHistory, Server, Succession};
pub use view::{Candidate, Choice, Claim, Observation, PoolView};
