//! Writes either the complete state, or only the overrides of the latest commands.
//!
//! A script that bans many clients would take quadratic time if each command rewrote all overrides.

use std::collections::HashSet;
use std::io;

use tidegate_base::common::{NodeId, time};

use crate::overrides::{OverrideKey, Overrides};
use crate::state::State;
use crate::state::dir::{SavedState, StateDir};

/// Maximum number of overrides for which every command rewrites the complete state.
const MAX_REWRITTEN_OVERRIDES: u32 = 512;

pub(super) struct StateFiles<'a> {
    dir: &'a StateDir,
    node: NodeId,
    overrides: &'a Overrides,
    /// The keys that commands have changed since the last complete write.
    recent: HashSet<OverrideKey>,
    has_written_all: bool,
}

impl<'a> StateFiles<'a> {
    pub(super) fn new(dir: &'a StateDir, node: NodeId, overrides: &'a Overrides) -> Self {
        StateFiles { dir, node, overrides, recent: HashSet::new(), has_written_all: false }
    }

    pub(super) fn is_missing(&self) -> bool {
        self.dir.is_state_missing()
    }

    /// Whether a command should use [`StateFiles::write_recent`], which needs an existing state file.
    pub(super) fn prefers_recent(&self) -> bool {
        self.overrides.digest().count > MAX_REWRITTEN_OVERRIDES
            && self.has_written_all
            && !self.is_missing()
    }

    pub(super) fn write_all(&mut self, state: &State) -> io::Result<()> {
        let overrides = self.overrides.rows(time::now());
        self.dir.write(&SavedState { node: self.node, state: state.clone(), overrides })?;
        self.recent.clear();
        self.has_written_all = true;
        Ok(())
    }

    pub(super) fn write_recent(
        &mut self,
        keys: impl Iterator<Item = OverrideKey>,
    ) -> io::Result<()> {
        self.recent.extend(keys);
        let now = time::now();
        let rows = self
            .overrides
            .with_store(|store| self.recent.iter().filter_map(|key| store.row(now, key)).collect());
        self.dir.write_recent(self.node, rows)
    }
}
