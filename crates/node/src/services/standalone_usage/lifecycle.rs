//! Saved usage in the startup and shutdown of a node.

use std::sync::Arc;

use super::StandaloneUsage;
use crate::services::{Drain, Hook, Service, Startup, done};
use crate::state::Tasks;
use crate::storage::state_file::StateFile;

impl Service for Arc<StandaloneUsage> {
    fn start<'a>(&'a self, _tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        // A successor receives newer usage from the running process.
        if step == Startup::Created && !self.is_successor {
            self.restore();
        }
        done()
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        Box::pin(async move {
            if matches!(step, Drain::Idle { .. }) {
                self.file.flush().await;
                // The next process may start before this one exits.
                self.file.suspend().await;
            }
        })
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.file.clone())
    }
}
